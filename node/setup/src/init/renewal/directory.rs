//! The cluster directory during a renewal: what its CAs sign, and how its files change.
//!
//! A CA signs only the names that the operator gives, and those of a certificate that the directory already trusts. It signs
//! them only for the key of that certificate, a key from this directory, or a new key that the replica has named in a report
//! with the signature of its Raft key.

mod shared_certificate;

use super::{ApiIssuer, RenewalMode};
use crate::certificates::signature::Purpose;
use crate::certificates::{API_CA_PREFIX, Certificate, new_key, to_pem};
use crate::init::add_replica::read;
use crate::init::pki::{API_CA_CERT, API_CA_KEY, CertificateAuthority};
use anyhow::{Context as _, ensure};
use mux_proto::mux::v1::{
    CertificateOrder, CertificateReport, GetCertificatesRequest, GetCertificatesResponse,
    InstallCertificatesRequest,
};
use mux_raft::clock::{Clock as _, SystemClock};
use mux_raft::replica::TlsPaths;
use mux_raft::types::ReplicaId;
use muxd_lightning::keys::OneTimeKey;
use muxd_replica::atomic_file::{PUBLIC_MODE, SECRET_MODE, replace_file};
use muxd_replica::credentials::KEY_FILE;
use prost::Message as _;
use rcgen::{KeyPair, PublicKeyData as _};
use sha2::{Digest as _, Sha256};
use shared_certificate::SharedCertificate;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The largest difference between this machine's clock and a replica's. A certificate is backdated by twice as much.
const SKEW_MAX_MS: u64 = 12 * 3_600_000;

/// A report that a member has signed.
pub(super) struct VerifiedReport {
    pub(super) message: CertificateReport,
    pub(super) raft: Certificate,
    pub(super) api: Certificate,
}

/// What an order makes a replica do.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Install new certificates. With `switches_api`, also in place of one from [`ApiIssuer::Former`].
    Renew { switches_api: bool },
    /// Trust only the current Raft CA, and close the connections.
    RetireOldCa,
    /// Store the directory's credential keys.
    StoreCredentialKeys,
}

pub(super) struct ClusterDirectory {
    pub(super) path: PathBuf,
    replica_dirs: Vec<PathBuf>,
    raft_ca: CertificateAuthority,
    api_ca: Option<CertificateAuthority>,
    /// What clients may have been given so far: `api.pem` and the API certificates in the replicas' directories.
    known: Vec<Certificate>,
    /// The certificates that `api.pem` had before this renewal.
    given: Vec<Certificate>,
    /// The API certificate that this renewal installs wherever one is due.
    shared: Option<SharedCertificate>,
    lock: File,
}

impl Drop for ClusterDirectory {
    /// Closing the file would not release the lock while another thread is starting a child process.
    fn drop(&mut self) {
        let _ = self.lock.unlock();
    }
}

impl ClusterDirectory {
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let raft_ca = read(&path.join("ca.key"))
            .and_then(|key| CertificateAuthority::load(&read(&path.join("ca.pem"))?, &key))
            .context("--dir must be the cluster directory from `muxd init`, with ca.pem and ca.key")?;
        let lock = File::open(path)?;
        let is_locked = matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
        ensure!(!is_locked, "another renewal is using {}: wait until it has ended", path.display());
        let api_key = Some(path.join(API_CA_KEY)).filter(|key| key.exists());
        ensure!(
            api_key.is_some() || !path.join(API_CA_CERT).exists(),
            "there is no {API_CA_KEY} in {}: put it back. If it is lost, delete {API_CA_CERT} and repeat the command, \
             which creates a new CA that every client must be given",
            path.display()
        );
        let api_ca = api_key.map(|key| CertificateAuthority::load("", &read(&key)?)).transpose();
        let api_ca = api_ca.with_context(|| format!("cannot use {API_CA_KEY}"))?;
        let entries = std::fs::read_dir(path)?.flatten();
        let replicas = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("replica-"));
        let mut replica_dirs: Vec<PathBuf> = replicas.map(|entry| entry.path()).collect();
        replica_dirs.sort();
        let given = Certificate::all_in_file(&path.join("api.pem"));
        let mut known = given.clone();
        let stored = replica_dirs.iter().flat_map(|dir| Certificate::all_in_file(&dir.join("api.pem")));
        known.extend(stored.filter(is_own).chain(api_ca.as_ref().map(|ca| ca.own.clone())));
        Ok(Self { path: path.to_owned(), replica_dirs, raft_ca, api_ca, known, given, shared: None, lock })
    }

    /// Returns whether `ca.pem` still lists a Raft CA that was replaced.
    pub(super) fn is_replacing(&self) -> bool {
        self.has_old_raft_ca(self.raft_ca.cert_pem())
    }

    pub(super) fn has_old_raft_ca(&self, pem: &str) -> bool {
        Certificate::all_in(pem.as_bytes()).iter().any(|ca| self.raft_ca.succeeds(ca))
    }

    /// Returns the common names of the replaced Raft CAs that the current one is linked to, newest first.
    pub(super) fn old_raft_ca_names(&self) -> Vec<&str> {
        self.raft_ca.chain.iter().map(|cross| cross.issuer_name.as_str()).collect()
    }

    /// Returns the SHA-256 fingerprint of the API CA, which is the last certificate of the API's chain.
    pub(super) fn api_ca_fingerprint(&self) -> String {
        self.api_ca.as_ref().map(|ca| hex::encode(Sha256::digest(ca.own.der()))).unwrap_or_default()
    }

    pub(super) fn has_replaced_keys_within(&self, days: u32) -> bool {
        self.raft_ca.is_successor_within(days)
    }

    /// Returns whether `api.pem` has an earlier certificate, which stays until every member has reported its successor.
    pub(super) fn trusts_former_api_key(&self) -> bool {
        let Some(ca) = &self.api_ca else { return false };
        self.given.iter().any(|given| is_own(given) && !given.is_issued_by(&ca.own))
    }

    pub(super) fn has_expiring_ca(&self) -> bool {
        self.api_ca.iter().chain([&self.raft_ca]).any(CertificateAuthority::expires_soon)
    }

    pub(super) fn api_issuer(&self, leaf: &Certificate) -> ApiIssuer {
        let vouches = |known: &Certificate| (known == leaf || known.is_api_ca()) && leaf.is_issued_by(known);
        let is_current = |ca: &Certificate| leaf.is_issued_by(ca) && leaf.expires_at_ms >= ca.expires_at_ms;
        if self.api_ca.as_ref().is_some_and(|ca| is_current(&ca.own)) {
            ApiIssuer::Current
        } else if !leaf.is_ca && self.known.iter().any(vouches) {
            ApiIssuer::Former
        } else {
            ApiIssuer::Other
        }
    }

    pub(super) fn has_issuer(&self, leaves: &[Certificate], issuer: ApiIssuer) -> bool {
        leaves.iter().any(|leaf| self.api_issuer(leaf) == issuer)
    }

    /// Returns whether `api.pem` had this certificate before the renewal.
    pub(super) fn was_given(&self, certificate: &Certificate) -> bool {
        self.given.contains(certificate)
    }

    /// Returns whether the keys were ever replaced.
    pub(super) fn has_replaced_keys(&self) -> bool {
        !self.raft_ca.chain.is_empty()
    }

    /// Returns whether to replace an API certificate now. The clients that have the CA need not wait for an expired one.
    fn is_due(&self, leaf: &Certificate, switches_api: bool) -> bool {
        let Some((ca, shared)) = self.api_ca.as_ref().zip(self.shared.as_ref()) else { return false };
        let is_expired = leaf.expires_at_ms <= SystemClock::new().wall_ms();
        match self.api_issuer(leaf) {
            ApiIssuer::Current => shared.replaces_current && *leaf != shared.leaf,
            ApiIssuer::Former => switches_api || (is_expired && leaf.is_issued_by(&ca.own)),
            ApiIssuer::Other => false,
        }
    }

    /// Checks that a response is from the member that was asked, and for this request. An expired certificate is accepted.
    pub(super) fn verify(
        &self,
        request: &GetCertificatesRequest,
        response: &GetCertificatesResponse,
    ) -> anyhow::Result<VerifiedReport> {
        let message = CertificateReport::decode(response.report.clone())?;
        let leaves = Certificate::first_in(&message.raft_cert).zip(Certificate::first_in(&message.api_cert));
        let (raft, api) = leaves.context("the replica's report has no certificates")?;
        let is_issuer = |ca: &Certificate| {
            (*ca == self.raft_ca.own || self.raft_ca.succeeds(ca)) && raft.is_issued_by(ca)
        };
        ensure!(
            self.raft_ca.listed().iter().any(is_issuer),
            "the replica's Raft certificate is not from the CA in {}",
            self.path.display()
        );
        let id = message.replica_id;
        let slot = message.members.get(&id).with_context(|| format!("replica {id} is not a member"))?;
        ensure!(
            Purpose::Report.is_signed_by(&raft, &response.report, &response.signature)
                && message.nonce == request.nonce
                && [0, id].contains(&request.replica_id)
                && raft.hosts.contains(&format!("replica-{slot}.{}", TlsPaths::DEFAULT_DOMAIN)),
            "the response is not signed by the replica that was asked"
        );
        ensure!(
            message.now_ms.abs_diff(SystemClock::new().wall_ms()) <= SKEW_MAX_MS,
            "the clocks of this machine and the replica differ by more than 12 hours: correct the wrong one"
        );
        Ok(VerifiedReport { message, raft, api })
    }

    /// Also replaces an API CA that no replica uses yet, because its key was next to that of the Raft CA.
    pub(super) fn replace_cas(&mut self) -> anyhow::Result<()> {
        // The Raft CA comes last, because it marks the replacement as begun.
        if self.api_ca.is_some() {
            self.create_api_ca()?;
        }
        let next = self.raft_ca.successor()?;
        // Until the key is replaced, the new certificate is only one more entry in this file.
        replace_file(&self.path.join("ca.pem"), next.cert_pem(), PUBLIC_MODE)?;
        replace_file(&self.path.join("ca.key"), next.key_pem(), SECRET_MODE)?;
        self.raft_ca = next;
        Ok(())
    }

    /// Chooses the shared certificate, and creates the API CA of a cluster that has self-signed ones. Their successor goes
    /// into `api.pem`, so that clients which compare certificates accept it when the replicas change.
    pub(super) fn prepare_api(
        &mut self,
        mode: RenewalMode,
        hosts: &[String],
        served: &[Certificate],
    ) -> anyhow::Result<()> {
        let switches_api = mode == RenewalMode::ClientsUpdated;
        let awaits_clients = self.has_issuer(served, ApiIssuer::Former);
        let has_bundle = self.api_ca.as_ref().is_some_and(|ca| self.was_given(&ca.own));
        ensure!(
            !switches_api || has_bundle || !awaits_clients,
            "the clients cannot trust the API CA yet, because it is not in api.pem: run the command without \
             --clients-updated first"
        );
        ensure!(
            hosts.is_empty() || switches_api || !awaits_clients,
            "--host needs a certificate from the current API CA, so nothing was changed: run the command without it, give \
             api.pem to every client, and then pass --host together with --clients-updated"
        );
        ensure!(
            hosts.is_empty() || awaits_clients || self.has_issuer(served, ApiIssuer::Current),
            "the API's certificate is not from {}, so nothing was changed: its issuer must add the name",
            self.path.display()
        );
        if self.api_ca.is_none() && awaits_clients {
            self.create_api_ca()?;
        }
        self.shared = self.shared_certificate(served, hosts, switches_api || !hosts.is_empty())?;
        let successor = self.shared.as_ref().map(|shared| shared.leaf.clone());
        let has_old_key = |next: &Certificate| served.iter().any(|old| old.key_info == next.key_info);
        self.known.extend(successor.filter(|next| awaits_clients && has_old_key(next)));
        Ok(())
    }

    /// Returns the API certificates in the replicas' directories.
    fn stored_leaves(&self) -> Vec<Certificate> {
        self.replica_dirs.iter().filter_map(|dir| Certificate::first_in_file(&dir.join("api.pem"))).collect()
    }

    fn create_api_ca(&mut self) -> anyhow::Result<()> {
        let next = CertificateAuthority::for_api()?;
        replace_file(&self.path.join(API_CA_KEY), next.key_pem(), SECRET_MODE)?;
        self.api_ca = Some(next);
        Ok(())
    }

    pub(super) fn order(&self, report: &VerifiedReport, step: Step) -> anyhow::Result<CertificateOrder> {
        let VerifiedReport { message, raft, api } = report;
        let own = &self.raft_ca.own;
        let mut order = CertificateOrder { challenge: message.challenge.clone(), ..Default::default() };
        if matches!(step, Step::StoreCredentialKeys) {
            ensure!(raft.is_issued_by(own), "the replica has a certificate from the old Raft CA");
            let content = Zeroizing::new(read(&self.path.join(KEY_FILE))?);
            let sealed = OneTimeKey::seal(&message.one_time_key, content.as_bytes());
            let sealed = sealed.context("the replica's report has no one-time key")?;
            return Ok(CertificateOrder { credential_keys: sealed.into(), ..order });
        }
        let Step::Renew { switches_api } = step else {
            ensure!(raft.is_issued_by(own), "the replica has returned to a certificate from the old Raft CA");
            return Ok(CertificateOrder { raft_ca: own.pem(), close_connections: true, ..order });
        };
        if self.is_replacing() && !Certificate::all_in(message.raft_ca.as_bytes()).contains(own) {
            order.raft_ca = format!("{}{}", message.raft_ca, own.pem());
        }
        let key: &[u8] = if raft.is_issued_by(own) { &raft.key_info } else { &message.new_raft_key };
        order.raft_cert = self.raft_ca.renew(raft, key)?;
        if self.is_due(api, switches_api) {
            self.order_shared(report, &mut order)?;
        }
        Ok(order)
    }

    pub(super) fn sign(
        &self,
        id: ReplicaId,
        order: &CertificateOrder,
    ) -> anyhow::Result<InstallCertificatesRequest> {
        let order = order.encode_to_vec();
        let signature = Purpose::Order.sign(self.raft_ca.key_pem().as_bytes(), &order)?;
        Ok(InstallCertificatesRequest {
            replica_id: id,
            order: order.into(),
            signature: signature.into(),
            ca_chain: to_pem(&self.raft_ca.chain),
        })
    }

    /// Renews the certificates in the replicas' directories. A replica that runs from one of them then uses these.
    pub(super) fn renew_files(&self, switches_api: bool) -> anyhow::Result<()> {
        for dir in &self.replica_dirs {
            let (raft, api) = (dir.join("raft.pem"), dir.join("api.pem"));
            if let Some(old) = Certificate::first_in_file(&raft) {
                if old.is_issued_by(&self.raft_ca.own) {
                    replace_file(&raft, &self.raft_ca.renew(&old, &old.key_info)?, PUBLIC_MODE)?;
                } else if self.is_replacing() {
                    let key = new_key()?;
                    replace_pair(&raft, &self.raft_ca.renew(&old, &key.subject_public_key_info())?, &key)?;
                }
            }
            if Certificate::first_in_file(&api).is_some_and(|old| self.is_due(&old, switches_api)) {
                self.store_shared(&api)?;
            }
        }
        Ok(())
    }

    /// Writes `api.pem`. Besides the CA it has the certificates in use, for clients that accept only those. The earlier
    /// ones stay until `is_settled` says that no member can still present them.
    pub(super) fn save_client_bundle(&self, served: &[Certificate], is_settled: bool) -> anyhow::Result<()> {
        let Some(ca) = &self.api_ca else { return Ok(()) };
        let earlier = self.known.iter().filter(|known| !is_settled || !is_own(known)).cloned();
        let in_use =
            served.iter().cloned().chain(self.stored_leaves()).filter(|leaf| leaf.is_issued_by(&ca.own));
        let mut bundle = Vec::new();
        for certificate in earlier.chain([ca.own.clone()]).chain(in_use) {
            if !bundle.contains(&certificate) {
                bundle.push(certificate);
            }
        }
        replace_file(&self.path.join(API_CA_CERT), ca.cert_pem(), PUBLIC_MODE)?;
        replace_file(&self.path.join("api.pem"), &to_pem(&bundle), PUBLIC_MODE)
    }

    /// Removes the old Raft CA from each `ca.pem`. The directory's own comes last, because it marks the replacement.
    pub(super) fn retire_old_ca(&self) -> anyhow::Result<()> {
        let files = self.replica_dirs.iter().chain([&self.path]).map(|dir| dir.join("ca.pem"));
        for file in files.filter(|file| file.exists()) {
            replace_file(&file, &self.raft_ca.own.pem(), PUBLIC_MODE)?;
        }
        Ok(())
    }
}

/// Returns whether this program can have created a certificate for the API.
fn is_own(certificate: &Certificate) -> bool {
    certificate.issuer_name.starts_with(API_CA_PREFIX)
        || (!certificate.is_ca && certificate.is_issued_by(certificate))
}

/// Writes the key first. A replica that has carried out its order ignores both files until the certificate changes.
fn replace_pair(cert: &Path, chain: &str, key: &KeyPair) -> anyhow::Result<()> {
    replace_file(&cert.with_extension("key"), &Zeroizing::new(key.serialize_pem()), SECRET_MODE)?;
    replace_file(cert, chain, PUBLIC_MODE)
}
