//! Finds the directory of a node's proxy, and keeps the node out of another node's.
//!
//! A node is its key and its network, which `setup.toml` records. Its directory, certificate and address prove nothing:
//! LNDs for different networks can share the first two, and take turns at the third.

use super::document::Document;
use super::files::{absolute, at, is_same_file};
use super::lnd_conf::LndConf;
use super::node::{Backend, Node};
use super::{CONFIG, SetupOptions, cluster_listener, ports};
use crate::left_journal::SETUP_RECORD;
use anyhow::{anyhow, bail};
use muxd_common::input::address::{Address, GRPC_PORT};
use std::fs;
use std::path::{Path, PathBuf};

/// Prefers the directory of an existing proxy, because a second one would compete with it for the node's HTLCs.
pub(super) async fn choose(node: &Node, options: &SetupOptions, current: &Path) -> anyhow::Result<PathBuf> {
    let (first, second) = (node.dir.join("mux-proxy"), node.dir.join(format!("mux-proxy-{}", node.network)));
    let usual = [Path::new("/etc").join(node.unit().1), first.clone(), second.clone(), node.dir.clone()];
    let (given, current) = (options.dir.as_deref().map(absolute), absolute(current));
    let candidates: Vec<&PathBuf> = given.iter().chain(&usual).chain([&current]).collect();
    let mut doubt = None;
    for dir in candidates {
        let has_proxy = match Document::read(dir.join(CONFIG)) {
            Ok(config) if !config.is_new() => is_own(node, &config, &current).await,
            Err(why) if usual.contains(dir) => Err(why),
            _ => Ok(false),
        };
        match has_proxy {
            Ok(true) if given.as_ref().is_none_or(|given| given == dir) => return Ok(dir.clone()),
            Ok(true) => {
                bail!("this node already has a proxy in {}: omit --dir, or move its files", dir.display())
            }
            Ok(false) => {}
            Err(why) => doubt = doubt.or(Some(why)),
        }
    }
    if let Some(given) = given {
        return Ok(given);
    }
    // CLN has one directory for each network, so another node there is this one's predecessor.
    let is_first_usable = match (&node.backend, Document::read(first.join(CONFIG))) {
        (Backend::Cln(_), _) => true,
        (Backend::Lnd(_), Ok(config)) => is_own(node, &config, &current).await.unwrap_or(false),
        (Backend::Lnd(_), Err(_)) => false,
    };
    let dir = if is_first_usable { first } else { second };
    match doubt {
        Some(why) => {
            Err(anyhow!("{why:#}\nIf that file is for another node's proxy, pass --dir {}", dir.display()))
        }
        None => Ok(dir),
    }
}

/// Puts the node into `record`, unless the directory is another node's.
pub(super) async fn claim(
    node: &Node,
    config: &Document,
    record: &mut Document,
    current: &Path,
) -> anyhow::Result<()> {
    let identity = identity(node);
    if is_own(node, config, current).await? {
        return record.set("join", "node", identity);
    }
    let remedy = match record.string("join", "node").filter(|other| *other != identity) {
        Some(other) => format!("if {other} no longer exists, stop its proxy and move this directory away"),
        None => "correct lnd.address, lnd.tls_cert or cln.socket".to_owned(),
    };
    Err(at(&config.path, format!("this file is for another node: pass another --dir, or {remedy}")))
}

fn identity(node: &Node) -> String {
    format!("{} on {}", node.pubkey, node.network)
}

/// Returns whether the directory of `config` is unused or this node's. Fails if that is unclear.
async fn is_own(node: &Node, config: &Document, current: &Path) -> anyhow::Result<bool> {
    let record = Document::read(config.path.with_file_name(SETUP_RECORD))?;
    let is_recorded = record.string("join", "node").map(|recorded| recorded == identity(node));
    match (&node.backend, is_recorded) {
        (_, Some(false)) => Ok(false),
        (Backend::Cln(cln), _) => {
            let socket = config.file("cln", "socket");
            Ok(config.is_new() || socket.is_some_and(|socket| is_same_file(&socket, &cln.socket())))
        }
        (Backend::Lnd(_), Some(true)) => Ok(true),
        (Backend::Lnd(lnd), None) => {
            let is_accepted = Box::pin(lnd.accepts_any_macaroon(config)).await?;
            let names_lnd = config.is_new() || names(config, &lnd.conf);
            let is_confirmed = has_join_file(node, config, current) || has_no_rival(config, &lnd.conf);
            is_own_without_record(names_lnd, is_accepted, is_confirmed).map_err(|why| {
                let (record, identity) = (record.path.display(), identity(node));
                let remedy =
                    format!(
                    "if it is, run this command next to its join file, or add `node = \"{identity}\"` to the section \
                     [join] of {record}"
                );
                at(
                    &config.path,
                    format!("cannot tell whether this proxy is this LND's, because {why}: {remedy}"),
                )
            })
        }
    }
}

/// Returns whether `config` has the certificate and the port of this LND.
fn names(config: &Document, lnd: &LndConf) -> bool {
    let address = config.string("lnd", "address").and_then(|text| Address::parse(text, Some(GRPC_PORT)).ok());
    address.is_none_or(|address| lnd.ports.contains(&address.listening().port()))
        && config
            .file("lnd", "tls_cert")
            .is_some_and(|path| fs::read(path).ok() == fs::read(&lnd.tls_cert).ok())
}

/// Returns whether a join file in `current` has the node's key and the port of this proxy.
pub(super) fn has_join_file(node: &Node, config: &Document, current: &Path) -> bool {
    let Some(listen) = cluster_listener(config) else { return false };
    ports::join_files(current).iter().any(|join| {
        (join.pubkey, join.network) == (node.pubkey, node.network) && join.ports.contains(&listen.port())
    })
}

/// Returns whether `config` uses the certificate file of this LND, which is the only one in its directory.
fn has_no_rival(config: &Document, lnd: &LndConf) -> bool {
    !lnd.is_shared && config.file("lnd", "tls_cert").is_some_and(|path| is_same_file(&path, &lnd.tls_cert))
}

/// Decides for a directory without `setup.toml`. `is_accepted` is `None` if it has no macaroon to lose.
/// `is_confirmed` decides if the address and the macaroons disagree, as after a revocation or a change of the port.
fn is_own_without_record(
    names_lnd: bool,
    is_accepted: Option<bool>,
    is_confirmed: bool,
) -> Result<bool, &'static str> {
    match (names_lnd, is_accepted) {
        (true, Some(false)) | (false, Some(true)) if is_confirmed => Ok(true),
        (true, Some(false)) => Err("its macaroons are another node's or were revoked"),
        (false, Some(true)) => Err("it has a macaroon of this LND, but another lnd.address or lnd.tls_cert"),
        _ => Ok(names_lnd),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unrecorded_proxy_whose_address_and_macaroons_disagree_is_adopted_only_with_other_evidence() {
        for (names_lnd, is_accepted, expected) in [
            (true, Some(true), Some(true)),
            (true, None, Some(true)),
            (false, Some(false), Some(false)),
            (false, None, Some(false)),
            (true, Some(false), None),
            (false, Some(true), None),
        ] {
            assert_eq!(is_own_without_record(names_lnd, is_accepted, false).ok(), expected);
            assert_eq!(is_own_without_record(names_lnd, is_accepted, true), Ok(expected.unwrap_or(true)));
        }
    }

    #[test]
    fn a_proxy_can_be_another_lnds_once_the_directory_has_a_second_network() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("lnd.conf"), "adminmacaroonpath=/a").unwrap();
        fs::write(dir.path().join(CONFIG), "[lnd]\ntls_cert = 'tls.cert'").unwrap();
        let config = Document::read(dir.path().join(CONFIG)).unwrap();
        for (network, expected) in [("mainnet", true), ("testnet", false)] {
            fs::create_dir_all(dir.path().join("data/chain/bitcoin").join(network)).unwrap();
            assert_eq!(has_no_rival(&config, &LndConf::read(dir.path(), &[]).unwrap()), expected);
        }
    }

    #[test]
    fn a_shared_certificate_does_not_make_a_proxy_that_of_an_lnd_on_another_port() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("tls.cert"), "shared").unwrap();
        fs::write(dir.path().join(CONFIG), "[lnd]\naddress = 'localhost'\ntls_cert = 'tls.cert'").unwrap();
        let config = Document::read(dir.path().join(CONFIG)).unwrap();
        for (port, expected) in [(10_009, true), (11_009, false)] {
            fs::write(dir.path().join("lnd.conf"), format!("adminmacaroonpath=/a\nrpclisten={port}"))
                .unwrap();
            assert_eq!(names(&config, &LndConf::read(dir.path(), &[]).unwrap()), expected);
        }
    }
}
