//! Adds and removes replicas with `muxcli member` while payments continue.

use crate::support::{SOON, TestCluster, payments::BackgroundPayments, slow_elections, wait_until};
use mux_testbed::{cluster::until, payer::PaymentPlan};
use std::path::Path;

/// Exit code of `muxcli` when the cluster rejects a request.
const REFUSED: Option<i32> = Some(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_and_shrinks_while_payments_go_on() {
    let mut world = TestCluster::start(slow_elections).await;
    let load = BackgroundPayments::start(&world);

    world.step("replica 4 joins as a learner, and a second command promotes it");
    let (_, address) = world.cluster.start_another(4, &[]).await.unwrap();
    let said = world.cli(1, &["member", "add", "4", &address, "--learner"]).await;
    assert_eq!(said, "replica 4 was added as a learner\n");
    let members = world.cli(2, &["member", "list"]).await;
    assert!(row(&members, "4").contains(&"learner".to_owned()), "{members}");
    wait_until("replica 4 is promoted", || async {
        world.try_cli(3, &["member", "promote", "4"]).await.done().then_some(())
    })
    .await;
    load.wait_for_more(3).await;
    world.wait_members(3, 4).await;

    world.step("a single API call adds replica 5 as a voter");
    let (_, address) = world.cluster.start_another(5, &[]).await.unwrap();
    world.cluster.replicas[0].client.add_member(5, &address, SOON * 3).await.unwrap();
    load.wait_for_more(3).await;
    world.wait_members(4, 5).await;

    world.step("adding an id that is already a member is refused");
    let again = world.try_cli(0, &["member", "add", "5", "127.0.0.1:1"]).await;
    assert!(again.code == REFUSED && again.err.contains("replica 5 is already a member"), "{again:?}");

    world.step("a member that answers is not replaced, however its address is written");
    let leader = world.cluster.leader().await.unwrap();
    let address = format!("https://{}/", world.cluster.replicas[leader].raft);
    let said = world.try_cli(0, &["member", "add", "6", &address, "--replace"]).await;
    assert!(said.err.contains("still answers"), "{said:?}");

    world.step("the cluster shrinks to four and then three replicas, each time by removing the leader");
    for count in [4, 3] {
        let leader = world.cluster.leader().await.unwrap();
        let id = world.cluster.replicas[leader].id;
        let other = (leader + 1) % world.cluster.replicas.len();
        let said = world.cli(other, &["member", "remove", &id.to_string()]).await;
        assert_eq!(said, format!("replica {id} was removed\n"));
        let status = world.cluster.replicas[leader].process.ended(SOON).await.unwrap();
        assert!(status.success(), "{status}");
        world.cluster.forget(leader);
        load.wait_for_more(3).await;
        world.wait_members(0, count).await;
        let members = world.cli(0, &["member", "list"]).await;
        assert!(row(&members, &id.to_string()).is_empty(), "{members}");
    }
    load.stop().await;
    world.cluster.wait_ready(SOON).await.unwrap();

    world.step("removing one of three replicas requires --force");
    // Target the leader, because a follower that briefly looks unreachable could be removed without --force. Retry,
    // because the cluster refuses with a different error while a follower looks unreachable.
    wait_until("the removal of the leader is refused as a risk", || async {
        let status =
            world.cluster.replicas[1].client.status().await.ok().filter(|status| status.leader != 0)?;
        let said = world.try_cli(1, &["member", "remove", &status.leader.to_string()]).await;
        assert!(!said.done(), "{said:?}");
        (said.code == REFUSED && said.err.contains("the next failure stops the cluster")).then_some(())
    })
    .await;
    world.check_ledger().await;
}

/// Mimics scaling up a Helm chart, which adds the new replica to every configuration and restarts all replicas.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_added_to_every_configuration_logs_the_member_add_command_and_then_joins() {
    let mut world = TestCluster::start(slow_elections).await;
    let (_, address) = world.cluster.start_another(4, &[]).await.unwrap();

    world.step("replica 4 is added to every configuration, and all replicas restart");
    for at in 0..4 {
        world.cluster.replicas[at].process.terminate(SOON).await.unwrap();
        let config = world.cluster.replicas[at].dir.join("muxd.toml");
        let members = "[cluster.initial_members]\n";
        let text = std::fs::read_to_string(&config).unwrap();
        assert!(text.contains(members), "{text}");
        let text = text.replace(members, &format!("{members}4 = \"{address}\"\n"));
        std::fs::write(&config, text.replace("\njoin = true\n", "\njoin = false\n")).unwrap();
        world.cluster.restart_replica(at).unwrap();
    }
    world.wait_members(0, 3).await;

    world.step("replica 4 keeps running and logs the command that adds it");
    let add = format!("muxcli member add 4 {address}");
    let log = world.cluster.replicas[3].process.log().to_owned();
    wait_until("replica 4 logs the command", || async {
        std::fs::read_to_string(&log).ok()?.contains(&add).then_some(())
    })
    .await;
    let typed: Vec<_> = add.split(' ').skip(1).collect();
    world.cli(0, &typed).await;
    world.wait_members(3, 4).await;
    assert!(!std::fs::read_to_string(&log).unwrap().contains("was removed"));

    world.step("a removed replica stays removed, even if the configurations list it");
    // Retry, because the removal is refused while another replica appears unreachable.
    wait_until("replica 4 is removed", || async {
        (world.try_cli(0, &["member", "remove", "4"]).await.code == Some(0)).then_some(())
    })
    .await;
    let status = world.cluster.replicas[3].process.ended(SOON).await.unwrap();
    assert!(status.success(), "{status}");
    world.cluster.forget(3);
    let again = world.try_cli(0, &typed).await;
    assert!(again.code == REFUSED && again.err.contains("replica 4 was removed"), "{again:?}");
    world.cluster.wait_ready(SOON).await.unwrap();
    world.check_ledger().await;
}

/// Mimics a StatefulSet, whose pods keep their names and volumes: declares the desired members, then starts and stops
/// processes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "grows and shrinks the cluster several times"]
async fn the_cluster_scales_to_five_replicas_to_three_and_back_to_five_with_the_old_disks() {
    let three = ["member", "want", "mux-0", "mux-1", "mux-2"];
    let five = [&three[..], &["mux-3", "mux-4"]].concat();
    let mut world = TestCluster::start(slow_elections).await;
    let load = BackgroundPayments::start(&world);
    let (request, hash) = world.invoice(1_000_000).await;

    world.step("two more desired members are declared, and join automatically");
    let said = world.cli(1, &five).await;
    assert_eq!(said, "mux-3 has not joined yet\nmux-4 has not joined yet\n");
    let listed = world.cli(2, &["member", "list"]).await;
    assert!(row(&listed, "mux-3").contains(&"AWAITED".to_owned()), "{listed}");
    for (id, name) in [(4, "mux-3"), (5, "mux-4")] {
        let (at, address) = world.cluster.start_another(id, &[]).await.unwrap();
        world.cluster.replicas[at].process.terminate(SOON).await.unwrap();
        give_name(&world.cluster.replicas[at].dir, name, &address);
        world.cluster.restart_replica(at).unwrap();
    }
    world.wait_members(0, 5).await;
    load.wait_for_more(3).await;

    world.step("a change that would lose the quorum is refused");
    cannot_shrink_with_two_silent(&mut world, &three).await;

    world.step("two replicas are no longer desired: they exit and keep their disks");
    let said = world.cli(0, &three).await;
    assert!(said.contains("replica 4 was removed\n") && said.contains("replica 5 was removed\n"), "{said}");
    for at in [3, 4] {
        let status = world.cluster.replicas[at].process.ended(SOON).await.unwrap();
        assert!(status.success(), "{status}");
    }
    world.wait_members(0, 3).await;
    load.wait_for_more(3).await;
    assert_eq!(world.cli(0, &three).await, "no changes\n", "the command is idempotent");

    world.step("both are desired again, and rejoin with new ids");
    world.cli(2, &five).await;
    for at in [3, 4] {
        world.cluster.restart_replica(at).unwrap();
    }
    until("all five replicas are voters", SOON * 3, || async {
        let members = world.cluster.replicas[0].client.members().await.ok()?;
        (members.iter().filter(|member| member.voter).count() == 5).then_some(())
    })
    .await
    .unwrap();
    world.wait_members(0, 5).await;
    for (at, former) in [(3, "replica-4"), (4, "replica-5")] {
        let replica = &mut world.cluster.replicas[at];
        assert!(replica.dir.join("data/set-aside").join(former).join("log").is_dir(), "{former}");
        replica.id = replica.client.status().await.unwrap().replica_id;
        assert!(replica.id > 1_000);
    }
    load.wait_for_more(3).await;
    load.stop().await;

    world.step("a rejoined replica has the invoice created at the start, which can still be paid");
    let known = world.cluster.replicas[4].client.invoice(hash).await.unwrap();
    assert!(known.is_some_and(|invoice| invoice.payment_request == request));
    world.pay_settled(PaymentPlan::new("created at the start", request, 2)).await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.check_ledger().await;
}

/// Stops two of the three desired members, and checks that the five-member cluster refuses to shrink.
async fn cannot_shrink_with_two_silent(world: &mut TestCluster, want: &[&str]) {
    for at in [1, 2] {
        world.cluster.replicas[at].process.terminate(SOON).await.unwrap();
    }
    wait_until("two replicas are unreachable", || async {
        let said = world.try_cli(0, &["member", "list"]).await;
        (said.done() && said.out.matches("UNREACHABLE").count() == 2).then_some(())
    })
    .await;
    let refused = world.try_cli(0, &[want, &["--force"]].concat()).await;
    assert!(refused.code == REFUSED && refused.err.contains("nothing was changed"), "{refused:?}");
    assert!(refused.err.contains("first bring back"), "{refused:?}");
    for at in [1, 2] {
        world.cluster.restart_replica(at).unwrap();
    }
    world.wait_members(0, 5).await;
    let members = world.json(0, &["member", "list"]).await;
    assert_eq!(members["wanted"].as_array().map(Vec::len), Some(5), "{members}");
}

/// Reconfigures a replica created by `muxd add-replica` to use a pod name instead of an id, as the Helm chart does.
fn give_name(dir: &Path, name: &str, address: &str) {
    let config = dir.join("muxd.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    let named = |line: &str| match line {
        "join = true" => "join = false".to_owned(),
        "[cluster.initial_members]" => format!("{line}\n{name} = \"{address}\""),
        line if line.starts_with("replica_id = ") => format!("replica_name = \"{name}\""),
        line => line.to_owned(),
    };
    std::fs::write(&config, text.lines().map(named).collect::<Vec<_>>().join("\n")).unwrap();
}

/// Returns the columns of one replica's row in the output of `member list`.
fn row(members: &str, id: &str) -> Vec<String> {
    let rows = members.lines().map(|line| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    rows.into_iter().find(|row| row.first().is_some_and(|first| first == id)).unwrap_or_default()
}
