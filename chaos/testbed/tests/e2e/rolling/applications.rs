//! Applications and earlier credentials during an upgrade from 0.7.0.

use crate::support::{TestCluster, UNAVAILABLE};
use mux_proto::lnrpc::{BakeMacaroonRequest, ListInvoiceRequest, MacaroonPermission};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::types::{ApplicationId, PaymentHash};
use mux_testbed::cluster::{CommandOutput, ReplicaClient};
use mux_testbed::payer::PaymentPlan;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::macaroon::{Bakery, Permission, Standard};
use tonic::Code;

const SHOP_ID: &str = "5eed0001";
const SHOP_KEY: u64 = 4_711;

/// Clients of the third replica, which is upgraded last.
pub(super) struct Credentials {
    /// The administrators' macaroons, and one that the old version has baked.
    earlier: [ReplicaClient; 3],
    /// The shop's macaroons that receive and that pay. No old replica can be in a cluster that has applications, so
    /// they are baked from the seed, and become valid when the shop is added.
    shop: [ReplicaClient; 2],
}

impl Credentials {
    /// Call this before the first replica is upgraded.
    pub(super) async fn bake(world: &TestCluster) -> Self {
        let (cluster, operator) = (&world.cluster, &world.cluster.replicas[2].client);
        let client_with = |macaroon: &[u8]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), macaroon).unwrap();
            operator.with_macaroon(file.path()).unwrap()
        };
        let mut admin = operator.with_macaroon(&cluster.lnd_macaroon(Standard::Admin)).unwrap();
        let permissions = vec![MacaroonPermission { entity: "invoices".into(), action: "read".into() }];
        let request = BakeMacaroonRequest { permissions, root_key_id: SHOP_KEY + 1, ..Default::default() };
        let baked = admin.lightning.bake_macaroon(request).await.unwrap().into_inner().macaroon;

        let seed = ClusterSeed::load(&cluster.macaroon.with_file_name("seed")).unwrap();
        let (bakery, permissions) = (Bakery::new(&ClusterKeys::derive(&seed)), Permission::of_application());
        let id: ApplicationId = SHOP_ID.parse().unwrap();
        let shop = [
            bakery.bake_application(id, SHOP_KEY, &permissions, &[0; 16]),
            bakery.bake_paying_application(id, SHOP_KEY, &permissions, &[0; 16]),
        ];
        Self {
            earlier: [operator.clone(), admin, client_with(&hex::decode(baked).unwrap())],
            shop: shop.map(|macaroon| client_with(&macaroon.to_bytes())),
        }
    }

    /// Call this once the first replica is upgraded, and knows that the others are not.
    pub(super) async fn assert_refused(&self, world: &TestCluster) {
        world.step("no application can be added yet, and an old replica refuses an application's macaroon");
        let (by_new, by_old) = (add_shop(world, 0).await, add_shop(world, 2).await);
        let named = format!("replica {} runs", world.cluster.replicas[2].id);
        assert!(by_new.code == UNAVAILABLE && by_new.err.contains(&named), "{by_new:?}");
        assert!(!by_old.done() && by_old.err.contains("does not support the call"), "{by_old:?}");
        assert!(!world.cluster.dir().join("shop.macaroon").exists());
        for shop in &self.shop {
            assert_eq!(shop.list_invoices().await.unwrap_err().code(), Some(Code::Unauthenticated));
            let refused = shop.lightning.clone().list_invoices(ListInvoiceRequest::default()).await;
            assert_eq!(refused.unwrap_err().code(), Code::Unknown);
        }
    }

    /// Call this after the upgrade, with an invoice that the old version has created.
    pub(super) async fn assert_views(&self, world: &TestCluster, old: PaymentHash) {
        world.step("earlier credentials see every invoice, and a new application only its own");
        let added = add_shop(world, 2).await;
        assert!(added.done(), "{added:?}");
        let request = AddInvoiceRequest { amount_msat: 50_000, ..Default::default() };
        let invoice = self.shop[0].add_invoice(request).await.unwrap();
        let owned = PaymentHash::try_from(&*invoice.hash).unwrap();
        world.pay_settled(PaymentPlan::new("owned", invoice.payment_request, 1)).await;
        for client in &self.earlier {
            let all = client.list_invoices().await.unwrap();
            let owner_of = |hash: PaymentHash| {
                all.iter().find(|one| one.hash[..] == hash.0).map(|one| one.application.as_str())
            };
            assert_eq!([old, owned].map(owner_of), [Some(""), Some("shop")]);
        }
        for shop in &self.shop {
            let own = shop.list_invoices().await.unwrap();
            assert!(own.len() == 1 && own[0].hash[..] == owned.0, "{own:?}");
            assert_eq!(shop.invoice(old).await.unwrap(), None);
        }
    }
}

async fn add_shop(world: &TestCluster, at: usize) -> CommandOutput {
    let (dir, root_key) = (world.cluster.dir().to_str().unwrap(), SHOP_KEY.to_string());
    world
        .try_cli(at, &["app", "add", "shop", "--id", SHOP_ID, "--root-key-id", &root_key, "--dir", dir])
        .await
}
