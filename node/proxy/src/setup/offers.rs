//! Checks LND's settings for BOLT 12 offers. The findings are only advice, because offers are optional.

use super::lnd_conf::{PEER_PORT, reachable_at};
use crate::peer_address::split_network;
use mux_proto::lnrpc::{GetDebugInfoResponse, GetInfoResponse};
use muxd_common::input::address::Address;
use muxd_front_node::LndClient;
use std::collections::HashMap;

/// LND's default for `num-restricted-slots`.
const DEFAULT_SLOTS: u64 = 100;

/// The proxy has no channel, so it would share that one allowance with all strangers.
const REMOVE_FREEBIE: &str = "; Remove protocol.onion-msg-freebie-kbps and protocol.onion-msg-freebie-burst-bytes, or LND does not start.";

#[derive(Debug)]
pub(super) struct OfferSettings {
    /// The address at which this machine reaches LND's port for peers.
    pub(super) peer_address: Option<String>,
    /// The lines to append to `lnd.conf` before creating offers. Other changes to it are comments.
    pub(super) lines: Vec<String>,
}

impl OfferSettings {
    /// Asks LND for its options, because they may be flags, and `lnd.conf` may have changed since its start.
    pub(super) async fn read(admin: &LndClient, info: &GetInfoResponse) -> Self {
        match admin.relay::<_, GetDebugInfoResponse>("/lnrpc.Lightning/GetDebugInfo", ()).await {
            Ok(debug) => Self::of(&debug.config, !info.uris.is_empty()),
            Err(error) => {
                let line = format!("; Check the options on that page, which LND did not report ({error}).");
                Self { peer_address: None, lines: vec![line] }
            }
        }
    }

    fn of(options: &HashMap<String, String>, is_announced: bool) -> Self {
        let value = |key: &str| options.get(key).map_or("", String::as_str);
        let has_freebie = value("protocol.onion-msg-freebie-kbps").parse::<u64>().is_ok_and(|kbps| kbps > 0);
        let lacks_relay_all = value("protocol.onion-msg-relay-all") == "false";
        let lacks_slots =
            value("num-restricted-slots").parse::<u64>().is_ok_and(|slots| slots <= DEFAULT_SLOTS);
        let findings = [
            (lacks_slots, "[Application Options]"),
            (lacks_slots, "num-restricted-slots=1000"),
            (lacks_relay_all, "[protocol]"),
            (lacks_relay_all, "protocol.onion-msg-relay-all=true"),
            (lacks_relay_all && has_freebie, REMOVE_FREEBIE),
            (value("nolisten") == "true", "; Remove nolisten, because the proxy connects as a peer."),
            (value("protocol.no-onion-messages") == "true", "; Remove protocol.no-onion-messages."),
            (value("protocol.no-route-blinding") == "true", "; Remove protocol.no-route-blinding."),
            (!is_announced, "; Set externalip in [Application Options], so that payers can connect."),
        ];
        let lines = findings.into_iter().filter(|(applies, _)| *applies).map(|(_, line)| line.to_owned());
        Self {
            peer_address: peer_address(value("listen")).map(|address| address.to_string()),
            lines: lines.collect(),
        }
    }
}

/// Picks a listener from a list in Go's notation, such as `[:9735 [::1]:9736]`.
fn peer_address(listeners: &str) -> Option<Address> {
    let addresses = listeners.strip_prefix('[')?.strip_suffix(']')?.split_whitespace().filter_map(|listen| {
        // Unlike the gRPC listener, ":PORT" also accepts IPv4.
        let port = split_network(listen).1.strip_prefix(':').filter(|port| !port.contains(':'));
        reachable_at(port.unwrap_or(listen), PEER_PORT)
    });
    addresses.min_by_key(|address| !address.is_loopback())
}

/// Returns the lines that follow the summary.
pub(super) fn summary(advice: &[String]) -> String {
    if advice.is_empty() {
        return "\noffers:  the node's settings suit BOLT 12 offers".to_owned();
    }
    format!("\noffers:  only if you want BOLT 12 offers:\n         - {}", advice.join("\n         - "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lnd_option_that_is_unsuitable_for_offers_produces_advice() {
        let advice = |change: (&str, &str), is_announced| {
            let options = [("protocol.onion-msg-relay-all", "true"), ("num-restricted-slots", "500"), change];
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
            OfferSettings::of(&HashMap::from(options), is_announced).lines
        };
        assert!(advice(("nolisten", "false"), true).is_empty());
        assert!(advice(("nolisten", "false"), false)[0].contains("externalip in [Application Options]"));
        assert!(advice(("num-restricted-slots", "100"), true)[0].contains("[Application Options]"));
        for change in [
            ("nolisten", "true"),
            ("protocol.no-onion-messages", "true"),
            ("protocol.no-route-blinding", "true"),
            ("protocol.onion-msg-relay-all", "false"),
            ("num-restricted-slots", "100"),
        ] {
            assert!(advice(change, true).last().unwrap().contains(change.0), "{change:?}");
        }
    }

    #[test]
    fn the_advice_to_relay_all_messages_removes_the_options_that_exclude_it() {
        let expected = ["[protocol]", "protocol.onion-msg-relay-all=true", REMOVE_FREEBIE];
        for (kbps, count) in [("0", 2), ("64", 3)] {
            let options =
                [("protocol.onion-msg-relay-all", "false"), ("protocol.onion-msg-freebie-kbps", kbps)];
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
            assert_eq!(OfferSettings::of(&HashMap::from(options), true).lines, expected[..count]);
        }
    }

    #[test]
    fn the_peer_address_prefers_loopback() {
        for (listeners, expected) in [
            ("[:9735]", Some("127.0.0.1:9735")),
            ("[tcp4::7]", Some("127.0.0.1:7")),
            ("[192.0.2.1]", Some("192.0.2.1:9735")),
            ("[192.0.2.1:7 [::]:8]", Some("[::1]:8")),
            ("[]", None),
        ] {
            assert_eq!(peer_address(listeners).map(|address| address.to_string()).as_deref(), expected);
        }
    }
}
