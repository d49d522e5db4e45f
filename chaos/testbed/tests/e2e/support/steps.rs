//! Steps with clocks, hold invoices and backups that several tests share.

use super::{SOON, TestCluster, wait_until};
use lightning_invoice::Bolt11Invoice;
use mux_proto::lndsim::v1::SetFlagsRequest;
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState};
use mux_raft::types::Preimage;
use mux_testbed::ledger::{PaymentOutcome, PaymentRecord};
use mux_testbed::payer::PaymentPlan;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use tokio::task::JoinHandle;

const HOLD_AMOUNT_MSAT: u64 = 400_000;

impl TestCluster {
    /// Stops all replicas, and starts them with these clock offsets.
    pub async fn restart_with_clocks(&mut self, offsets_ms: &[i64]) {
        for (replica, offset_ms) in self.cluster.replicas.iter_mut().zip(offsets_ms) {
            replica.process.kill().await.unwrap();
            replica.start_as.wall_offset_ms = *offset_ms;
        }
        (0..offsets_ms.len()).for_each(|at| self.cluster.restart_replica(at).unwrap());
        self.cluster.wait_ready(SOON).await.unwrap();
    }

    pub async fn hold_invoice(&self, preimage: &Preimage) -> String {
        let payment_hash = preimage.payment_hash().0.to_vec().into();
        let request = AddInvoiceRequest { amount_msat: HOLD_AMOUNT_MSAT, payment_hash, ..Default::default() };
        self.cluster.replicas[0].client.add_invoice(request).await.unwrap().payment_request
    }

    pub async fn set_lnd_version(&self, lnd: usize, version: &str) {
        let flags = SetFlagsRequest { version: Some(version.to_owned()), ..Default::default() };
        self.cluster.lnds[lnd].control().set_flags(flags).await.unwrap();
    }

    /// Waits until the route hints of a new hold invoice name exactly these nodes.
    pub async fn wait_hold_nodes(&self, lnds: &[usize]) {
        let wanted: BTreeSet<_> = lnds.iter().map(|lnd| self.cluster.lnds[*lnd].node.0).collect();
        wait_until(&format!("hold invoices name the nodes {lnds:?}"), || async {
            let invoice: Bolt11Invoice = self.hold_invoice(&Preimage(rand::random())).await.parse().unwrap();
            let hints = invoice.route_hints();
            (BTreeSet::from_iter(hints.iter().map(|hint| hint.0[0].src_node_id.serialize())) == wanted)
                .then_some(())
        })
        .await;
    }

    pub async fn accept_hold(&mut self, preimage: &Preimage) -> JoinHandle<PaymentRecord> {
        let paying = self.begin(PaymentPlan::new("held", self.hold_invoice(preimage).await, 2));
        self.wait_state(preimage.payment_hash(), InvoiceState::Accepted).await;
        paying
    }

    pub async fn settle_hold(&mut self, preimage: &Preimage, paying: JoinHandle<PaymentRecord>) {
        self.wait_state(preimage.payment_hash(), InvoiceState::Accepted).await;
        self.cluster.replicas[0].client.settle_with(preimage).await.unwrap();
        assert_eq!(paying.await.unwrap().ends, [PaymentOutcome::Settled]);
        self.wait_state(preimage.payment_hash(), InvoiceState::Settled).await;
    }

    /// Saves a backup that is newer than every gap of the journals.
    pub async fn covering_backup(&self) -> PathBuf {
        self.cluster.save_covering_backup(SOON).await.unwrap()
    }

    pub async fn restore_and_wait(&mut self, backup: &Path, flags: &[&str]) -> String {
        let output = self.cluster.restore(backup, flags).await.unwrap();
        println!("{output}");
        self.cluster.wait_ready(SOON).await.unwrap();
        self.reload().await;
        output
    }
}
