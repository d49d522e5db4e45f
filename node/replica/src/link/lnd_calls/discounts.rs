//! Reads the inbound discount of the channel on which an HTLC arrived without the whole fee of its route hint.
//!
//! LND is asked for each such HTLC, so a new policy applies at once and on every replica. Other HTLCs cause no lookup,
//! and wait for none.

use crate::link::core::ScreenResult;
use crate::link::view::CurrentConnection;
use mux_raft::machine::command::ProposedHtlc;
use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::machine::model::parts::PayerNotes;
use mux_raft::types::NodePubkey;
use muxd_front_node::{LndClient, LndError, Refusal};
use muxd_lightning::screen::{InboundFee, Screened};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// The number of lookups in flight. Lookups that hang must not use up the streams of the connection to LND.
const LOOKUPS_MAX: usize = 16;

/// The time for which an HTLC waits for its channel's policy.
const DEADLINE: Duration = Duration::from_secs(5);

/// The delay after a failed lookup. A channel is briefly missing from LND's graph when it is announced.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// An HTLC that is valid, except that it lacks a part of the hint's fee.
pub(in crate::link) struct UnderpaidHtlc {
    pub(in crate::link) proposal: Box<ProposedHtlc>,
    pub(in crate::link) records: PayerNotes,
    pub(in crate::link) policy: FrontNodePolicy,
    /// The result of the validation without a discount.
    pub(in crate::link) rejection: Screened,
}

/// One link's lookups. Clones share the limit.
#[derive(Clone)]
pub(in crate::link) struct DiscountLookups(Arc<Semaphore>);

impl Default for DiscountLookups {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(LOOKUPS_MAX)))
    }
}

impl DiscountLookups {
    /// Completes the validation of the HTLC.
    pub(in crate::link) async fn check(
        &self,
        client: &LndClient,
        node: NodePubkey,
        htlc: UnderpaidHtlc,
    ) -> ScreenResult {
        let UnderpaidHtlc { proposal, records, policy, rejection } = htlc;
        let (outgoing, incoming) = (proposal.outgoing_amount_msat, proposal.incoming_amount_msat);
        let lookup = Box::pin(self.read(client, node, proposal.chan_id));
        match timeout(DEADLINE, lookup).await {
            Ok(fee) if fee.is_covered(&policy, outgoing, incoming) => {
                ScreenResult::Discounted(proposal, records)
            }
            Ok(_) => ScreenResult::Screened(rejection, PayerNotes::default()),
            Err(_) => ScreenResult::DiscountUnknown,
        }
    }

    /// Retries until LND responds.
    async fn read(&self, client: &LndClient, node: NodePubkey, chan_id: u64) -> InboundFee {
        loop {
            let permit = self.0.acquire().await;
            match client.inbound_fee(&node, chan_id).await {
                Ok(fee) => return fee,
                // The status reports the missing permission.
                Err(LndError::Refused(Refusal::Macaroon { .. })) => return InboundFee::default(),
                Err(error) => tracing::debug!(chan_id, %error, "cannot read a channel's inbound fee"),
            }
            drop(permit);
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Records whether the macaroon permits the lookups.
pub(in crate::link) async fn check_permission(client: LndClient, connection: CurrentConnection) {
    let is_denied = !client.may_read_policies().await;
    connection.update_protection(|gaps| gaps.cannot_read_policies = is_denied);
}
