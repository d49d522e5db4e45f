use super::cln::Cln;
use super::lnd_conf::LndConf;
use super::*;
use muxd_cln::frames::FrameReader;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixListener;

fn put(path: PathBuf, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Serves the RPC socket of a CLN that will load the plugin at its next start.
fn start_cln(parent: &Path, alias: &str, key_byte: &str) -> SetupOptions {
    put(parent.join(alias).join("bitcoin/config"), "important-plugin=/opt/mux-cln-plugin\n");
    serve_cln(parent, alias, key_byte, "{}")
}

/// Serves the RPC socket of a CLN whose `listconfigs` returns `configs`, in place of an earlier one.
fn serve_cln(parent: &Path, alias: &str, key_byte: &str, configs: &str) -> SetupOptions {
    serve_release("v26.12.1", parent, alias, key_byte, configs)
}

fn serve_release(version: &str, parent: &Path, alias: &str, key_byte: &str, configs: &str) -> SetupOptions {
    let (dir, id) = (parent.join(alias), key_byte.repeat(33));
    fs::create_dir_all(dir.join("bitcoin")).unwrap();
    let _ = fs::remove_file(dir.join("bitcoin/lightning-rpc"));
    let listener = UnixListener::bind(dir.join("bitcoin/lightning-rpc")).unwrap();
    let info = format!(
        r#""id":"{id}","alias":"{alias}","version":"{version}","network":"bitcoin","configs":{configs}"#
    );
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            if FrameReader::new(&mut socket).next().await.is_some() {
                socket.write_all(format!("{{\"result\":{{{info}}}}}\n\n").as_bytes()).await.unwrap();
            }
        }
    });
    SetupOptions { cln_dir: Some(dir), ..SetupOptions::default() }
}

async fn run(options: &SetupOptions, dir: &Path) -> anyhow::Result<(SetupOutcome, JoinFile)> {
    let outcome = Box::pin(set_up(options, dir)).await?;
    JoinFile::read(&outcome.join_file).map(|join| (outcome, join))
}

#[tokio::test]
async fn a_second_run_keeps_edits_ports_credentials_and_the_host() {
    let dir = tempfile::tempdir().unwrap();
    let options = start_cln(dir.path(), "carol", "02");
    let (first, local) = run(&options, dir.path()).await.unwrap();
    assert!(first.needs_node_restart);
    assert!(first.summary.contains("announce-addr"), "{}", first.summary);
    assert_eq!(fs::metadata(&first.join_file).unwrap().mode() & 0o777, 0o600);
    let edited = fs::read_to_string(&first.config).unwrap() + "# mine\n[log]\nformat = 'json'\n";
    fs::write(&first.config, &edited).unwrap();
    assert!(run(&options, dir.path()).await.unwrap().0.written.is_empty());

    let with_host = SetupOptions { host: Some("carol.example".to_owned()), ..options.clone() };
    let (second, remote) = run(&with_host, dir.path()).await.unwrap();
    assert!(second.needs_reload);
    assert_eq!(fs::read_to_string(&first.config).unwrap(), edited.replacen("127.0.0.1", "[::]", 1));
    assert_eq!((&remote.ports, &remote.macaroon), (&local.ports, &local.macaroon));
    fs::remove_file(&first.join_file).unwrap();
    assert_eq!(run(&options, dir.path()).await.unwrap().1, remote);
}

#[tokio::test]
async fn an_old_node_is_refused_unless_it_is_already_set_up() {
    let dir = tempfile::tempdir().unwrap();
    let options = start_cln(dir.path(), "carol", "02");
    serve_release("v26.06.9", dir.path(), "carol", "02", "{}");
    let refusal = run(&options, dir.path()).await.err().unwrap().to_string();
    assert!(
        refusal.contains("Core Lightning 26.06.9 has bugs") && !dir.path().join("carol.join").exists(),
        "{refusal}"
    );
    start_cln(dir.path(), "carol", "02");
    run(&options, dir.path()).await.unwrap();
    serve_release("v26.06.9", dir.path(), "carol", "02", r#"{"mux-socket":{}}"#);
    // No plugin listens, which only a later step finds.
    assert!(!run(&options, dir.path()).await.err().unwrap().to_string().contains("has bugs"));
}

#[tokio::test]
async fn two_nodes_share_no_port_and_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let (carol, dave) = (start_cln(dir.path(), "carol", "02"), start_cln(dir.path(), "dave", "03"));
    let (outcome, first) = run(&carol, dir.path()).await.unwrap();
    for (options, expected) in [
        (SetupOptions { alias: Some("carol".to_owned()), ..dave.clone() }, "belongs to another node"),
        (
            SetupOptions { dir: outcome.config.parent().map(Path::to_owned), ..dave.clone() },
            "is for another node",
        ),
        (SetupOptions { alias: Some("dave".to_owned()), ..carol.clone() }, "set up as carol"),
        (SetupOptions { dir: Some(dir.path().join("second")), ..carol.clone() }, "already has a proxy"),
        (SetupOptions { replace_macaroons: true, ..carol.clone() }, "--replace-macaroons is for LND"),
        (SetupOptions { take_over: true, ..carol.clone() }, "omit --take-over"),
        (SetupOptions { sending: true, ..carol }, "only LND"),
    ] {
        let error = format!("{:#}", run(&options, dir.path()).await.unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
    let (_, second) = run(&dave, dir.path()).await.unwrap();
    assert!(first.ports.iter().all(|port| !second.ports.contains(port)));
}

#[tokio::test]
async fn a_join_file_identifies_only_the_proxy_of_its_own_node() {
    let dir = tempfile::tempdir().unwrap();
    let (carol, dave) = (start_cln(dir.path(), "carol", "02"), start_cln(dir.path(), "dave", "03"));
    let config = Document::read(run(&carol, dir.path()).await.unwrap().0.config).unwrap();
    run(&dave, dir.path()).await.unwrap();
    for (options, expected) in [(carol, true), (dave, false)] {
        let node = Box::pin(Node::find(&options)).await.unwrap();
        assert_eq!(proxy_dir::has_join_file(&node, &config, dir.path()), expected);
    }
}

#[tokio::test]
async fn a_node_with_another_key_at_the_same_socket_changes_no_file_of_the_proxy() {
    let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (outcome, _) = run(&start_cln(dir.path(), "carol", "02"), dir.path()).await.unwrap();
    let record = || fs::read(outcome.config.with_file_name(SETUP_RECORD)).unwrap();
    let before = record();
    let error =
        format!("{:#}", run(&start_cln(dir.path(), "carol", "03"), elsewhere.path()).await.unwrap_err());
    assert!(error.contains(&format!("{} on mainnet", "02".repeat(33))), "{error}");
    assert_eq!(record(), before);
    assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_plugin_line_that_a_generated_configuration_drops_is_reported_instead_of_added_again() {
    const LINE: &str = "important-plugin=/opt/mux-cln-plugin";
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("carol/bitcoin/config");
    put(config.clone(), "include more\n");
    serve_cln(dir.path(), "carol", "02", "{}");
    let cln = Cln::connect(&dir.path().join("carol")).await.unwrap();
    let add = || {
        let mut record = Document::read(dir.path().join(SETUP_RECORD)).unwrap();
        let mut files = Files::in_new_dir(dir.path()).unwrap();
        cln.add_plugin(|| Ok(PathBuf::from("/opt/mux-cln-plugin")), &mut record, &mut files)
    };
    assert!(add().unwrap().unwrap().contains(LINE));
    assert_eq!(add().unwrap(), None);
    assert_eq!(fs::read_to_string(&config).unwrap().matches(LINE).count(), 1);

    put(config.clone(), "include more\n");
    let error = format!("{:#}", add().unwrap_err());
    assert!(error.contains("is gone") && error.contains(LINE), "{error}");
    put(config.with_file_name("more"), LINE);
    assert_eq!(add().unwrap(), None);
    assert_eq!(fs::read_to_string(&config).unwrap(), "include more\n");
}

#[tokio::test]
async fn a_plugin_that_cln_has_not_loaded_or_not_as_important_is_reported_with_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let named = r#"{"values_str":["/opt/mux-cln-plugin"]}"#;
    for (configs, expected) in [
        (format!(r#"{{"disable-plugin":{named}}}"#), "disable-plugin names it"),
        (format!(r#"{{"important-plugin":{named},"clear-plugins":{{"set":true}}}}"#), "clear-plugins is set"),
        (format!(r#"{{"plugin":{named}}}"#), "it has exited"),
    ] {
        let options = serve_cln(dir.path(), "carol", "02", &configs);
        let error = format!("{:#}", run(&options, dir.path()).await.unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
    for (option, warnings) in [("plugin", 1), ("important-plugin", 0)] {
        serve_cln(dir.path(), "carol", "02", &format!(r#"{{"{option}":{named},"mux-socket":{{}}}}"#));
        assert_eq!(Cln::connect(&dir.path().join("carol")).await.unwrap().warnings().len(), warnings);
    }
}

#[tokio::test]
async fn a_hand_written_proxy_is_adopted_with_its_address() {
    let dir = tempfile::tempdir().unwrap();
    let options = start_cln(dir.path(), "carol", "02");
    let broken = dir.path().join("carol/bitcoin").join(CONFIG);
    put(broken.clone(), "[cln");
    assert!(format!("{:#}", run(&options, dir.path()).await.unwrap_err()).contains("another node's proxy"));
    fs::remove_file(broken).unwrap();

    let text = "[cln]\nsocket = 'carol/bitcoin/mux.sock'\ncredentials_dir = 'own'\n[cluster]\nlisten = '127.0.0.2:10019'\n";
    put(dir.path().join(CONFIG), text);
    let (outcome, join) = run(&options, dir.path()).await.unwrap();
    assert_eq!(fs::read_to_string(outcome.config).unwrap(), text);
    assert_eq!(join.endpoints[0].address, "127.0.0.2:10019");
}

#[tokio::test]
async fn a_change_by_a_failed_run_still_needs_a_reload() {
    let dir = tempfile::tempdir().unwrap();
    let options = start_cln(dir.path(), "carol", "02");
    assert!(
        format!("{:#}", run(&options, &dir.path().join("missing")).await.unwrap_err()).contains("carol.join")
    );
    assert!(run(&options, dir.path()).await.unwrap().0.needs_reload);
    assert!(!run(&options, dir.path()).await.unwrap().0.needs_reload);
}

#[tokio::test]
async fn a_systemd_unit_is_recognized_by_its_symlink_and_its_receipt_journal() {
    let temporary = tempfile::tempdir().unwrap();
    let (root, dir) = (temporary.path(), temporary.path().join("carol"));
    let node = Box::pin(Node::find(&start_cln(root, "carol", "02"))).await.unwrap();
    fs::create_dir(root.join("etc")).unwrap();
    symlink(&dir, root.join("etc/mux-cln-proxy")).unwrap();
    assert_eq!(node.unit_with_journal(root, &dir), None);
    put(root.join("var/lib/mux-cln-proxy/journal/entry"), "");
    assert_eq!(node.unit_with_journal(root, &dir), Some("muxd-cln-proxy"));
    assert_eq!(node.unit_with_journal(root, root), None);
}

#[test]
fn a_remote_ipv6_host_widens_the_listener_and_a_later_host_does_not_narrow_it() {
    let dir = tempfile::tempdir().unwrap();
    put(dir.path().join(CONFIG), "[cluster]\nlisten = '0.0.0.0:7'\n");
    let mut document = Document::read(dir.path().join(CONFIG)).unwrap();
    for (host, expected) in [("::1", "0.0.0.0:7"), ("2001:db8::1", "[::]:7"), ("a.example", "[::]:7")] {
        let options = SetupOptions { host: Some(host.to_owned()), ..SetupOptions::default() };
        configure(&mut document, &options, host, Vec::new()).unwrap();
        assert_eq!(document.string("cluster", "listen"), Some(expected));
    }
}

#[test]
fn a_symbolic_link_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (link, mut files) = (dir.path().join(CONFIG), Files::in_new_dir(dir.path()).unwrap());
    put(dir.path().join("real"), "old");
    symlink("real", &link).unwrap();
    files.write(&link, b"old").unwrap();
    assert!(format!("{:#}", files.write(&link, b"new").unwrap_err()).contains("symbolic link"));
}

#[test]
fn a_port_with_a_listener_is_not_free() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    assert!(!ports::is_free(listener.local_addr().unwrap()));
}

#[test]
fn setting_a_key_keeps_the_comments_and_the_layout() {
    let dir = tempfile::tempdir().unwrap();
    let text = "sending = { day_max_sat = 1 }\n\n[lnd]\n# Above.\naddress = \"a:1\" # After.\n";
    put(dir.path().join(CONFIG), text);
    let mut document = Document::read(dir.path().join(CONFIG)).unwrap();
    document.set("sending", "day_max_sat", 2_i64).unwrap();
    document.set("lnd", "address", "a:2").unwrap();
    assert_eq!(document.text(), text.replace('1', "2"));
}

#[test]
fn the_rpc_address_and_the_network_are_read_from_lnd_conf() {
    let dir = tempfile::tempdir().unwrap();
    for network in ["mainnet", "signet"] {
        put(dir.path().join(format!("data/chain/bitcoin/{network}/admin.macaroon")), "");
    }
    assert!(format!("{:#}", LndConf::read(dir.path(), &[]).unwrap_err()).contains("more than one"));
    for (lines, expected) in [
        ("; rpclisten=1", "127.0.0.1:10009"),
        ("rpclisten=7", "127.0.0.1:7"),
        ("rpclisten = \"0.0.0.0:7\"\r", "127.0.0.1:7"),
        ("rpclisten=tcp4:127.0.0.1:7", "127.0.0.1:7"),
        ("rpclisten=tcp:7", "127.0.0.1:7"),
        ("rpclisten=tcp4://192.0.2.1", "192.0.2.1:10009"),
        ("rpclisten=tcp6:localhost:7", "[::1]:7"),
        ("rpclisten=tcp6:[::0]:7", "[::1]:7"),
        ("rpclisten=::1", "[::1]:10009"),
        ("rpclisten=:", "[::1]:10009"),
        ("rpclisten=", "[::1]:10009"),
        ("rpclisten=[::]", "[::1]:10009"),
        ("rpclisten=unix:///a\nrpclisten=192.0.2.1\nrpclisten=:7", "[::1]:7"),
    ] {
        put(dir.path().join("lnd.conf"), &format!("{lines}\nbitcoin.mainnet=false\nbitcoin.signet=1\n"));
        let conf = LndConf::read(dir.path(), &[]).unwrap();
        assert_eq!(conf.address, expected);
        assert!(conf.admin_macaroon.ends_with("signet/admin.macaroon"));
    }
    let flags = [("rpclisten".to_owned(), "8".to_owned())];
    assert_eq!(LndConf::read(dir.path(), &flags).unwrap().ports, [8, 8_080, 9_735]);
    let typo = [("configfile".to_owned(), dir.path().join("typo.conf").display().to_string())];
    assert!(format!("{:#}", LndConf::read(dir.path(), &typo).unwrap_err()).contains("typo.conf"));
}

#[test]
fn tlscertpath_applies_only_in_the_default_directory() {
    let home = tempfile::tempdir().unwrap();
    let other = home.path().join("other.cert");
    put(other.clone(), "");
    for (name, applies) in [(".lnd", true), ("alice", false)] {
        let dir = home.path().join(name);
        put(dir.join("tls.cert"), "");
        put(dir.join("lnd.conf"), &format!("adminmacaroonpath=a\ntlscertpath={}", other.display()));
        assert_eq!(LndConf::read(&dir, &[]).unwrap().tls_cert == other, applies);
    }
}

#[test]
fn an_unusable_lnd_conf_is_refused_with_its_cause() {
    let dir = tempfile::tempdir().unwrap();
    put(dir.path().join("data/chain/bitcoin/mainnet/admin.macaroon"), "");
    for (text, expected) in [
        ("rpclisten=unix:/a", "only on a Unix socket"),
        ("rpclisten=unix:/a\nrpclisten=localhost:0", "rpclisten=localhost:0"),
        ("bitcoin.testnet=1", "found no admin.macaroon below"),
        ("bitcoin.mainnet=1\nbitcoin.signet=1", "mainnet and signet"),
        ("adminmacaroonpath=$UNSET_IN_THIS_TEST/a", "$UNSET_IN_THIS_TEST is not set"),
        ("bitcoin.testnet=1\ndatadir=/missing/data", "datadir is ignored (cannot find /missing/data)"),
        ("remote.lnd.rpcserver=localhost:7", "litd in remote mode"),
    ] {
        put(dir.path().join("lnd.conf"), text);
        let error = format!("{:#}", LndConf::read(dir.path(), &[]).unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn the_options_of_litd_are_understood_and_an_unknown_option_is_noted() {
    let dir = tempfile::tempdir().unwrap();
    for network in ["mainnet", "testnet"] {
        put(dir.path().join(format!("data/chain/bitcoin/{network}/admin.macaroon")), "");
    }
    let lit = dir.path().join("lit.conf").display().to_string();
    put(
        PathBuf::from(&lit),
        &format!("lnd-mode=integrated\nnetwork=testnet\ntlscertpath={lit}\nlnd.rpclisten=7\n"),
    );
    let read = |flags: [(&str, &str); 2]| {
        LndConf::read(dir.path(), &flags.map(|(key, value)| (key.to_owned(), value.to_owned()))).unwrap()
    };
    let conf = read([("configfile", lit.as_str()), ("rpclisen", "8")]);
    assert_eq!(conf.address, "127.0.0.1:7");
    assert_eq!(conf.tls_cert, dir.path().join("tls.cert"));
    assert!(conf.admin_macaroon.ends_with("testnet/admin.macaroon"));
    assert!(matches!(&conf.notes[..], [note] if note.contains("rpclisen is ignored")), "{conf:?}");

    let conf = read([("lnd.rpclisten", "8"), ("network", "mainnet")]);
    assert_eq!((conf.address.as_str(), conf.notes.len()), ("127.0.0.1:8", 0));
}
