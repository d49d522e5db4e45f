//! Adds up the pages of an export.

use crate::muxcli::output::table;
use mux_proto::mux::v1::{ExportLedgerResponse, LedgerTotal};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The names of a [`Sum`]'s values.
const NAMES: [&str; 7] =
    ["rows", "received_msat", "hint_fee_msat", "sent_msat", "routing_fee_msat", "lost_msat", "net_msat"];

#[derive(Default)]
struct Sum([i64; NAMES.len()]);

impl Sum {
    fn add(&mut self, more: &LedgerTotal) {
        let [unsigned @ .., net] = &mut self.0;
        let values = [
            more.rows,
            more.received_msat,
            more.hint_fee_msat,
            more.sent_msat,
            more.routing_fee_msat,
            more.lost_msat,
        ];
        for (sum, value) in unsigned.iter_mut().zip(values) {
            *sum = sum.saturating_add_unsigned(value);
        }
        *net = net.saturating_add(more.net_msat);
    }

    fn json(&self, mut object: Value) -> Value {
        for (name, value) in NAMES.into_iter().zip(self.0) {
            object[name] = value.into();
        }
        object
    }

    fn row(&self, group: &str, name: &str) -> Vec<String> {
        let name = if name.is_empty() { "-" } else { name };
        [group.to_owned(), name.to_owned()].into_iter().chain(self.0.map(|value| value.to_string())).collect()
    }
}

#[derive(Default)]
pub(super) struct Summary {
    total: Sum,
    applications: BTreeMap<String, Sum>,
    /// The alias and the sum, by public key.
    front_nodes: BTreeMap<String, (String, Sum)>,
    pub(super) gaps: Vec<String>,
    pub(super) notes: Vec<String>,
    pub(super) is_closed: bool,
}

impl Summary {
    pub(super) fn add(&mut self, page: &ExportLedgerResponse) {
        for more in &page.totals {
            self.total.add(more);
            self.applications.entry(more.application.clone()).or_default().add(more);
            if more.internal {
                continue;
            }
            let (alias, sum) = self.front_nodes.entry(more.front_node_key.clone()).or_default();
            alias.clone_from(&more.front_node);
            sum.add(more);
        }
        self.gaps.extend_from_slice(&page.gaps);
        self.notes.extend_from_slice(&page.notes);
        self.is_closed = page.closed;
    }

    pub(super) fn rows(&self) -> i64 {
        self.total.0[0]
    }

    pub(super) fn text(&self) -> String {
        let names = NAMES.map(str::to_uppercase);
        let header: Vec<_> = ["TOTAL", "NAME"].into_iter().chain(names.iter().map(String::as_str)).collect();
        let applications = self.applications.iter().map(|(name, sum)| sum.row("application", name));
        let front_nodes = self.front_nodes.values().map(|(alias, sum)| sum.row("front-node", alias));
        table(&header, applications.chain(front_nodes).chain([self.total.row("all", "")]))
    }

    pub(super) fn json(&self) -> Value {
        let applications: Vec<_> =
            self.applications.iter().map(|(name, sum)| sum.json(json!({ "application": name }))).collect();
        let front_nodes: Vec<_> = self
            .front_nodes
            .iter()
            .map(|(key, (alias, sum))| sum.json(json!({ "front_node": alias, "front_node_key": key })))
            .collect();
        json!({
            "applications": applications,
            "front_nodes": front_nodes,
            "total": self.total.json(json!({})),
            "closed": self.is_closed,
            "gaps": self.gaps,
            "notes": self.notes,
        })
    }
}
