//! Tests macaroon authentication over real connections.

use super::server::{NOW_MS, REVOKED_KEY, Server};
use mux_proto::lnrpc::GetInfoRequest;
use mux_proto::lnrpc::lightning_client::LightningClient;
use mux_proto::mux::v1::cluster_service_client::ClusterServiceClient;
use mux_proto::mux::v1::{ConfirmBackupRequest, GetStatusRequest};
use muxd_replica::macaroon::{Bakery, Macaroon, Standard, expiry_caveat};
use tonic::{Code, Request, Status};

fn with<T>(message: T, macaroon: &[u8]) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().append("macaroon", hex::encode(macaroon).parse().unwrap());
    request
}

async fn status(server: &Server, macaroon: &Macaroon) -> Result<(), Status> {
    let request = with(GetStatusRequest {}, &macaroon.to_bytes());
    ClusterServiceClient::new(server.channel().await).get_status(request).await.map(drop)
}

#[tokio::test]
async fn the_macaroons_from_muxd_init_permit_only_the_calls_of_their_role() {
    let server = Server::start().await;
    let [admin, invoice, readonly] =
        server.files.lnd_macaroons.each_ref().map(|file| std::fs::read(file).unwrap());
    let mut cluster = ClusterServiceClient::new(server.channel().await);
    for (file, reads, operates) in [(admin, true, true), (invoice, false, false), (readonly, true, false)] {
        let read = cluster.get_status(with(GetStatusRequest {}, &file)).await;
        let operated = cluster.confirm_backup(with(ConfirmBackupRequest::default(), &file)).await;
        for (is_open, code) in [(reads, read.err()), (operates, operated.err())] {
            assert_eq!(code.map(|status| status.code()), (!is_open).then_some(Code::PermissionDenied));
        }
    }
}

#[tokio::test]
async fn ip_caveats_expiry_caveats_and_revocations_are_enforced() {
    let server = Server::start().await;
    let bakery = Bakery::new(&server.keys);
    let baked = |id| bakery.bake(id, &Standard::ReadOnly.permissions(), &[1; 16]);
    status(&server, &baked(0).with_caveat("ipaddr 127.0.0.1")).await.unwrap();
    status(&server, &baked(0).with_caveat(&expiry_caveat(NOW_MS + 1).unwrap())).await.unwrap();
    for (refused, why) in [
        (baked(0).with_caveat("ipaddr 127.0.0.2"), "macaroon locked to different IP address"),
        (baked(0).with_caveat(&expiry_caveat(NOW_MS).unwrap()), "macaroon has expired"),
        (baked(REVOKED_KEY), "this macaroon is revoked"),
    ] {
        let refusal = status(&server, &refused).await.unwrap_err();
        assert_eq!(refusal.code(), Code::Unauthenticated);
        assert!(refusal.message().contains(why), "{refusal:?}");
    }
}

#[tokio::test]
async fn the_lnd_services_refuse_bad_macaroons_with_lnds_error_messages() {
    let server = Server::start().await;
    let mut lnd = LightningClient::new(server.channel().await);
    let invoice = std::fs::read(&server.files.lnd_macaroons[1]).unwrap();
    let mut twice = with(GetInfoRequest {}, &invoice);
    twice.metadata_mut().append("macaroon", "00".parse().unwrap());
    for (request, text) in [
        (Request::new(GetInfoRequest {}), "expected 1 macaroon, got 0"),
        (twice, "expected 1 macaroon, got 2"),
        (with(GetInfoRequest {}, &[]), "empty macaroon data"),
        (with(GetInfoRequest {}, &[9; 32]), "cannot determine data format of binary-encoded macaroon"),
        (with(GetInfoRequest {}, &invoice), "permission denied"),
    ] {
        let refusal = lnd.get_info(request).await.unwrap_err();
        assert_eq!((refusal.code(), refusal.message()), (Code::Unknown, text));
    }
    // The admin token of older versions also authorizes these calls.
    let token = std::fs::read(&server.files.admin_macaroon).unwrap();
    let answer = lnd.get_info(with(GetInfoRequest {}, &token)).await;
    assert_ne!(answer.map_err(|status| status.code()).err(), Some(Code::Unknown));
}
