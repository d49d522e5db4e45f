//! The accepted differences between LND and a replica. Their names are the first column of the table in docs/api.md,
//! which gives the reasons.

use super::comparison::Fields;

/// The CLTV delta of the hop from the front node to the virtual node.
pub const HOP_DELTA: u32 = 80;

/// The number of blocks by which a hold invoice's reported expiry height is lower than the real one.
const HOLD_MARGIN: u32 = 28;

/// The type of a custom record that the payer attaches to the `update_add_htlc` message, not to the onion.
pub const WIRE_RECORD: u64 = 65_539;

/// A field that has different values in two responses.
pub struct Difference<'a> {
    /// The name of the RPC, followed by a description of the request if that is special.
    pub call: &'a str,
    pub path: &'a str,
    pub lnd: &'a Fields,
    pub own: &'a Fields,
}

impl Difference<'_> {
    /// Returns the path without list positions and map keys.
    pub fn field(&self) -> String {
        self.path.split('.').filter(|part| part.parse::<u64>().is_err()).collect::<Vec<_>>().join(".")
    }

    /// Returns LND's value and the replica's.
    pub fn values(&self) -> (Option<&str>, Option<&str>) {
        (self.lnd.get(self.path).map(String::as_str), self.own.get(self.path).map(String::as_str))
    }

    pub fn numbers(&self) -> Option<(i64, i64)> {
        let (lnd, own) = self.values();
        Some((lnd?.parse().ok()?, own?.parse().ok()?))
    }

    /// Returns whether the invoice has this state on LND and on the replica.
    fn has_states(&self, lnd: &str, own: &str) -> bool {
        let state = |fields: &Fields| fields.get("state").cloned().unwrap_or_default();
        state(self.lnd) == lnd && state(self.own) == own
    }

    fn is_released(&self) -> bool {
        self.own.get("preimage_released").is_some_and(|is_released| is_released == "true")
    }

    fn is_expiry_later_by(&self, blocks: u32) -> bool {
        self.field() == "htlcs.expiry_height"
            && self.numbers().is_some_and(|(lnd, own)| own - lnd == i64::from(blocks))
    }

    fn is_refused_by_replica(&self, call: &str) -> bool {
        self.call == call && self.path == "error" && self.values().0.is_none()
    }
}

type Applies = fn(&Difference<'_>) -> bool;

pub const EXCEPTIONS: &[(&str, Applies)] = &[
    ("`r_preimage`", |at| at.path == "r_preimage" && at.values().1 == Some("") && !at.is_released()),
    ("`route_hints`, `private`", |at| at.path.starts_with("route_hints.") || at.path == "private"),
    ("`features`", |at| at.path.starts_with("features.25.") && at.values().1.is_none()),
    ("`amt_paid_msat` of a cancelled invoice", |at| {
        at.path.starts_with("amt_paid")
            && at.has_states("CANCELED", "CANCELED")
            && at.values().1 == Some("0")
            && !at.is_released()
    }),
    ("`htlcs[].expiry_height`", |at| {
        at.is_expiry_later_by(HOP_DELTA) || at.is_expiry_later_by(HOP_DELTA - HOLD_MARGIN)
    }),
    ("`htlcs[].custom_records`", |at| {
        at.path.ends_with(&format!(".custom_records.{WIRE_RECORD}")) && at.values().1.is_none()
    }),
    ("`htlcs[].custom_channel_data`", |at| at.field() == "htlcs.custom_channel_data"),
    ("Replay of a paid invoice", |at| {
        at.call == "SubscribeInvoices, replay of adds" && at.has_states("SETTLED", "OPEN")
    }),
    ("`add_index` without `settle_index`", |at| {
        at.call == "SubscribeInvoices, no settle_index" && at.has_states("OPEN", "SETTLED")
    }),
    ("An index that is too high", |at| at.is_refused_by_replica("SubscribeInvoices, future settle_index")),
    ("AMP, blinded paths", |at| at.is_refused_by_replica("AddInvoice, AMP")),
    ("`cltv_expiry` above 1,008", |at| at.is_refused_by_replica("AddInvoice, beyond the limits")),
    ("The hash of a deleted invoice", |at| at.is_refused_by_replica("AddHoldInvoice, deleted hash")),
    ("`DecodePayReq`", |at| at.call == "DecodePayReq, with a prefix" && at.values().1.is_none()),
];

#[test]
fn the_manual_lists_exactly_the_exceptions() {
    let (_, table) = include_str!("../../../../../docs/api.md")
        .split_once("| difference | the cluster | reason |\n")
        .unwrap();
    let rows = table.lines().skip(1).map_while(|row| row.strip_prefix("| ")?.split(" | ").next());
    assert_eq!(rows.collect::<Vec<_>>(), EXCEPTIONS.iter().map(|(name, _)| *name).collect::<Vec<_>>());
}
