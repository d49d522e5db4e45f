//! The multiplexer's gRPC APIs: the subset of LND's API that it calls, the subset that it serves, the lnmux-compatible
//! API, its own API (`mux.v1`), the protocol between replicas, and the control API of the simulated LND.
//!
//! The code is generated at build time from the `.proto` files in this crate. Their comments become the documentation.

/// LND's main service: node information, channels, final resolutions and startup state.
pub mod lnrpc {
    tonic::include_proto!("lnrpc");
}

/// LND's router service: the HTLC interceptor and HTLC events.
pub mod routerrpc {
    tonic::include_proto!("routerrpc");
}

/// LND's chain services: block notifications and block data.
pub mod chainrpc {
    tonic::include_proto!("chainrpc");
}

/// The API of lnmux, the single-instance predecessor.
pub mod lnmux {
    tonic::include_proto!("lnmux");
}

/// The multiplexer's own API.
pub mod mux {
    /// Version 1.
    pub mod v1 {
        tonic::include_proto!("mux.v1");
    }
    /// The protocol between replicas.
    pub mod raft {
        /// Version 1.
        pub mod v1 {
            tonic::include_proto!("mux.raft.v1");
        }
    }
    /// The protocol between a replica and the proxy that runs next to an LND node.
    pub mod proxy {
        /// Version 1.
        // Nearly every message is an HTLC or a response to one, so boxing the large variants would not help.
        #[allow(clippy::large_enum_variant)]
        pub mod v1 {
            tonic::include_proto!("mux.proxy.v1");
        }
    }
}

/// The simulated LND: its control API, and the LND services that it implements.
pub mod lndsim {
    /// Node information, channels, final resolutions and startup state.
    pub mod lnrpc {
        include!(concat!(env!("OUT_DIR"), "/lndsim/lnrpc.rs"));
    }
    /// The HTLC interceptor and HTLC events.
    pub mod routerrpc {
        include!(concat!(env!("OUT_DIR"), "/lndsim/routerrpc.rs"));
    }
    /// Block notifications.
    pub mod chainrpc {
        include!(concat!(env!("OUT_DIR"), "/lndsim/chainrpc.rs"));
    }
    /// Version 1 of the control API.
    pub mod v1 {
        tonic::include_proto!("lndsim.v1");
    }
}

/// LND's API as replicas serve it to applications.
pub mod lndapi {
    /// Node information, balances, invoices, macaroons and startup state.
    // LND's schema determines the variants of a channel event.
    #[allow(clippy::large_enum_variant)]
    pub mod lnrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/lnrpc.rs"));
    }
    /// Block notifications.
    pub mod chainrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/chainrpc.rs"));
    }
    /// Hold invoices.
    pub mod invoicesrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/invoicesrpc.rs"));
    }
    /// Outgoing payments.
    pub mod routerrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/routerrpc.rs"));
    }
    /// The version of LND that replicas report.
    pub mod verrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/verrpc.rs"));
    }
    /// The encoded descriptors of this API's files and their imports.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/lndapi/descriptors.bin"));
}

/// The encoded descriptors for gRPC reflection. They exclude the files of [`lndapi`] and the simulator's copies of
/// LND's files.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
