//! A payer that pays one invoice after another, over any route.

use super::super::{Reader, invoice_in};
use super::REPLICAS;
use crate::network::{Payment, SendPayment, wait_until};
use parking_lot::Mutex;
use std::{future::ready, sync::Arc, time::Duration};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::Status;

/// The pause after the cluster has refused an invoice.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub struct BackgroundPayer {
    ended: Arc<Mutex<Vec<Result<Payment, Status>>>>,
    stop: CancellationToken,
    task: AbortOnDropHandle<()>,
}

impl BackgroundPayer {
    /// Starts paying. The invoices come from the second replica, with `--config`, which outlasts a change of keys.
    pub fn start(reader: &Reader) -> Self {
        let (machine, dir) = REPLICAS[1];
        let (shell, payer) = (reader.machines.shell(machine), reader.network.payers[0].client.clone());
        let add_invoice = format!("muxcli --config {dir}/muxd.toml invoice add 2500sat");
        let (ended, stop) = (Arc::new(Mutex::new(Vec::new())), CancellationToken::new());
        let (results, stopped) = (Arc::clone(&ended), stop.clone());
        let task = tokio::spawn(async move {
            while !stopped.is_cancelled() {
                match shell.run(&add_invoice).await {
                    Ok(output) => {
                        let request = SendPayment::for_request(invoice_in(&output).to_owned());
                        let result = payer.pay(request).await;
                        results.lock().push(result);
                    }
                    Err(failure) => {
                        println!("the background payer got no invoice: {failure}");
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                }
            }
        });
        Self { ended, stop, task: AbortOnDropHandle::new(task) }
    }

    /// Waits until this many more payments have ended.
    pub async fn wait_for_more(&self, more: usize) {
        let count = || self.ended.lock().len();
        let enough = count() + more;
        wait_until("the background payer has paid again", || ready((count() >= enough).then_some(()))).await;
    }

    /// Waits for the last payment, and asserts that all have succeeded.
    pub async fn stop(&self) {
        self.stop.cancel();
        wait_until("the last background payment has ended", || ready(self.task.is_finished().then_some(())))
            .await;
        let ended = self.ended.lock();
        let failed: Vec<_> = ended.iter().filter(|one| !one.as_ref().is_ok_and(Payment::succeeded)).collect();
        assert!(
            failed.is_empty(),
            "{} of {} background payments failed: {failed:?}",
            failed.len(),
            ended.len()
        );
        println!("all {} background payments succeeded", ended.len());
    }
}
