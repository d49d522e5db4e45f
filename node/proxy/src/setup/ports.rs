//! Picks ports that nothing else on this machine uses or is set up to use.

use super::document::Document;
use anyhow::Context as _;
use muxd_common::input::address::listener;
use muxd_front_node::join::JoinFile;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use tokio::net::TcpSocket;

pub(super) const CLUSTER: u16 = 10_019;
pub(super) const METRICS: u16 = 9_102;

/// The distance between candidates. Replicas, further LNDs and interceptors usually take the ports in between.
const STEP: usize = 100;

pub(super) fn join_files(dir: &Path) -> Vec<JoinFile> {
    let paths = super::files::list(dir).filter(|path| path.extension().is_some_and(|end| end == "join"));
    paths.filter_map(|path| JoinFile::read(&path).ok()).collect()
}

/// Returns the ports in the join files of `dir`, whose proxies may not be running yet.
pub(super) fn of_join_files(dir: &Path) -> Vec<u16> {
    join_files(dir).into_iter().flat_map(|join| join.ports).collect()
}

/// Returns the ports of the proxies below a directory that several nodes may share.
pub(super) fn of_proxies(node_dir: &Path) -> Vec<u16> {
    let configs = super::files::list(node_dir).filter_map(|dir| Document::read(dir.join(super::CONFIG)).ok());
    let port =
        |config: &Document, section: &str| Some(listener(config.string(section, "listen")?).ok()?.port());
    configs.flat_map(|config| [port(&config, "cluster"), port(&config, "metrics")]).flatten().collect()
}

pub(super) fn free(first: u16, taken: &[u16]) -> anyhow::Result<u16> {
    (first..=u16::MAX)
        .step_by(STEP)
        .find(|port| !taken.contains(port) && is_free((Ipv4Addr::UNSPECIFIED, *port).into()))
        .with_context(|| format!("cannot find a free port from {first} on"))
}

/// Binds without listening, which does not keep a starting proxy from the port.
pub(super) fn is_free(address: SocketAddr) -> bool {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    socket.is_ok_and(|socket| socket.set_reuseaddr(true).is_ok() && socket.bind(address).is_ok())
}
