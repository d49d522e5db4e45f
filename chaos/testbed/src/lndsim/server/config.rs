use std::{net::SocketAddr, path::PathBuf, time::Duration};

/// The configuration of a simulated node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for the key, certificate, macaroons and journal. `None` uses a temporary directory.
    pub dir: Option<PathBuf>,
    /// The node's name. A new node's key is derived from the name and the seed.
    pub alias: String,
    /// The TLS address for LND's services. With port 0, a restarted node reuses its previous port if that is free.
    pub listen: SocketAddr,
    /// The plaintext address for the control API; loopback only.
    pub control: SocketAddr,
    /// The network that `GetInfo` reports.
    pub network: String,
    /// The initial block height of a new node.
    pub height: u32,
    /// The seed for all randomness.
    pub seed: u64,
    /// Number of channels that a new node starts with. The peer holds the whole balance.
    pub channels: u32,
    /// Capacity of each channel.
    pub channel_capacity_sat: u64,
    /// Maximum number of concurrent HTLCs per channel.
    pub max_accepted_htlcs: u32,
    /// `--grpc.server-ping-time`: a connection idle for this long is pinged.
    pub ping_interval: Duration,
    /// `--grpc.server-ping-timeout`: a connection that does not respond to a ping within this time is closed.
    pub ping_timeout: Duration,
    /// The HTTP/2 flow-control window of each stream. `None` uses the default.
    pub stream_window_bytes: Option<u32>,
    /// Whether the node stays in WAITING_TO_START until a control command changes its state.
    pub standby: bool,
    /// Whether to skip the journal, for load tests. A killed node then loses its channels and HTLCs.
    pub ephemeral: bool,
    /// Whether to disable authentication, like LND's `--no-macaroons`.
    pub no_macaroons: bool,
    /// Whether a new node simulates Core Lightning.
    pub is_cln: bool,
    /// The socket on which the plugin of a simulated Core Lightning listens for a proxy, relative to `dir`.
    pub plugin_socket: PathBuf,
}

impl Config {
    /// Returns the configuration of a regtest node with one channel, on free ports.
    #[must_use]
    pub fn new(alias: &str) -> Self {
        Self {
            dir: None,
            alias: alias.to_owned(),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            control: SocketAddr::from(([127, 0, 0, 1], 0)),
            network: "regtest".to_owned(),
            height: 800,
            seed: 0,
            channels: 1,
            channel_capacity_sat: 1_000_000_000,
            max_accepted_htlcs: 483,
            ping_interval: Duration::from_secs(5),
            ping_timeout: Duration::from_secs(5),
            stream_window_bytes: None,
            standby: false,
            ephemeral: false,
            no_macaroons: false,
            is_cln: false,
            plugin_socket: "mux.sock".into(),
        }
    }
}
