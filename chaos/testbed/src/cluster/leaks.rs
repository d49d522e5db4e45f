//! Searches everything that the replicas log or publish for the secrets of a run.
//!
//! The secrets are the preimages that payers learned; the preimages, payment secrets and payment requests of all stored
//! invoices, paid or not; all macaroons; the cluster's seed; and the private keys. The search covers the replicas' log
//! files, their HTTP endpoints, and their responses to `muxcli status`.

use super::{Cluster, ClusterError};
use crate::{
    ledger::{check::Violation, leaks::SecretScanner},
    payer::{PeerError, invoice::PayableInvoice},
};
use mux_proto::lndsim::v1::{SubscribeOutcomesRequest, outcome};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::macaroon::Standard;
use std::{net::SocketAddr, path::Path, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// Timeout for fetching one HTTP page or one LND's list of outcomes.
const FETCH_DEADLINE: Duration = Duration::from_secs(10);

const PAGES: [&str; 2] = ["/metrics", "/readyz?verbose"];

/// The result of a search for leaked secrets.
#[derive(Debug)]
pub struct LeakReport {
    /// Number of preimages that payers learned.
    pub preimages: usize,
    /// Total number of secrets searched for.
    pub secrets: usize,
    /// Number of bytes searched.
    pub bytes: usize,
    /// Number of HTTP pages searched.
    pub pages: usize,
    /// The leaks found.
    pub violations: Vec<Violation>,
}

impl Cluster {
    /// Searches every replica's log file, and the HTTP pages and status of every running replica.
    ///
    /// # Errors
    /// [`ClusterError`] if a file, a page or an LND's outcomes cannot be read.
    pub async fn look_for_leaks(&mut self) -> Result<LeakReport, ClusterError> {
        let mut secrets = SecretScanner::default();
        let preimages = self.add_preimages(&mut secrets).await?;
        let keys = self.add_files(&mut secrets)?;
        self.add_invoices(&mut secrets, &keys).await?;
        let mut report =
            LeakReport { preimages, secrets: secrets.len(), bytes: 0, pages: 0, violations: Vec::new() };
        let mut look = |place: String, text: &[u8]| {
            report.bytes += text.len();
            report.violations.extend(secrets.found_in(&place, text));
        };
        for replica in &mut self.replicas {
            look(format!("the log of {}", replica.name), &std::fs::read(replica.process.log())?);
            if replica.is_up() {
                for path in PAGES {
                    look(format!("{path} of {}", replica.name), &fetch(replica.metrics, path).await?);
                    report.pages += 1;
                }
                let status = format!("{:?}", replica.client.status().await?);
                look(format!("the status of {}", replica.name), status.as_bytes());
            }
        }
        Ok(report)
    }

    async fn add_preimages(&self, secrets: &mut SecretScanner) -> Result<usize, ClusterError> {
        let mut learned = 0;
        for lnd in &self.lnds {
            let last = lnd.state().await?.last_outcome_seq;
            let read = async {
                let request = SubscribeOutcomesRequest { from_seq: 1 };
                let mut outcomes = lnd.control().subscribe_outcomes(request).await?.into_inner();
                let mut preimages = Vec::new();
                let mut seen = 0;
                while seen < last
                    && let Some(outcome) = outcomes.message().await?
                {
                    seen = outcome.seq;
                    if let Some(outcome::Result::SettledPreimage(preimage)) = outcome.result {
                        preimages.push((outcome.payment_hash, preimage));
                    }
                }
                Ok::<_, tonic::Status>(preimages)
            };
            let late =
                |_| PeerError::Unavailable(format!("timed out reading the HTLC outcomes of {}", lnd.alias));
            let preimages = tokio::time::timeout(FETCH_DEADLINE, read)
                .await
                .map_err(late)?
                .map_err(|status| PeerError::Unavailable(status.to_string()))?;
            learned += preimages.len();
            for (hash, preimage) in preimages {
                secrets.add(format!("the preimage of {}", hex::encode(hash)), &preimage);
            }
        }
        Ok(learned)
    }

    /// Adds the payment request, payment secret and derived preimage of every stored invoice.
    async fn add_invoices(
        &mut self,
        secrets: &mut SecretScanner,
        keys: &ClusterKeys,
    ) -> Result<(), ClusterError> {
        let Some(replica) = self.replicas.iter_mut().find_map(|one| one.is_up().then_some(&*one)) else {
            return Ok(());
        };
        for invoice in replica.client.list_invoices().await? {
            let text = invoice.payment_request;
            let Ok(parsed) = PayableInvoice::parse(&text) else { continue };
            let hash = parsed.hash;
            secrets.add(format!("the text of invoice {hash}"), text.as_bytes());
            secrets.add(format!("the payment secret of {hash}"), &parsed.secret.0);
            if let Some(preimage) = keys.secrets().preimage(&hash, &parsed.secret) {
                secrets.add(format!("the derived preimage of {hash}"), &preimage.0);
            }
        }
        Ok(())
    }

    fn add_files(&self, secrets: &mut SecretScanner) -> Result<ClusterKeys, std::io::Error> {
        let seed = std::fs::read_to_string(self.replicas[0].dir.join("seed"))?;
        let mut bytes = [0; 32];
        hex::decode_to_slice(seed.trim(), &mut bytes).map_err(std::io::Error::other)?;
        secrets.add("the seed", &bytes);
        let keys = ClusterKeys::derive(&ClusterSeed::from_bytes(bytes));
        secrets.add("the virtual node's key", &keys.node_secret().secret_bytes());
        secrets.add("the macaroon root", keys.macaroon_root());

        for lnd in &self.lnds {
            secrets.add(format!("{}'s macaroon", lnd.alias), &std::fs::read(&lnd.macaroon)?);
        }
        secrets.add("the admin macaroon", &std::fs::read(&self.macaroon)?);
        for standard in Standard::ALL {
            // Older versions did not write these files.
            let macaroon = std::fs::read(self.lnd_macaroon(standard)).unwrap_or_default();
            // Only the signature, the last 32 bytes, is secret.
            if let Some(signature) = macaroon.last_chunk::<32>() {
                secrets.add(standard.file_name(), signature);
            }
        }
        for replica in &self.replicas {
            for name in ["raft.key", "api.key"] {
                let of = format!("{} of {}", name, replica.name);
                add_key(secrets, &of, &replica.dir.join(name))?;
            }
        }
        Ok(keys)
    }
}

/// Adds each Base64 line of a private key's PEM file as a secret.
fn add_key(secrets: &mut SecretScanner, name: &str, path: &Path) -> Result<(), std::io::Error> {
    let text = std::fs::read_to_string(path)?;
    for line in text.lines().filter(|line| !line.starts_with("-----")) {
        secrets.add(name, line.as_bytes());
    }
    Ok(())
}

/// Sends an HTTP `GET` request and returns the whole response, including headers.
///
/// # Errors
/// The request fails or times out, or the status is neither 200 nor 503.
pub async fn fetch(address: SocketAddr, path: &str) -> Result<Vec<u8>, std::io::Error> {
    let fetch = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut page = Vec::new();
        stream.read_to_end(&mut page).await?;
        if !page.starts_with(b"HTTP/1.1 200") && !page.starts_with(b"HTTP/1.1 503") {
            return Err(std::io::Error::other(format!(
                "GET {path} on {address} returned neither status 200 nor 503"
            )));
        }
        Ok(page)
    };
    tokio::time::timeout(FETCH_DEADLINE, fetch).await?
}

/// Returns the sum of the samples whose name and labels start with `series`, or `None` if `address` does not respond.
pub async fn metric(address: SocketAddr, series: &str) -> Option<f64> {
    let page = String::from_utf8(fetch(address, "/metrics").await.ok()?).ok()?;
    page.lines()
        .filter(|line| line.starts_with(series))
        .map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
        .sum()
}
