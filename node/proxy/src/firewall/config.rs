//! The firewall's sections of `proxy.toml`: `[firewall]` and `[[firewall_limits]]`.

use mux_machine::types::NodePubkey;
use mux_proto::mux::v1::{FirewallRules, FirewallSettings, ListedPeer};
use muxd_common::config::{ConfigReader, Dict, Problem};
use muxd_common::input::address::listener;
use muxd_common::input::amount::parse_amount;
use muxd_common::input::duration::seconds;
use muxd_firewall::rules::{Limit, Mode, Rules};
use muxd_firewall::text::{self, Maximum, PeerChoice};
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const HISTORY_DEFAULT: usize = 100_000;
/// The proxy reads the whole history when it starts.
const HISTORY_MAX: usize = 1_000_000;

/// The firewall's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirewallConfig {
    /// The listen address of the read-only API, which the other listeners also serve.
    pub listen: Option<SocketAddr>,
    /// The directory for the forwarding history and the last known rules from the cluster.
    pub state_dir: PathBuf,
    /// The maximum number of forwards in the history.
    pub history_max: usize,
    /// The rules of a proxy without a cluster.
    pub rules: Rules,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Section {
    listen: Option<ParsedValue<SocketAddr>>,
    state_dir: Option<PathBuf>,
    history_max: Option<usize>,
    enforce: Option<bool>,
    reserved_slots_percent: Option<u32>,
    reserved_liquidity_percent: Option<u32>,
    queue_max_secs: Option<ParsedValue<Seconds>>,
    queue_max_htlcs: Option<u32>,
    channel_policy: Option<bool>,
    channel_min_size: Option<ParsedValue<Millisat>>,
    channel_min_htlc: Option<ParsedValue<Millisat>>,
    channel_min_score: Option<u32>,
    channel_allow_list_only: Option<bool>,
    #[serde(default)]
    channel_allow: Vec<ParsedValue<NodePubkey>>,
    #[serde(default)]
    channel_deny: Vec<ParsedValue<NodePubkey>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LimitBlock {
    from: Option<ParsedValue<PeerChoice>>,
    to: Option<ParsedValue<PeerChoice>>,
    mode: Option<ParsedValue<Mode>>,
    max_pending: Option<ParsedValue<Maximum>>,
    max_hourly_rate: Option<ParsedValue<Maximum>>,
    max_pending_amount: Option<ParsedValue<MaxAmount>>,
    max_htlc_amount: Option<ParsedValue<MaxAmount>>,
}

impl FirewallConfig {
    /// Removes the firewall's sections from `given`. `file` is the path of the configuration file.
    pub(crate) fn read(
        reader: &mut ConfigReader<'_>,
        given: &mut Dict,
        file: &Path,
        has_cluster: bool,
    ) -> (Self, Vec<Problem>) {
        let section: Section = reader.section(given, "firewall");
        let blocks: Vec<LimitBlock> = reader.tables(given, "firewall_limits");
        let mut problems = Vec::new();
        let mut given = section.rules(&mut problems);
        if has_cluster && (given != Section::no_rules() || !blocks.is_empty()) {
            let remedy = "set them with `muxcli firewall`, and keep only listen, state_dir and history_max in this file";
            problems.push(Problem::new(
                "firewall",
                "with [cluster], the firewall rules are in the Raft log",
                remedy,
            ));
        }
        let mut scopes = BTreeSet::new();
        for (at, block) in blocks.into_iter().enumerate() {
            let key = format!("firewall_limits[{at}]");
            match text::scope_of(value(block.from), value(block.to)) {
                Ok(scope) if scopes.insert(scope) => given.limits.push(block.limit().to_proto(scope)),
                Ok(_) => problems.push(Problem::new(
                    key,
                    "an earlier block has the same from and to",
                    "merge the two blocks",
                )),
                Err(why) => problems.push(Problem::new(key, format!("{why:#}"), "correct from and to")),
            }
        }
        let rules = Rules::try_from(&given).unwrap_or_else(|error| {
            problems.push(Problem::new(format!("firewall.{}", error.field), error.cause, error.remedy));
            Rules::default()
        });
        let history_max = section.history_max.unwrap_or(HISTORY_DEFAULT);
        if history_max == 1 || history_max > HISTORY_MAX {
            let remedy = format!("use 2 to {HISTORY_MAX}, or 0 for no history");
            problems.push(Problem::new(
                "firewall.history_max",
                format!("{history_max} is out of range"),
                remedy,
            ));
        }
        let state_dir =
            file.with_file_name("").join(section.state_dir.unwrap_or_else(|| default_state_dir(file)));
        (Self { listen: value(section.listen), state_dir, history_max, rules }, problems)
    }

    /// Returns a warning for each channel setting that has no effect.
    pub(crate) fn warnings(&self, is_cln: bool) -> Vec<Problem> {
        let rules = &self.rules;
        let settings = [
            ("channel_deny", rules.listed_peers.values().any(|is_allowed| !is_allowed)),
            ("channel_allow", rules.listed_peers.values().any(|is_allowed| *is_allowed)),
            ("channel_allow_list_only", rules.channel_allow_list_only),
            ("channel_min_size", rules.channel_min_size_sat > 0),
            ("channel_min_score", rules.channel_min_score > 0),
            ("channel_min_htlc", rules.channel_min_htlc_msat > 0),
        ];
        let warning = |(key, _)| {
            let (why, remedy) = match key {
                "channel_min_htlc" if is_cln => ("on Core Lightning", "remove it"),
                _ if !rules.channel_policy => {
                    ("while the channel policy is off", "set firewall.channel_policy = true")
                }
                _ => return None,
            };
            Some(Problem::new(format!("firewall.{key}"), format!("this setting has no effect {why}"), remedy))
        };
        settings.into_iter().filter(|(_, is_set)| *is_set).filter_map(warning).collect()
    }
}

/// Returns the directory that systemd's `StateDirectory=` names, or else one next to the configuration file. Its name
/// depends on the file's, so that the proxies of several nodes do not share it.
fn default_state_dir(file: &Path) -> PathBuf {
    match (std::env::var_os("STATE_DIRECTORY"), file.file_stem()) {
        (Some(dir), _) => dir.into(),
        (None, Some(stem)) if stem != "proxy" => format!("{}-firewall", stem.display()).into(),
        (None, _) => "firewall".into(),
    }
}

impl Section {
    fn no_rules() -> FirewallRules {
        FirewallRules { settings: Some(FirewallSettings::default()), ..FirewallRules::default() }
    }

    fn rules(&self, problems: &mut Vec<Problem>) -> FirewallRules {
        let settings = FirewallSettings {
            enforce: self.enforce,
            reserved_slots_percent: self.reserved_slots_percent,
            reserved_liquidity_percent: self.reserved_liquidity_percent,
            queue_max_secs: value(self.queue_max_secs).map(|secs| u32::try_from(secs.0).unwrap_or(u32::MAX)),
            queue_max_htlcs: self.queue_max_htlcs,
            channel_policy: self.channel_policy,
            channel_min_size_sat: value(self.channel_min_size).map(|size| size.0.div_ceil(1_000)),
            channel_min_htlc_msat: value(self.channel_min_htlc).map(|amount| amount.0),
            channel_min_score: self.channel_min_score,
            channel_allow_list_only: self.channel_allow_list_only,
        };
        if let Some(ParsedValue(peer)) =
            self.channel_deny.iter().find(|peer| self.channel_allow.contains(peer))
        {
            let wrong = format!("{peer} is also in channel_allow");
            problems.push(Problem::new("firewall.channel_deny", wrong, "remove it from one of the lists"));
        }
        let lists = [(&self.channel_allow, true), (&self.channel_deny, false)].into_iter();
        let listed = lists.flat_map(|(peers, allowed)| {
            peers.iter().map(move |ParsedValue(peer)| ListedPeer { peer: peer.0.to_vec().into(), allowed })
        });
        FirewallRules { settings: Some(settings), limits: Vec::new(), listed_peers: listed.collect() }
    }
}

impl LimitBlock {
    fn limit(&self) -> Limit {
        Limit {
            mode: value(self.mode).unwrap_or_default(),
            max_pending: value(self.max_pending).and_then(|most| most.0),
            max_hourly_rate: value(self.max_hourly_rate).and_then(|most| most.0),
            max_pending_msat: value(self.max_pending_amount).and_then(|most| most.0.0),
            max_htlc_msat: value(self.max_htlc_amount).and_then(|most| most.0.0),
        }
    }
}

/// A string or number in the file, parsed like the same value on a command line.
#[derive(Clone, Copy, PartialEq)]
struct ParsedValue<T>(T);

fn value<T>(typed: Option<ParsedValue<T>>) -> Option<T> {
    typed.map(|ParsedValue(value)| value)
}

#[derive(Clone, Copy)]
struct Seconds(u64);
#[derive(Clone, Copy)]
struct Millisat(u64);
#[derive(Clone, Copy)]
struct MaxAmount(Maximum);

macro_rules! parsed_by {
    ($($type:ty => $parse:expr,)*) => {$(
        impl<'de> Deserialize<'de> for ParsedValue<$type> {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = deserializer.deserialize_any(TextVisitor)?;
                $parse(text.as_str()).map(ParsedValue).map_err(|error| D::Error::custom(format!("{error:#}")))
            }
        }
    )*};
}

parsed_by! {
    SocketAddr => listener,
    NodePubkey => text::parse_peer,
    PeerChoice => text::parse_peer_choice,
    Mode => text::parse_mode,
    Maximum => text::parse_max_count,
    MaxAmount => |text| text::parse_max_amount(text).map(MaxAmount),
    Millisat => |text| parse_amount(text).map(|amount| Millisat(amount.0)),
    Seconds => |text| seconds(text).map(Seconds),
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a string or a whole number")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_common::config::example_of;
    use muxd_firewall::rules::Scope;

    const EXAMPLE: &str = include_str!("../example.toml");

    /// Returns the firewall's configuration, and the problems as one text.
    fn read(text: &str, has_cluster: bool) -> (FirewallConfig, String) {
        let (example, mut given) = (example_of(EXAMPLE), example_of(text));
        let mut reader = ConfigReader::new(&example);
        let (config, mut problems) =
            FirewallConfig::read(&mut reader, &mut given, Path::new("/etc/proxy.toml"), has_cluster);
        problems.extend(reader.finish(&Dict::new()).0);
        (config, format!("{problems:?}"))
    }

    #[test]
    fn the_example_shows_the_defaults() {
        let (config, problems) = read(EXAMPLE, false);
        let limits = [(Scope::Incoming(None), Limit::default())].into();
        assert_eq!((config.rules, problems.as_str()), (Rules { limits, ..Rules::default() }, "[]"));
        assert_eq!((config.history_max, config.state_dir), (HISTORY_DEFAULT, "/etc/firewall".into()));
        assert_eq!(default_state_dir(Path::new("/etc/alice.toml")), Path::new("alice-firewall"));
    }

    #[test]
    fn values_are_read_as_on_the_command_line() {
        let peer = "02".repeat(33);
        let text = format!(
            "[firewall]\nenforce = \"yes\"\nqueue_max_secs = \"2min\"\nchannel_min_size = \"0.01 BTC\"\nchannel_deny = [\"{peer}@host:9735\"]\n\
             [[firewall_limits]]\nto = \"{peer}\"\nmode = \"QUEUE\"\nmax_pending = 5\nmax_htlc_amount = \"7 sat\""
        );
        let (FirewallConfig { rules, .. }, problems) = read(&text, false);
        assert_eq!(
            (problems.as_str(), rules.enforce, rules.queue_max_secs, rules.channel_min_size_sat),
            ("[]", true, 120, 1_000_000)
        );
        assert_eq!(rules.listed_peers, [(NodePubkey([2; 33]), false)].into());
        let limit = rules.limits[&Scope::Outgoing(Some(NodePubkey([2; 33])))];
        assert_eq!(
            (limit.mode, limit.max_pending, limit.max_htlc_msat),
            (Mode::Queue, 5.try_into().ok(), 7_000.try_into().ok())
        );
    }

    #[test]
    fn each_mistake_is_reported_with_a_remedy() {
        let block = "[[firewall_limits]]\nfrom = \"default\"\n";
        for (text, expected) in [
            (format!("{block}max_pending = 0"), "0 is ambiguous"),
            (format!("{block}max_htlc_amount = 5000"), "has no unit"),
            (format!("{block}max_pendng = 1"), "did you mean"),
            (format!("{block}{block}"), "merge the two blocks"),
            ("[[firewall_limits]]\nmode = \"block\"".into(), "needs from, to or both"),
            ("[firewall]\nreserved_slots_percent = 101".into(), "use 0 to 100"),
            ("[firewall]\nchannel_allow = [\"ACINQ\"]".into(), "public key"),
            ("[firewall]\nhistory_max = 2000000".into(), "0 for no history"),
        ] {
            let (_, problems) = read(&text, false);
            assert!(problems.contains(expected), "{text}: {problems}");
        }
        assert!(read("[firewall]\nenforce = true", true).1.contains("muxcli firewall"));
        assert_eq!(read("[firewall]\nstate_dir = \"state\"", true).1, "[]");
    }
}
