use super::{failure::Failure, package::PackageRef, version::VersionRules};
use mux_proto::{lndsim::v1 as ctl, routerrpc};
use mux_raft::types::{PaymentHash, Preimage};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// Identifies an HTLC by its incoming channel and its index in that channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HtlcKey {
    /// The incoming channel.
    pub chan_id: u64,
    /// The HTLC's index in the channel.
    pub htlc_id: u64,
}

impl fmt::Display for HtlcKey {
    /// Formats the key as `models.CircuitKey` appears in LND's errors.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (block, tx, output) =
            (self.chan_id >> 40, (self.chan_id >> 16) & 0xff_ffff, self.chan_id & 0xffff);
        write!(f, "(Chan ID={block}:{tx}:{output}, HTLC ID={})", self.htlc_id)
    }
}

/// The immutable parameters of a locked-in HTLC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HtlcTerms {
    /// The HTLC's circuit key.
    pub key: HtlcKey,
    /// The HTLC's original position in its forwarding package. LND may assume a different one when it replays the HTLC.
    pub place: PackageRef,
    /// Order of arrival at the node.
    pub arrival: u64,
    /// The arrival time, in Unix milliseconds.
    pub added_unix_ms: u64,
    /// The payment hash.
    pub payment_hash: PaymentHash,
    /// The amount of the incoming HTLC.
    pub incoming_amount_msat: u64,
    /// The amount to forward, from the onion.
    pub outgoing_amount_msat: u64,
    /// The expiry height of the incoming HTLC.
    pub incoming_expiry: u32,
    /// The expiry height of the outgoing HTLC, from the onion.
    pub outgoing_expiry: u32,
    /// The outgoing channel, from the onion.
    pub requested_chan_id: u64,
    /// The next node from the onion, for a forward by node ID; otherwise empty.
    pub requested_node_id: Vec<u8>,
    /// The 1366-byte onion for the next hop. Emptied once the HTLC can no longer be replayed.
    pub onion_blob: Vec<u8>,
    /// The custom records in this node's hop payload.
    pub custom_records: BTreeMap<u64, Vec<u8>>,
    /// The custom records in the incoming `update_add_htlc` message.
    pub in_wire_custom_records: BTreeMap<u64, Vec<u8>>,
    /// The preimage that the downstream peer settles with.
    pub downstream_preimage: Option<Preimage>,
    /// The preimage, if the HTLC pays one of the node's own invoices.
    pub own_preimage: Option<Preimage>,
}

impl HtlcTerms {
    /// Returns the amounts and expiries for HTLC events. A forward may override the outgoing amount.
    pub(super) fn info(&self) -> routerrpc::HtlcInfo {
        routerrpc::HtlcInfo {
            incoming_timelock: self.incoming_expiry,
            outgoing_timelock: self.outgoing_expiry,
            incoming_amt_msat: self.incoming_amount_msat,
            outgoing_amt_msat: self.outgoing_amount_msat,
        }
    }
}

/// The settlement or failure of an HTLC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resolution {
    /// The node settles the HTLC with `update_fulfill_htlc`.
    Settle(Preimage),
    /// The node fails the HTLC with `update_fail_htlc`.
    Fail(Failure),
}

impl Resolution {
    /// Returns whether this resolution settles the HTLC.
    #[must_use]
    pub fn settles(&self) -> bool {
        matches!(self, Self::Settle(_))
    }
}

/// The persistent state of an HTLC. The mailbox is not a stage, because it is lost when the process exits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HtlcStage {
    /// In both commitments, with no resolution sent.
    #[default]
    Locked,
    /// The resolution is sent but not signed.
    Sent(Resolution),
    /// The node signed a commitment for the peer that removes the HTLC, so LND no longer replays the HTLC.
    Signed(Resolution),
    /// The peer revoked its commitment with the HTLC. The node's own commitment still contains it.
    Revoked(Resolution),
    /// A commitment that contains the HTLC has confirmed.
    OnChain(OnChainHtlc),
    /// Resolved, with a final event and a resolution record.
    Final(FinalResolution),
    /// Resolved without a final HTLC event or a resolution record. Holds `true` if the node received the money.
    Vanished(bool),
}

impl HtlcStage {
    /// Returns whether the HTLC is still in the node's own commitment of an open channel.
    #[must_use]
    pub fn in_local_commitment(&self) -> bool {
        matches!(self, Self::Locked | Self::Sent(_) | Self::Signed(_) | Self::Revoked(_))
    }

    /// Returns whether the HTLC is fully resolved.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self, Self::Final(_) | Self::Vanished(_))
    }
}

/// An HTLC output of a confirmed commitment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnChainHtlc {
    /// Whether the output is on the node's own commitment, where sweeping takes two stages.
    pub own_commitment: bool,
    /// The preimage that the node claims the output with.
    pub claim: Option<Preimage>,
    /// The height at which the claim confirmed.
    pub claimed_height: Option<u32>,
}

/// The on-chain state of an HTLC's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum HtlcOutput {
    Unspent,
    /// The node's claim confirmed at this height.
    Claimed(u32, Preimage),
    /// The node did not claim it. The peer spends it in the block after its expiry.
    Abandoned,
    /// The peer's timeout transaction spent the output at this height, before the node's claim could confirm.
    Outbid(u32),
}

/// LND's record of an HTLC, as in `final_htlc_event` and `LookupHtlcResolution`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalResolution {
    /// Whether LND considers the HTLC settled.
    pub settled: bool,
    /// Whether the HTLC was resolved off chain.
    pub offchain: bool,
    /// Whether `LookupHtlcResolution` returns this resolution.
    pub recorded: bool,
    /// The time of the resolution, in Unix milliseconds.
    pub unix_ms: u64,
}

/// A forward into a real channel of the node, after RESUME (htlcswitch/circuit.go).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutgoingHtlc {
    /// The outgoing channel.
    pub chan_id: u64,
    /// The HTLC's index in the outgoing channel.
    pub htlc_id: u64,
    /// The forwarded amount.
    pub amount_msat: u64,
    /// The downstream peer's resolution, if any.
    pub result: Option<Resolution>,
    /// The forwarding package entry that the resolution acknowledges.
    pub place: PackageRef,
    /// Whether the forward is in the circuit map, which prevents forwarding the HTLC again.
    pub circuit: bool,
}

/// A record of one interceptor response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterceptResponseRecord {
    /// SETTLE, FAIL, RESUME or RESUME_MODIFIED.
    pub action: String,
    /// The time of the response, in Unix milliseconds.
    pub unix_ms: u64,
    /// The error that closed the stream, or empty.
    pub error: String,
    /// Whether LND had delivered the HTLC from its on-chain resolver instead of from the link.
    pub on_chain: bool,
    /// Whether the HTLC was already resolved when the response arrived, so that the response had no effect.
    pub ghost: bool,
    /// Whether this is a FAIL without a failure message, for which LND builds the failure itself.
    pub in_nodes_name: bool,
}

/// The mutable state and history of an HTLC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HtlcProgress {
    /// The current stage.
    pub stage: HtlcStage,
    /// Whether the node has revealed the preimage to the upstream peer.
    pub preimage_revealed: bool,
    /// The outgoing HTLCs. More than one means that LND forwarded the HTLC again after it was resolved.
    pub forwards: Vec<OutgoingHtlc>,
    /// Number of deliveries to interceptor clients, including replays.
    pub deliveries: u32,
    /// Number of deliveries after the HTLC was resolved.
    pub ghost_deliveries: u32,
    /// The interceptor responses received.
    pub answers: Vec<InterceptResponseRecord>,
    /// Sequence number of the outcome that was reported to the payer.
    pub outcome_seq: Option<u64>,
    /// Set if LND failed the HTLC because no interceptor was connected: how long the interceptor slot had been empty,
    /// in milliseconds.
    pub unheld_ms: Option<u64>,
    /// Whether the channel closed while the HTLC was pending and LND had not replayed it to the interceptor.
    pub forgotten: bool,
    /// The HTLC's output, if a confirmed commitment has one.
    #[serde(default)]
    pub(super) output: Option<HtlcOutput>,
    /// The answer that CLN has stored.
    #[serde(default)]
    pub(super) stored: Option<Resolution>,
}

impl HtlcProgress {
    /// Returns whether the peer's timeout spend beat the node's claim, regardless of what LND recorded.
    pub(super) fn is_outbid(&self) -> bool {
        matches!(self.output, Some(HtlcOutput::Outbid(_)))
    }

    /// Returns the forward that is in the circuit map.
    pub(super) fn circuit(&self) -> Option<&OutgoingHtlc> {
        self.forwards.last().filter(|forward| forward.circuit)
    }
}

/// An incoming HTLC of the simulated node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Htlc {
    pub(super) terms: HtlcTerms,
    pub(super) progress: HtlcProgress,
}

impl Htlc {
    #[must_use]
    pub(super) fn new(terms: HtlcTerms) -> Self {
        Self { terms, progress: HtlcProgress::default() }
    }

    /// Returns the height at which LND automatically fails the HTLC while it is off chain.
    #[must_use]
    pub(super) fn auto_fail_height(&self, rules: VersionRules) -> u32 {
        self.terms.incoming_expiry.saturating_sub(rules.reject_delta)
    }

    #[must_use]
    pub(super) fn intercept_request(
        &self,
        rules: VersionRules,
        on_chain: bool,
    ) -> routerrpc::ForwardHtlcInterceptRequest {
        let terms = &self.terms;
        let records =
            |map: &BTreeMap<u64, Vec<u8>>| map.iter().map(|(k, v)| (*k, v.clone().into())).collect();
        let deadline = if on_chain { terms.incoming_expiry } else { self.auto_fail_height(rules) };
        routerrpc::ForwardHtlcInterceptRequest {
            incoming_circuit_key: Some(routerrpc::CircuitKey {
                chan_id: terms.key.chan_id,
                htlc_id: terms.key.htlc_id,
            }),
            payment_hash: terms.payment_hash.0.to_vec().into(),
            outgoing_amount_msat: terms.outgoing_amount_msat,
            outgoing_expiry: terms.outgoing_expiry,
            incoming_amount_msat: terms.incoming_amount_msat,
            incoming_expiry: terms.incoming_expiry,
            outgoing_requested_chan_id: terms.requested_chan_id,
            custom_records: records(&terms.custom_records),
            onion_blob: terms.onion_blob.clone().into(),
            auto_fail_height: i32::try_from(deadline).unwrap_or(i32::MAX),
            in_wire_custom_records: records(&terms.in_wire_custom_records),
            outgoing_requested_node_id: terms.requested_node_id.clone().into(),
        }
    }
}

/// An HTLC outcome as reported to the payer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The outcome's sequence number. Numbers start at 1 and have no gaps.
    pub seq: u64,
    /// The HTLC's circuit key.
    pub key: HtlcKey,
    /// The payment hash.
    pub payment_hash: PaymentHash,
    /// The time of the outcome, in Unix milliseconds.
    pub unix_ms: u64,
    /// The settlement or failure.
    pub result: Resolution,
}

impl From<&Outcome> for ctl::Outcome {
    fn from(outcome: &Outcome) -> Self {
        let result = match &outcome.result {
            Resolution::Settle(preimage) => ctl::outcome::Result::SettledPreimage(preimage.0.to_vec().into()),
            Resolution::Fail(failure) => ctl::outcome::Result::Failed(failure.into()),
        };
        Self {
            seq: outcome.seq,
            chan_id: outcome.key.chan_id,
            htlc_id: outcome.key.htlc_id,
            payment_hash: outcome.payment_hash.0.to_vec().into(),
            unix_ms: outcome.unix_ms,
            result: Some(result),
        }
    }
}
