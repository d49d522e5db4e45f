//! Tests `mux.v1.DefinitionService`. The test server's configuration sets `webhooks.allow`.

use super::server::{Server, ServerOptions, front_node};
use mux_proto::mux::v1::address_service_client::AddressServiceClient;
use mux_proto::mux::v1::credential_key_service_client::CredentialKeyServiceClient;
use mux_proto::mux::v1::definition_service_client::DefinitionServiceClient;
use mux_proto::mux::v1::{
    AddAddressRequest, AddFrontNodeRequest, JoinPayingNodeRequest, ReconcileNamedPayersRequest, ReplicaZone,
    SetCredentialKeyRequest, SetSendingRequest, SetWebhookNetworksRequest, UpdateDefinitionRequest,
};
use mux_raft::consensus::Consensus as _;
use muxd_replica::config::Lnurl;
use tonic::Code;

fn domain(domain: &str) -> UpdateDefinitionRequest {
    UpdateDefinitionRequest { lnurl_domain: Some(domain.into()), zones: Vec::new() }
}

#[tokio::test]
async fn lightning_addresses_are_served_on_the_domain_in_the_raft_log_until_it_is_cleared() {
    let server = Server::start().await;
    let mut definition = DefinitionServiceClient::new(server.link().await);
    let mut addresses = AddressServiceClient::new(server.link().await);
    let shop = || AddAddressRequest { name: "shop".into(), ..Default::default() };
    assert!(addresses.add_address(shop()).await.unwrap_err().message().contains("--lnurl-domain"));
    let changed = definition.update_definition(domain("https://Pay.Example/")).await.unwrap().into_inner();
    assert_eq!(changed.lnurl_domain, "pay.example");
    addresses.add_address(shop()).await.unwrap();
    let callback = "https://pay.example/.well-known/lnurlp/shop/invoice";
    assert_eq!(server.lnurl("/.well-known/lnurlp/shop").await["callback"], callback);
    definition.update_definition(domain("")).await.unwrap();
    assert_eq!(server.lnurl("/.well-known/lnurlp/shop").await["status"], "ERROR");
}

#[tokio::test]
async fn an_invalid_or_overridden_definition_change_is_refused_as_a_whole() {
    let lnurl = Lnurl { domain: "file.example".into(), ..Lnurl::default() };
    let server = Server::start_with(ServerOptions { lnurl, ..Default::default() }).await;
    let mut definition = DefinitionServiceClient::new(server.link().await);
    let zoned = |replica_id, zone: &str| UpdateDefinitionRequest {
        zones: vec![ReplicaZone { replica_id, zone: zone.into() }],
        ..domain("file.example")
    };
    for (request, code) in [
        (domain("a b"), Code::InvalidArgument),
        (domain("other.example"), Code::FailedPrecondition),
        (zoned(9, "a"), Code::NotFound),
        (zoned(1, "a\nb"), Code::InvalidArgument),
    ] {
        assert_eq!(definition.update_definition(request).await.unwrap_err().code(), code);
    }
    assert_eq!(server.consensus.state().read(|state| state.cluster.definition().revision), 0);
    let changed = definition.update_definition(zoned(1, " a ")).await.unwrap().into_inner();
    assert_eq!(changed.zones, [ReplicaZone { replica_id: 1, zone: "a".into() }]);
    assert_eq!(changed.configured_keys, ["lnurl.domain", "webhooks.allow"]);
}

#[tokio::test]
async fn the_admin_token_cannot_write_a_privileged_record() {
    let server = Server::start().await;
    let mut definition = DefinitionServiceClient::new(server.link().await);
    let sending = SetSendingRequest { pub_key: front_node(1).0.to_vec().into(), enabled: true };
    for refused in [
        definition.set_webhook_networks(SetWebhookNetworksRequest::default()).await.unwrap_err(),
        definition.join_paying_node(JoinPayingNodeRequest::default()).await.unwrap_err(),
        definition.set_sending(sending).await.unwrap_err(),
        definition.add_front_node_as_budget_admin(AddFrontNodeRequest::default()).await.unwrap_err(),
        definition.reconcile_named_payers(ReconcileNamedPayersRequest::default()).await.unwrap_err(),
    ] {
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    }
}

#[tokio::test]
async fn a_key_rotation_needs_a_macaroon_of_the_new_key() {
    let server = Server::start().await;
    let mut keys = CredentialKeyServiceClient::new(server.link().await);
    let next = SetCredentialKeyRequest { number: 1, overlaps: true, ..Default::default() };
    assert_eq!(keys.set_credential_key(next).await.unwrap_err().code(), Code::PermissionDenied);
}
