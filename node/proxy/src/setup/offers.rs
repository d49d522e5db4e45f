//! Checks LND's settings for BOLT 12 offers. The findings are only advice, because offers are optional.

use super::lnd_conf::{PEER_PORT, reachable_at};
use crate::peer_address::split_network;
use mux_proto::lnrpc::{GetDebugInfoResponse, GetInfoResponse};
use muxd_common::input::address::Address;
use muxd_front_node::LndClient;
use std::collections::HashMap;

/// LND's default for `num-restricted-slots`.
const DEFAULT_SLOTS: u64 = 100;

const ADD_RELAY_ALL: &str =
    "add protocol.onion-msg-relay-all=true to the section [protocol] of lnd.conf, and restart LND";

/// The proxy has no channel, so it would share that one allowance with all strangers.
const REPLACE_FREEBIE: &str = "replace protocol.onion-msg-freebie-kbps and protocol.onion-msg-freebie-burst-bytes with \
    protocol.onion-msg-relay-all=true in lnd.conf, and restart LND, which does not start with both";

#[derive(Debug)]
pub(super) struct OfferSettings {
    /// The address at which this machine reaches LND's port for peers.
    pub(super) peer_address: Option<String>,
    /// What the operator should change before creating offers.
    pub(super) advice: Vec<String>,
}

impl OfferSettings {
    /// Asks LND for its options, because they may be flags, and `lnd.conf` may have changed since its start.
    pub(super) async fn read(admin: &LndClient, info: &GetInfoResponse) -> Self {
        let only = |advice: String| Self { peer_address: None, advice: vec![advice] };
        match admin.relay::<_, GetDebugInfoResponse>("/lnrpc.Lightning/GetDebugInfo", ()).await {
            Ok(debug) => Self::of(&debug.config, !info.uris.is_empty()),
            Err(error) => {
                only(format!("check the options in docs/setup.md, which LND did not report ({error})"))
            }
        }
    }

    fn of(options: &HashMap<String, String>, is_announced: bool) -> Self {
        let value = |key: &str| options.get(key).map_or("", String::as_str);
        let has_freebie = value("protocol.onion-msg-freebie-kbps").parse::<u64>().is_ok_and(|kbps| kbps > 0);
        let findings = [
            (value("nolisten") == "true", "remove nolisten, because the proxy connects as a peer"),
            (value("protocol.no-onion-messages") == "true", "remove protocol.no-onion-messages"),
            (value("protocol.no-route-blinding") == "true", "remove protocol.no-route-blinding"),
            (
                value("protocol.onion-msg-relay-all") != "true",
                if has_freebie { REPLACE_FREEBIE } else { ADD_RELAY_ALL },
            ),
            (
                value("num-restricted-slots").parse::<u64>().is_ok_and(|slots| slots <= DEFAULT_SLOTS),
                "raise num-restricted-slots in [Application Options], for example to 1000, because the proxy and \
                 payers share these connections",
            ),
            (!is_announced, "set externalip in [Application Options], so that payers can connect"),
        ];
        let advice =
            findings.into_iter().filter(|(applies, _)| *applies).map(|(_, advice)| advice.to_owned());
        Self {
            peer_address: peer_address(value("listen")).map(|address| address.to_string()),
            advice: advice.collect(),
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
            OfferSettings::of(&HashMap::from(options), is_announced).advice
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
            assert!(matches!(&advice(change, true)[..], [one] if one.contains(change.0)), "{change:?}");
        }
    }

    #[test]
    fn the_advice_to_relay_all_messages_removes_the_options_that_exclude_it() {
        for (kbps, expected) in [("0", ADD_RELAY_ALL), ("64", REPLACE_FREEBIE)] {
            let options = HashMap::from([("protocol.onion-msg-freebie-kbps".to_owned(), kbps.to_owned())]);
            assert_eq!(OfferSettings::of(&options, true).advice, [expected]);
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
