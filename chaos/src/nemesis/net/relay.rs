//! A TCP relay in front of one listener. It identifies each caller and can delay, stall or cut each direction.
//!
//! `tc netem` is not used because many kernels on test machines lack it.

use super::conditions::{Direction, NetworkCondition};
use crate::cluster::Host;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{mpsc, watch},
    task::JoinSet,
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

const CHUNK: usize = 16 * 1024;

/// Maximum number of chunks in flight. It is enough to transfer a snapshot with a delay of one second.
const CHUNKS: usize = 64;

/// Delay after `accept` fails, for example with too many open files.
const ACCEPT_AGAIN: Duration = Duration::from_millis(10);

/// The condition of each direction. Directions without an entry are open.
pub(crate) type ConditionMap = BTreeMap<Direction, NetworkCondition>;

/// Given the addresses of the caller and the relay, returns the calling host, or `None` if faults do not apply to it.
pub(crate) type CallerLookup = Arc<dyn Fn(SocketAddr, SocketAddr) -> Option<Host> + Send + Sync>;

/// A running relay. Dropping it closes its listener and its connections.
#[derive(Debug)]
pub(crate) struct Relay {
    address: SocketAddr,
    _accepting: AbortOnDropHandle<()>,
}

#[derive(Clone)]
pub(crate) struct RelayEndpoints {
    /// The host behind the relay.
    pub(crate) host: Host,
    /// The address at which `host` listens.
    pub(crate) target: SocketAddr,
    pub(crate) sources: CallerLookup,
}

impl Relay {
    pub(crate) async fn start(
        listen: SocketAddr,
        ends: RelayEndpoints,
        state: watch::Receiver<ConditionMap>,
    ) -> std::io::Result<Self> {
        let listener = TcpListener::bind(listen).await?;
        let address = listener.local_addr()?;
        let accepting = tokio::spawn(accept(listener, ends, state));
        Ok(Self { address, _accepting: AbortOnDropHandle::new(accepting) })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

async fn accept(listener: TcpListener, ends: RelayEndpoints, state: watch::Receiver<ConditionMap>) {
    let mut relayed = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, peer)) => {
                    relayed.spawn(relay(client, peer, ends.clone(), state.clone()));
                }
                Err(_) => tokio::time::sleep(ACCEPT_AGAIN).await,
            },
            Some(_) = relayed.join_next() => {}
        }
    }
}

/// Relays one connection until either side closes it or either direction is cut.
async fn relay(
    client: TcpStream,
    peer: SocketAddr,
    ends: RelayEndpoints,
    mut state: watch::Receiver<ConditionMap>,
) {
    let source = client.local_addr().ok().and_then(|relay| (ends.sources)(peer, relay));
    let there = source.map(|source| (source, ends.host));
    let back = source.map(|source| (ends.host, source));
    let is_cut = |state: &ConditionMap| {
        wire(state, there) == NetworkCondition::Cut || wire(state, back) == NetworkCondition::Cut
    };
    if is_cut(&state.borrow()) {
        return;
    }
    let Ok(server) = TcpStream::connect(ends.target).await else { return };
    // Without `TCP_NODELAY` the relay adds its own delay. Failing to set it has no other effect.
    let _ = client.set_nodelay(true).and_then(|()| server.set_nodelay(true));
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    tokio::select! {
        () = pump(from_client, to_server, there, state.clone()) => {}
        () = pump(from_server, to_client, back, state.clone()) => {}
        _ = state.wait_for(|state| is_cut(state)) => {}
    }
}

fn wire(state: &ConditionMap, direction: Option<Direction>) -> NetworkCondition {
    direction.and_then(|direction| state.get(&direction).copied()).unwrap_or_default()
}

/// Returns whether the relay must hold back data in this condition.
fn is_blocked(wire: NetworkCondition) -> bool {
    matches!(wire, NetworkCondition::Stalled | NetworkCondition::Severed)
}

async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    direction: Option<Direction>,
    mut state: watch::Receiver<ConditionMap>,
) {
    let (sender, mut queue) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS);
    let delays = state.clone();
    let read = async move {
        let mut chunk = vec![0; CHUNK];
        while let Ok(length @ 1..) = from.read(&mut chunk).await {
            let delay = match wire(&delays.borrow(), direction) {
                NetworkCondition::Delayed(delay) => delay,
                _ => Duration::ZERO,
            };
            if sender.send((Instant::now() + delay, chunk[..length].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, chunk)) = queue.recv().await {
            tokio::time::sleep_until(due).await;
            if state.wait_for(|state| !is_blocked(wire(state, direction))).await.is_err()
                || to.write_all(&chunk).await.is_err()
            {
                return;
            }
        }
    };
    // Wait for both halves, so that the writer drains the queue after the reader finishes.
    tokio::join!(read, write);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const SOON: Duration = Duration::from_secs(5);
    const HERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
    const CALLER: Host = Host::Replica(1);
    const CALLED: Host = Host::Replica(2);

    /// Starts an echo server that also reports each received byte on the returned channel.
    async fn echo() -> (SocketAddr, mpsc::Receiver<u8>) {
        let listener = TcpListener::bind(HERE).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, arrived) = mpsc::channel(64);
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let sender = sender.clone();
                tokio::spawn(async move {
                    while let Ok(byte) = stream.read_u8().await {
                        sender.send(byte).await.unwrap();
                        stream.write_u8(byte).await.unwrap();
                    }
                });
            }
        });
        (address, arrived)
    }

    async fn answered(stream: &mut TcpStream, within: Duration) -> bool {
        matches!(tokio::time::timeout(within, stream.read_u8()).await, Ok(Ok(_)))
    }

    #[tokio::test]
    async fn directions_are_blocked_independently_and_a_cut_closes_the_connection() {
        let (target, mut arrived) = echo().await;
        let (set, state) = watch::channel(ConditionMap::new());
        let ends = RelayEndpoints { host: CALLED, target, sources: Arc::new(|_, _| Some(CALLER)) };
        let relay = Relay::start(HERE, ends, state).await.unwrap();
        let mut stream = TcpStream::connect(relay.address()).await.unwrap();
        stream.write_u8(1).await.unwrap();
        assert!(answered(&mut stream, SOON).await);
        assert_eq!(arrived.recv().await, Some(1));

        set.send_replace(ConditionMap::from([((CALLED, CALLER), NetworkCondition::Stalled)]));
        stream.write_u8(2).await.unwrap();
        assert_eq!(arrived.recv().await, Some(2), "the direction to the server is open");
        assert!(
            !answered(&mut stream, Duration::from_millis(100)).await,
            "the direction to the client is blocked"
        );
        set.send_replace(ConditionMap::from([((CALLER, CALLED), NetworkCondition::Severed)]));
        assert!(answered(&mut stream, SOON).await, "held data arrives once the direction is open");
        stream.write_u8(3).await.unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(100), arrived.recv()).await.is_err());
        set.send_replace(ConditionMap::new());
        assert_eq!(arrived.recv().await, Some(3));
        assert!(answered(&mut stream, SOON).await);

        let late = Duration::from_millis(200);
        set.send_replace(ConditionMap::from([((CALLER, CALLED), NetworkCondition::Delayed(late))]));
        let began = Instant::now();
        stream.write_u8(4).await.unwrap();
        assert!(answered(&mut stream, SOON).await);
        assert!(began.elapsed() >= late);

        set.send_replace(ConditionMap::from([((CALLED, CALLER), NetworkCondition::Cut)]));
        let ended = tokio::time::timeout(SOON, stream.read_u8()).await.expect("the connection is closed");
        assert!(ended.is_err());
        let mut refused = TcpStream::connect(relay.address()).await.unwrap();
        let ended =
            tokio::time::timeout(SOON, refused.read_u8()).await.expect("a new connection is closed too");
        assert!(ended.is_err());
    }
}
