//! What a proxy is told, in a file of its own.

use super::service::Side;
use muxd_common::config::{
    ConfigError, Files, Layers, Problem, Reader, example_of, is_below, placed, wrong_alias,
};
use muxd_common::input::address::{Address, GRPC_PORT, listener_of};
use muxd_common::input::duration::milliseconds_of;
use muxd_common::logs::{Log, check_filter, filter_of_environment};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// A commented configuration with every key.
const EXAMPLE: &str = include_str!("example.toml");

/// What an interceptor may be given to answer. Payers give up after a minute.
const ANSWER_WITHIN_MS: RangeInclusive<u64> = 10..=60_000;

/// Keys of files that LND makes when it starts for the first time, or that are made with its help.
pub const FILES_OF_LND: [&str; 3] = ["lnd.tls_cert", "lnd.tls_key", "lnd.macaroon"];

/// `proxy.toml`. Relative paths are relative to its directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyConfig {
    /// The node beside which it stands.
    pub lnd: Lnd,
    /// Where the replicas of a cluster connect, if there is one.
    pub cluster: Option<Cluster>,
    /// Others who intercept, in the order in which they are asked.
    pub interceptors: Vec<Interceptor>,
    /// HTTP: metrics and probes.
    pub metrics: Pages,
    /// Logs.
    pub log: Log,
}

/// `[lnd]`
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lnd {
    /// `host:port` of its gRPC listener.
    pub address: String,
    /// Its certificate, which clients pin: they see it here, too.
    pub tls_cert: PathBuf,
    /// The key of that.
    pub tls_key: PathBuf,
    /// For the proxy's own calls.
    pub macaroon: PathBuf,
    /// Pass on `WalletUnlocker` calls, which need no macaroon, from other hosts.
    #[serde(default)]
    pub allow_remote_unlock: bool,
}

/// `[cluster]`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Listener for the replicas.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
}

/// `[[interceptors]]`
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Interceptor {
    /// For people and metric labels.
    pub name: String,
    /// Its own listener, by which it is known.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// HTLCs go on without it after this time, and while it is away. Without this they wait for it.
    #[serde(default, deserialize_with = "optional_milliseconds")]
    pub answer_within_ms: Option<u64>,
}

/// `[metrics]`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Pages {
    /// HTTP listener of `/metrics`, `/livez`, `/readyz`.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
}

impl Default for Pages {
    /// A replica on the same machine has the port before.
    fn default() -> Self {
        Self { listen: SocketAddr::from(([127, 0, 0, 1], 9_102)) }
    }
}

fn optional_milliseconds<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    milliseconds_of(deserializer).map(Some)
}

impl ProxyConfig {
    /// Reads `file`, the environment and `overrides` (`section.key=value`), and looks at the files that are named. With what works
    /// but is probably not meant.
    ///
    /// # Errors
    /// [`ConfigError`] with every mistake.
    pub fn load(file: &Path, overrides: &[String]) -> Result<(Self, Vec<Problem>), ConfigError> {
        let (layers, mut problems) = Layers::read(file, overrides)?;
        let (mut given, example) = (layers.merged()?, example_of(EXAMPLE));
        let mut reader = Reader::new(&example);
        let mut config = Self {
            lnd: reader.section(&mut given, "lnd"),
            cluster: given.contains_key("cluster").then(|| reader.section(&mut given, "cluster")),
            interceptors: reader.tables(&mut given, "interceptors"),
            metrics: reader.section(&mut given, "metrics"),
            log: reader.section(&mut given, "log"),
        };
        let (misread, replaced) = reader.finish(&given);
        problems.extend(misread);
        config.resolve(file.parent().unwrap_or_else(|| Path::new(".")));
        let (wrong, warnings) = config.check();
        // What stands in for a wrong value is nobody's mistake.
        let sound = |problem: &Problem| !replaced.iter().any(|key| is_below(&problem.key, key));
        problems.extend(wrong.into_iter().filter(sound));
        if problems.is_empty() {
            return Ok((config, placed(warnings, &layers)));
        }
        Err(ConfigError { file: file.to_owned(), problems: placed(problems, &layers) })
    }

    /// The gRPC listeners: the cluster's, then the interceptors'.
    pub(super) fn listeners(&self) -> impl Iterator<Item = (Side, SocketAddr)> {
        let cluster = self.cluster.iter().map(|cluster| (Side::Cluster, cluster.listen));
        let others = self.interceptors.iter().enumerate();
        cluster.chain(others.map(|(place, interceptor)| (Side::Interceptor(place), interceptor.listen)))
    }

    fn resolve(&mut self, base: &Path) {
        let lnd = &mut self.lnd;
        for path in [&mut lnd.tls_cert, &mut lnd.tls_key, &mut lnd.macaroon] {
            *path = base.join(&*path);
        }
        // What is none stays, for the checks to tell.
        if let Ok(settled) = Address::parse(&lnd.address, Some(GRPC_PORT)) {
            lnd.address = settled.to_string();
        }
    }

    fn check(&self) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut files) = (Vec::new(), Files::default());
        if let Err(error) = Address::parse(&self.lnd.address, None) {
            problems.push(Problem::new(
                "lnd.address",
                error.to_string(),
                "write \"host:port\" of LND's gRPC listener",
            ));
        }
        let [cert, key, macaroon] = FILES_OF_LND;
        files.key_pair((cert, &self.lnd.tls_cert), (key, &self.lnd.tls_key));
        files.macaroon(macaroon, &self.lnd.macaroon);
        if self.cluster.is_none() && self.interceptors.is_empty() {
            let remedy = "add [cluster] for the replicas of a cluster, or an [[interceptors]] block for each who intercepts";
            problems.push(Problem::new("(file)", "nobody could connect", remedy));
        }
        self.check_listeners(&mut problems);
        self.check_interceptors(&mut problems);
        let filter = filter_of_environment();
        if let Err(why) = check_filter(filter.as_deref().unwrap_or(&self.log.filter)) {
            problems.push(Problem::new(
                "log.filter",
                format!("it is no filter: {why}"),
                "use \"info\", for instance",
            ));
        }
        problems.append(&mut files.problems);
        (problems, files.warnings)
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
        for (key, listen) in cluster.chain(others).chain([("metrics.listen".to_owned(), self.metrics.listen)])
        {
            // Port 0 is any that is free.
            if listen.port() == 0 {
                continue;
            }
            if is_lnd(listen) {
                let wrong = format!("it is lnd.address, {}: the proxy would call itself", self.lnd.address);
                problems.push(Problem::new(&key, wrong, "give the proxy a port of its own, like 10019"));
            }
            if let Some(first) = taken.insert(listen.port(), key.clone()) {
                let wrong = format!("port {} is that of {first}", listen.port());
                problems.push(Problem::new(key, wrong, "give each listener a port of its own"));
            }
        }
    }

    fn check_interceptors(&self, problems: &mut Vec<Problem>) {
        let mut names = BTreeMap::new();
        for (at, Interceptor { name, answer_within_ms, .. }) in self.interceptors.iter().enumerate() {
            let key = format!("interceptors[{at}].name");
            if let Some(wrong) = wrong_alias(name) {
                problems.push(Problem::new(
                    &key,
                    format!("{name:?} {wrong}"),
                    "use a short name, like \"firewall\"",
                ));
            } else if let Some(first) = names.insert(name, at) {
                let wrong = format!("{name:?} is the name of interceptors[{first}], too");
                problems.push(Problem::new(&key, wrong, "give each a name of its own"));
            }
            if let Some(within) = answer_within_ms.filter(|within| !ANSWER_WITHIN_MS.contains(within)) {
                let (least, most) = (ANSWER_WITHIN_MS.start(), ANSWER_WITHIN_MS.end());
                let remedy = format!("use {least} to {most}, or leave it out: HTLCs wait for it then");
                let key = format!("interceptors[{at}].answer_within_ms");
                problems.push(Problem::new(key, format!("{within} ms are out of range"), remedy));
            }
        }
    }
}
