use super::server::{Server, ServerOptions};
use super::{assert_stderr, bare, connecting, muxcli, run, succeeded, text};
use mux_raft::local::SimulatedOutcome;
use mux_raft::machine::command::FinalOutcome;

/// Runs a command that is expected to fail, and returns its exit code and standard error.
async fn fails(server: &Server, arguments: &[&str]) -> (i32, String) {
    let output = muxcli(server, arguments).await;
    assert!(output.stdout.is_empty(), "failures go to standard error");
    (output.status.code().unwrap(), text(&output.stderr))
}

#[tokio::test]
async fn exit_codes_distinguish_refusals_usage_errors_unknown_outcomes_and_unavailability() {
    let server = Server::start().await;
    let made = server.add_and_pay().await;
    let hash = hex::encode(&made.hash);
    let unknown = "00".repeat(32);

    let (code, said) = fails(&server, &["invoice", "show", &unknown]).await;
    assert_eq!(code, 1, "refused: {said}");
    assert!(said.starts_with("muxcli: no invoice with this hash"), "{said}");
    for wrong in [
        vec!["invoice", "add", "5"],
        vec!["invoice", "show", "abc"],
        vec!["invoice", "cancel"],
        vec!["nonsense"],
        vec!["htlc", "resolve", "settled"],
    ] {
        assert_eq!(fails(&server, &wrong).await.0, 2, "{wrong:?}");
    }
    server.consensus.set_weather(SimulatedOutcome::AnswerLost);
    let (code, said) = fails(&server, &["invoice", "settle", &hash, "--timeout", "1"]).await;
    assert_eq!(code, 3, "unknown: {said}");
    assert!(said.starts_with("muxcli: outcome unknown: "), "{said}");
    server.consensus.set_weather(SimulatedOutcome::NoQuorum);
    let (code, said) = fails(&server, &["invoice", "settle", &hash]).await;
    assert_eq!(code, 4, "unavailable: {said}");
    let (code, said) = fails(&server, &["invoice", "list"]).await;
    assert_eq!(code, 4, "{said}");
    let output = muxcli(&server, &["invoice", "list", "--stale"]).await;
    assert!(output.status.success(), "stale reads need no quorum");
}

#[tokio::test]
async fn an_unresponsive_replica_is_skipped_for_the_next_address() {
    let server = Server::start().await;
    let free = crate::ports::free(1).unwrap()[0];
    let (cert, macaroon) = (&server.files.api_cert, &server.files.admin_macaroon);
    let target = |rpc: String| connecting(&rpc, cert, macaroon, &["status"]);
    let output = run(target(free.to_string())).await;
    assert_eq!(output.status.code(), Some(4), "{}", text(&output.stderr));
    succeeded(run(target(format!("{free},{}", server.address))).await);
    // Accepts connections but never responds, like a stopped process or an overloaded machine.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = target(format!("{},{}", silent.local_addr().unwrap(), server.address));
    command.arg("--timeout").arg("4");
    succeeded(run(command).await);
}

#[tokio::test]
async fn muxcli_takes_the_certificate_and_macaroon_from_a_replicas_config_file() {
    let server = Server::start().await;
    let mut command = bare(&["status", "--json"]);
    command.arg("--config").arg(&server.files.replicas[0].config);
    // The test server does not listen on the configured address. The certificate and the macaroon still come from the
    // file.
    command.arg("--rpc").arg(server.address.to_string());
    succeeded(run(command).await);
    let output = run(bare(&["status"])).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("--config"), "it says what is missing");
}

#[tokio::test]
async fn a_dash_is_never_taken_as_the_name_of_a_file() {
    let (server, dir) = (Server::start().await, tempfile::tempdir().unwrap());
    let (rpc, files) = (server.address.to_string(), &server.files);
    for arguments in [&["backup", "save", "-"][..], &["bakemacaroon", "readonly", "--save-to", "-"]] {
        let mut command = connecting(&rpc, &files.api_cert, &files.admin_macaroon, arguments);
        command.current_dir(dir.path());
        let output = run(command).await;
        assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0), "{arguments:?}");
        assert_stderr(&output, "cannot be standard input or output");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_wrong_macaroon_and_a_wrong_certificate_are_refused() {
    let server = Server::start().await;
    let other = Server::start().await;
    let rpc = server.address.to_string();
    let output =
        run(connecting(&rpc, &server.files.api_cert, &other.files.admin_macaroon, &["status"])).await;
    assert_eq!(output.status.code(), Some(1));
    assert_stderr(&output, "authentication failed");
    let output =
        run(connecting(&rpc, &other.files.api_cert, &server.files.admin_macaroon, &["status"])).await;
    assert_eq!(output.status.code(), Some(4), "another server is not the cluster");
    assert_stderr(&output, "certificate");
}

#[tokio::test]
async fn a_refused_membership_change_or_drain_suggests_a_fix() {
    let server = Server::start().await;
    server.run(mux_raft::machine::Command::raise_feature_level());
    for id in ["2", "3"] {
        let output = succeeded(muxcli(&server, &["member", "add", id, &format!("{id}.example:1")]).await);
        assert!(text(&output.stderr).contains(&format!("replica {id} is 0 entries behind")));
    }
    for (arguments, code, expected) in [
        (vec!["member", "remove", "3"], 1, "add another replica first, or repeat with --force"),
        (vec!["member", "remove", "9"], 1, "replica 9 is not a member"),
        (vec!["member", "promote", "9"], 1, "add it first: muxcli member add 9 HOST:PORT"),
        (vec!["member", "add", "2", "elsewhere:1"], 1, "give it another id, such as 4"),
        (vec!["member", "add", "4", "2.example:1"], 1, "every replica needs its own address"),
        (vec!["member", "add", "4", "nowhere"], 1, "the host:port of its Raft listener"),
        (vec!["member", "add", "four", "h:1"], 2, "four"),
        (vec!["member", "want", "mux-0"], 1, "nothing was changed, because replica 3 cannot be removed"),
        (vec!["member", "want", "mux-0", "2", "1"], 1, "mux-0 and 1 are the same replica"),
        (vec!["member", "want", "mux"], 2, "as in mux-0"),
        (vec!["drain", "--timeout", "1"], 1, "the drain timeout must be 5 to 3600 seconds"),
        // The test server never acts on a shutdown request.
        (vec!["drain"], 4, "already shutting down"),
    ] {
        let (seen, said) = fails(&server, &arguments).await;
        assert!(seen == code && said.contains(expected), "{arguments:?}: {seen}: {said}");
    }
    let output = muxcli(&server, &["member", "remove", "3", "--force"]).await;
    assert!(text(&output.stderr).contains("warning: 2 of 2 voters are reachable, quorum is 2"));
    let (code, said) = fails(&server, &["member", "add", "3", "3.example:1"]).await;
    assert!(code == 1 && said.contains("replica 3 was removed, and its id cannot be reused"), "{said}");
    server.consensus.set_weather(SimulatedOutcome::NoQuorum);
    let (code, said) = fails(&server, &["drain"]).await;
    assert!(code == 4 && said.contains("repeat with --force"), "{said}");
    assert_eq!(fails(&server, &["member", "remove", "2"]).await.0, 4);
    let (code, said) = fails(&server, &["drain", "--rpc", "127.0.0.1:1"]).await;
    assert!(code == 2 && said.contains("lists several: pass only the replica to drain"), "{said}");
}

#[tokio::test]
async fn member_want_with_former_needs_no_cluster_if_nothing_changes_and_keeps_manual_members() {
    let server = Server::start().await;
    server.run(mux_raft::machine::Command::raise_feature_level());
    let former = server.files.replicas[0].config.to_str().unwrap();
    // The port is bound but does not listen, so it refuses connections.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (closed_address, address) = (closed.local_addr().unwrap().to_string(), server.address.to_string());
    let nobody = ["--rpc", &closed_address, "--timeout", "1"];
    let ask = |former: &str, names: &[&str], more: &[&str]| {
        let ask = [&["member", "want", "--former", former], names, more].concat();
        ask.into_iter().map(str::to_owned).collect::<Vec<_>>()
    };
    let hook = [&nobody[..], &["--statefulset", "mux"]].concat();
    let renames_service = [&hook[..], &["--unready-rpc", &address]].concat();
    for (asked, code, told) in [
        (ask(former, &["mux-0"], &renames_service), 0, ""),
        (ask(former, &["mux-0", "mux-1"], &renames_service), 0, "missing replicas join automatically"),
        (ask(former, &["mux-0"], &hook), 1, "its ServiceAccount must be allowed to list EndpointSlices"),
        (ask(former, &["mux-0"], &hook), 1, "skip the check with rollout.allowWithoutSpare=true"),
        (
            ask(former, &["mux-0"], &[&hook[..], &["--allow-without-spare"]].concat()),
            0,
            "allowWithoutSpare is set",
        ),
        (ask("nowhere/muxd.toml", &["mux-0"], &[]), 0, "there is no cluster yet"),
        (ask(former, &["mux-0"], &nobody), 0, "the desired members are unchanged"),
        (ask(former, &["mux-0", "mux-1"], &nobody), 4, "no replica is reachable"),
    ] {
        let mut command = bare(&asked.iter().map(String::as_str).collect::<Vec<_>>());
        command.arg("--tls-cert").arg(&server.files.api_cert).env_remove("KUBERNETES_SERVICE_PORT");
        command.arg("--macaroon").arg(&server.files.admin_macaroon);
        let output = run(command).await;
        let said = text(&output.stderr);
        assert!(output.status.code() == Some(code) && said.contains(told), "{asked:?}: {said}");
    }
    // A member that was added manually must not be removed.
    succeeded(muxcli(&server, &["member", "add", "7", "7.example:1"]).await);
    let asked = ask(former, &["mux-0", "mux-1"], &[]);
    let output = muxcli(&server, &asked.iter().map(String::as_str).collect::<Vec<_>>()).await;
    assert_eq!(text(&output.stdout), "mux-1 has not joined yet\n", "nobody goes: {}", text(&output.stderr));
}

#[tokio::test]
async fn front_node_disable_with_wait_succeeds_only_when_all_htlcs_are_final() {
    let server = Server::start_with(ServerOptions { front_nodes: 2, ..Default::default() }).await;
    let made = server.add(1_000).await;
    server.add(2_000).await;
    server.deliver(1, 1, &made.payment_request, 1_000, 1_000);
    let disable = ["front-node", "disable", "n1", "--wait", "--timeout", "1"];
    let (code, said) = fails(&server, &disable).await;
    assert_eq!(code, 4, "{said}");
    assert!(said.contains("front node n1: pending HTLCs: 1 not decided, 0 decided"), "progress: {said}");
    assert!(said.contains("repeat the command"), "{said}");
    succeeded(muxcli(&server, &["invoice", "settle", &hex::encode(&made.hash)]).await);
    let (code, said) = fails(&server, &disable).await;
    assert!(code == 4 && said.contains("0 not decided, 1 decided and not final yet"), "{said}");
    server.finish(1, 1, FinalOutcome::Settled);
    let done = succeeded(muxcli(&server, &disable).await);
    assert!(text(&done.stdout).contains("Up to 1 open invoices"), "{}", text(&done.stdout));
    assert!(!text(&done.stderr).contains("warning"), "n2 is named by new invoices");
    let last = muxcli(&server, &["front-node", "disable", "n2", "--wait", "--json"]).await;
    let shown: serde_json::Value = serde_json::from_slice(&last.stdout).unwrap();
    assert_eq!((&shown["disabled"], &shown["unresolved_htlcs"]), (&true.into(), &0.into()));
    assert_stderr(&last, "warning: no front node is enabled");
}
