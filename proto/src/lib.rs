//! The multiplexer's gRPC APIs: the subset of LND's API that it calls, the subset that it serves, the lnmux-compatible
//! API, its own API (`mux.v1`), the protocol between replicas, and the control API of the simulated LND.
//!
//! `tests/generated.rs` generates the code from the `.proto` files in this crate. Their comments become the documentation.

mod rpc;

/// LND's main service: node information, channels, final resolutions and startup state.
pub mod lnrpc {
    include!("generated/lnrpc.rs");
}

/// LND's router service: the HTLC interceptor and HTLC events.
pub mod routerrpc {
    include!("generated/routerrpc.rs");
}

/// LND's chain services: block notifications and block data.
pub mod chainrpc {
    include!("generated/chainrpc.rs");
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

/// The simulated LND: its control API, and the LND services that it implements.
pub mod lndsim {
    /// Node information, channels, final resolutions and startup state.
    pub mod lnrpc {
        include!("generated/lndsim/lnrpc.rs");
    }
    /// The HTLC interceptor and HTLC events.
    pub mod routerrpc {
        include!("generated/lndsim/routerrpc.rs");
    }
    /// Block notifications.
    pub mod chainrpc {
        include!("generated/lndsim/chainrpc.rs");
    }
    /// Version 1 of the control API.
    pub mod v1 {
        include!("generated/lndsim.v1.rs");
    }
}

/// LND's API as replicas serve it to applications.
pub mod lndapi {
    /// Node information, balances, invoices, macaroons and startup state.
    // LND's schema determines the variants of a channel event.
    #[allow(clippy::large_enum_variant)]
    pub mod lnrpc {
        include!("generated/lndapi/lnrpc.rs");
    }
    /// The server of `lnrpc.Lightning` with every method that replicas serve. It is internal, and can get new methods.
    #[doc(hidden)]
    pub mod complete {
        include!("generated/lndapi/complete/lnrpc.rs");
    }
    /// Block notifications.
    pub mod chainrpc {
        include!("generated/lndapi/chainrpc.rs");
    }
    /// Hold invoices.
    pub mod invoicesrpc {
        include!("generated/lndapi/invoicesrpc.rs");
    }
    /// Outgoing payments.
    pub mod routerrpc {
        include!("generated/lndapi/routerrpc.rs");
    }
    /// The verification of signatures.
    pub mod signrpc {
        include!("generated/lndapi/signrpc.rs");
    }
    /// The version of LND that replicas report.
    pub mod verrpc {
        include!("generated/lndapi/verrpc.rs");
    }
    /// The wallet calls of accounting tools.
    pub mod walletrpc {
        include!("generated/lndapi/walletrpc.rs");
    }
    /// The encoded descriptors of this API's files and their imports.
    pub const DESCRIPTORS: &[u8] = include_bytes!("generated/lndapi/descriptors.bin");
}

/// The encoded descriptors for gRPC reflection. They exclude the files of [`lndapi`] and the simulator's copies of
/// LND's files.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");
