//! The definition of an alarm, or of a check that could not be made.

use super::areas;

/// Defines an enum whose variants have a name in the output.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($variant,)*
        }

        impl $name {
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }
        }
    };
}

named! {
    /// The most serious comes first.
    Severity {
        Critical = "critical",
        Warning = "warning",
        Unchecked = "unchecked",
    }
}

named! {
    /// A row of `muxcli doctor`.
    Area {
        Replicas = "replicas",
        Zones = "zones",
        Clocks = "clocks",
        Versions = "versions",
        Configuration = "configuration",
        Nodes = "nodes",
        Proxies = "proxies",
        Channels = "channels",
        Guarantees = "guarantees",
        Certificates = "certificates",
        Journals = "journals",
        Backups = "backups",
        Disks = "disks",
        Liquidity = "liquidity",
        Payments = "payments",
        Webhooks = "webhooks",
    }
}

named! {
    /// A part of a finding's subject. It becomes a label of the gauge, so its values must be few.
    Label {
        Alarm = "alarm",
        Cause = "cause",
        Certificate = "certificate",
        Setting = "key",
        Kind = "kind",
        Node = "node",
        Replica = "peer",
        RootKey = "root_key",
        Webhook = "webhook",
        What = "what",
        When = "when",
        Zone = "zone",
    }
}

/// What a check cannot do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Quorum,
    /// The report of every replica.
    Reports,
    /// The called replica's connection to each front node.
    Node,
    /// A response from each front node's proxy.
    Proxy,
}

/// What detects the condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A check in the replicas, which all surfaces show.
    Replicas,
    /// A check that `muxcli doctor` makes itself. It has no alert.
    Doctor,
    /// Only the alert's queries.
    Prometheus,
}

/// An entry of the catalogue.
#[derive(Debug)]
#[non_exhaustive]
pub struct Entry {
    pub name: &'static str,
    /// The severity of the alert, and of a finding whose cause has no other.
    pub severity: Severity,
    /// The remedy of a finding whose cause has no other.
    pub remedy: &'static str,
    pub source: Source,
    /// What an alarm's check needs, or what was missing for a check that could not be made.
    pub needs: &'static [Need],
    /// Whether the entry stands for an optional part that is not set up.
    pub is_optional: bool,
    /// The alert's summary, in which `{job}`, `{instance}` and the like stand for labels. Empty if there is no alert.
    pub summary: &'static str,
    pub labels: &'static [Label],
    pub is_of_each_replica: bool,
    pub delay_secs: u64,
    pub for_secs: u64,
    pub matcher: &'static str,
    pub query: &'static str,
    pub outside_query: Option<(&'static str, &'static str)>,
    areas: &'static [Area],
}

/// Returns all entries.
pub fn catalogue() -> impl Iterator<Item = &'static Entry> {
    areas::ALL.iter().flat_map(|(entries, _)| *entries)
}

impl Entry {
    /// Defines an alarm that needs a response on the same day.
    pub(super) const fn warning(name: &'static str, areas: &'static [Area], remedy: &'static str) -> Self {
        Self {
            name,
            severity: Severity::Warning,
            remedy,
            source: Source::Replicas,
            needs: &[],
            is_optional: false,
            summary: "",
            labels: &[],
            is_of_each_replica: false,
            delay_secs: 0,
            for_secs: 0,
            matcher: "",
            query: "",
            outside_query: None,
            areas,
        }
    }

    /// Defines an alarm for payments that fail, or for funds that are at risk.
    pub(super) const fn critical(name: &'static str, areas: &'static [Area], remedy: &'static str) -> Self {
        Self { severity: Severity::Critical, ..Self::warning(name, areas, remedy) }
    }

    /// Defines a check that could not be made. It also concerns the areas of all alarms that need what is `missing`.
    pub(super) const fn unchecked(
        name: &'static str,
        areas: &'static [Area],
        missing: &'static [Need],
        remedy: &'static str,
    ) -> Self {
        Self { severity: Severity::Unchecked, needs: missing, ..Self::warning(name, areas, remedy) }
    }

    pub(super) const fn needs(self, needs: &'static [Need]) -> Self {
        Self { needs, ..self }
    }

    pub(super) const fn source(self, source: Source) -> Self {
        Self { source, ..self }
    }

    pub(super) const fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    /// Defines the alert, which fires once for each value of its `labels`. With [`Label::Replica`], it also has that
    /// replica's `instance`.
    pub(super) const fn alert(self, for_secs: u64, labels: &'static [Label], summary: &'static str) -> Self {
        Self { for_secs, labels, summary, ..self }
    }

    /// Defines an alert that each replica raises about itself. It has all labels of the scrape target and the finding.
    pub(super) const fn alert_of_each_replica(self, for_secs: u64, summary: &'static str) -> Self {
        Self { for_secs, summary, is_of_each_replica: true, ..self }
    }

    /// Keeps a finding out of the gauge until it has lasted this long, for an alert that does not wait itself.
    pub(super) const fn delay(self, delay_secs: u64) -> Self {
        Self { delay_secs, ..self }
    }

    /// Limits the alert to the findings that this label matcher selects.
    pub(super) const fn only(self, matcher: &'static str) -> Self {
        Self { matcher, ..self }
    }

    /// Adds PromQL for what no check sees, such as an absent process or a trend.
    pub(super) const fn query(self, query: &'static str) -> Self {
        Self { query, ..self }
    }

    /// Adds PromQL for the metrics of a proxy or a CronJob, whose alert has that object's labels. While it has a
    /// result whose label `mux_cluster` names a cluster, that cluster's check raises no second alert.
    pub(super) const fn outside_query(self, query: &'static str) -> Self {
        Self { outside_query: Some(("mux_cluster", query)), ..self }
    }

    /// Returns `None` for a name of a later version.
    pub fn named(name: &str) -> Option<&'static Self> {
        catalogue().find(|entry| entry.name == name)
    }

    /// Returns the areas that are not `ok` while the entry has a finding.
    pub fn areas(&self) -> Vec<Area> {
        let is_blocked = |other: &&Self| {
            self.severity == Severity::Unchecked
                && other.severity != Severity::Unchecked
                && other.needs.iter().any(|need| self.needs.contains(need))
        };
        let blocked = catalogue().filter(is_blocked).flat_map(|other| other.areas);
        let all: Vec<Area> = blocked.chain(self.areas).copied().collect();
        Area::ALL.iter().copied().filter(|area| all.contains(area)).collect()
    }

    /// Returns how long the condition lasts before the alert fires.
    pub fn stated_secs(&self) -> u64 {
        self.delay_secs + self.for_secs
    }

    /// Returns the runbook's path in the repository.
    pub fn runbook(&self) -> String {
        let page = if self.severity == Severity::Unchecked { "unchecked" } else { self.name };
        format!("deploy/runbooks/{page}.md")
    }
}

#[cfg(test)]
mod rules;
#[cfg(test)]
mod tests;
