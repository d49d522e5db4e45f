use super::server::{NOW_MS, Server, ServerOptions, soon};
use mux_proto::mux::v1::SaveBackupRequest;
use mux_raft::backup::{BackupError, inspect};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::command::{CancelScope, Command, NewInvoice};
use mux_raft::machine::model::{InvoiceKind, InvoiceTerms};
use mux_raft::types::{Msat, PaymentHash, PaymentSecret};
use tonic::Code;

/// Enough records for 30 backup chunks. That is more than gRPC and the server's queue can buffer, so the backup stalls
/// until the client reads.
const RECORDS: u8 = 120;
const TEXT: usize = 256 << 10;

/// Fills the archive with cancelled invoices.
fn archive_much(server: &Server) {
    for number in 0..RECORDS {
        let terms = InvoiceTerms {
            kind: InvoiceKind::Stored,
            amount_msat: Msat(1_000),
            expires_at_ms: NOW_MS + 3_600_000,
            min_final_cltv: 80,
            key_epoch: 0,
        };
        let new = NewInvoice {
            hash: PaymentHash([number; 32]),
            secret: PaymentSecret([1; 32]),
            terms,
            payment_request: "x".repeat(TEXT),
            description: String::new(),
            description_hash: None,
        };
        server.run(Command::AddInvoice(Box::new(new)));
        let hash = PaymentHash([number; 32]);
        server.run(Command::CancelInvoice { hash, scope: CancelScope::Invoice });
    }
}

#[tokio::test]
async fn a_backup_aborts_with_advice_to_retry_if_the_archive_is_pruned_meanwhile() {
    let server = Server::start().await;
    archive_much(&server);
    let (archive, tip) = (
        server.consensus.state().archive(),
        server.consensus.state().read(|state| *state.books.archive_tip()),
    );
    assert_eq!(tip.next, 2 * u64::from(RECORDS), "one of its rest, one of its end");
    let mut pieces =
        server.cluster().await.save_backup(SaveBackupRequest::default()).await.unwrap().into_inner();
    let mut bytes = soon(pieces.message()).await.unwrap().unwrap().data.to_vec();
    // Prune the whole archive during the backup, as installing a much newer snapshot would.
    let mut forgotten = tip;
    (forgotten.first, forgotten.first_hash) = (tip.next, tip.hash);
    archive.forget(&forgotten).unwrap();
    let ended = loop {
        match soon(pieces.message()).await {
            Ok(Some(piece)) => bytes.extend(piece.data),
            Ok(None) => panic!("it ended as if it were whole"),
            Err(status) => break status,
        }
    };
    assert_eq!(ended.code(), Code::Aborted);
    let said = ended.message();
    assert!(said.contains(" is missing; save the backup again"), "{said}");
    assert!(soon(pieces.message()).await.is_ok_and(|more| more.is_none()), "nothing follows");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    std::fs::write(&file, bytes).unwrap();
    assert!(matches!(inspect(&file, None), Err(BackupError::Damaged { .. })));
}

#[tokio::test]
async fn an_empty_replica_refuses_to_save_a_backup() {
    let server = Server::start_with(ServerOptions { is_new: true, ..Default::default() }).await;
    let request = SaveBackupRequest { without_quorum: true };
    let refused = server.cluster().await.save_backup(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("use a replica that has the cluster's data"), "{refused}");
}
