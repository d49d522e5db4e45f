//! Times what is not one call of the API: `muxcli`, payers' requests, loads, and an operator's jobs.

use super::calls::payout;
use super::client::{Server, send};
use super::history::{History, Known};
use super::outside::Outside;
use super::{FeatureRun, took};
use crate::bench::{offers, setup, usage};
use crate::cluster::{Cluster, Process, fetch, until};
use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use http::StatusCode;
use http_body_util::BodyExt as _;
use mux_proto::mux::v1::{CreateOfferRequest, GetSendingStatusRequest, OutgoingPaymentState, PayRequest};
use mux_testbed::lndsim::payee::ForeignInvoice;
use mux_testbed::offer_wallet::OfferWallet;
use muxd_access::rpc::Verb;
use serde_json::json;
use std::ffi::OsString;
use std::time::{Duration, Instant};

const JOB_MAX: Duration = Duration::from_secs(1_800);

/// The number of clients that ask for the largest page at once.
const GREEDY_CLIENTS: usize = 16;

pub(super) struct Jobs<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) history: &'a mut History,
    pub(super) run: &'a mut FeatureRun,
    /// The position of the replica to call.
    pub(super) at: usize,
    pub(super) is_quick: bool,
}

impl Jobs<'_> {
    pub(super) async fn time_all(&mut self, server: &Server, known: &Known, outside: &Outside) {
        let results = [
            Box::pin(self.commands(known)).await,
            Box::pin(self.payers()).await,
            Box::pin(self.webhook(outside)).await,
            Box::pin(self.largest_pages(server)).await,
            Box::pin(self.operations()).await,
            Box::pin(self.time_payouts("a payout alone")).await,
        ];
        results.into_iter().for_each(|result| self.run.note_failure(result));
    }

    async fn muxcli(&self, arguments: &[&str]) -> Result<String> {
        let output = self.cluster.muxcli(self.at, arguments).await?;
        ensure!(output.done(), "muxcli {arguments:?} failed: {}", output.err);
        Ok(output.out)
    }

    async fn commands(&mut self, known: &Known) -> Result<()> {
        let (hash, samples) = (hex::encode(known.invoice().hash), self.run.samples.min(5));
        let commands: [(&str, &[&str]); 8] = [
            ("status", &["status"]),
            ("invoice add", &["invoice", "add", "5sat"]),
            ("invoice show", &["invoice", "show", &hash]),
            ("invoice list --state open", &["invoice", "list", "--state", "open", "--oldest-first"]),
            ("payment list", &["payment", "list"]),
            ("ledger statement", &["ledger", "statement"]),
            ("search for a common word", &["search", "café"]),
            ("search for a text that nothing has", &["search", "blue whale"]),
        ];
        let (cluster, at) = (&*self.cluster, self.at);
        for (name, arguments) in commands {
            let command = async || {
                let output = cluster.muxcli(at, arguments).await?;
                ensure!(output.done() || name.ends_with("nothing has"), "{}", output.err);
                Ok(())
            };
            self.run.time(name, "muxcli", samples, async || took(command()).await).await;
        }
        Ok(())
    }

    async fn payers(&mut self) -> Result<()> {
        let request = CreateOfferRequest { amount_msat: 5_000, ..Default::default() };
        let offer = self.history.shops[0].offers.create_offer(request).await?.into_inner().offer;
        let (offer, mut wallet) =
            (offer.context("no offer")?.offer, OfferWallet::connect(&self.cluster.lnds[0]).await?);
        let requests = offers::time_requests(&mut wallet, &offer, self.run.samples).await?;
        self.run.note("an offer's invoice", "BOLT 12", requests.p50_ms);
        self.muxcli(&["address", "add", "tips", "--app", "shop"]).await?;
        let log = self.cluster.replicas[self.at].process.log();
        let listens = || async {
            let log = std::fs::read_to_string(log).ok()?;
            let line = log.lines().rfind(|line| line.contains("serving Lightning addresses"))?;
            line.split(['=', ' ', '"']).find_map(|word| word.parse().ok())
        };
        let address = until("the replica serves Lightning addresses", setup::READY, listens).await?;
        let ask = async || {
            let page = fetch(address, "/.well-known/lnurlp/tips/invoice?amount=5000").await?;
            ensure!(String::from_utf8(page)?.contains("lnbcrt"), "the response has no invoice");
            Ok(())
        };
        self.run
            .time("a Lightning address's invoice", "LNURL", self.run.samples, async || took(ask()).await)
            .await;
        Ok(())
    }

    async fn webhook(&mut self, outside: &Outside) -> Result<()> {
        let count = if self.is_quick { 50 } else { 5_000 };
        let (requests, url) = (self.history.payable(count).await?, outside.webhook_url());
        let added = self.muxcli(&["webhook", "add", &url, "--events", "invoice.settled", "--json"]).await?;
        let added: serde_json::Value = serde_json::from_str(&added)?;
        let id = added["webhook"]["id"].as_u64().context("the webhook has no id")?.to_string();
        self.muxcli(&["webhook", "pause", &id]).await?;
        self.history.pay(requests).await?;
        self.muxcli(&["webhook", "resume", &id]).await?;
        let (wanted, began) = (outside.delivered() + count, Instant::now());
        until("the events are delivered", JOB_MAX, || async {
            (outside.delivered() >= wanted).then_some(())
        })
        .await?;
        self.run.note(
            "payments per second to a receiver that takes 200 ms",
            "webhook",
            count as f64 / began.elapsed().as_secs_f64(),
        );
        self.muxcli(&["webhook", "remove", &id]).await.map(drop)
    }

    /// Times payouts while a thousand others are in flight. Those stay in flight, so this must be the last job.
    pub(super) async fn crowded_payouts(&mut self) -> Result<()> {
        let (shop, mut waiting) = (self.history.shops[self.at].clone(), tokio::task::JoinSet::new());
        let (held, step) = if self.is_quick { (10, 10) } else { (1_000, 25) };
        for started in (step..=held).step_by(step) {
            for _ in 0..step {
                let (mut invoice, mut sending) = (ForeignInvoice::fresh(2_000), shop.sending.clone());
                invoice.behavior.hold_ms = 3_600_000;
                let request = PayRequest {
                    destination: invoice.encode(),
                    timeout_seconds: 3_600,
                    ..Default::default()
                };
                waiting.spawn(async move { sending.pay(request).await });
            }
            let in_flight = || async {
                let status =
                    shop.sending.clone().get_sending_status(GetSendingStatusRequest::default()).await;
                (status.ok()?.into_inner().in_flight >= started as u64).then_some(())
            };
            tokio::select! {
                waited = until("the payouts are in flight", setup::READY, in_flight) => waited?,
                ended = waiting.join_next() => bail!("a held payout has ended: {ended:?}"),
            }
        }
        // The other replicas begin to track the attempts within two seconds.
        tokio::time::sleep(Duration::from_secs(if self.is_quick { 0 } else { 5 })).await;
        self.time_payouts("a payout with 1,000 in flight").await?;
        ensure!(waiting.try_join_next().is_none(), "a held payout has ended");
        Ok(())
    }

    async fn time_payouts(&mut self, name: &str) -> Result<()> {
        let count = 10 * self.run.samples;
        let cpu_s =
            || self.cluster.replicas.iter().map(|one| usage::cpu_seconds(one.process.pid())).sum::<f64>();
        let (before_s, sending) = (cpu_s(), &mut self.history.shops[self.at].sending);
        self.run
            .time(name, "gRPC", count, async || {
                let request = PayRequest { destination: payout(), ..Default::default() };
                took(async {
                    let paid = sending.pay(request).await?.into_inner();
                    ensure!(paid.state() == OutgoingPaymentState::Succeeded, "{paid:?}");
                    Ok(())
                })
                .await
            })
            .await;
        self.run.note(
            &format!("{name}: CPU time of all replicas"),
            "gRPC",
            (cpu_s() - before_s) * 1e3 / count as f64,
        );
        Ok(())
    }

    /// Lets many clients ask for the largest page during payments, none of which may fail.
    async fn largest_pages(&mut self, server: &Server) -> Result<()> {
        let requests = self.history.payable(if self.is_quick { 50 } else { 3_000 }).await?;
        let replica = &self.cluster.replicas[self.at];
        let pid = replica.process.pid();
        // An application has only two lists at a time.
        let admin = Server::new(replica.grpc, replica.grpc, &self.cluster.tls_cert, &self.cluster.macaroon)?;
        let ask = async |server: &Server| {
            let request =
                server.request(Verb::Get, "/v1/invoices", json!({ "num_max_invoices": 100_000 }))?;
            let (mut connection, began) = (server.connect().await?, Instant::now());
            let (head, mut body) = send(&mut connection, request).await?.into_parts();
            while body.frame().await.transpose()?.is_some() {}
            ensure!(
                head.status.is_success() || head.status == StatusCode::TOO_MANY_REQUESTS,
                "{}",
                head.status
            );
            Ok((head.status.is_success(), began.elapsed()))
        };
        let (is_answered, alone) = ask(server).await?;
        ensure!(is_answered, "the largest page was refused");
        self.run.note("LND: ListInvoices, up to 100,000", "REST", alone.as_secs_f64() * 1e3);
        let mut peak = 0;
        let load = async {
            tokio::join!(join_all((0..GREEDY_CLIENTS).map(|_| ask(&admin))), self.history.pay(requests))
        };
        let watch = async {
            loop {
                peak = usage::resident_bytes(pid).max(peak);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let (pages, paid) = tokio::select! { done = Box::pin(load) => done, never = watch => never };
        paid?;
        let pages = pages.into_iter().collect::<Result<Vec<_>>>()?;
        let refusals = pages.iter().filter(|(is_answered, _)| !is_answered).map(|(_, took)| *took);
        self.run.note("16 such pages at once: refusals", "REST", refusals.clone().count() as f64);
        self.run.note(
            "16 such pages at once: slowest refusal",
            "REST",
            refusals.max().unwrap_or_default().as_secs_f64() * 1e3,
        );
        self.run.note("16 such pages at once: the replica's MiB", "REST", (peak >> 20) as f64);
        Ok(())
    }

    /// Times one run of a command that can take minutes. It must exit with one of `codes`.
    async fn job(
        &mut self,
        name: &str,
        program: &'static str,
        arguments: &[&str],
        codes: &[i32],
    ) -> Result<()> {
        let config = self.cluster.replicas[self.at].dir.join("muxd.toml");
        let mut all = vec![OsString::from(format!("__{program}"))];
        all.extend((program == "muxcli").then(|| ["--config".into(), config.into()]).into_iter().flatten());
        all.extend(arguments.iter().map(OsString::from));
        let (executable, dir) = (&self.cluster.options().executable, self.cluster.dir());
        let run = async || {
            let mut process = Process::start("job", executable, &all, dir)?;
            let code = process.ended(JOB_MAX).await?.code();
            ensure!(
                code.is_some_and(|code| codes.contains(&code)),
                "{}",
                std::fs::read_to_string(process.log())?
            );
            Ok(())
        };
        self.run.time(name, program, 1, async || took(run()).await).await;
        Ok(())
    }

    async fn operations(&mut self) -> Result<()> {
        let recovery = self.cluster.save_recovery_file().await?.display().to_string();
        let file = |name: &str| {
            self.cluster.dir().join(format!("{name}-{}", self.run.invoices)).display().to_string()
        };
        let (ledger, backup) = (file("ledger"), file("backup"));
        self.job("ledger export", "muxcli", &["ledger", "export", "--output", &ledger], &[0]).await?;
        self.job("backup save", "muxcli", &["backup", "save", &backup], &[0]).await?;
        // The running cluster is a gap of the restore.
        self.job(
            "restore --dry-run",
            "muxd",
            &["restore", &backup, "--recovery-file", &recovery, "--dry-run"],
            &[0, 3],
        )
        .await?;
        std::fs::remove_file(backup)?;
        // A removed replica's id cannot be used again, so each size has its own.
        let id = 10 + u64::from(self.run.invoices.ilog2());
        let (added, address) = Box::pin(self.cluster.start_another(id, &[])).await?;
        let client = self.cluster.replicas[self.at].client.clone();
        let add = async || Ok(client.add_member(id, &address, JOB_MAX).await?);
        self.run.time("adding a replica", "gRPC", 1, async || took(add()).await).await;
        client.remove_member(id, false).await?;
        self.cluster.replicas[added].process.kill().await?;
        std::fs::remove_dir_all(&self.cluster.replicas[added].dir)?;
        self.cluster.forget(added);
        setup::healthy(self.cluster).await
    }
}
