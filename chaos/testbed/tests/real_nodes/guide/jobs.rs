//! Sets up a cluster on separate machines as in the guide, and goes on through the routine jobs with the manual's commands.
//!
//! `job` runs and measures one job, while `payer` pays. `client`, `lnd_macaroons` and `index_trap` check results.
//! `self_signed` is a separate scenario, and each of the other modules has a job.

mod address;
mod certificates;
mod client;
mod index_trap;
mod job;
mod keys;
mod leaving;
mod lnd_certificate;
mod lnd_macaroons;
mod payer;
mod self_signed;
mod sending;
mod webhook;

use super::super::{Backend, CAPACITY, rpc};
use super::{FIRST, GUIDE, Page, Reader, SEPARATE_MACHINES, start_nodes};
use client::Client;

/// The machine of each replica, and its directory there.
const REPLICAS: [(&str, &str); 3] =
    [(FIRST, "mux-cluster/replica-1"), ("zone-b", "replica-2"), ("zone-c", "replica-3")];

const API_ADDRESSES: [&str; 3] = ["zone-a.example:10009", "zone-b.example:10009", "zone-c.example:10009"];

/// The cluster's front nodes. carol stays outside of it.
const NODES: [&str; 2] = ["alice", "bob"];

const OPERATIONS: &str = "operations.md";

scenario!([lnd_0_22_bbolt, cln_26_12, cln_26_06]: the_routine_jobs_meet_their_targets_under_payments);
async fn the_routine_jobs_meet_their_targets_under_payments(backend: Backend) {
    let mut reader = Box::pin(receive_first_payment(backend)).await;
    Box::pin(sending::turn_on(&mut reader)).await;
    Box::pin(address::add_first(&mut reader)).await;
    let receiver = Box::pin(webhook::add_private(&mut reader)).await;
    let client = Client::lncli(&reader.machines, "first", client::LND_ADMIN, API_ADDRESSES);
    Box::pin(certificates::renew(&mut reader, &client)).await;
    Box::pin(lnd_certificate::replace(&mut reader)).await;
    Box::pin(keys::replace(&mut reader, &client, &receiver)).await;
    Box::pin(leaving::go_back(&mut reader)).await;
    Box::pin(reader.end()).await;
}

async fn receive_first_payment(backend: Backend) -> Reader {
    let page = Page::read(GUIDE);
    let network = Box::pin(start_nodes(backend, page.lnd_conf())).await;
    let mut reader = Box::pin(Reader::new(network, page, false)).await;
    reader.machines.install_lncli(backend.network);

    // This channel lets alice forward.
    let (alice, carol) = (reader.lnd("alice"), reader.lnd("carol"));
    let open = rpc::OpenChannel { private: true, ..rpc::OpenChannel::to(&carol.pubkey, CAPACITY / 4) };
    reader.network.open_channel(alice, carol, open).await;
    reader.network.mine(backend.confirmations()).await;
    alice.channel_with(carol).await;

    let invoice = reader.follow(SEPARATE_MACHINES).await;
    reader.pay(&invoice, "alice").await;
    reader
}
