//! Tests the failover of `muxcli` between two API servers that share one Raft log and fail independently.

use super::server::{ReplicaApi, Server};
use super::watching::has_lines;
use super::{bare, run, text};
use crate::process_support::Process;
use mux_raft::consensus::{Committed, Consensus, ProposeError, RaftStatus, StateCell};
use mux_raft::local::LocalConsensus;
use mux_raft::machine::{Command, RequestId};
use mux_raft::members::{MemberChange, MemberChanged, MemberError, MemberView};
use mux_raft::types::{LogIndex, ReplicaId};
use muxd_replica::lnurl::Payees;
use std::fs::File;
use std::process::Output;
use std::sync::Arc;
use tokio::sync::watch;

/// A fault injected into a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// The replica has lost its quorum.
    Alone,
    /// The replica lost its quorum before it applied any entry.
    Behind,
    /// The replica commits writes, but reports their outcome as unknown.
    Deaf,
    /// The replica never responds.
    Hangs,
}

/// An additional replica's view of the test's Raft log, with fault injection.
struct FaultyConsensus {
    log: Arc<LocalConsensus>,
    nothing: StateCell,
    fault: watch::Sender<Fault>,
}

impl FaultyConsensus {
    async fn hear<T>(&self, value: T) -> Result<T, ProposeError> {
        let fault = *self.fault.borrow();
        match fault {
            Fault::None => Ok(value),
            Fault::Alone | Fault::Behind => Err(ProposeError::Unavailable("no leader is known".into())),
            Fault::Deaf => Err(ProposeError::Unknown("the leader is gone".into())),
            Fault::Hangs => std::future::pending().await,
        }
    }
}

#[async_trait::async_trait]
impl Consensus for FaultyConsensus {
    async fn propose(&self, command: Command, id: Option<RequestId>) -> Result<Committed, ProposeError> {
        let fault = *self.fault.borrow();
        if !matches!(fault, Fault::None | Fault::Deaf) {
            self.hear(()).await?;
        }
        let committed = self.log.commit(command, id);
        self.hear(committed).await
    }

    async fn read_barrier(&self) -> Result<LogIndex, ProposeError> {
        self.hear(()).await?;
        self.log.read_barrier().await
    }

    fn state(&self) -> &StateCell {
        if *self.fault.borrow() == Fault::Behind { &self.nothing } else { self.log.state() }
    }

    fn status(&self) -> watch::Receiver<RaftStatus> {
        self.log.status()
    }

    async fn transfer_leader(&self, target: Option<ReplicaId>) -> Result<ReplicaId, ProposeError> {
        self.log.transfer_leader(target).await
    }

    async fn members(&self) -> Result<Vec<MemberView>, ProposeError> {
        self.log.members().await
    }

    async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, MemberError> {
        self.log.change_members(change).await
    }

    fn leave(&self) {}
}

/// An API server that uses the Raft log of the test's `Server`.
struct Replica {
    served: ReplicaApi,
    fault: watch::Sender<Fault>,
}

impl Replica {
    async fn beside(server: &Server) -> Self {
        let fault = watch::Sender::new(Fault::None);
        let (log, nothing) = (Arc::clone(&server.consensus), StateCell::default());
        let consensus = Arc::new(FaultyConsensus { log, nothing, fault: fault.clone() });
        let served =
            ReplicaApi::start(&server.files, &server.keys, consensus, false, Payees::default()).await;
        Self { served, fault }
    }
}

/// Two replicas of one cluster. `muxcli` tries `first` before `second`.
struct TestCluster {
    server: Server,
    first: Replica,
    second: Replica,
}

impl TestCluster {
    async fn open() -> Self {
        let server = Server::start().await;
        let (first, second) = (Replica::beside(&server).await, Replica::beside(&server).await);
        Self { server, first, second }
    }

    fn command(&self, arguments: &[&str]) -> std::process::Command {
        let mut command = bare(arguments);
        for replica in [&self.first, &self.second] {
            command.arg("--address").arg(replica.served.api.address().to_string());
        }
        command.arg("--tls-cert").arg(&self.server.files.api_cert);
        command.arg("--macaroon").arg(&self.server.files.admin_macaroon);
        command.env("MUXCLI_TIMEOUT", "3s");
        command
    }

    async fn muxcli(&self, arguments: &[&str]) -> Output {
        run(self.command(arguments)).await
    }

    async fn json(&self, arguments: &[&str]) -> serde_json::Value {
        let output = self.muxcli(&[arguments, &["--json"]].concat()).await;
        assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_replica_is_tried_if_the_first_has_no_quorum_hangs_or_loses_the_reply() {
    let shop = TestCluster::open().await;
    for (number, fault) in (1..).zip([Fault::Alone, Fault::Behind, Fault::Deaf, Fault::Hangs]) {
        shop.first.fault.send_replace(fault);
        let made = shop.json(&["invoice", "add", "5sat"]).await;
        assert_eq!(made["add_index"], 2 * number - 1, "{fault:?}: one call makes one invoice");
        shop.server.deliver(1, number, made["payment_request"].as_str().unwrap(), 5_000, 5_000);
        let settled = shop.json(&["invoice", "settle", made["hash"].as_str().unwrap()]).await;
        assert_eq!(settled["decision_index"], number, "{fault:?}");
        let other = hex::encode(shop.server.add(6_000).await.hash);
        assert_eq!(shop.json(&["invoice", "cancel", &other]).await["canceled"], true, "{fault:?}");
        assert_eq!(shop.json(&["invoice", "show", &other]).await["state"], "canceled");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_replica_is_tried_while_a_paused_one_is_still_being_connected() {
    let server = Server::start().await;
    let [paused, next] = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let mut command = bare(&["status"]);
    for listener in [&paused, &next] {
        command.arg("--address").arg(listener.local_addr().unwrap().to_string());
    }
    command.arg("--tls-cert").arg(&server.files.api_cert).arg("--macaroon").arg(&server.files.admin_macaroon);
    let _muxcli = Process(command.spawn().unwrap());
    let ((mut first, _), _second) = (paused.accept().unwrap(), next.accept().unwrap());
    first.set_nonblocking(true).unwrap();
    let open = std::io::copy(&mut first, &mut std::io::sink()).unwrap_err();
    assert_eq!(open.kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test(flavor = "multi_thread")]
async fn if_all_replicas_fail_each_error_is_shown_and_the_exit_code_flags_an_unknown_outcome() {
    let shop = TestCluster::open().await;
    shop.first.fault.send_replace(Fault::Alone);
    shop.second.fault.send_replace(Fault::Alone);
    let output = shop.muxcli(&["invoice", "add", "5sat"]).await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{said}");
    for replica in [&shop.first, &shop.second] {
        assert!(said.contains(&format!("{}: no leader is known", replica.served.api.address())), "{said}");
    }
    // The outcome stays unknown whatever the second replica responds, because the first may have applied the write.
    for (number, make) in (1..).zip(["add", "hold"]) {
        shop.first.fault.send_replace(Fault::Deaf);
        let output = shop.muxcli(&["invoice", make, "5sat"]).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{said}");
        let (_, again) = said.trim().rsplit_once("run it again with ").unwrap();
        shop.first.fault.send_replace(Fault::None);
        let again = ["invoice", make, "5sat"].into_iter().chain(again.split(' ')).collect::<Vec<_>>();
        assert_eq!(shop.json(&again).await["add_index"], number, "{again:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invoice_watch_fails_over_between_replicas_without_gaps_or_duplicates() {
    let shop = TestCluster::open().await;
    let dir = tempfile::tempdir().unwrap();
    let [shown, said] = ["shown", "said"].map(|name| dir.path().join(name));
    let mut command = shop.command(&["invoice", "watch", "--json"]);
    command.arg("--address").arg(shop.server.address.to_string());
    command.stdout(File::create(&shown).unwrap()).stderr(File::create(&said).unwrap());
    let mut watcher = Process(command.spawn().unwrap());
    has_lines(&said, 1).await;
    shop.server.add(1_000).await;
    has_lines(&shown, 1).await;
    // The second replica has no quorum. It accepts the subscription but has no events to send.
    shop.second.fault.send_replace(Fault::Behind);
    shop.first.served.streams.cancel();
    for number in 2..=3 {
        shop.server.add(1_000).await;
        has_lines(&shown, number).await;
    }
    assert!(watcher.0.try_wait().unwrap().is_none(), "it goes on");
    let events = std::fs::read_to_string(&shown).unwrap();
    let events = events.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    assert_eq!(events.map(|event| event["sequence"].as_u64().unwrap()).collect::<Vec<_>>(), [1, 2, 3]);
}
