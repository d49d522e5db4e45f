//! Derives LND's address, files and ports from `lnd.conf`, by the rules of LND's config.go.

use super::files::{absolute, at, is_same_file, list};
use super::lnd_options::Options;
use crate::peer_address::split_network;
use anyhow::{anyhow, bail};
use muxd_common::input::address::{Address, GRPC_PORT};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub(super) const PEER_PORT: u16 = 9_735;

/// The options for listeners, with their default ports.
const LISTENERS: [(&str, u16); 3] = [("rpclisten", GRPC_PORT), ("restlisten", 8_080), ("listen", PEER_PORT)];

const LIT_CONF: &str = "~/.lit/lit.conf";

#[derive(Debug)]
pub(super) struct LndConf {
    pub(super) address: String,
    pub(super) tls_cert: PathBuf,
    pub(super) tls_key: PathBuf,
    pub(super) admin_macaroon: PathBuf,
    pub(super) ports: Vec<u16>,
    /// Whether the data directory has several networks, and thus several LNDs.
    pub(super) is_shared: bool,
    /// One sentence for each option that was given but is not used.
    pub(super) notes: Vec<String>,
}

impl LndConf {
    /// Reads the configuration of the LND in `dir`. `flags` replace the file's options of the same name.
    pub(super) fn read(dir: &Path, flags: &[(String, String)]) -> anyhow::Result<Self> {
        let mut options = Options::of_flags(flags);
        let conf = Self::of(dir, &mut options);
        conf.map_err(|why| with_notes(&why, &options.notes, flags))
    }

    fn of(dir: &Path, options: &mut Options) -> anyhow::Result<Self> {
        let file = match options.path("configfile")? {
            Some(path) if !path.exists() => {
                return Err(at(&path, "cannot find this file: correct --lnd-option configfile"));
            }
            Some(path) => path,
            None => options.existing_path("lnddir").as_deref().unwrap_or(dir).join("lnd.conf"),
        };
        options.add_file(&file)?;
        for key in ["no-macaroons", "tlsencryptkey"] {
            if options.is_on(key) {
                bail!("the proxy cannot use an LND with the option {key}: remove it, and restart LND");
            }
        }
        let dir = options.existing_path("lnddir").unwrap_or_else(|| dir.to_owned());
        let networks = place(options, &dir, "datadir", "data").join("chain/bitcoin");
        let all = LISTENERS.into_iter().flat_map(|(key, port)| listeners(options, key, port));
        let ports: Vec<u16> = all.map(|address| address.listening().port()).collect();
        Ok(Self {
            address: grpc_address(options)?.to_string(),
            tls_cert: place(options, &dir, "tlscertpath", "tls.cert"),
            tls_key: place(options, &dir, "tlskeypath", "tls.key"),
            admin_macaroon: admin_macaroon(options, &networks)?,
            ports,
            is_shared: list(&networks).filter(|network| network.is_dir()).count() > 1,
            notes: options.notes.clone(),
        })
    }
}

/// Adds what may have caused an error in finding LND: ignored options, and a `lit.conf` that was not read.
pub(super) fn with_notes(why: &anyhow::Error, notes: &[String], flags: &[(String, String)]) -> anyhow::Error {
    let mut lines = vec![format!("{why:#}")];
    lines.extend_from_slice(notes);
    if !flags.iter().any(|(key, _)| key == "configfile") && absolute(Path::new(LIT_CONF)).exists() {
        lines.push(format!("if LND runs inside litd, pass --lnd-option configfile={LIT_CONF}"));
    }
    anyhow!(lines.join("\n"))
}

/// Returns a path that is `name` in `dir`, unless the option `key` moves it.
fn place(options: &mut Options, dir: &Path, key: &str, name: &str) -> PathBuf {
    let usual = dir.join(name);
    let Some(path) = options.existing_path(key) else { return usual };
    // Without the usual file, LND runs in its default directory, and `dir` only has its configuration.
    let has_default_name = dir.file_name().is_some_and(|last| last == ".lnd");
    if has_default_name || is_same_file(dir, &absolute(Path::new("~/.lnd"))) || !usual.exists() {
        return path;
    }
    if !is_same_file(&path, &usual) {
        options.note(format!("{key} is ignored, because LND ignores it unless its directory is ~/.lnd"));
    }
    usual
}

fn listeners(options: &Options, key: &str, default_port: u16) -> Vec<Address> {
    let mut values = options.values(key);
    if values.is_empty() {
        values.push("localhost");
    }
    values.into_iter().filter_map(|value| reachable_at(value, default_port)).collect()
}

fn grpc_address(options: &Options) -> anyhow::Result<Address> {
    let best =
        listeners(options, "rpclisten", GRPC_PORT).into_iter().min_by_key(|address| !address.is_loopback());
    let is_tcp = |value: &&str| !split_network(value).0.starts_with("unix");
    best.ok_or_else(|| match options.values("rpclisten").into_iter().find(is_tcp) {
        Some(value) => anyhow!("cannot use rpclisten={value}: write HOST:PORT, with a port from 1 to 65535"),
        None => anyhow!("LND serves gRPC only on a Unix socket: add rpclisten=localhost, and restart it"),
    })
}

fn admin_macaroon(options: &mut Options, networks: &Path) -> anyhow::Result<PathBuf> {
    if let Some(path) = options.path("adminmacaroonpath")? {
        return Ok(path);
    }
    let (below, dirs): (PathBuf, Vec<PathBuf>) = match options.networks().as_slice() {
        [] => (networks.to_owned(), list(networks).collect()),
        [network] => (networks.join(network), vec![networks.join(network)]),
        several => bail!(
            "an LND has one network, but the options name {}: pass this LND's file as --lnd-option configfile=FILE",
            several.join(" and ")
        ),
    };
    let all: Vec<PathBuf> =
        dirs.iter().map(|dir| dir.join("admin.macaroon")).filter(|file| file.exists()).collect();
    let (what, remedy) = match all.as_slice() {
        [file] => return Ok(file.clone()),
        [] => (
            "no",
            "create LND's wallet, run this command as LND's user, or pass --lnd-option adminmacaroonpath=FILE",
        ),
        _ => ("more than one", "name the network, as in --lnd-option bitcoin.mainnet=true"),
    };
    Err(anyhow!("found {what} admin.macaroon below {}: {remedy}", below.display()))
}

/// Returns the address at which this machine reaches a listener, unless that is a Unix socket or has no usable port.
/// See `ParseAddressString` and `parseNetwork` in LND's lncfg/address.go.
pub(super) fn reachable_at(listen: &str, default_port: u16) -> Option<Address> {
    let (network, listen) = split_network(listen);
    if network.starts_with("unix") {
        return None;
    }
    let listen = listen.rsplit("://").next()?;
    let (host, port) = match listen.rsplit_once(':') {
        Some(("", "")) => ("", default_port),
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, port.parse::<u16>().ok()?),
        _ => listen.parse::<u16>().map_or((listen, default_port), |port| ("localhost", port)),
    };
    let host = match host.trim_matches(['[', ']']) {
        "localhost" if network == "tcp6" => "::1",
        "localhost" | "0.0.0.0" => "127.0.0.1",
        // Without a host, LND binds its gRPC port to IPv6 only, even after "tcp4:".
        host if host.is_empty() || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) => "::1",
        host => host,
    };
    super::address(host, port).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutation_of_a_file_gives_a_valid_address_or_an_error() {
        let valid = b"[a]\r\nrpclisten=tcp://[::]:10010\nlisten=9\nadminmacaroonpath=\"~/a\"\n";
        let dir = tempfile::tempdir().unwrap();
        let read = |file: &[u8]| {
            std::fs::write(dir.path().join("lnd.conf"), file).unwrap();
            LndConf::read(dir.path(), &[])
        };
        assert_eq!(read(valid).unwrap().address, "[::1]:10010");
        for at in 0..valid.len() {
            for byte in *b"\0\n\"9:=]\xff" {
                let mut file = *valid;
                file[at] = byte;
                let Ok(conf) = read(&file) else { continue };
                let again = Address::parse(&conf.address, None).ok().map(|address| address.to_string());
                assert_eq!(again, Some(conf.address), "{}", file.escape_ascii());
            }
        }
    }
}
