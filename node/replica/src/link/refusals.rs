//! The HTLCs that this replica's links failed back, so that an operator can see why a payment attempt was refused.
//!
//! They are not in the Raft log, because anybody can cause any number of them. A link only changes a list in memory, and
//! a separate task saves that list in the data directory.

use super::core::{HtlcResponse, ResponseAction};
use super::reasons;
use crate::atomic_file::{SECRET_MODE, replace_bytes};
use bytes::Bytes;
use mux_proto::mux::v1::HtlcRefusal;
use mux_raft::machine::State;
use mux_raft::types::PaymentHash;
use muxd_front_node::FrontNodeConfig;
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Length-delimited [`HtlcRefusal`] messages, oldest first.
const FILE_NAME: &str = "refused-htlcs";

/// The length of each list. The file then has about 1 MB.
const KEPT_MAX: usize = 5_000;

/// The limit for one payment hash and reason, so that probes of an invoice cannot displace its payer's attempt.
const ALIKE_MAX: usize = 10;

/// The time between two writes, so that a flood does not take the disk from the Raft log.
const SAVE_PAUSE: Duration = Duration::from_secs(5);

/// Refusals, oldest first. Their `time_ms` is log time, like that of an invoice's events.
#[derive(Debug, Default)]
struct RefusalList(VecDeque<Arc<HtlcRefusal>>);

impl RefusalList {
    fn push(&mut self, new: Arc<HtlcRefusal>) {
        let is_alike = |kept: &HtlcRefusal| kept.hash == new.hash && kept.reason == new.reason;
        let alike = self.0.iter().enumerate().rev().filter(|(_, kept)| is_alike(kept));
        let displaced = alike.map(|(at, _)| at).nth(ALIKE_MAX - 1);
        if let Some(at) = displaced.or_else(|| (self.0.len() >= KEPT_MAX).then_some(0)) {
            self.0.remove(at);
        }
        self.0.push_back(new);
    }
}

/// The latest refusals of all links of this replica.
#[derive(Debug, Default)]
pub struct RefusalHistory {
    of_invoices: Mutex<RefusalList>,
    /// The HTLCs with neither a valid payment secret nor an invoice in memory. Most are probes, so they are not saved.
    others: Mutex<RefusalList>,
    changed: Notify,
}

impl RefusalHistory {
    /// Records the response if it fails an HTLC back to its payer.
    pub(super) fn record(&self, response: &HtlcResponse, front: &FrontNodeConfig, state: &State) {
        let Ok(hash) = PaymentHash::try_from(&response.request.payment_hash[..]) else { return };
        let (reason, has_invoice) = match response.action {
            ResponseAction::Fail(reason) => (reasons::of_decision(reason), true),
            ResponseAction::Reject { cause, .. } => {
                (reasons::of_rejection(cause), state.receiving.invoice(&hash).is_some())
            }
            _ => return,
        };
        let refusal = HtlcRefusal {
            time_ms: state.time_ms(),
            hash: Bytes::copy_from_slice(&hash.0),
            front_node: Bytes::copy_from_slice(&front.node.0),
            front_node_alias: front.alias.clone(),
            chan_id: response.htlc.chan_id,
            htlc_id: response.htlc.htlc_id,
            amount_msat: response.request.outgoing_amount_msat,
            reason: reason.into(),
        };
        self.push(refusal, has_invoice);
    }

    fn push(&self, refusal: HtlcRefusal, has_invoice: bool) {
        if has_invoice {
            self.of_invoices.lock().push(Arc::new(refusal));
            self.changed.notify_one();
        } else {
            self.others.lock().push(Arc::new(refusal));
        }
    }

    /// Returns the refusals with this hash, whether or not it is an invoice's.
    pub fn of(&self, hash: &PaymentHash) -> Vec<HtlcRefusal> {
        let of_list = |list: &Mutex<RefusalList>| -> Vec<_> {
            list.lock().0.iter().filter(|kept| *kept.hash == hash.0).map(|kept| (**kept).clone()).collect()
        };
        [of_list(&self.of_invoices), of_list(&self.others)].concat()
    }

    /// Returns the latest refusals of invoices, newest first.
    pub fn latest(&self, limit: usize) -> Vec<HtlcRefusal> {
        let shared: Vec<_> = self.of_invoices.lock().0.iter().rev().take(limit).cloned().collect();
        shared.into_iter().map(Arc::unwrap_or_clone).collect()
    }

    /// Reads the saved refusals, and returns the task that saves later ones until `stop`. Blocks.
    pub(super) fn keep_in(
        self: Arc<Self>,
        dir: &Path,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + use<> {
        let file = dir.join(FILE_NAME);
        self.load(&file);
        async move {
            loop {
                // An unsaved change goes first, so that a shutdown loses none.
                tokio::select! {
                    biased;
                    () = self.changed.notified() => self.save(file.clone()).await,
                    () = stop.cancelled() => return,
                }
                stop.run_until_cancelled(tokio::time::sleep(SAVE_PAUSE)).await;
            }
        }
    }

    /// Reads a damaged file up to the damage, because nothing depends on it.
    fn load(&self, file: &Path) {
        let content = std::fs::read(file).unwrap_or_default();
        let mut rest = content.as_slice();
        let saved = std::iter::from_fn(|| HtlcRefusal::decode_length_delimited(&mut rest).ok());
        let mut saved: VecDeque<_> =
            saved.take_while(|refusal| !refusal.hash.is_empty()).take(KEPT_MAX).map(Arc::new).collect();
        let mut list = self.of_invoices.lock();
        std::mem::swap(&mut list.0, &mut saved);
        for recent in saved {
            list.push(recent);
        }
    }

    async fn save(&self, file: PathBuf) {
        let list = self.of_invoices.lock().0.clone();
        let write = move || {
            let encoded: Vec<_> =
                list.iter().map(|refusal| refusal.encode_length_delimited_to_vec()).collect();
            replace_bytes(&file, &encoded.concat(), SECRET_MODE)
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!("a restart would forget the latest refused HTLCs: {error:#}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: usize) -> PaymentHash {
        PaymentHash::try_from(format!("{number:032}").as_bytes()).unwrap()
    }

    fn refusal(invoice: usize, reason: &str) -> HtlcRefusal {
        HtlcRefusal { hash: hash(invoice).0.to_vec().into(), reason: reason.into(), ..Default::default() }
    }

    #[test]
    fn floods_are_bounded_and_probes_displace_no_payment() {
        let history = RefusalHistory::default();
        history.push(refusal(0, "too little"), true);
        for number in 1..=KEPT_MAX + 1 {
            history.push(refusal(0, "wrong secret"), true);
            history.push(refusal(number, "wrong secret"), false);
        }
        assert_eq!(history.latest(usize::MAX).len(), 1 + ALIKE_MAX);
        assert_eq!(history.of(&hash(0))[0].reason, "too little");
        assert_eq!((history.of(&hash(1)).len(), history.of(&hash(2)).len()), (0, 1));
    }

    #[tokio::test]
    async fn a_shutdown_saves_the_refusals_of_invoices_and_a_damaged_file_is_read_in_part() {
        let (dir, stop) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        stop.cancel();
        let start = || {
            let history = Arc::new(RefusalHistory::default());
            (Arc::clone(&history), history.keep_in(dir.path(), stop.clone()))
        };
        let (history, saving) = start();
        for (invoice, has_invoice) in [(1, true), (2, true), (3, false)] {
            history.push(refusal(invoice, "expired"), has_invoice);
        }
        saving.await;
        assert_eq!(start().0.latest(9), [refusal(2, "expired"), refusal(1, "expired")]);

        let file = std::fs::File::options().write(true).open(dir.path().join(FILE_NAME)).unwrap();
        file.set_len(file.metadata().unwrap().len() - 1).unwrap();
        assert_eq!(start().0.latest(9), [refusal(1, "expired")]);
    }
}
