//! The tactics with which a payer tries to get a part refunded after the service has paid out. Each part uses its own
//! channel.

use super::{SwapAction, SwapSchedule, let_cluster_react, service::AMOUNT_MSAT, wait_for};
use crate::lndsim::core::Command;
use crate::payer::invoice::{InvoiceRouteHint, PayableInvoice};
use crate::payer::onion;
use crate::sim::world::environment::{Driver, Environment};
use mux_proto::lndsim::v1::{
    AddHtlcRequest, AddHtlcsRequest, ChannelRef, ForceCloseRequest, OpenChannelRequest, SetStageLimitRequest,
    Stage, force_close_request::Commitment,
};
use mux_raft::types::{BlockHeight, Preimage};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::ops::RangeInclusive;

const DUST_MSAT: u64 = 100_000;
const SEND_ATTEMPTS: usize = 100;

/// When this many blocks or fewer remain before an HTLC's expiry, LND fails the HTLC if the peer reconnects.
const REPLAY_FAILS: BlockHeight = 21;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PayerTactic {
    Honest,
    /// The payer force-closes the channel before the service settles.
    ForceClose,
    /// The payer disconnects before the service settles, and reconnects about [`REPLAY_FAILS`] blocks before the
    /// expiry.
    Disconnect,
    /// The payer receives the preimage but does not sign, and reconnects about [`REPLAY_FAILS`] blocks before the
    /// expiry.
    Stall,
    /// The payer makes LND mark the channel as borked (`ChanStatusBorked`).
    Bork,
    /// The payer adds the part right after a payment to the LND node itself, so that LND does not replay it after a
    /// restart.
    HideFromReplay,
}

/// One HTLC of a swap.
#[derive(Debug)]
pub(super) struct SwapPart {
    tactic: PayerTactic,
    pub(super) lnd: usize,
    pub(super) chan_id: u64,
    pub(super) htlc_id: u64,
    pub(super) expiry: BlockHeight,
}

impl SwapPart {
    /// Schedules what the payer does between ACCEPTED and the settle.
    pub(super) fn before_settle(
        &self,
        script: &mut SwapSchedule,
        heights: RangeInclusive<BlockHeight>,
        rng: &mut StdRng,
    ) {
        let (chan_id, height) = (self.chan_id, rng.random_range(heights));
        let command = match self.tactic {
            PayerTactic::Honest => return,
            PayerTactic::HideFromReplay => return script.restart(height, self.lnd),
            PayerTactic::ForceClose => {
                let commitment = Commitment::RemoteLatest.into();
                Command::ForceClose(ForceCloseRequest { chan_id, commitment, wait_for_block: true })
            }
            PayerTactic::Disconnect => Command::PeerDisconnect(ChannelRef { chan_id }),
            PayerTactic::Stall => self.stage_limit(if rng.random() { Stage::Sent } else { Stage::Signed }),
            PayerTactic::Bork => Command::PeerBorks(ChannelRef { chan_id }),
        };
        script.add(height, self.step(command));
    }

    /// Schedules the payer's reconnect. LND may restart first and lose the settle response.
    pub(super) fn after_settle(&self, script: &mut SwapSchedule, settled_at: BlockHeight, rng: &mut StdRng) {
        if !matches!(self.tactic, PayerTactic::Disconnect | PayerTactic::Stall) {
            return;
        }
        let channel = ChannelRef { chan_id: self.chan_id };
        let blocks_left = if rng.random_bool(0.6) { REPLAY_FAILS } else { rng.random_range(15..=26) };
        let returns_at = (self.expiry - blocks_left).max(settled_at);
        script.add(settled_at, self.step(Command::PeerDisconnect(channel)));
        script.add(settled_at, self.step(self.stage_limit(Stage::Final)));
        if rng.random_bool(0.6) {
            script.restart(settled_at, self.lnd);
        }
        script.add(returns_at, self.step(Command::PeerReconnect(channel)));
    }

    fn stage_limit(&self, limit: Stage) -> Command {
        Command::SetStageLimit(SetStageLimitRequest {
            chan_id: self.chan_id,
            limit: limit.into(),
            release_after_ms: 0,
        })
    }

    fn step(&self, command: Command) -> SwapAction {
        SwapAction::Lnd(self.lnd, Box::new(command))
    }
}

pub(super) fn pay_in_parts(
    driver: &mut impl Driver,
    invoice: &PayableInvoice,
    rng: &mut StdRng,
) -> Result<Vec<SwapPart>, String> {
    let amounts: &[u64] = match rng.random_range(0..3) {
        0 => &[AMOUNT_MSAT],
        1 => &[AMOUNT_MSAT / 2; 2],
        _ => &[DUST_MSAT, AMOUNT_MSAT - DUST_MSAT],
    };
    amounts.iter().map(|amount_msat| send_part(driver, invoice, *amount_msat, rng)).collect()
}

/// Adds an HTLC. Retries if LND rejects it because the interceptor stream is moving to another replica.
fn send_part(
    driver: &mut impl Driver,
    invoice: &PayableInvoice,
    amount_msat: u64,
    rng: &mut StdRng,
) -> Result<SwapPart, String> {
    use PayerTactic::{Bork, Disconnect, ForceClose, HideFromReplay, Honest, Stall};
    let tactic = *[Honest, ForceClose, Disconnect, Stall, Bork, HideFromReplay]
        .choose(rng)
        .expect("the list of tactics should not be empty");
    let hint = invoice.hints.choose(rng).ok_or("the invoice has no route hints")?;
    let lnd = driver
        .env()
        .lnds
        .iter()
        .position(|lnd| lnd.node() == hint.front)
        .ok_or("the route hint names an unknown front node")?;
    for _ in 0..SEND_ATTEMPTS {
        let chan_id = rng.random_range(1 << 50..1 << 58);
        let htlc = AddHtlcRequest { chan_id, ..htlc_for(driver.env(), invoice, hint, amount_msat)? };
        let decoy = (tactic == HideFromReplay).then(|| payment_to_lnd(&htlc, &Preimage(rng.random())));
        let part =
            SwapPart { tactic, lnd, chan_id, htlc_id: decoy.is_some().into(), expiry: htlc.incoming_expiry };
        let htlcs = decoy.into_iter().chain([htlc]).collect();
        driver.env().lnds[lnd]
            .command(Command::OpenChannel(OpenChannelRequest { chan_id, ..Default::default() }));
        driver.env().lnds[lnd].command(Command::AddHtlcs(AddHtlcsRequest { htlcs }));
        let is_intercepted = wait_for(driver, "LND to process an HTLC", |env| {
            let htlc = env.lnds[lnd].running()?.htlc(chan_id, part.htlc_id)?;
            (htlc.offers > 0 || htlc.outcome.is_some()).then_some(htlc.offers > 0)
        })?;
        if is_intercepted {
            return Ok(part);
        }
        let_cluster_react(driver)?;
    }
    Err(format!("swap phase: LND offered none of {SEND_ATTEMPTS} HTLCs to the cluster"))
}

fn htlc_for(
    env: &Environment,
    invoice: &PayableInvoice,
    hint: &InvoiceRouteHint,
    amount_msat: u64,
) -> Result<AddHtlcRequest, String> {
    let InvoiceRouteHint { front, scid, cltv_delta, .. } = *hint;
    let fee_msat = hint.fee_msat(amount_msat).ok_or("the fee overflows")?;
    let hop = onion::HintedHop { front, payee: invoice.payee, scid, fee_msat, cltv_delta };
    let terms = onion::PartTerms {
        amount_msat,
        total_msat: AMOUNT_MSAT,
        height: env.chain.height(),
        final_cltv: invoice.min_final_cltv,
        hash: invoice.hash,
        secret: invoice.secret.clone(),
    };
    let built = onion::build(&hop, &terms).map_err(|error| error.to_string())?;
    Ok(AddHtlcRequest {
        payment_hash: invoice.hash.0.to_vec().into(),
        incoming_amount_msat: built.incoming_amount_msat,
        outgoing_amount_msat: built.outgoing_amount_msat,
        incoming_expiry: built.incoming_expiry,
        outgoing_expiry: built.outgoing_expiry,
        outgoing_requested_chan_id: built.outgoing_scid,
        onion_blob: built.packet.into(),
        ..AddHtlcRequest::default()
    })
}

fn payment_to_lnd(like: &AddHtlcRequest, preimage: &Preimage) -> AddHtlcRequest {
    AddHtlcRequest {
        payment_hash: preimage.payment_hash().0.to_vec().into(),
        own_preimage: preimage.0.to_vec().into(),
        outgoing_requested_chan_id: 0,
        ..like.clone()
    }
}
