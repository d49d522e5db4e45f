//! The client to a front node: one LND identity behind one or several endpoints.
//!
//! * [`FrontNodeConfig`]: where a front node is and how to prove that it is the one.
//! * [`Dialer`]: finds the endpoint that is active (LND's own leader election) and lets it through the [`gate`] or
//!   refuses it with the words an operator needs.
//! * [`Acquaintances`]: who passed the gate before, so that nobody has to wait until LND says again who it is.
//! * [`LndNet`]: how an endpoint is reached; `tls_net`: over TCP and TLS with its certificate pinned.
//! * [`LndClient`]: the calls a link makes, each with a deadline, except for the streams, which have none.
//! * [`adapter`]: converts between LND's interceptor messages and the backend-neutral HTLC types.
//! * [`stream`]: reads and writes one interceptor stream, to LND or to a proxy.
//! * `numbers`: identifies HTLCs that cannot be replays, from the channel lists that `listing` parses. `replay_guard`: resumes
//!   the other HTLCs safely.
//! * `tls`, `endpoint_tls`: certificate pinning. `error`: [`LndError`]. `told`: suppresses repeated log messages.
//!
//! `neighbour` is the same without a choice, for the proxy beside an LND node.
//!
//! Certificates and the macaroon are read again at every connect, so that their rotation needs no restart.

mod acquaintances;
pub mod adapter;
mod client;
mod config;
mod endpoint_tls;
mod endpoints;
mod error;
pub mod gate;
mod listing;
mod neighbour;
mod net;
mod numbers;
mod replay_guard;
pub mod stream;
mod tls;
mod tls_net;
mod told;

pub use acquaintances::Acquaintances;
pub use client::{ALONE, NO_CLUSTER, OTHERS, PROXY, REFUSED};
pub use client::{InterceptorStream, LndClient};
pub use config::{CertificateSource, EndpointConfig, FrontNodeConfig};
pub use endpoint_tls::EndpointTls;
pub use endpoints::{Attached, Dialer};
pub use error::NO_RECORDS;
pub use error::{LndError, Refusal};
pub use gate::NodeVersion;
pub use listing::{commitment, listing};
pub use neighbour::Neighbour;
pub use net::{LndListener, LndNet};
pub use numbers::{Commitment, Listing, Numbers};
pub use replay_guard::guarded_resume;
pub use tls::{PinnedCertificates, TlsError};
pub use tls_net::TlsNet;
pub use told::Told;
