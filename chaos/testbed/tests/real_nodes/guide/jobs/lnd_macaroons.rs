//! Asks alice's LND whether the macaroons of a join file are valid.

use super::super::Reader;
use muxd_front_node::{LndError, Refusal, join::JoinFile};

/// Reads the join file that `muxd setup` wrote last.
pub fn join_file(reader: &Reader) -> JoinFile {
    JoinFile::read(&reader.machines.home("alice").join("alice.join")).unwrap()
}

/// Returns whether LND accepts the link's macaroon, and whether it accepts the one for payments.
pub async fn accepted(reader: &Reader, file: &JoinFile) -> [bool; 2] {
    let paying = file.paying_macaroon.as_deref().unwrap();
    [
        Box::pin(accepts(reader, "/lnrpc.Lightning/GetInfo", &file.macaroon)).await,
        Box::pin(accepts(reader, "/lnrpc.Lightning/ListPayments", paying)).await,
    ]
}

async fn accepts(reader: &Reader, method: &'static str, macaroon: &[u8]) -> bool {
    let mut client = reader.lnd("alice").client.clone();
    client.macaroon = Some(hex::encode(macaroon).parse().unwrap());
    let Err(status) = client.call::<_, ()>(method, ()).await else { return true };
    let error = LndError::from_status(method, "alice", &status);
    assert!(matches!(error, LndError::Refused(Refusal::Macaroon { .. })), "{error}");
    false
}
