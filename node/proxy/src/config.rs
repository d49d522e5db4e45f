//! The proxy's configuration file, `proxy.toml`.

use super::cln::{ClnConfig, MACAROON, SOCKET_BYTES_MAX, TLS_CERT, TLS_KEY};
use super::firewall::FirewallConfig;
use super::journal::JournalConfig;
use super::left_journal;
use super::listener::ListenerKind;
use super::peer_address;
use super::spending::SendingConfig;
use muxd_common::config::{
    ConfigError, ConfigReader, ConfigSources, FileChecker, Problem, TILDE_REMEDY, example_of, is_below,
    is_in_tilde, placed, wrong_alias,
};
use muxd_common::input::address::{Address, GRPC_PORT, listener_of};
use muxd_common::input::duration::milliseconds_of;
use muxd_common::logs::{Log, check_filter, filter_of_environment};
use muxd_front_node::{EndpointConfig, LocalLnd, TlsNet};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A commented configuration with every key.
const EXAMPLE: &str = include_str!("example.toml");

/// The allowed values of `answer_within_ms`. Payers give up after a minute.
const ANSWER_WITHIN_MS: RangeInclusive<u64> = 10..=60_000;

/// The sections that cannot be combined with `[cln]`, each with the reason and the remedy.
const NOT_WITH_CLN: [(&str, &str, &str); 3] = [
    (
        "lnd",
        "a proxy serves one node, and [cln] is set too",
        "remove [lnd] or [cln], and run one proxy for each node",
    ),
    ("sending", "only LND front nodes send payments", "remove [sending]"),
    (
        "interceptors",
        "Core Lightning has no interceptor slot to share",
        "run each other interceptor as a plugin",
    ),
];

/// The configuration keys of files that exist only after LND's first start.
pub const FILES_OF_LND: [&str; 3] = ["lnd.tls_cert", "lnd.tls_key", "lnd.macaroon"];

/// The contents of `proxy.toml`. Relative paths are resolved against the file's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyConfig {
    /// The LND that the proxy runs next to.
    pub lnd: LndConfig,
    /// The listener for replicas, if there is a cluster.
    pub cluster: Option<ClusterListenerConfig>,
    /// The other interceptors, in the order in which they receive each HTLC.
    pub interceptors: Vec<Interceptor>,
    /// The HTTP listener for metrics and probes.
    pub metrics: MetricsConfig,
    /// The log format and filter.
    pub log: Log,
}

/// The `[lnd]` section.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LndConfig {
    /// The `host:port` of LND's gRPC listener.
    pub address: String,
    /// The `host:port` at which LND listens for peers. The default is the host of `address`, with port 9735.
    #[serde(default)]
    pub peer_address: Option<String>,
    /// LND's TLS certificate. The proxy presents it too, because clients pin it.
    pub tls_cert: PathBuf,
    /// The private key of LND's TLS certificate.
    pub tls_key: PathBuf,
    /// The macaroon for the proxy's own calls.
    pub macaroon: PathBuf,
    /// Whether other hosts may make `WalletUnlocker` calls, which need no macaroon.
    #[serde(default)]
    pub allow_remote_unlock: bool,
    /// PEM file with the CAs of the proxy's clients. If it is set, clients must present a certificate, except on an
    /// interceptor's loopback listener.
    #[serde(default)]
    pub client_ca: Option<PathBuf>,
    /// The firewall of this LND, from `[firewall]`. It is here because [`ProxyConfig`] cannot get new fields.
    #[serde(skip)]
    pub firewall: FirewallConfig,
    /// The `[sending]` section, which is here for the same reason.
    #[serde(skip)]
    pub sending: Option<SendingConfig>,
    /// The receipt journal, if it is enabled.
    #[serde(skip)]
    pub journal: Option<JournalConfig>,
    /// The `[cln]` section, if the node is Core Lightning. The other fields are then derived from it.
    #[serde(skip)]
    pub cln: Option<ClnConfig>,
}

/// The `[cluster]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterListenerConfig {
    /// The listen address for replicas.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
}

/// One `[[interceptors]]` entry.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Interceptor {
    /// The interceptor's name in messages and metric labels.
    pub name: String,
    /// The address on which the proxy listens for this interceptor. Each interceptor is identified by its own address.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// The timeout in milliseconds after which an HTLC skips this interceptor. HTLCs also skip it while it is
    /// disconnected. Without a timeout, HTLCs wait for it.
    #[serde(default, deserialize_with = "optional_milliseconds")]
    pub answer_within_ms: Option<u64>,
}

/// The `[metrics]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// The HTTP listen address for `/metrics`, `/livez` and `/readyz`.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
}

impl LndConfig {
    pub(super) fn peer_address_or_default(&self) -> String {
        self.peer_address.clone().unwrap_or_else(|| peer_address::default_for(&self.address))
    }
}

impl ClnConfig {
    /// Resolves the paths against `base`, and describes the node as the rest of the proxy sees it.
    fn into_node(self, base: &Path) -> LndConfig {
        let (socket, dir) = (base.join(self.socket), base.join(self.credentials_dir));
        LndConfig {
            address: socket.display().to_string(),
            peer_address: None,
            tls_cert: dir.join(TLS_CERT),
            tls_key: dir.join(TLS_KEY),
            macaroon: dir.join(MACAROON),
            allow_remote_unlock: false,
            client_ca: self.client_ca.as_ref().map(|path| base.join(path)),
            firewall: FirewallConfig::default(),
            sending: None,
            journal: None,
            cln: Some(Self { socket, credentials_dir: dir, client_ca: self.client_ca }),
        }
    }
}

impl Default for MetricsConfig {
    /// Uses port 9102, because a replica on the same host uses 9101.
    fn default() -> Self {
        Self { listen: SocketAddr::from(([127, 0, 0, 1], 9_102)) }
    }
}

fn optional_milliseconds<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    milliseconds_of(deserializer).map(Some)
}

impl ProxyConfig {
    /// Returns the directory of the fence.
    #[must_use]
    pub fn fence_dir(&self) -> PathBuf {
        let default = || self.lnd.firewall.state_dir.join("journal");
        self.lnd.journal.as_ref().map_or_else(default, |journal| journal.dir.clone()).join("fence")
    }

    /// Loads the configuration from `file`, the environment and `overrides` (`section.key=value`), and checks the files
    /// that it names. Also returns warnings about settings that work but are probably unintended.
    ///
    /// # Errors
    /// A [`ConfigError`] that lists every problem.
    pub fn load(file: &Path, overrides: &[String]) -> Result<(Self, Vec<Problem>), ConfigError> {
        let (layers, mut problems) = ConfigSources::read(file, overrides)?;
        let (mut given, example) = (layers.merged()?, example_of(EXAMPLE));
        let mut reader = ConfigReader::new(&example);
        let base = file.parent().unwrap_or_else(|| Path::new("."));
        let is_cln = given.contains_key("cln");
        for (name, wrong, remedy) in NOT_WITH_CLN {
            if is_cln && given.remove(name).is_some() {
                problems.push(Problem::new(name, wrong, remedy));
            }
        }
        let mut config = Self {
            lnd: match is_cln {
                true => reader.section::<ClnConfig>(&mut given, "cln").into_node(base),
                false => reader.section(&mut given, "lnd"),
            },
            cluster: given.contains_key("cluster").then(|| reader.section(&mut given, "cluster")),
            interceptors: reader.tables(&mut given, "interceptors"),
            metrics: reader.section(&mut given, "metrics"),
            log: reader.section(&mut given, "log"),
        };
        let has_firewall = ["firewall", "firewall_limits"].iter().any(|name| given.contains_key(name));
        let (firewall, mut wrong) =
            FirewallConfig::read(&mut reader, &mut given, file, config.cluster.is_some());
        config.lnd.journal = JournalConfig::read(
            &mut reader,
            &mut given,
            base,
            &firewall.state_dir,
            config.cluster.is_some(),
            &mut wrong,
        );
        config.lnd.firewall = firewall;
        config.lnd.sending = given.contains_key("sending").then(|| reader.section(&mut given, "sending"));
        let (misread, replaced) = reader.finish(&given);
        problems.extend(misread);
        if !is_cln {
            config.resolve(base, &mut wrong);
        }
        if config.cluster.is_none() && config.interceptors.is_empty() && !has_firewall {
            let remedy = "add [cluster] for the replicas of a cluster, an [[interceptors]] block for each other interceptor, or [firewall]";
            wrong.push(Problem::new("(file)", "no gRPC listener is configured", remedy));
        }
        let (checked, mut warnings) = config.check();
        if let Some(unit_dir) = std::env::var_os("STATE_DIRECTORY").map(PathBuf::from)
            && config.lnd.journal.as_ref().is_some_and(|journal| journal.dir == unit_dir.join("journal"))
        {
            warnings.extend(left_journal::check(base, &unit_dir, &mut wrong));
        }
        wrong.extend(checked);
        // Do not report problems with the placeholders that replaced invalid values.
        let sound = |problem: &Problem| !replaced.iter().any(|key| is_below(&problem.key, key));
        problems.extend(wrong.into_iter().filter(sound));
        if problems.is_empty() {
            return Ok((config, placed(warnings, &layers)));
        }
        Err(ConfigError { file: file.to_owned(), problems: placed(problems, &layers) })
    }

    /// Returns the gRPC listeners: the cluster's, the interceptors', and then the firewall's, which has no kind.
    pub(super) fn listeners(&self) -> impl Iterator<Item = (Option<ListenerKind>, SocketAddr)> {
        let cluster = self.cluster.iter().map(|cluster| (Some(ListenerKind::Cluster), cluster.listen));
        let others = self.interceptors.iter().enumerate();
        let others =
            others.map(|(place, interceptor)| (Some(ListenerKind::Interceptor(place)), interceptor.listen));
        cluster.chain(others).chain(self.lnd.firewall.listen.map(|listen| (None, listen)))
    }

    /// Returns a dialer for the running proxy's firewall API, if the proxy has a gRPC listener.
    #[must_use]
    pub fn firewall_dialer(&self) -> Option<LocalLnd> {
        let (_, mut address) = self.listeners().last()?;
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        Some(self.dialer(address.to_string()))
    }

    /// Returns a dialer that uses LND's certificate and the proxy's macaroon.
    pub(super) fn dialer(&self, address: String) -> LocalLnd {
        let endpoint = EndpointConfig { address, tls_cert: self.lnd.tls_cert.clone().into() };
        LocalLnd::new(Arc::new(TlsNet), &endpoint, self.lnd.macaroon.clone())
    }

    fn resolve(&mut self, base: &Path, problems: &mut Vec<Problem>) {
        let lnd = &mut self.lnd;
        for path in
            [&mut lnd.tls_cert, &mut lnd.tls_key, &mut lnd.macaroon].into_iter().chain(&mut lnd.client_ca)
        {
            *path = base.join(&*path);
        }
        lnd.sending.iter_mut().for_each(|sending| sending.resolve(base));
        // Leave an invalid address unchanged, so that `check` reports it.
        if let Ok(settled) = Address::parse(&lnd.address, Some(GRPC_PORT)) {
            lnd.address = settled.to_string();
        }
        match lnd.peer_address.as_ref().map(|text| peer_address::parse(text, &lnd.address)).transpose() {
            Ok(address) => lnd.peer_address = address,
            Err(problem) => problems.push(problem),
        }
    }

    fn check(&self) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut files) = (Vec::new(), FileChecker::default());
        match &self.lnd.cln {
            Some(cln) => self.check_cln(cln, &mut files),
            None => self.check_lnd(&mut files),
        }
        if let Some(sending) = &self.lnd.sending {
            sending.check(self.cluster.is_some(), &mut files);
        }
        self.check_listeners(&mut problems);
        self.check_interceptors(&mut problems);
        let filter = filter_of_environment();
        if let Err(why) = check_filter(filter.as_deref().unwrap_or(&self.log.filter)) {
            let remedy = "use a filter such as \"info\"";
            problems.push(Problem::new("log.filter", format!("invalid log filter: {why:#}"), remedy));
        }
        problems.append(&mut files.problems);
        files.warnings.extend(self.lnd.firewall.warnings(self.lnd.cln.is_some()));
        (problems, files.warnings)
    }

    fn check_lnd(&self, files: &mut FileChecker) {
        if let Err(error) = Address::parse(&self.lnd.address, None) {
            let remedy = "use the \"host:port\" of LND's gRPC listener";
            files.problems.push(Problem::new("lnd.address", error.to_string(), remedy));
        }
        self.check_credentials(FILES_OF_LND, files);
        self.lnd.client_ca.iter().for_each(|path| drop(files.certificates("lnd.client_ca", path)));
    }

    fn check_cln(&self, cln: &ClnConfig, files: &mut FileChecker) {
        let mut problem = |key, wrong: &str, remedy| files.problems.push(Problem::new(key, wrong, remedy));
        for (key, path) in [("cln.socket", &cln.socket), ("cln.credentials_dir", &cln.credentials_dir)] {
            if is_in_tilde(path) {
                problem(key, "the path contains ~", TILDE_REMEDY);
            }
        }
        if cln.socket.as_os_str().len() > SOCKET_BYTES_MAX {
            let remedy = "set mux-socket in CLN's configuration to a path of at most 107 bytes, and use that";
            problem("cln.socket", "the path is too long for a Unix socket", remedy);
        } else if cln.socket.ends_with("lightning-rpc") {
            problem(
                "cln.socket",
                "this is CLN's RPC socket",
                "use the plugin's socket: mux.sock in the same directory",
            );
        }
        if !cln.lacks_credentials() {
            self.check_credentials(["cln.credentials_dir"; 3], files);
        }
        self.lnd.client_ca.iter().for_each(|path| drop(files.certificates("cln.client_ca", path)));
    }

    fn check_credentials(&self, [cert, key, macaroon]: [&str; 3], files: &mut FileChecker) {
        files.key_pair((cert, &self.lnd.tls_cert), (key, &self.lnd.tls_key));
        files.macaroon(macaroon, &self.lnd.macaroon);
    }

    fn check_listeners(&self, problems: &mut Vec<Problem>) {
        let mut taken = BTreeMap::new();
        let lnd: Option<SocketAddr> = self.lnd.address.replace("localhost", "127.0.0.1").parse().ok();
        let is_lnd = |listen: SocketAddr| {
            let is_here =
                |ip: IpAddr| ip == listen.ip() || (ip.is_loopback() && listen.ip().is_unspecified());
            lnd.is_some_and(|lnd| lnd.port() == listen.port() && is_here(lnd.ip()))
        };
        let cluster = self.cluster.iter().map(|cluster| ("cluster.listen".to_owned(), cluster.listen));
        let others = self.interceptors.iter().enumerate();
        let others = others.map(|(at, one)| (format!("interceptors[{at}].listen"), one.listen));
        let firewall = self.lnd.firewall.listen.map(|listen| ("firewall.listen".to_owned(), listen));
        let metrics = ("metrics.listen".to_owned(), self.metrics.listen);
        for (key, listen) in cluster.chain(others).chain(firewall).chain([metrics]) {
            // Port 0 selects any free port, so it cannot conflict.
            if listen.port() == 0 {
                continue;
            }
            if is_lnd(listen) {
                let wrong = format!(
                    "this is the same as lnd.address ({}), so the proxy would call itself",
                    self.lnd.address
                );
                problems.push(Problem::new(&key, wrong, "give the proxy its own port, such as 10019"));
            }
            if let Some(first) = taken.insert(listen.port(), key.clone()) {
                let wrong = format!("port {} is already used by {first}", listen.port());
                problems.push(Problem::new(key, wrong, "give each listener its own port"));
            }
        }
    }

    fn check_interceptors(&self, problems: &mut Vec<Problem>) {
        let mut names = BTreeMap::new();
        for (at, Interceptor { name, answer_within_ms, .. }) in self.interceptors.iter().enumerate() {
            let key = format!("interceptors[{at}].name");
            if let Some(wrong) = wrong_alias(name) {
                let remedy = "use a short name, like \"firewall\"";
                problems.push(Problem::new(&key, format!("{name:?} {wrong}"), remedy));
            } else if let Some(first) = names.insert(name, at) {
                let wrong = format!("{name:?} is already the name of interceptors[{first}]");
                problems.push(Problem::new(&key, wrong, "give each interceptor a unique name"));
            }
            if let Some(within) = answer_within_ms.filter(|within| !ANSWER_WITHIN_MS.contains(within)) {
                let (least, most) = (ANSWER_WITHIN_MS.start(), ANSWER_WITHIN_MS.end());
                let remedy =
                    format!("use {least} to {most}, or omit the key to make HTLCs wait for this interceptor");
                let key = format!("interceptors[{at}].answer_within_ms");
                problems.push(Problem::new(key, format!("{within} ms is out of range"), remedy));
            }
        }
    }
}
