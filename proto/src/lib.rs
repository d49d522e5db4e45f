//! Wire contracts of the multiplexer: the subset of LND that it calls, the lnmux-compatible API, its own
//! API (`mux.v1`), the replicas' transport and the controls of the simulated LND.
//!
//! The code is generated at build time from the `.proto` files beside this crate; their comments are the
//! documentation.

/// LND: node, channels, final resolutions, start-up state.
pub mod lnrpc {
    tonic::include_proto!("lnrpc");
}

/// LND: the HTLC interceptor and HTLC events.
pub mod routerrpc {
    tonic::include_proto!("routerrpc");
}

/// LND: block notifications.
pub mod chainrpc {
    tonic::include_proto!("chainrpc");
}

/// The predecessor's API.
pub mod lnmux {
    tonic::include_proto!("lnmux");
}

/// The multiplexer's own API.
pub mod mux {
    /// Version 1.
    pub mod v1 {
        tonic::include_proto!("mux.v1");
    }
    /// Between replicas.
    pub mod raft {
        /// Version 1.
        pub mod v1 {
            tonic::include_proto!("mux.raft.v1");
        }
    }
    /// Between a replica and the proxy beside an LND node.
    pub mod proxy {
        /// Version 1.
        // Nearly every message is an HTLC or an answer to one.
        #[allow(clippy::large_enum_variant)]
        pub mod v1 {
            tonic::include_proto!("mux.proxy.v1");
        }
    }
}

/// The simulated LND: its controls, and LND's services as it offers them.
pub mod lndsim {
    /// Node, channels, final resolutions, start-up state.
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
    /// Version 1.
    pub mod v1 {
        tonic::include_proto!("lndsim.v1");
    }
}

/// LND's API as replicas serve it to applications.
pub mod lndapi {
    /// Node, balances, invoices, macaroons, start-up state.
    pub mod lnrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/lnrpc.rs"));
    }
    /// Hold invoices.
    pub mod invoicesrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/invoicesrpc.rs"));
    }
    /// Outgoing payments, which all fail.
    pub mod routerrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/routerrpc.rs"));
    }
    /// Which LND it is.
    pub mod verrpc {
        include!(concat!(env!("OUT_DIR"), "/lndapi/verrpc.rs"));
    }
    /// Encoded descriptors, with everything that they need.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/lndapi/descriptors.bin"));
}

/// Encoded descriptors of every other file, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
