//! `muxd setup`, which prepares the node on this machine for a cluster.
//!
//! It only reads from the node, bakes macaroons and replaces files atomically. It never intercepts or signals a process, and
//! revokes macaroons only on request, so it is safe next to a running proxy.
//!
//! * `options` is the command line. `node` finds the node, with `lnd`, `lnd_conf`, `lnd_options` and `cln`.
//! * `proxy_dir` finds the directory of the node's proxy.
//! * `offers` checks what BOLT 12 offers need.
//! * `document` edits TOML without losing comments, `files` writes, and `ports` picks ports.

mod cln;
mod document;
mod files;
mod lnd;
mod lnd_conf;
mod lnd_options;
mod node;
mod offers;
mod options;
mod ports;
mod proxy_dir;
#[cfg(test)]
mod tests;

pub use options::SetupOptions;

use crate::config::ProxyConfig;
use crate::connection_check::check_access;
use crate::left_journal::SETUP_RECORD;
use anyhow::{Context as _, anyhow, bail};
use document::Document;
use files::Files;
use mux_raft_io::text_file::read_pem;
use muxd_common::input::address::{Address, listener};
use muxd_front_node::join::{JoinEndpoint, JoinFile, parse_alias};
use node::{Backend, Node};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

const CONFIG: &str = "proxy.toml";

/// A file that exists during a run. It tells the next run that nobody was asked to reload the proxy.
const UNFINISHED: &str = "setup.unfinished";

/// What [`set_up`] did, and what is left to the operator.
#[derive(Debug)]
pub struct SetupOutcome {
    /// The node and its addresses, as text.
    pub summary: String,
    /// The path of `proxy.toml`.
    pub config: PathBuf,
    /// The path of the join file.
    pub join_file: PathBuf,
    /// The files that are new or have changed.
    pub written: Vec<PathBuf>,
    /// Problems that do not prevent the node's use.
    pub warnings: Vec<String>,
    /// Whether the proxy is running.
    pub is_running: bool,
    /// The systemd unit that has the proxy's journal. A proxy that is started by hand would not use that journal.
    pub unit: Option<&'static str>,
    /// Whether the proxy's configuration or its own macaroon has changed, or it has streams of revoked macaroons.
    pub needs_reload: bool,
    /// Whether the join file makes the node a paying node.
    pub is_paying: bool,
    /// Whether Core Lightning has yet to load the plugin.
    pub needs_node_restart: bool,
    /// The instruction to restart LND, with all lines that `lnd.conf` lacks.
    pub lnd_restart: Option<String>,
}

/// Creates or updates the proxy's files, and the node's join file in `join_dir`.
///
/// # Errors
/// A message with the problem and the remedy. The call can then be repeated.
pub async fn set_up(options: &SetupOptions, join_dir: &Path) -> anyhow::Result<SetupOutcome> {
    let node = Box::pin(Node::find(options)).await?;
    check_replacement(options, &node)?;
    // Concurrent commands must see each other's directories and ports.
    let _locks = files::lock([join_dir, node.dir.as_path()]);
    let dir = Box::pin(proxy_dir::choose(&node, options, join_dir)).await?;
    let (mut document, mut record) =
        (Document::read(dir.join(CONFIG))?, Document::read(dir.join(SETUP_RECORD))?);
    check_release(&node, &document)?;
    Box::pin(proxy_dir::claim(&node, &document, &mut record, join_dir)).await?;
    node.add_section(&mut document)?;
    let peer_warning = node.add_peer_address(&mut document);
    let (alias, host) = choose_names(options, &node, &document, &mut record)?;
    let join_file = join_path(&node, join_dir, &alias)?;
    let taken = [node.ports.clone(), ports::of_join_files(join_dir), ports::of_proxies(&node.dir)];
    configure(&mut document, options, &host, taken.concat())?;

    let mut files = Files::in_new_dir(&dir)?;
    let unfinished = dir.join(UNFINISHED);
    let was_interrupted = std::fs::File::create_new(&unfinished).is_err() && unfinished.exists();
    // A running proxy still listens where the former configuration says.
    let former = load(&document.path).ok().map(|(config, _)| config);
    let baked = match &node.backend {
        Backend::Lnd(lnd) => Some(Box::pin(lnd.bake_all(options, &document, &mut files)).await?),
        Backend::Cln(_) => None,
    };
    // Validate first, because a running proxy starts each new standby from the file on disk.
    files.write_checked(&document.path, document.text().as_bytes(), |draft| load(draft).map(drop))?;
    files.write(&record.path, record.text().as_bytes())?;
    let (config, mut warnings) = load(&document.path)?;
    let (macaroon, paying_macaroon) = match baked {
        Some(baked) => baked,
        None => (config.lnd.cln.as_ref().context("proxy.toml has no [cln]")?.macaroon()?, None),
    };
    let needs_node_restart = match &node.backend {
        Backend::Cln(cln) if cln.settings.plugin_socket.is_none() => {
            warnings.extend(cln.add_plugin(cln::find_plugin, &mut record, &mut files)?);
            true
        }
        _ => {
            // The proxy and the replicas refuse an LND until it has restarted with the required flags.
            let checked = Box::pin(check_access(&config, |_| Ok(()))).await;
            warnings.extend(checked.map_err(|why| files::at(&document.path, why))?);
            false
        }
    };

    let listeners = config.listeners().map(|(_, listen)| listen).chain([config.metrics.listen]);
    let join = JoinFile {
        network: node.network,
        kind: node.release.kind,
        pubkey: node.pubkey,
        alias,
        endpoints: vec![endpoint(&config, &host)?],
        macaroon,
        paying_macaroon,
        ports: listeners.map(|listen| listen.port()).chain(node.ports.iter().copied()).collect(),
    };
    files.write_checked(&join_file, join.to_toml().as_bytes(), |draft| JoinFile::read(draft).map(drop))?;
    let advice = node.offer_advice(&config.lnd.macaroon).await?;
    let _ = std::fs::remove_file(unfinished);
    let has_changed = files.written.contains(&document.path) || files.written.contains(&config.lnd.macaroon);
    Ok(SetupOutcome {
        summary: summary(&join, &config) + offers::summary(&advice).as_str(),
        is_running: Box::pin(is_running(former.as_ref().unwrap_or(&config))).await,
        unit: node.unit_with_journal(Path::new("/"), &dir),
        needs_reload: has_changed || was_interrupted || options.replace_macaroons,
        is_paying: join.paying_macaroon.is_some(),
        config: document.path,
        join_file,
        written: files.written,
        warnings: warnings.into_iter().chain(peer_warning).chain(node.warnings()).collect(),
        needs_node_restart,
        lnd_restart: node.lnd_restart(),
    })
}

/// Refuses an old node, unless it is already set up: that one must still get new macaroons and join files.
fn check_release(node: &Node, config: &Document) -> anyhow::Result<()> {
    if config.is_new() { node.release.check() } else { Ok(()) }
}

fn check_replacement(options: &SetupOptions, node: &Node) -> anyhow::Result<()> {
    if options.replace_macaroons && matches!(node.backend, Backend::Cln(_)) {
        bail!(
            "--replace-macaroons is for LND: for Core Lightning, remove the proxy's file `credentials`, run this command \
             without the flag, and restart the proxy"
        );
    }
    Ok(())
}

/// Returns the path of the node's join file, unless another node's is there.
fn join_path(node: &Node, dir: &Path, alias: &str) -> anyhow::Result<PathBuf> {
    let path = dir.join(format!("{alias}.join"));
    if JoinFile::read(&path).is_ok_and(|other| (other.pubkey, other.network) != (node.pubkey, node.network)) {
        return Err(files::at(&path, "this belongs to another node: remove it, or pass another --alias"));
    }
    Ok(path)
}

/// Returns the alias and the host, and puts them into `record`.
fn choose_names(
    options: &SetupOptions,
    node: &Node,
    config: &Document,
    record: &mut Document,
) -> anyhow::Result<(String, String)> {
    let known = record.string("join", "alias");
    let alias = options.alias.as_deref().or(known).unwrap_or(&node.alias);
    let alias =
        parse_alias(alias).map_err(|why| anyhow!("cannot use {alias:?} ({why:#}): pass --alias NAME"))?;
    if let Some(known) = known.filter(|known| *known != alias) {
        bail!(
            "this node is set up as {known}: for another node, pass --lnd-dir or --cln-dir; to rename it, edit {}",
            record.path.display()
        );
    }
    // A listener on one interface does not answer on loopback.
    let bound = cluster_listener(config).map(|listen| listen.ip()).filter(|ip| !ip.is_unspecified());
    let default = bound.map_or_else(|| "127.0.0.1".to_owned(), |ip| ip.to_string());
    let host =
        options.host.as_deref().or_else(|| record.string("join", "host")).unwrap_or(&default).to_owned();
    record.set("join", "alias", alias.as_str())?;
    record.set("join", "host", host.as_str())?;
    Ok((alias, host))
}

fn cluster_listener(config: &Document) -> Option<SocketAddr> {
    listener(config.string("cluster", "listen")?).ok()
}

/// Adds the listeners that are missing, and applies the options. New listeners avoid the ports in `taken`.
fn configure(
    document: &mut Document,
    options: &SetupOptions,
    host: &str,
    taken: Vec<u16>,
) -> anyhow::Result<()> {
    let needs_ipv6 = host.contains(':') && !address(host, ports::CLUSTER)?.is_loopback();
    let port = match cluster_listener(document) {
        None if !document.has("cluster") => Some(ports::free(ports::CLUSTER, &taken)?),
        Some(listen) if options.host.is_some() => {
            let lacks_ipv6 = needs_ipv6 && listen.ip() == Ipv4Addr::UNSPECIFIED;
            (listen.ip().is_loopback() || lacks_ipv6).then_some(listen.port())
        }
        _ => None,
    };
    if let Some(port) = port {
        document.set("cluster", "listen", address(host, port)?.listening().to_string())?;
    }
    if document.is_new() {
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::free(ports::METRICS, &taken)?));
        document.set("metrics", "listen", listen.to_string())?;
    }
    if options.sending && !document.has("sending") {
        document.set("sending", "macaroon", "paying.macaroon")?;
        document.set("sending", "caller_macaroon", "tracking.macaroon")?;
    }
    if let Some((per_payment, per_day)) = options.per_payment.zip(options.per_day) {
        if per_payment > per_day {
            bail!("--per-payment exceeds --per-day: lower the first, or raise the second");
        }
        document.set("sending", "payment_max_sat", per_payment)?;
        document.set("sending", "day_max_sat", per_day)?;
    }
    Ok(())
}

fn address(host: &str, port: u16) -> anyhow::Result<Address> {
    let text = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let address = Address::parse(&text, None)?;
    address.doubt().map_or(Ok(address), |(wrong, remedy)| Err(anyhow!("{wrong}: {remedy}")))
}

fn load(path: &Path) -> anyhow::Result<(ProxyConfig, Vec<String>)> {
    let (config, warnings) = ProxyConfig::load(path, &[])?;
    Ok((config, warnings.iter().map(ToString::to_string).collect()))
}

fn endpoint(config: &ProxyConfig, host: &str) -> anyhow::Result<JoinEndpoint> {
    let port = config.cluster.context("proxy.toml has no [cluster]")?.listen.port();
    let pem = read_pem(&config.lnd.tls_cert).map_err(|error| files::at(&config.lnd.tls_cert, error))?;
    Ok(JoinEndpoint {
        address: address(host, port)?.to_string(),
        tls_cert: String::from_utf8_lossy(&pem).into_owned(),
    })
}

/// Returns whether a port of the proxy presents its certificate.
async fn is_running(config: &ProxyConfig) -> bool {
    let Some((_, listen)) = config.listeners().last() else { return false };
    let Some(dialer) = config.firewall_dialer() else { return false };
    !ports::is_free(listen) && dialer.connect_unchecked().await.is_ok()
}

fn summary(join: &JoinFile, config: &ProxyConfig) -> String {
    let kind = join.kind.label().to_uppercase();
    let mut lines = vec![format!("node:    {} ({kind} on {}), {}", join.alias, join.network, join.pubkey)];
    for JoinEndpoint { address, .. } in &join.endpoints {
        let is_local = Address::parse(address, None).is_ok_and(|address| address.is_loopback());
        let note = if is_local {
            "for replicas on other machines, pass --host"
        } else {
            "let only the replicas reach it"
        };
        lines.push(format!("proxy:   {address} ({note})"));
    }
    lines.push(format!("health:  http://{}/readyz", config.metrics.listen));
    if let Some(cap) = &config.lnd.sending {
        lines.push(format!(
            "sending: up to {} sat per payment and {} sat per day",
            cap.payment_max_sat, cap.day_max_sat
        ));
    }
    lines.join("\n")
}
