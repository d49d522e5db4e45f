//! Outbound TCP connections that a slow name server or a dead address does not stop.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The head start of each address (RFC 8305), and of a lookup over the name's previous addresses.
const HEAD_START: Duration = Duration::from_millis(250);

/// The number of names that are remembered.
const NAMES_MAX: usize = 1_024;

/// The result of a lookup, once it has ended.
type Lookup = watch::Receiver<Option<Result<Vec<SocketAddr>, String>>>;

/// The addresses from each name's last finished lookup, and its newest lookup.
static NAMES: Mutex<BTreeMap<String, (Vec<SocketAddr>, Lookup)>> = Mutex::new(BTreeMap::new());

/// Connects to `host:port`, with `TCP_NODELAY`. The address may be outdated, so the caller must authenticate the peer.
///
/// # Errors
/// The name is unknown, or no address accepts the connection.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let tcp = race(resolve(address).await?, TcpStream::connect).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

/// Resolves `host:port` with the system's resolver. A lookup outlives its caller, and the next caller uses its result if
/// the resolver is slow again. A resolver that needs longer than a connection may take therefore delays only the first.
async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    resolve_with(address, |name| Ok(name.to_socket_addrs()?.collect())).await
}

async fn resolve_with(
    name: &str,
    look_up: fn(&str) -> io::Result<Vec<SocketAddr>>,
) -> io::Result<Vec<SocketAddr>> {
    let (previous, mut lookup) = join_lookup(name, look_up)?;
    let fresh = async { lookup.wait_for(Option::is_some).await.ok()?.clone() };
    let found = if previous.is_empty() {
        fresh.await
    } else {
        timeout(HEAD_START, fresh).await.unwrap_or(Some(Ok(previous)))
    };
    found.unwrap_or_else(|| Err("the lookup ended without a result".into())).map_err(io::Error::other)
}

/// Starts a lookup unless one is running.
fn join_lookup(
    name: &str,
    look_up: fn(&str) -> io::Result<Vec<SocketAddr>>,
) -> io::Result<(Vec<SocketAddr>, Lookup)> {
    let mut names = NAMES.lock();
    let mut previous = Vec::new();
    if let Some(known) = names.get(name) {
        let Some(result) = known.1.borrow().clone() else { return Ok(known.clone()) };
        previous = result.unwrap_or_default();
    } else if names.len() >= NAMES_MAX {
        names.retain(|_, (_, lookup)| lookup.borrow().is_none());
    }
    let ((result, lookup), owned) = (watch::channel(None), name.to_owned());
    let run = move || result.send_replace(Some(look_up(&owned).map_err(|error| error.to_string())));
    std::thread::Builder::new().name("mux-dns".into()).spawn(run)?;
    names.insert(name.to_owned(), (previous.clone(), lookup.clone()));
    Ok((previous, lookup))
}

/// Returns the first connection. Each attempt starts when the one before has failed or has had its head start.
///
/// # Errors
/// Every attempt failed. The error is the last one's.
pub async fn race<T, Attempt: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> Attempt,
) -> io::Result<T> {
    let (mut waiting, mut running) = (alternate(addresses).into_iter(), FuturesUnordered::new());
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        running.extend(waiting.next().map(&attempt));
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => last = error,
                None => return Err(last),
            },
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}

/// Orders addresses so that IPv4 and IPv6 alternate, beginning with the resolver's first choice.
#[must_use]
pub fn alternate(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first = addresses.first().map(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|one| Some(one.is_ipv6()) == first);
    let mut ranked: Vec<_> =
        preferred.into_iter().enumerate().chain(others.into_iter().enumerate()).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dead_ipv6_addresses_delay_a_connection_by_one_head_start() {
        let addresses = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"].map(|text| text.parse().unwrap());
        let began = tokio::time::Instant::now();
        let attempt = |address: SocketAddr| async move {
            if address.is_ipv6() { std::future::pending().await } else { Ok(address.port()) }
        };
        assert_eq!((race(addresses.into(), attempt).await.unwrap(), began.elapsed()), (4, HEAD_START));
        let refuse = |_| async { Err::<(), _>(io::Error::from(io::ErrorKind::ConnectionRefused)) };
        assert_eq!(
            race(addresses.into(), refuse).await.unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
    }

    #[tokio::test]
    async fn a_lookup_that_outlasts_its_caller_serves_the_next_ones() {
        static GATE: std::sync::Barrier = std::sync::Barrier::new(2);
        let slow = |_: &str| {
            GATE.wait();
            Ok(vec![([127, 0, 0, 1], 1).into()])
        };
        assert!(timeout(Duration::from_millis(1), resolve_with("slow:1", slow)).await.is_err());
        let mut lookup = NAMES.lock()["slow:1"].1.clone();
        GATE.wait();
        lookup.wait_for(Option::is_some).await.unwrap();
        assert_eq!(resolve_with("slow:1", slow).await.unwrap().len(), 1);
    }
}
