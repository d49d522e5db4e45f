use crate::cluster::{CLUSTER_ID, CertificateAuthority, Cluster, WAIT_TIMEOUT, eventually};
use mux_proto::mux::raft::v1::leader_gateway_client::LeaderGatewayClient;
use mux_proto::mux::raft::v1::raft_transport_client::RaftTransportClient;
use mux_proto::mux::raft::v1::{AppendRequest, ClockRequest, Header, Vote, VoteRequest};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::State;
use mux_raft::replica::{Replica, StartError, TlsPaths};
use mux_raft::testing::copy_dir;
use mux_raft::types::ReplicaId;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

pub(crate) fn header(cluster_id: [u8; 32], source: ReplicaId, target: ReplicaId) -> Option<Header> {
    Some(Header { cluster_id: cluster_id.to_vec().into(), source, target, ..Header::default() })
}

/// Connects to a replica, optionally with the client certificate in `files`.
pub(crate) fn connect(
    cluster: &Cluster,
    target: ReplicaId,
    files: &TlsPaths,
    with_certificate: bool,
) -> Channel {
    let read = |path: &std::path::Path| std::fs::read(path).unwrap();
    let mut tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(cluster.authority.pem()))
        .domain_name(format!("replica-{target}.mux"));
    if with_certificate {
        tls = tls.identity(Identity::from_pem(read(&files.cert), read(&files.key)));
    }
    Endpoint::from_shared(format!("https://{}", cluster.configs[&target].listen))
        .unwrap()
        .timeout(Duration::from_secs(10))
        .tls_config(tls)
        .unwrap()
        .connect_lazy()
}

async fn clock(channel: Channel, header: Option<Header>) -> Result<u64, Status> {
    let answer = LeaderGatewayClient::new(channel).clock(ClockRequest { header }).await?;
    Ok(answer.into_inner().wall_ms)
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_with_a_wrong_cluster_recipient_or_sender_id_are_refused() {
    let cluster = Cluster::start(1).await;
    let of_two = cluster.authority.issue(&cluster.dir.path().join("two"), &["replica-2.mux".into()]);
    let channel = connect(&cluster, 1, &of_two, true);
    assert!(clock(channel.clone(), header(CLUSTER_ID, 2, 1)).await.unwrap() > 0);

    let refused = clock(channel.clone(), header([0xee; 32], 2, 1)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(
        refused.message().contains("cluster c1c1c1c1") && refused.message().contains("eeeeeeee"),
        "names both: {}",
        refused.message()
    );

    let refused = clock(channel.clone(), header(CLUSTER_ID, 2, 7)).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(refused.message(), "this is replica 1; the message is for replica 7");

    let refused = clock(channel.clone(), header(CLUSTER_ID, 3, 1)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "replica 2 cannot speak as replica 3");

    let refused = clock(channel, None).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_messages_for_another_cluster_are_refused() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    let term = cluster.status(1).term;
    let of_two = cluster.authority.issue(&cluster.dir.path().join("two"), &["replica-2.mux".into()]);
    let mut client = RaftTransportClient::new(connect(&cluster, 1, &of_two, true));
    let vote = Some(Vote { term: term + 100, node_id: 2, committed: true });
    let foreign = header([0xee; 32], 2, 1);
    let request = VoteRequest { header: foreign.clone(), vote, ..VoteRequest::default() };
    assert_eq!(client.vote(request.clone()).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(client.pre_vote(request).await.unwrap_err().code(), Code::PermissionDenied);
    let append = AppendRequest { header: foreign, vote, ..AppendRequest::default() };
    assert_eq!(client.append(append.clone()).await.unwrap_err().code(), Code::PermissionDenied);
    let stream = client.stream_append(futures::stream::iter([append])).await.unwrap();
    assert_eq!(stream.into_inner().message().await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(cluster.status(1).term, term, "nothing of it had an effect");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_a_certificate_from_another_ca_or_without_one_is_refused() {
    let cluster = Cluster::start(1).await;
    let foreign =
        CertificateAuthority::new().issue(&cluster.dir.path().join("foreign"), &["replica-2.mux".into()]);
    for with_certificate in [true, false] {
        let channel = connect(&cluster, 1, &foreign, with_certificate);
        let refused = clock(channel, header(CLUSTER_ID, 2, 1)).await.unwrap_err();
        // The TLS handshake fails, which the client reports with varying codes. None of them may come from a handler.
        let answered = [Code::PermissionDenied, Code::FailedPrecondition, Code::InvalidArgument, Code::Ok];
        assert!(
            !answered.contains(&refused.code()) && refused.code() != Code::DeadlineExceeded,
            "{refused:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_without_the_replicas_name_prevents_the_start() {
    let mut cluster = Cluster::prepare(1);
    let tls = cluster.authority.issue(&cluster.dir.path().join("other"), &["replica-2.mux".into()]);
    cluster.configs.get_mut(&1).unwrap().tls = tls;
    let error = cluster.try_start(1).await.unwrap_err();
    assert!(matches!(&error, StartError::Config(reason) if reason.contains("replica-1.mux")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_serves_one_replica_of_one_cluster_at_a_time() {
    let mut cluster = Cluster::start(1).await;
    cluster.commit(1).await;
    cluster.configs.get_mut(&1).unwrap().listen = "127.0.0.1:0".parse().unwrap();
    let error = cluster.try_start(1).await.unwrap_err();
    assert!(matches!(error, StartError::Locked(_)), "{error}");
    cluster.stop(1).await;
    cluster.configs.get_mut(&1).unwrap().cluster_id = [0xee; 32];
    let error = cluster.try_start(1).await.unwrap_err();
    assert!(
        matches!(&error, StartError::WrongStore { reason, .. } if reason.contains("cluster c1c1c1c1")),
        "{error}"
    );
    cluster.configs.get_mut(&1).unwrap().cluster_id = CLUSTER_ID;
    cluster.start_one(1).await;
    cluster.replica(1).read_barrier().await.unwrap();
}

/// Waits until the Raft log has recorded the store id of every replica.
async fn stores_are_known(cluster: &Cluster) {
    let knows = |state: &State| (1..=3).all(|id| state.cluster.members.store_of(id).is_some());
    cluster.until_all("the stores are known", knows).await;
}

/// Waits until the Raft log has recorded the store id and the log position of every replica, which takes 5 s.
async fn known_to_all(cluster: &Cluster) {
    let is_known = |state: &State| {
        (1..=3).all(|id| {
            state.cluster.members.store_of(id).is_some() && state.cluster.members.log_end_of(id).is_some()
        })
    };
    cluster.until_all("the log positions are known", is_known).await;
}

/// Waits until a replica stops, and returns the reason.
pub(crate) async fn stops(replica: &Replica) -> String {
    // Some replicas find out only at their next identity check, which runs every 10 s.
    tokio::time::timeout(WAIT_TIMEOUT * 2, replica.stopped()).await.expect("the replica kept running")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_replica_with_the_same_id_and_a_different_store_is_refused_and_stops() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    stores_are_known(&cluster).await;
    let second = cluster.twin_of(2);
    let reason = stops(&Replica::start(second).await.unwrap()).await;
    assert!(
        reason.contains("replica id 2 is already used by another store")
            && reason.contains("a replica that lost its disk must join under a new id"),
        "{reason}"
    );
    // The real replica 2 is unaffected.
    cluster.commit(2).await;
    cluster.restart(2).await;
    cluster.leader().await;
    cluster.commit(2).await;
    assert!((1..=3).all(|id| cluster.status(id).fatal.is_none()));
}

#[tokio::test(flavor = "multi_thread")]
async fn when_two_new_replicas_share_an_id_the_cluster_admits_one_and_the_other_stops() {
    let mut cluster = Cluster::prepare(3);
    let second = cluster.twin_of(2);
    // Both start before the cluster is bootstrapped, so neither is known to it yet.
    cluster.start_one(2).await;
    let second = Replica::start(second).await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.start_each([1, 3]).await;
    let reason = stops(&second).await;
    // The second replica may still be verifying its identity when the cluster binds the id to the first.
    let refused = ["replica id 2 is already used by another store", "lost its disk"];
    assert!(refused.iter().any(|told| reason.contains(told)), "{reason}");
    assert_eq!(second.state().read(|state| state.applied().index), 0, "it took part in nothing");
    second.shutdown().await;
    drop(second);
    stores_are_known(&cluster).await;
    for id in 1..=3 {
        cluster.commit(id).await;
        assert_eq!(cluster.status(id).fatal, None);
    }
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_wiped_during_bootstrap_is_admitted_unless_its_id_was_already_bound() {
    let mut cluster = Cluster::prepare(3);
    // The first replica 2 may have voted, and loses its disk before its store id is recorded.
    cluster.start_each([1, 2]).await;
    cluster.restart_empty(2).await;
    cluster.start_one(3).await;
    let accepted = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        known_to_all(&cluster).await;
    };
    tokio::select! {
        // If the cluster had already bound the id to the first store, the new replica is refused.
        reason = cluster.replica(2).stopped() => {
            let refused = ["already used by another store", "lost its disk"];
            assert!(refused.iter().any(|text| reason.contains(text)), "{reason}");
        }
        () = accepted => drop(cluster.commit(2).await),
    }
    cluster.leader_among(&[1, 3]).await;
    cluster.commit(1).await;
    cluster.commit(3).await;
    assert!([1, 3].iter().all(|id| cluster.status(*id).fatal.is_none()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_different_store_at_a_members_address_receives_no_entries_and_stops() {
    let mut cluster = Cluster::start(3).await;
    stores_are_known(&cluster).await;
    let leader = cluster.leader().await;
    let victim = cluster.follower().await;
    cluster.stop(victim).await;
    // The impostor has the victim's address and id but no peers to query, so the leader must detect it.
    let mut second = cluster.configs[&victim].clone();
    second.data_dir = cluster.dir.path().join("second");
    second.initial_members = BTreeMap::new();
    let replica = Replica::start(second).await.unwrap();
    let reason = stops(&replica).await;
    assert!(reason.contains("is already used by another store"), "{reason}");
    assert_eq!(replica.state().read(|state| state.applied().index), 0, "it got nothing");
    replica.shutdown().await;
    drop(replica);
    cluster.commit(leader).await;
    cluster.start_one(victim).await;
    cluster.commit(victim).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_processes_with_copies_of_one_data_directory_are_both_refused() {
    let mut cluster = Cluster::start(3).await;
    stores_are_known(&cluster).await;
    let victim = cluster.follower().await;
    cluster.stop(victim).await;
    let second = cluster.twin_of(victim);
    copy_dir(&cluster.configs[&victim].data_dir, &second.data_dir).unwrap();
    // Start the copy first. Otherwise the original could receive new entries and make the copy outdated.
    let other = Replica::start(second).await.unwrap();
    cluster.start_one(victim).await;
    let (first, second) = tokio::join!(stops(cluster.replica(victim)), stops(&other));
    for reason in [first, second] {
        assert!(reason.contains(&format!("two processes run as replica {victim}")), "{reason}");
    }
    other.shutdown().await;
    cluster.restart(victim).await;
    cluster.commit(victim).await;
    cluster.leader().await;
}

/// The copy is refused when it verifies its identity. The other replicas must not attribute its messages to the real
/// one.
#[tokio::test(flavor = "multi_thread")]
async fn refusing_a_stale_copy_does_not_affect_the_original_replica() {
    let mut cluster = Cluster::start(3).await;
    stores_are_known(&cluster).await;
    let victim = cluster.follower().await;
    cluster.commit(victim).await;
    cluster.stop(victim).await;
    let stale = cluster.twin_of(victim);
    copy_dir(&cluster.configs[&victim].data_dir, &stale.data_dir).unwrap();
    cluster.start_one(victim).await;
    cluster.commit_many(victim, 20).await;
    let copy = Replica::start(stale).await.unwrap();
    let reason = stops(&copy).await;
    assert!(!reason.contains("two processes"), "{reason}");
    copy.shutdown().await;
    // Keep running until any delayed message from a previous process would have arrived.
    let until = std::time::Instant::now() + Duration::from_secs(6);
    while std::time::Instant::now() < until {
        cluster.commit(victim).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!((1..=3).all(|id| cluster.status(id).fatal.is_none()));
}

/// Copies a replica's disk, commits entries, runs `meanwhile`, and restarts the replica from the stale copy. Returns
/// the reason why it stops.
async fn restored(cluster: &mut Cluster, victim: u64, meanwhile: impl AsyncFnOnce(&mut Cluster)) -> String {
    let (data, image) = (cluster.configs[&victim].data_dir.clone(), cluster.dir.path().join("image"));
    cluster.stop(victim).await;
    copy_dir(&data, &image).unwrap();
    cluster.start_one(victim).await;
    cluster.commit_many(victim, 5).await;
    meanwhile(cluster).await;
    cluster.stop(victim).await;
    copy_dir(&image, &data).unwrap();
    cluster.start_one(victim).await;
    stops(cluster.replica(victim)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_started_from_a_stale_disk_copy_is_refused_by_the_same_leader() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    let victim = cluster.follower().await;
    let reason = restored(&mut cluster, victim, async |_| {}).await;
    assert!(reason.contains("the data directory is an older copy"), "{reason}");
    let others: Vec<u64> = (1..=3).filter(|id| *id != victim).collect();
    let leader = cluster.leader_among(&others).await;
    cluster.commit(leader).await;
    assert_eq!(cluster.status(leader).fatal, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_started_from_a_stale_disk_copy_is_refused_after_a_leader_change() {
    let mut cluster = Cluster::start(3).await;
    let victim = cluster.follower().await;
    let reason = restored(&mut cluster, victim, async |cluster| {
        // The leader that replicated to the victim steps down, and the new leader has had no contact with the victim.
        cluster.stop(victim).await;
        let others: Vec<u64> = (1..=3).filter(|id| *id != victim).collect();
        let leader = cluster.leader_among(&others).await;
        let next = others.into_iter().find(|id| *id != leader).unwrap();
        cluster.transfer(leader, Some(next)).await;
        cluster.start_one(victim).await;
    })
    .await;
    assert!(reason.contains("the data directory is an older copy"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_started_from_a_stale_disk_copy_is_refused_after_a_full_cluster_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    stores_are_known(&cluster).await;
    let reason = restored(&mut cluster, 2, async |cluster| {
        let end = cluster.commit(2).await.at;
        eventually("it is noted", || {
            [1, 3].iter().all(|id| {
                cluster
                    .replica(*id)
                    .state()
                    .read(|state| state.cluster.members.log_end_of(2).is_some_and(|noted| noted >= end))
            })
        })
        .await;
        cluster.stop_all().await;
        cluster.start_each([2, 3]).await;
    })
    .await;
    assert!(reason.contains("the data directory is an older copy"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn after_a_full_cluster_restart_a_majority_elects_a_leader_without_waiting_for_the_rest() {
    let mut cluster = Cluster::start(3).await;
    cluster.leader().await;
    known_to_all(&cluster).await;
    cluster.stop_all().await;
    // A majority is enough, even if its replicas start one at a time. Waiting for all three would time out below.
    cluster.start_one(3).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.start_one(1).await;
    cluster.working_leader().await;
}
