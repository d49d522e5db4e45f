//! Margins in blocks for the protective force-close, derived from LND's deadlines for an HTLC.

use mux_machine::machine::model::LND_INTERCEPT_DELTA;
use mux_machine::types::BlockHeight;

/// How many blocks before an HTLC's expiry LND 0.21 force-closes for its own invoices
/// (`lncfg.DefaultIncomingBroadcastDelta`). The cluster force-closes earlier, by the configured margin.
pub(crate) const LND_BROADCAST_DELTA: BlockHeight = 16;

/// The minimum margin in blocks for the protective force-close. With fewer than
/// [`LND_INTERCEPT_DELTA`] blocks left, a peer only has to reconnect to make LND fail the HTLC, so the channel must be
/// closed by then. Two extra blocks cover blocks that arrive in quick succession.
pub const RESCUE_MARGIN_MIN: BlockHeight = LND_INTERCEPT_DELTA + 2 - LND_BROADCAST_DELTA;

/// The default margin once the cluster's deadlines allow it. It leaves as many blocks for the force-close as LND has.
pub const RESCUE_MARGIN_WIDE: BlockHeight = LND_INTERCEPT_DELTA;
