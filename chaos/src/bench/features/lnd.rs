//! Times LND's own calls on a real node, on each of its embedded stores.

use super::client::Server;
use super::history::{Known, Record, SPARE, WINDOW, description};
use super::{FeatureRun, calls};
use crate::bench::{BenchOptions, setup};
use crate::progress::ProgressLog;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp};
use mux_proto::lnrpc::{AddInvoiceResponse, Invoice, WalletState};
use mux_testbed::ledger::unix_ms;
use mux_testbed::real::{Chain, LND_0_22, Lnd, SQLITE, free_ports, rpc};
use std::time::Duration;

const STORES: [(&str, &[&str]); 2] = [("bbolt", &[]), ("SQLite", SQLITE)];

pub(super) async fn measure(
    options: &BenchOptions,
    invoices: usize,
    progress: &ProgressLog,
) -> Result<Vec<(&'static str, FeatureRun)>> {
    let mut runs = Vec::new();
    for (store, flags) in STORES {
        progress.say(format!("features: adding {invoices} invoices to LND on {store}."));
        let dir = tempfile::Builder::new().prefix("mux-real-").tempdir_in(setup::data_root(options)?)?;
        let (mut chain, [rest, _]) = (Chain::start("simnet", dir.path(), "btcd", None).await?, free_ports()?);
        let mut lnd = Lnd::start(LND_0_22, Duration::ZERO, dir.path(), "alone", &chain, flags).await?;
        lnd.arguments.retain(|argument| argument != "--norest");
        lnd.arguments.push(format!("--restlisten={rest}").into());
        lnd.become_miner(&mut chain).await?;
        lnd.wait_state(WalletState::ServerActive).await?;
        let known = fill(&lnd.client, invoices).await?;
        progress.say(format!("features: timing the calls of LND on {store}."));
        let (server, mut run) = (
            Server::new(lnd.grpc, rest, &lnd.tls_cert, &lnd.macaroon_file())?,
            FeatureRun::new(options, invoices),
        );
        Box::pin(server.time_all(&mut run, calls::of_lnd(&known).into_iter())).await?;
        runs.push((store, run));
    }
    Ok(runs)
}

async fn fill(lnd: &rpc::Client, invoices: usize) -> Result<Known> {
    let mut known = Known::default();
    for _ in 0..SPARE {
        let request = AddHoldInvoiceRequest {
            value: 1,
            hash: rand::random::<[u8; 32]>().to_vec().into(),
            ..Default::default()
        };
        let added: AddHoldInvoiceResp = lnd.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await?;
        known.hold_addresses.push(added.payment_addr.to_vec());
    }
    let add = async |_| {
        let request = Invoice { value: 1, memo: description(&mut rand::rng()), ..Default::default() };
        let added: AddInvoiceResponse = lnd.call("/lnrpc.Lightning/AddInvoice", request).await?;
        let (hash, request, created_s) = (added.r_hash.to_vec(), added.payment_request, unix_ms() / 1_000);
        anyhow::Ok(Record { hash, request, add_index: added.add_index, created_s, ..Record::default() })
    };
    known.invoices = stream::iter(0..invoices).map(add).buffered(WINDOW).try_collect().await?;
    let newest = known.invoices.split_off(invoices.saturating_sub(4 * SPARE));
    known.recent_add_index = newest.first().map_or(0, |one| one.add_index);
    known.open = Vec::from_iter(newest.into_iter().map(|one| one.hash)).into();
    Ok(known)
}
