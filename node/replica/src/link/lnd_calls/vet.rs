//! What LND says of HTLCs that it offered: are they there?
//!
//! `LookupHtlcResolution` alone proves no life: it knows nothing of some that ended. `ListChannels` shows each that is, by index
//! and hash, as long as the channel is open.

use super::finals;
use crate::link::core::{HtlcId, LookedUp, Vetted};
use mux_proto::lnrpc::Channel;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::PaymentHash;
use muxd_front_node::LndClient;
use muxd_front_node::listing;
use std::time::Duration;
use tokio::time::timeout;

/// How long LND may take to say how one ended. It only has to look into its database.
const RECORD_DEADLINE: Duration = Duration::from_secs(5);

/// Looks HTLCs up in LND's list, if it gave one, and asks for the ends of what is not in it, one after the other: there are few.
pub(crate) async fn vet(
    client: &LndClient,
    channels: Option<Vec<Channel>>,
    htlcs: &[(HtlcId, PaymentHash)],
) -> Vetted {
    let mut is_silent = false;
    let mut found = Vec::with_capacity(htlcs.len());
    for &(htlc, hash) in htlcs {
        let unlisted =
            if planted(Mutant::CountsUnlisted) { Listed::Pending } else { Listed::No { is_open: false } };
        let listed = channels.as_ref().map_or(unlisted, |all| listed(all, htlc, &hash));
        let said = match listed {
            Listed::Pending => LookedUp::Alive,
            Listed::Leaving => LookedUp::Unclear,
            Listed::No { .. } if is_silent => LookedUp::Unclear,
            Listed::No { is_open } => {
                let record = timeout(RECORD_DEADLINE, client.lookup_htlc(htlc.chan_id, htlc.htlc_id)).await;
                is_silent = record.is_err();
                match record {
                    Ok(Ok(record)) => match finals::conclude(record, false) {
                        Some(outcome) => LookedUp::Ended(outcome),
                        None if is_open => LookedUp::Gone,
                        None => LookedUp::Unclear,
                    },
                    Ok(Err(_)) | Err(_) => LookedUp::Unclear,
                }
            }
        };
        found.push((htlc, said));
    }
    Vetted { pending: channels.as_deref().map(listing), is_partial: false, found }
}

/// Where an HTLC stands in LND's list.
#[derive(Debug, PartialEq, Eq)]
enum Listed {
    Pending,
    /// The peer has revoked the commitment with it. What was offered had been in both commitments.
    Leaving,
    No {
        is_open: bool,
    },
}

fn listed(channels: &[Channel], wanted: HtlcId, hash: &PaymentHash) -> Listed {
    let Some(channel) = channels.iter().find(|channel| channel.chan_id == wanted.chan_id) else {
        return Listed::No { is_open: false };
    };
    let mut incoming = channel.pending_htlcs.iter().filter(|htlc| htlc.incoming);
    match incoming.find(|htlc| htlc.htlc_index == wanted.htlc_id) {
        Some(htlc) if htlc.locked_in && htlc.hash_lock == hash.0[..] => Listed::Pending,
        Some(_) => Listed::Leaving,
        None => Listed::No { is_open: true },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::Htlc;

    #[test]
    fn only_what_is_listed_with_its_hash_and_locked_in_is_pending() {
        let htlc = |index, lock: u8, locked_in, incoming| Htlc {
            incoming,
            locked_in,
            htlc_index: index,
            hash_lock: vec![lock; 32].into(),
            ..Htlc::default()
        };
        let forwarded = Htlc { forwarding_channel: 9, ..htlc(4, 4, true, true) };
        let htlcs = vec![htlc(1, 1, true, true), htlc(2, 2, false, true), htlc(3, 3, true, false), forwarded];
        let channels = [Channel { chan_id: 7, active: true, pending_htlcs: htlcs, ..Channel::default() }];
        let says = |chan_id, htlc_id, hash: u8| {
            listed(&channels, HtlcId { chan_id, htlc_id }, &PaymentHash([hash; 32]))
        };
        assert_eq!(says(7, 1, 1), Listed::Pending);
        assert_eq!(says(7, 4, 4), Listed::Pending);
        assert_eq!(says(7, 1, 9), Listed::Leaving, "another HTLC under its number");
        assert_eq!(says(7, 2, 2), Listed::Leaving, "its peer has revoked what had it");
        assert_eq!(says(7, 3, 3), Listed::No { is_open: true }, "an outgoing one has numbers of its own");
        assert_eq!(says(8, 1, 1), Listed::No { is_open: false });
        let listing = listing(&channels);
        assert_eq!(listing.pending[&7].keys().collect::<Vec<_>>(), [&1, &4]);
        assert_eq!(listing.commitments[&7].incoming, [1, 2, 4]);
        assert_eq!(listing.active.iter().collect::<Vec<_>>(), [&7]);
    }
}
