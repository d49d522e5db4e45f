//! The paths of BOLT 12 offers.

use crate::case::Case;
use crate::support::{ALICE, BOB, SOON, TestCluster};

/// Versions of LND without and with onion messages.
const OLD: &str = "0.20.3-beta";
const CURRENT: &str = "0.22.0-beta";

rows![
    an_offer_through_one_node_raises_offer_single_path,
    a_downgrade_of_an_offers_only_lnd_raises_offer_unreachable,
    a_downgrade_of_one_of_an_offers_lnds_raises_offer_path_fails,
    removing_the_first_of_an_offers_three_nodes_raises_offer_path_fails,
];

/// Returns the offer's id.
async fn add_offer(world: &TestCluster, nodes: &str) -> String {
    let added =
        world.json(0, &["offer", "add", "100sat", "--description", nodes, "--front-node", nodes]).await;
    added["id"].as_str().unwrap().to_owned()
}

/// A reload makes the proxy test the path again.
async fn install(world: &mut TestCluster, lnd: usize, version: &str) {
    world.set_lnd_version(lnd, version).await;
    world.proxy(lnd).hand_over(SOON).await.unwrap();
}

/// Bob carries no onion messages at first, which is no fault while no offer names it.
fn an_offer_through_one_node_raises_offer_single_path() -> Case {
    Case::new("MuxOfferSinglePath")
        .options(|options| options.lnds = 2)
        .prepare(async |world| world.set_lnd_version(BOB, OLD).await)
        .standing(&["MuxGuaranteeOff"])
        .cause(async |world| {
            let id = add_offer(world, "alice").await;
            world.keep(id);
        })
        .check(async |world| {
            world
                .assert_status_has(&["would stop 1 offer, because only one path works.", "Replace it"])
                .await;
            let doctor = world.try_cli(0, &["doctor"]).await.out;
            assert!(doctor.contains("MuxOfferSinglePath") && !doctor.contains("through bob"), "{doctor}");
        })
        .remedy(async |world| {
            let id: String = world.take();
            world.set_lnd_version(BOB, CURRENT).await;
            add_offer(world, "alice,bob").await;
            world.cli(0, &["offer", "disable", id.as_str()]).await;
        })
}

fn a_downgrade_of_an_offers_only_lnd_raises_offer_unreachable() -> Case {
    Case::new("MuxOfferUnreachable")
        .prepare(async |world| drop(add_offer(world, "alice").await))
        .standing(&["MuxOfferSinglePath"])
        .cause(async |world| install(world, ALICE, OLD).await)
        .also(&["MuxOfferPathFails", "MuxGuaranteeOff"])
        .check(async |world| {
            world.assert_status_has(&["Payers cannot reach 1 offer", "LND does not relay"]).await
        })
        .remedy(async |world| install(world, ALICE, CURRENT).await)
}

fn a_downgrade_of_one_of_an_offers_lnds_raises_offer_path_fails() -> Case {
    Case::new("MuxOfferPathFails")
        .options(|options| options.lnds = 2)
        .prepare(async |world| drop(add_offer(world, "alice,bob").await))
        .cause(async |world| install(world, BOB, OLD).await)
        .also(&["MuxOfferSinglePath", "MuxGuaranteeOff"])
        .check(async |world| {
            world.assert_status_has(&["its path through bob fails.", "LND does not relay"]).await
        })
        .remedy(async |world| install(world, BOB, CURRENT).await)
}

fn removing_the_first_of_an_offers_three_nodes_raises_offer_path_fails() -> Case {
    Case::new("MuxOfferPathFails")
        .options(|options| options.lnds = 3)
        .prepare(async |world| drop(add_offer(world, "alice,bob,carol").await))
        .cause(async |world| drop(world.cli(0, &["front-node", "remove", "alice"]).await))
        .check(async |world| {
            let cause = "no longer a front node";
            world.assert_status_has(&["Core Lightning payers cannot reach 1 offer", cause]).await;
        })
        .remedy(async |world| {
            let file = world.cluster.dir().join("alice.join");
            std::fs::write(&file, world.cluster.lnds[ALICE].join_file(false).unwrap().to_toml()).unwrap();
            world.cli(0, &["front-node", "join", file.to_str().unwrap()]).await;
            world.cli(0, &["front-node", "disable", "alice"]).await;
        })
}
