//! A replica's links, connected to the simulated LND over gRPC and TLS.

mod discounts;
mod lnd;
mod on_chain;
mod payments;
mod stream;
mod takeover;
