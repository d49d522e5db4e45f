//! Finds the node on this machine.

use super::SetupOptions;
use super::cln::Cln;
use super::document::Document;
use super::files::{absolute, at};
use super::lnd::Lnd;
use crate::connection_check::identity;
use crate::left_journal::has_journal;
use crate::peer_address;
use anyhow::anyhow;
use mux_machine::types::NodePubkey;
use muxd_front_node::{NodeKind, NodeRelease};
use muxd_lightning::keys::Network;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const LND_DIRS: [&str; 2] = ["~/.lnd", "/var/lib/lnd"];
const CLN_DIRS: [&str; 2] = ["~/.lightning", "/var/lib/lightning"];

/// A running node. An LND may still lack the flags that a cluster needs.
pub(super) struct Node {
    pub(super) pubkey: NodePubkey,
    pub(super) alias: String,
    pub(super) release: NodeRelease,
    pub(super) network: Network,
    pub(super) ports: Vec<u16>,
    pub(super) backend: Backend,
    pub(super) dir: PathBuf,
}

pub(super) enum Backend {
    Lnd(Box<Lnd>),
    Cln(Box<Cln>),
}

impl Node {
    pub(super) async fn find(options: &SetupOptions) -> anyhow::Result<Self> {
        let (kind, dir) = locate(options)?;
        let owner = fs::metadata(&dir).map_err(|error| at(&dir, error))?.uid();
        if rustix::process::geteuid().is_root() && owner != 0 {
            return Err(at(
                &dir,
                "run this command as this directory's owner, who could not read root's files",
            ));
        }
        match kind {
            NodeKind::Lnd => {
                let (lnd, info) = Box::pin(Lnd::connect(&dir, &options.lnd_option)).await?;
                let ((pubkey, network), ports) = (identity(&info)?, lnd.conf.ports.clone());
                Ok(Self {
                    pubkey,
                    release: NodeRelease::of(&info.version),
                    alias: info.alias,
                    network,
                    ports,
                    dir,
                    backend: Backend::Lnd(Box::new(lnd)),
                })
            }
            NodeKind::Cln if options.sending => {
                Err(anyhow!("only LND front nodes send payments: omit --sending"))
            }
            NodeKind::Cln if options.take_over => {
                Err(anyhow!("an application can take over only the invoices of an LND: omit --take-over"))
            }
            NodeKind::Cln => {
                let cln = Cln::connect(&dir).await?;
                Ok(Self {
                    pubkey: cln.settings.pubkey,
                    alias: cln.settings.alias.clone(),
                    release: cln.settings.release.clone(),
                    network: cln.settings.network,
                    ports: cln.settings.ports.clone(),
                    dir: cln.dir.clone(),
                    backend: Backend::Cln(Box::new(cln)),
                })
            }
        }
    }

    /// Returns the proxy's systemd unit, and the name of its directories in `/etc` and `/var/lib`.
    pub(super) fn unit(&self) -> (&'static str, &'static str) {
        match self.backend {
            Backend::Lnd(_) => ("muxd-proxy", "mux-proxy"),
            Backend::Cln(_) => ("muxd-cln-proxy", "mux-cln-proxy"),
        }
    }

    /// Returns the systemd unit, if it reads `dir` and has a journal.
    pub(super) fn unit_with_journal(&self, root: &Path, dir: &Path) -> Option<&'static str> {
        let (unit, name) = self.unit();
        let reads_dir = fs::canonicalize(root.join("etc").join(name)).ok()? == fs::canonicalize(dir).ok()?;
        (reads_dir && has_journal(&root.join("var/lib").join(name))).then_some(unit)
    }

    /// Returns the problems with the node's options that do not prevent its use.
    pub(super) fn warnings(&self) -> Vec<String> {
        match &self.backend {
            Backend::Lnd(lnd) => lnd.conf.notes.clone(),
            Backend::Cln(cln) => cln.warnings(),
        }
    }

    /// Writes the node's section into a new `proxy.toml`, or checks that of an existing one.
    pub(super) fn add_section(&self, config: &mut Document) -> anyhow::Result<()> {
        let text = |path: &Path| path.display().to_string();
        match &self.backend {
            Backend::Lnd(lnd) if config.is_new() => {
                config.set("lnd", "address", lnd.conf.address.as_str())?;
                config.set("lnd", "tls_cert", text(&lnd.conf.tls_cert))?;
                config.set("lnd", "tls_key", text(&lnd.conf.tls_key))?;
                config.set("lnd", "macaroon", "mux-proxy.macaroon")
            }
            Backend::Cln(cln) if config.is_new() => {
                config.set("cln", "socket", text(&cln.socket()))?;
                config.set("cln", "credentials_dir", "credentials")
            }
            // The default depends on the proxy's environment, which is unknown here.
            Backend::Cln(_) if config.string("cln", "credentials_dir").is_none() => Err(at(
                &config.path,
                "set cln.credentials_dir to the directory with the proxy's mux.macaroon",
            )),
            _ => Ok(()),
        }
    }

    /// Adds LND's address for peers to `proxy.toml`, unless it has one or it is the default. Returns a warning if that fails.
    pub(super) fn add_peer_address(&self, config: &mut Document) -> Option<String> {
        let Backend::Lnd(lnd) = &self.backend else { return None };
        let address = lnd.offers.peer_address.as_deref()?;
        if config.string("lnd", "peer_address").is_some()
            || config.string("lnd", "address").is_some_and(|grpc| peer_address::is_default(address, grpc))
        {
            return None;
        }
        config.set("lnd", "peer_address", address).err().map(|error| format!("{error:#}"))
    }

    /// Returns the instruction to restart LND with other options, if it needs any.
    pub(super) fn lnd_restart(&self) -> Option<String> {
        let Backend::Lnd(lnd) = &self.backend else { return None };
        lnd.restart_step()
    }

    /// Returns what the operator should change before creating offers. `macaroon` is the proxy's.
    pub(super) async fn offer_advice(&self, macaroon: &Path) -> anyhow::Result<Vec<String>> {
        match &self.backend {
            Backend::Lnd(lnd) => Box::pin(lnd.offer_advice(macaroon)).await,
            Backend::Cln(cln) if cln.settings.has_address => Ok(Vec::new()),
            Backend::Cln(_) => {
                Ok(vec!["announce an address with announce-addr, so that payers can connect".to_owned()])
            }
        }
    }
}

fn locate(options: &SetupOptions) -> anyhow::Result<(NodeKind, PathBuf)> {
    let usual =
        |dirs: [&str; 2]| dirs.into_iter().map(|dir| absolute(Path::new(dir))).find(|dir| dir.is_dir());
    let found = match (options.lnd_dir.as_deref().map(absolute), options.cln_dir.as_deref().map(absolute)) {
        (None, None) => (usual(LND_DIRS), usual(CLN_DIRS).filter(|_| options.lnd_option.is_empty())),
        given => given,
    };
    match found {
        (Some(dir), None) => Ok((NodeKind::Lnd, dir)),
        (None, Some(dir)) => Ok((NodeKind::Cln, dir)),
        (Some(lnd), Some(cln)) => {
            Err(anyhow!("found two nodes: pass --lnd-dir {} or --cln-dir {}", lnd.display(), cln.display()))
        }
        (None, None) if !options.lnd_option.is_empty() => Err(anyhow!(
            "found no LND in {}: run this command as its user, or pass --lnd-dir",
            LND_DIRS.join(", ")
        )),
        (None, None) => Err(anyhow!(
            "found no node in {}: run this command as the node's user, or pass --lnd-dir or --cln-dir",
            [LND_DIRS, CLN_DIRS].concat().join(", ")
        )),
    }
}
