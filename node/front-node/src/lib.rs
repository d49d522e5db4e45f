//! The client for a front node, which is one LND identity behind one or more endpoints.
//!
//! * [`FrontNodeConfig`] holds a front node's addresses, identity and credentials.
//! * [`join`] reads and writes the file that introduces a front node to a cluster.
//! * [`permissions`] lists the calls that each LND macaroon must permit.
//! * [`Dialer`] finds the active endpoint (LND has its own leader election) and runs the preflight checks in [`gate`].
//! * [`VerifiedNodes`] caches the results of those checks, so that a reconnect does not wait for `GetInfo`.
//! * `tested_versions` lists the releases of LND and Core Lightning that the tests use.
//! * [`LocalLnd`] is the proxy's dialer. It has one endpoint and accepts any node identity.
//! * [`NodeKind`] tells an LND from a Core Lightning node, whose proxy serves the same calls.
//!   [`BackendProperties`] states how they differ.
//! * [`LndNet`] abstracts the transport. [`TlsNet`] implements it with TCP, TLS and a pinned certificate.
//! * [`LndClient`] makes the calls. Each call has a timeout, but open streams have none.
//! * [`handshake`] refuses programs that are older than the previous release.
//! * [`Generation`] names the cluster to a proxy's fence.
//! * [`PaymentClient`] makes the calls for outgoing payments.
//! * [`adapter`] converts between LND's interceptor messages and the backend-neutral HTLC types.
//! * [`stream`] reads and writes one interceptor stream, to LND or to a proxy.
//! * [`NewHtlcTracker`] identifies HTLCs that cannot be replays. [`guarded_resume`] resumes the other HTLCs safely.
//! * [`LoggedErrors`] suppresses repeated log messages.
//!
//! Certificates and the macaroon are read again for every connection, so rotating them needs no restart.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod adapter;
mod client;
mod client_identity;
mod config;
pub mod deltas;
mod endpoint_tls;
mod endpoints;
mod error;
pub mod gate;
mod generation;
pub mod handshake;
pub mod join;
mod kind;
mod listing;
mod local_lnd;
mod logged_errors;
mod net;
mod new_htlcs;
pub mod permissions;
mod release;
mod replay_guard;
pub mod rescue;
pub mod stream;
mod tls;
mod tls_net;
mod verified_nodes;

pub use client::{
    ALONE, EventSelection, FEWER_EVENTS, InterceptorStream, LndClient, NO_CLUSTER, OTHERS, PROXY, REFUSED,
};
pub use client::{
    CAP_REPORT, END_CALL, HOLDS_CALL, PROXY_STOPS, PaymentClient, TAG_RECORD, is_refusal, settled_msat,
};
pub use client::{JournalReader, check_time_caveat, stores_preimage};
pub use client_identity::ClientIdentity;
pub use config::{CertificateSource, EndpointConfig, FrontNodeConfig};
pub use endpoint_tls::EndpointTls;
pub use endpoints::{Dialer, ENDPOINT_WARNING, EndpointConnection};
pub use error::{
    LndError, NO_RECORDS, Outage, RENEW_JOIN_FILE, Refusal, are_macaroons_disabled, is_macaroon_missing,
    is_no_route,
};
pub use generation::{Generation, GenerationSource, LOG_INDEX};
pub use kind::{BackendProperties, DeliveryOrder, FRONT_NODE_KIND, ForwardRefusal, NodeKind, ReplayScope};
pub use listing::{commitment, listing};
pub use local_lnd::LocalLnd;
pub use logged_errors::LoggedErrors;
pub use net::{LndListener, LndNet};
pub use new_htlcs::{ChannelSnapshot, Commitment, NewHtlcTracker};
pub use release::{CLN_PREFIX, KEEPS_HTLCS, NodeRelease};
pub use replay_guard::guarded_resume;
pub use tls::{PinnedCertificates, TlsError};
pub use tls_net::TlsNet;
pub use verified_nodes::VerifiedNodes;
