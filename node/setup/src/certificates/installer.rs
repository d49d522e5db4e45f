//! Reports a replica's certificates, and carries out the Raft CA's orders. Everything here blocks.

use super::signature::Purpose;
use super::store::{CertificateStore, Slot};
use super::x509::{Certificate, issuers_of, to_pem};
use super::{PREDECESSORS_MAX, new_key};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use mux_proto::mux::v1::{
    CertificateOrder, CertificateReport, GetCertificatesResponse, InstallCertificatesRequest,
};
use mux_raft::machine::restore::TlsIssuers;
use mux_raft::network::ServerTls;
use mux_raft::text_file::read_pem;
use muxd_lightning::keys::OneTimeKey;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use rcgen::{KeyPair, PublicKeyData as _};
use std::time::Duration;
use zeroize::Zeroizing;

/// The time for which a call waits for the previous one, which hangs if a mount hangs.
const BUSY_TIMEOUT: Duration = Duration::from_secs(3);

/// The parts of a running replica that use its certificates.
pub struct Listeners {
    /// The TLS configuration of the Raft listener.
    pub raft: ServerTls,
    /// The TLS configuration of the API listener.
    pub api: ServerTls,
    /// Loads the files of [`CertificateStore::in_use`], and the credential keys, if they have changed.
    pub reload: Box<dyn Fn() + Send + Sync>,
    /// Closes the inbound Raft connections.
    pub close_raft_connections: Box<dyn Fn() + Send + Sync>,
}

/// Serves `mux.v1.CertificateService` for one replica.
pub struct CertificateInstaller {
    store: CertificateStore,
    listeners: Listeners,
    exchange: Mutex<Exchange>,
}

#[derive(Default)]
struct Exchange {
    /// The challenge of the last report, its new Raft and API keys, and its one-time key.
    open: Option<(Bytes, KeyPair, KeyPair, OneTimeKey)>,
    last_order: Bytes,
}

impl CertificateInstaller {
    /// Creates an installer without reading any file.
    #[must_use]
    pub fn new(store: CertificateStore, listeners: Listeners) -> Self {
        Self { store, listeners, exchange: Mutex::default() }
    }

    /// Returns the issuers of the certificates in use. Does not block.
    pub fn issuers(&self) -> TlsIssuers {
        issuers_of(&self.listeners.raft.certificates().0, &self.listeners.api.certificates().0)
    }

    /// Completes and signs a report that has the replica's id, the members, the nonce and the time.
    ///
    /// # Errors
    /// The Raft key cannot be read.
    pub fn report(&self, report: CertificateReport) -> anyhow::Result<GetCertificatesResponse> {
        let mut exchange = self.lock()?;
        // The loaded certificate must belong to the key file that signs the report.
        (self.listeners.reload)();
        let (raft_cert, raft_ca) = self.listeners.raft.certificates();
        let (api_cert, client_ca) = self.listeners.api.certificates();
        let [raft_cert, raft_ca, api_cert, client_ca] =
            [raft_cert, raft_ca, api_cert, client_ca].map(|pem| to_pem(&Certificate::all_in(&pem)));
        let challenge = Bytes::copy_from_slice(&rand::random::<[u8; 16]>());
        let (raft_key, api_key) = (new_key()?, new_key()?);
        let one_time_key = OneTimeKey::generate();
        let report = CertificateReport {
            raft_ca,
            raft_cert,
            api_cert,
            client_ca,
            challenge: challenge.clone(),
            new_raft_key: raft_key.subject_public_key_info().into(),
            new_api_key: api_key.subject_public_key_info().into(),
            last_order: exchange.last_order.clone(),
            one_time_key: Bytes::copy_from_slice(&one_time_key.public()),
            ..report
        };
        exchange.open = Some((challenge, raft_key, api_key, one_time_key));
        let (report, path) = (report.encode_to_vec(), self.store.in_use().raft_key);
        let unusable = || format!("cannot sign with {}", path.display());
        let key = Zeroizing::new(read_pem(&path).with_context(unusable)?);
        let signature = Purpose::Report.sign(&key, &report).with_context(unusable)?;
        Ok(GetCertificatesResponse { report: report.into(), signature: signature.into() })
    }

    /// Stores and loads the certificates of an order. After a crash, any part of them can be in effect.
    ///
    /// # Errors
    /// The order is not from the Raft CA or does not answer the last report, or a file cannot be written.
    pub fn install(&self, request: &InstallCertificatesRequest) -> anyhow::Result<()> {
        let mut exchange = self.lock()?;
        ensure!(self.is_from_ca(request), "the order is not signed by the replica's Raft CA");
        let order = CertificateOrder::decode(request.order.clone())?;
        let open = exchange.open.take_if(|open| open.0 == order.challenge);
        let (challenge, raft_key, mut api_key, one_time_key) =
            open.context("the order does not answer the replica's last report: repeat the command")?;
        if !order.credential_keys.is_empty() {
            let content =
                one_time_key.open(&order.credential_keys).context("cannot decrypt the credential keys")?;
            self.store.put_credential_keys(&content)?;
            (self.listeners.reload)();
            tracing::info!("stored the credential keys from the Raft CA");
            exchange.last_order = challenge;
            return Ok(());
        }
        if !order.api_key.is_empty() {
            let pem = one_time_key.open(&order.api_key).context("cannot decrypt the API key")?;
            api_key = KeyPair::from_pem(str::from_utf8(&pem)?)?;
        }
        if !order.raft_ca.is_empty() {
            self.store.put(Slot::RaftCa, &order.raft_ca)?;
        }
        for (slot, chain, key) in
            [(Slot::Raft, &order.raft_cert, raft_key), (Slot::Api, &order.api_cert, api_key)]
        {
            if !chain.is_empty() {
                self.store.put_chain(slot, chain, &key)?;
            }
        }
        (self.listeners.reload)();
        self.store.remove_unused();
        tracing::info!(
            closes_connections = order.close_connections,
            "installed certificates from the Raft CA"
        );
        if order.close_connections {
            (self.listeners.close_raft_connections)();
        }
        exchange.last_order = challenge;
        Ok(())
    }

    /// Returns whether a trusted CA signed the order, or a successor that it has certified.
    fn is_from_ca(&self, request: &InstallCertificatesRequest) -> bool {
        let mut signers = Certificate::all_in(&self.listeners.raft.certificates().1);
        for successor in
            Certificate::all_in(request.ca_chain.as_bytes()).into_iter().take(PREDECESSORS_MAX).rev()
        {
            if successor.is_ca && signers.iter().any(|signer| successor.is_issued_by(signer)) {
                signers.push(successor);
            }
        }
        signers.iter().any(|signer| Purpose::Order.is_signed_by(signer, &request.order, &request.signature))
    }

    fn lock(&self) -> anyhow::Result<MutexGuard<'_, Exchange>> {
        let busy = "the replica is still reading or writing its certificate files: check its disks";
        self.exchange.try_lock_for(BUSY_TIMEOUT).context(busy)
    }
}
