//! `muxd setup` on nodes that are installed as RaspiBlitz, StartOS, litd and NixOS install them.

use super::node::FRONT_NODE;
use super::{Backend, CAPACITY, Chain, Lnd, Network, PAYER, invoice, rpc, wait_until};
use mux_testbed::cluster::{CommandOutput, Executable, Process};
use muxd_front_node::join::JoinFile;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::{
    ffi::{OsStr, OsString},
    fs,
    path::{Path, PathBuf},
};

scenario!([lnd_0_22_bbolt]: two_lnds_in_one_directory_get_their_own_proxies_and_a_reissued_certificate_is_accepted);
async fn two_lnds_in_one_directory_get_their_own_proxies_and_a_reissued_certificate_is_accepted(
    backend: Backend,
) {
    let backend = backend.without_delay();
    let mut network =
        Box::pin(Network::without_channels(backend, (&["payer"], PAYER), (&["alice"], &[]))).await;
    let (root, ca) = (network.dir.0.path().to_owned(), RootCa::generate());
    let dir = root.join("alice");

    network.step("a second LND uses alice's directory and certificate, on another network");
    let regtest = Backend { network: "regtest", ..backend };
    let mut chain = Chain::start(regtest, &root, "btcd-regtest", None).await;
    let mut second = Box::pin(Lnd::start(regtest, &root, "alice", &chain, FRONT_NODE)).await;
    Box::pin(second.become_miner(&mut chain)).await.unwrap();
    ca.issue_into(&dir);
    let (alice, second_conf) = (&mut network.fronts[0], dir.join("rlnd.conf"));
    let text = format!(
        "[Application Options]\r\nrpclisten = \"tcp4:{}\"\r\n[Bitcoin]\r\nbitcoin.simnet=1\r\n",
        alice.grpc
    );
    fs::write(dir.join("lnd.conf"), text).unwrap();
    fs::write(&second_conf, format!("RawRPCListeners=tcp://{}\nbitcoin.regtest=true\n", second.grpc))
        .unwrap();
    second.arguments.push(format!("--configfile={}", second_conf.display()).into());
    for lnd in [alice, &mut second] {
        let flag = format!("--rpclisten={}", lnd.grpc);
        lnd.restart_without(&flag).await;
    }

    let join_file = Box::pin(set_up_both(&network, &second)).await;
    second.stop().await;
    chain.process.kill().await.unwrap();
    Box::pin(receive_after_a_renewal(&mut network, &ca, &join_file)).await;
    network.end().await;
}

/// Returns the join file of the first LND.
async fn set_up_both(network: &Network, second: &Lnd) -> PathBuf {
    let (root, dir) = (network.dir.0.path(), network.dir.0.path().join("alice"));
    let (own_dir, lnd_dir) = (dir.join("mux-proxy"), format!("--lnd-dir={}", dir.display()));
    let second_conf = format!("--lnd-option=configfile={}", dir.join("rlnd.conf").display());
    let files = || {
        ["proxy.toml", "mux-proxy.macaroon", "link.macaroon"]
            .map(|name| fs::read(own_dir.join(name)).unwrap())
    };
    let output = set_up(network, "first", &[&lnd_dir]).await;
    assert!(output.done(), "{output:?}");
    let before = files();

    network.step("the second LND gets none of the first one's files, also if those are from 0.8.0");
    let into_first = format!("--dir={}", own_dir.display());
    let forget_node = || fs::write(own_dir.join("setup.toml"), "[join]\nalias = 'alice'\n").unwrap();
    for is_recorded in [true, false] {
        if !is_recorded {
            forget_node();
        }
        let output = set_up(network, "second", &[&lnd_dir, &second_conf, &into_first]).await;
        assert!(!output.done() && output.err.contains("is for another node"), "{output:?}");
    }
    let output = set_up(network, "second", &[&lnd_dir, &second_conf]).await;
    assert!(output.done() && output.out.contains("mux-proxy-regtest"), "{output:?}");
    let [one, other] =
        ["first", "second"].map(|cwd| JoinFile::read(&root.join(cwd).join("alice.join")).unwrap());
    assert_eq!(one.pubkey.to_string(), network.fronts[0].pubkey);
    assert_eq!(other.pubkey.to_string(), second.pubkey);
    assert_ne!(one.endpoints[0].address, other.endpoints[0].address);

    network.step("each LND finds its proxy again, also with litd's options");
    let output = set_up(network, "first", &[&lnd_dir]).await;
    assert!(output.done() && output.out.contains("mux-proxy/proxy.toml"), "{output:?}");
    assert!(files() == before, "the first proxy's files must not change");
    let lit = root.join("lit.conf");
    fs::write(&lit, format!("lnd-mode=integrated\nnetwork=regtest\nlnd.rpclisten={}\n", second.grpc))
        .unwrap();
    let lit = format!("--lnd-option=configfile={}", lit.display());
    let output = set_up(network, "second", &[&lnd_dir, &lit, "--lnd-option=colour=red"]).await;
    assert!(output.out.contains("all files are up to date"), "{output:?}");
    assert!(output.err.contains("colour is ignored"), "{output:?}");

    network.step("the join file identifies a proxy from 0.8.0 whose macaroons are no longer valid");
    forget_node();
    for name in ["mux-proxy.macaroon", "link.macaroon"] {
        fs::copy(dir.join("mux-proxy-regtest").join(name), own_dir.join(name)).unwrap();
    }
    let output = set_up(network, "elsewhere", &[&lnd_dir]).await;
    assert!(!output.done() && output.err.contains("next to its join file"), "{output:?}");
    let output = set_up(network, "first", &[&lnd_dir]).await;
    assert!(output.done() && output.out.contains("mux-proxy/link.macaroon"), "{output:?}");
    root.join("first/alice.join")
}

async fn receive_after_a_renewal(network: &mut Network, ca: &RootCa, join_file: &Path) {
    network.step("alice joins with her chain of certificates");
    let open = rpc::OpenChannel::to(&network.fronts[0].pubkey, CAPACITY);
    network.open_channel(&network.payers[0], &network.fronts[0], open).await;
    network.mine(network.backend.confirmations()).await;
    network.wait_channels().await;
    let dir = network.dir.0.path().join("alice");
    let arguments: [OsString; 4] =
        ["__muxd".into(), "proxy".into(), "--config".into(), dir.join("mux-proxy/proxy.toml").into()];
    let proxy = Process::start("proxy", &network.cluster.options().executable, &arguments, &dir).unwrap();
    let (cluster, join) = (&network.cluster, ["front-node", "join", join_file.to_str().unwrap()]);
    let joined = || async { cluster.muxcli(0, &join).await.unwrap().done().then_some(()) };
    wait_until("`muxcli front-node join` succeeds", joined).await;
    network.wait_ready().await;

    network.step("the CA reissues the certificate, and restarted replicas accept it without a join");
    network.fronts[0].stop().await;
    ca.issue_into(&dir);
    network.fronts[0].restart().await;
    let has_loaded = || fs::read_to_string(proxy.log()).unwrap().contains("loaded LND").then_some(());
    wait_until("the proxy presents the new certificate", || std::future::ready(has_loaded())).await;
    for replica in &mut network.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    for at in 0..network.cluster.replicas.len() {
        network.cluster.restart_replica(at).unwrap();
    }
    network.wait_channels().await;
    network.wait_ready().await;
    let invoice = invoice(&network.clients()).await;
    let payment = network.pay_over(network.channel_to(0).await, &invoice).await;
    network.agree(&[payment]).await;
}

scenario!(cln: setup_says_why_the_plugin_is_not_loaded_after_a_restart);
async fn setup_says_why_the_plugin_is_not_loaded_after_a_restart(backend: Backend) {
    let mut network =
        Box::pin(Network::without_channels(backend, (&["payer"], PAYER), (&["bob"], &[]))).await;
    let root = network.dir.0.path().to_owned();
    fs::hard_link(network.cluster.options().executable.path(), root.join("mux-cln-plugin")).unwrap();
    let (base, generated) = (root.join("bob/config"), root.join("bob/regtest/config"));
    let text = fs::read_to_string(&base).unwrap();
    fs::write(&base, text.split_once("important-plugin=").unwrap().0).unwrap();
    let cln_dir = format!("--cln-dir={}", root.join("bob").display());
    let restart_with = async |network: &mut Network, config: &str| {
        fs::write(&generated, config).unwrap();
        network.cln_fronts[0].restart().await;
        set_up(network, "home", &[&cln_dir]).await
    };

    network.step("the plugin's line is added to a file that each start generates again");
    let output = restart_with(&mut network, "").await;
    assert!(output.done() && output.out.contains("Restart lightningd"), "{output:?}");
    let line = fs::read_to_string(&generated).unwrap().lines().next_back().unwrap().to_owned();
    assert!(line.starts_with("important-plugin=") && output.err.contains(&line), "{line}: {output:?}");
    let output = restart_with(&mut network, "").await;
    assert!(!output.done() && output.err.contains("is gone") && output.err.contains(&line), "{output:?}");

    network.step("the file's source has the line, but disables the plugin");
    let output = restart_with(&mut network, &format!("disable-plugin=mux-cln-plugin\n{line}\n")).await;
    assert!(!output.done() && output.err.contains("disable-plugin names it"), "{output:?}");

    network.step("the plugin is loaded");
    let output = restart_with(&mut network, &format!("{line}\n")).await;
    assert!(output.done() && !output.out.contains("Restart lightningd"), "{output:?}");
    assert!(!output.err.contains("important-plugin"), "{output:?}");
    network.end().await;
}

/// Runs `muxd setup` in the working directory `cwd`, which is below the network's.
pub(super) async fn set_up(network: &Network, cwd: &str, flags: &[&str]) -> CommandOutput {
    let (cwd, demo) = (network.dir.0.path().join(cwd), network.cluster.options().executable.path());
    fs::create_dir_all(&cwd).unwrap();
    let mut arguments = vec![OsStr::new("-C"), cwd.as_os_str(), demo.as_os_str()];
    arguments.extend(["__muxd", "setup"].into_iter().chain(flags.iter().copied()).map(OsStr::new));
    Executable::at("env").run(arguments.into_iter()).await.unwrap()
}

/// A machine's own CA.
struct RootCa {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl RootCa {
    fn generate() -> Self {
        let (params, key) = (authority("root"), KeyPair::generate().unwrap());
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    /// Gives the LND in `dir` a new key and a chain with a new intermediate CA. The certificate names no address.
    fn issue_into(&self, dir: &Path) {
        let (params, ca_key) = (authority("intermediate"), KeyPair::generate().unwrap());
        let intermediate = params.signed_by(&ca_key, &self.issuer).unwrap().pem();
        let (leaf, key) =
            (CertificateParams::new(["lnd.embassy".to_owned()]).unwrap(), KeyPair::generate().unwrap());
        let leaf = leaf.signed_by(&key, &Issuer::new(params, ca_key)).unwrap().pem();
        fs::write(dir.join("tls.key"), key.serialize_pem()).unwrap();
        fs::write(dir.join("tls.cert"), format!("{leaf}{intermediate}{}", self.pem)).unwrap();
    }
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}
