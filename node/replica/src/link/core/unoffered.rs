//! HTLCs of ours that LND has and does not offer.
//!
//! The fault that makes LND offer what is gone (see `numbers`) makes it forget others: they stay pending, and no restart and no
//! reconnection brings them back. Nobody can answer them; an operator has to know.

use super::{HtlcId, LinkCore, MonoMs, Output};
use mux_raft::machine::State;
use mux_raft::machine::model::Verdict;
use mux_raft::types::CircuitKey;
use muxd_front_node::Listing;

/// After this long on a stream LND has offered all that its connected peers sent.
const OFFERED_BY_MS: MonoMs = 10_000;

/// So many lists in a row must show an HTLC that was not offered.
const LISTS_MIN: u32 = 2;

impl LinkCore {
    /// LND's list of what is pending, asked for on this stream.
    pub(crate) fn listed(&mut self, listing: &Listing, state: &State, now: MonoMs) {
        let node = self.config.node;
        if let Some(stream) = &mut self.stream {
            // HTLCs that were there before this stream and are not in a list made meanwhile are gone.
            stream.numbers.list(listing.clone());
        }
        self.bury(state);
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.up.is_some()) else { return };
        if now.saturating_sub(stream.since) < OFFERED_BY_MS {
            return;
        }
        let is_open = |htlc: &HtlcId| {
            let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
            state.htlc(&key).is_some_and(|known| !known.final_state.is_final())
        };
        stream.answered.retain(is_open);
        stream.missed.retain(|htlc, _| is_open(htlc));
        let active = self.active_channels.as_ref();
        let unresolved = state.unresolved_htlcs(&node).filter(|htlc| !htlc.on_chain);
        for known in unresolved {
            let htlc = HtlcId::from(known.key);
            // What comes over a channel whose peer is away is offered when he is back.
            let offered = stream.offers.contains_key(&htlc) || stream.answered.contains(&htlc);
            let here = listing.contains(&htlc) && active.is_some_and(|active| active.contains(&htlc.chan_id));
            if offered || !here {
                stream.missed.remove(&htlc);
                continue;
            }
            // Once may be by chance: its peer may have come back a moment ago.
            let lists = stream.missed.entry(htlc).or_default();
            *lists = lists.saturating_add(1);
            if *lists != LISTS_MIN {
                continue;
            }
            self.outputs.push_back(Output::NotOffered {
                key: known.key,
                hash: known.hash,
                incoming_expiry: known.incoming_expiry,
                is_decided: known.verdict == Some(Verdict::Settle),
            });
        }
    }

    /// How many there are on the present stream.
    pub(crate) fn not_offered(&self) -> usize {
        let missed = self.stream.iter().flat_map(|stream| stream.missed.values());
        missed.filter(|lists| **lists >= LISTS_MIN).count()
    }
}
