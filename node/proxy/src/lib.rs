//! `muxd proxy`, which runs next to one LND, holds its interceptor slot, and shares it.
//!
//! LND has one interceptor slot. It fails every new HTLC while the slot is empty, and keeps the slot occupied after a
//! client's host has died. The proxy holds the slot permanently. Replicas and other interceptors connect to the proxy
//! as if it were LND.
//!
//! * `routing` decides which client gets each HTLC and whose response counts. `slot` is the task that holds the slot.
//! * `firewall` connects the HTLC firewall to its API, its files and LND's channel acceptor.
//! * `journal` makes a receipt durable before each of the cluster's settles reaches the node. `journal_api` serves the receipts.
//!   `left_journal` notices a journal that was left behind in a move to systemd.
//! * `decision_api` takes the decided settles that the proxy finishes by itself.
//! * `fence` refuses the clusters that a restore has replaced.
//! * `clients` serves the interceptor RPCs, and `access` authorizes callers.
//! * `passthrough` relays all other RPCs to LND, on one `upstream` connection for each client. `event_filter` removes
//!   the HTLC events that a client cannot use. `spending` caps the replicas' outgoing payments.
//!   `channel_feed` shares one subscription to channel events among the replicas.
//! * `onion_messages` carries the messages of BOLT 12 offers with [`muxd_messenger`], through LND's `peer_address`.
//! * `service` combines these parts, `run` adds the listeners, and `config` loads `proxy.toml`.
//! * `cln` configures a Core Lightning node in the place of LND. [`muxd_cln::backend`] then serves LND's calls.
//! * `setup` writes `proxy.toml`, the credentials and the join file. `connection_check` tries them on the node.
//! * `listener_tls` loads and reloads the certificates of the listeners.
//! * `hot_restart` hands over to a new process, and `signal_relay` keeps that process attached to the terminal. `standby`
//!   is the process that takes over after a crash.
//! * `telemetry` records the metrics, and `http_server` serves them and the probes. `health` has the faults that the
//!   replicas ask for.
//!
//! `routing` and `slot` use the types in [`muxd_lightning::htlc`]. `clients` converts them with
//! [`muxd_front_node::adapter`].

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod access;
mod channel_feed;
mod clients;
mod cln;
mod closing;
mod config;
mod connection_check;
mod console;
mod decision_api;
mod error;
mod event_filter;
mod fence;
mod firewall;
mod handover_channel;
mod health;
mod held_calls;
mod hot_restart;
mod http_server;
mod journal;
mod journal_api;
mod left_journal;
mod lingering;
mod listener;
mod listener_tls;
mod onion_messages;
mod passthrough;
mod peer_address;
mod routing;
mod run;
mod service;
mod setup;
mod signal_relay;
mod slot;
mod spending;
mod standby;
mod telemetry;
mod upstream;

pub use config::{FILES_OF_LND, Interceptor, ProxyConfig};
pub use connection_check::check_connection;
pub use error::ProxyError;
pub use fence::reset_fence;
pub use handover_channel::{HandoverChannel, own_command};
pub use hot_restart::hand_over;
pub use http_server::serve_liveness;
pub use journal::{MemoryJournalDisk, check_journal_parsers, read_journal_directory, read_log_directory};
pub use listener::ListenerKind;
pub use run::Proxy;
pub use service::Service;
pub use setup::{SetupOptions, SetupOutcome, set_up};
pub use signal_relay::SignalRelay;
pub use standby::{ParentProcess, StandbyMode, become_active, supervise};
