//! The multiplexer's gRPC APIs: the part of LND's API that it calls or serves, the lnmux-compatible API, its own API
//! (`mux.v1`), the protocol between replicas, and the control API of the simulated LND.
//!
//! `tests/generated.rs` generates the code from the `.proto` files in this crate. Their comments become the documentation.

mod rpc;

/// LND's main service: node information, channels, invoices, macaroons and startup state.
// LND's schema determines the variants of a channel event.
#[allow(clippy::large_enum_variant)]
pub mod lnrpc {
    include!("generated/lnrpc.rs");
}

/// LND's router service: outgoing payments, the HTLC interceptor and HTLC events.
pub mod routerrpc {
    include!("generated/routerrpc.rs");
}

/// LND's chain services: block notifications and block data.
pub mod chainrpc {
    include!("generated/chainrpc.rs");
}

/// LND's service for hold invoices and offers.
pub mod invoicesrpc {
    include!("generated/invoicesrpc.rs");
}

/// LND's verification of signatures.
pub mod signrpc {
    include!("generated/signrpc.rs");
}

/// LND's version.
pub mod verrpc {
    include!("generated/verrpc.rs");
}

/// LND's wallet calls that accounting tools make.
pub mod walletrpc {
    include!("generated/walletrpc.rs");
}

/// The API of lnmux, the single-instance predecessor.
pub mod lnmux {
    include!("generated/lnmux.rs");
}

/// The multiplexer's own API.
pub mod mux {
    /// Version 1.
    pub mod v1 {
        include!("generated/mux.v1.rs");
    }
    /// The protocol between replicas.
    pub mod raft {
        /// Version 1.
        pub mod v1 {
            include!("generated/mux.raft.v1.rs");
        }
    }
    /// The protocol between a replica and the proxy that runs next to an LND node.
    pub mod proxy {
        /// Version 1.
        // Nearly every message is an HTLC or a response to one, so boxing the large variants would not help.
        #[allow(clippy::large_enum_variant)]
        pub mod v1 {
            include!("generated/mux.proxy.v1.rs");
        }
    }
}

/// The simulated LND.
pub mod lndsim {
    /// Version 1 of its control API.
    pub mod v1 {
        include!("generated/lndsim.v1.rs");
    }
}

/// The encoded descriptors of LND's files.
pub const LND_DESCRIPTORS: &[u8] = include_bytes!("generated/lnd_descriptors.bin");

/// The encoded descriptors of all other files.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");
