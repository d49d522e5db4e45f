//! Zones: each process runs in its own network namespace behind its own bridge, and this process routes between the
//! bridges.
//!
//! This process is itself in a separate namespace (see `namespaces`), so the host is unaffected and everything
//! disappears with the last process, however it exits. A partition is a routing rule that silently drops packets from
//! one address to another, in one direction or both.

use super::conditions::{Direction, NetworkCondition};
use crate::cluster::{Host, ProcessPlacement};
use std::{
    collections::BTreeSet,
    io::{Error, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    process::{Command, Stdio},
};

/// The first two bytes of every address. The addresses are private to the namespace.
const NET: [u8; 2] = [10, 77];

/// Third byte of the relays' addresses.
const RELAYS: u8 = 255;

/// The router's address, which every namespace reaches through its default route. Its third byte, 0, is not assigned to
/// any process.
pub(super) const HERE: Ipv4Addr = Ipv4Addr::new(NET[0], NET[1], 0, 1);

/// The third byte of an LND node's IP address is its number plus this offset. A replica's third byte is its id.
const LNDS: u8 = 200;

/// Priorities of the routing rules. Drop rules must precede the kernel's rule for local addresses, so that rule is
/// moved behind them.
const DROP_PREFERENCE: u32 = 100;
const LOCAL_PREFERENCE: u32 = 1_000;

/// The network namespaces of a run and the partitions between them.
#[derive(Debug)]
pub(super) struct Zones {
    /// Name prefix that identifies the run.
    prefix: String,
    /// Directions whose packets are dropped.
    severed: BTreeSet<Direction>,
    made: BTreeSet<Host>,
}

impl Zones {
    /// Configures this process's network namespace as a router. The process must not be in the host's namespace.
    pub(super) fn open(run: u32) -> std::io::Result<Self> {
        // `ip netns` stores its names here. Mount a tmpfs that only this mount namespace sees.
        std::fs::create_dir_all("/run/netns")?;
        command("mount", &["-t", "tmpfs", "mux-nemesis", "/run/netns"])?;
        ip(&[
            "link set lo up".into(),
            format!("addr add {HERE}/32 dev lo"),
            format!("rule add pref {LOCAL_PREFERENCE} from all lookup local"),
            "rule del pref 0".into(),
        ])?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        Ok(Self { prefix: format!("mx{run}"), severed: BTreeSet::new(), made: BTreeSet::new() })
    }

    /// Returns the namespace and address of a host, creating the namespace if needed.
    pub(super) fn spot(&mut self, host: Host) -> std::io::Result<ProcessPlacement> {
        let name = self.name(host);
        if self.made.insert(host) {
            let number = number(host)?;
            let (bridge, veth) = (format!("{name}b"), format!("{name}v"));
            let [own, router, relay] = [own(host)?, router(host)?, relay(host)?];
            command("ip", &["netns", "add", &name])?;
            ip(&[
                format!("link add {bridge} type bridge"),
                format!("addr add {router}/24 dev {bridge}"),
                format!("addr add {relay}/32 dev lo"),
                format!("link set {bridge} up"),
                format!("link add {veth} type veth peer name eth0 netns {name}"),
                format!("link set {veth} master {bridge} up"),
            ])
            .map_err(|error| Error::other(format!("zone {number}: {error}")))?;
            ip_in(
                &name,
                &[
                    "link set lo up".into(),
                    format!("addr add {own}/24 dev eth0"),
                    "link set eth0 up".into(),
                    format!("route add default via {router}"),
                ],
            )?;
        }
        let zone = match host {
            Host::Replica(id) => format!("zone-{id}"),
            Host::Lnd(_) => String::new(),
        };
        let enter = ["nsenter".into(), format!("--net=/run/netns/{name}").into(), "--".into()].to_vec();
        Ok(ProcessPlacement { ip: own(host)?.into(), zone, enter })
    }

    pub(super) fn relay(&self, host: Host, port: u16) -> std::io::Result<SocketAddr> {
        Ok(SocketAddr::new(relay(host)?.into(), port))
    }

    /// Drops packets in exactly the directions that `state` marks as severed.
    pub(super) fn sever<'a>(
        &mut self,
        state: impl Iterator<Item = (&'a Direction, &'a NetworkCondition)>,
    ) -> std::io::Result<()> {
        let wanted: BTreeSet<Direction> = state
            .filter(|(_, wire)| **wire == NetworkCondition::Severed)
            .map(|(direction, _)| *direction)
            .collect();
        let mut lines = Vec::new();
        for (verb, directions) in
            [("del", self.severed.difference(&wanted)), ("add", wanted.difference(&self.severed))]
        {
            for (from, to) in directions {
                // Either side may have opened the connection, so drop traffic to the receiver's relay and from the
                // sender's relay.
                for (from, to) in [(own(*from)?, relay(*to)?), (relay(*from)?, own(*to)?)] {
                    lines.push(format!("rule {verb} pref {DROP_PREFERENCE} from {from} to {to} blackhole"));
                }
            }
        }
        ip(&lines)?;
        self.severed = wanted;
        Ok(())
    }

    fn name(&self, host: Host) -> String {
        match host {
            Host::Replica(id) => format!("{}r{id}", self.prefix),
            Host::Lnd(number) => format!("{}l{number}", self.prefix),
        }
    }
}

/// Returns the host that has this address.
pub(super) fn owner(ip: IpAddr) -> Option<Host> {
    let IpAddr::V4(ip) = ip else { return None };
    let [first, second, number, last] = ip.octets();
    (([first, second], last) == (NET, 2)).then_some(())?;
    match number.checked_sub(LNDS) {
        None => Some(Host::Replica(number.into())),
        Some(lnd) => Some(Host::Lnd(lnd.into())),
    }
}

fn number(host: Host) -> std::io::Result<u8> {
    let number = match host {
        Host::Replica(id) => u8::try_from(id).ok().filter(|id| (1..LNDS).contains(id)),
        Host::Lnd(number) => {
            u8::try_from(number).ok().and_then(|lnd| lnd.checked_add(LNDS)).filter(|n| *n < RELAYS)
        }
    };
    number.ok_or_else(|| {
        Error::other(format!("cannot assign an address to {host}: its number is out of range"))
    })
}

fn own(host: Host) -> std::io::Result<Ipv4Addr> {
    Ok(Ipv4Addr::new(NET[0], NET[1], number(host)?, 2))
}

fn router(host: Host) -> std::io::Result<Ipv4Addr> {
    Ok(Ipv4Addr::new(NET[0], NET[1], number(host)?, 1))
}

fn relay(host: Host) -> std::io::Result<Ipv4Addr> {
    Ok(Ipv4Addr::new(NET[0], NET[1], RELAYS, number(host)?))
}

/// Mounts a size-limited tmpfs at `path`, visible only to this run.
pub(super) fn mount_small(path: &Path, size_kib: u64) -> std::io::Result<()> {
    std::fs::create_dir_all(path)?;
    let path = path.to_string_lossy();
    command("mount", &["-t", "tmpfs", "-o", &format!("size={size_kib}k,mode=700"), "mux-nemesis", &path])
}

/// Resizes the tmpfs at `path`. Fails if the new size is smaller than its contents.
pub(super) fn resize_small(path: &Path, size_kib: u64) -> std::io::Result<()> {
    // Without a source argument, `mount` repeats the options that the kernel shows. In a user namespace these include
    // an owner from outside the namespace, which the kernel rejects.
    let options = format!("remount,size={size_kib}k");
    command("mount", &["-t", "tmpfs", "-o", &options, "mux-nemesis", &path.to_string_lossy()])
}

/// Copies the tmpfs at `path` to a sibling directory.
pub(super) fn copy_small(path: &Path) -> std::io::Result<()> {
    let path = path.to_string_lossy();
    command("cp", &["-a", &path, &format!("{path}.kept")])
}

/// Detaches the tmpfs at `path` immediately, even if it is in use.
pub(super) fn unmount_small(path: &Path) -> std::io::Result<()> {
    command("umount", &["-l", &path.to_string_lossy()])
}

fn command(program: &str, arguments: &[&str]) -> std::io::Result<()> {
    run(Command::new(program).args(arguments), &[], &format!("{program} {}", arguments.join(" ")))
}

/// Runs the lines as `ip` commands, stopping at the first error.
fn ip(lines: &[String]) -> std::io::Result<()> {
    run(Command::new("ip").args(["-batch", "-"]), lines, "ip -batch")
}

fn ip_in(name: &str, lines: &[String]) -> std::io::Result<()> {
    run(Command::new("ip").args(["-n", name, "-batch", "-"]), lines, "ip -n -batch")
}

fn run(command: &mut Command, lines: &[String], what: &str) -> std::io::Result<()> {
    let missing = |error: Error| Error::new(error.kind(), format!("{what}: {error}"));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(missing)?;
    if let Some(mut input) = child.stdin.take() {
        for line in lines {
            writeln!(input, "{line}")?;
        }
    }
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(Error::other(format!("{what}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_identifies_its_host_unless_it_is_a_relay() {
        for host in [Host::Replica(1), Host::Replica(199), Host::Lnd(1), Host::Lnd(54)] {
            assert_eq!(owner(own(host).unwrap().into()), Some(host));
            for other in [router(host).unwrap(), relay(host).unwrap()] {
                assert_ne!(owner(other.into()), Some(host), "{other}");
            }
        }
        assert!(own(Host::Replica(200)).is_err() && own(Host::Replica(0)).is_err());
        assert!(own(Host::Lnd(55)).is_err());
        assert_eq!([Ipv4Addr::LOCALHOST, HERE].map(|ip| owner(ip.into())), [None; 2]);
    }
}
