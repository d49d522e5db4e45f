//! The one API certificate that all replicas present, because some clients compare the whole chain with `api.pem`.

use super::{ClusterDirectory, VerifiedReport, replace_pair};
use crate::certificates::{Certificate, new_key};
use crate::init::ApiIssuer;
use crate::init::add_replica::read;
use anyhow::Context as _;
use mux_proto::mux::v1::CertificateOrder;
use muxd_lightning::keys::OneTimeKey;
use muxd_replica::atomic_file::{PUBLIC_MODE, replace_file};
use rcgen::{KeyPair, PublicKeyData as _};
use std::path::Path;
use zeroize::Zeroizing;

pub(super) struct SharedCertificate {
    pub(super) leaf: Certificate,
    chain: String,
    /// `None` if only the replicas have the key.
    key: Option<KeyPair>,
    /// Whether it also takes the place of other certificates from [`ApiIssuer::Current`].
    pub(super) replaces_current: bool,
}

impl ClusterDirectory {
    /// Returns a certificate with `hosts` and every name in use. It is a new one, or has a new key, only if it must.
    pub(super) fn shared_certificate(
        &self,
        served: &[Certificate],
        hosts: &[String],
        replaces_current: bool,
    ) -> anyhow::Result<Option<SharedCertificate>> {
        let mut own = [served, &self.stored_leaves()].concat();
        own.retain(|leaf| self.api_issuer(leaf) != ApiIssuer::Other);
        let Some(first) = own.first().filter(|_| self.api_ca.is_some()) else { return Ok(None) };
        let names: Vec<String> = own.iter().flat_map(|leaf| &leaf.hosts).chain(hosts).cloned().collect();
        let stored = self.replica_dirs.iter().filter_map(|dir| stored_pair(dir));
        let stored = stored.filter(|(leaf, _)| self.may_keep_key(leaf));
        let key = match stored.min_by_key(|(leaf, _)| !self.suits(leaf, &names)) {
            Some((_, key)) => Some(key),
            None if own.iter().all(|leaf| self.may_keep_key(leaf) && leaf.key_info == first.key_info) => None,
            None => Some(new_key()?),
        };
        let key_info = key.as_ref().map_or_else(|| first.key_info.clone(), KeyPair::subject_public_key_info);
        let chain = self.api_chain(&key_info, names, &own)?;
        let leaf = Certificate::first_in(&chain).context("the new API certificate is invalid")?;
        Ok(Some(SharedCertificate { leaf, chain, key, replaces_current }))
    }

    /// Adds the shared certificate to an order, with its key if the replica has another.
    pub(super) fn order_shared(
        &self,
        report: &VerifiedReport,
        order: &mut CertificateOrder,
    ) -> anyhow::Result<()> {
        let VerifiedReport { message, api, .. } = report;
        let shared = self.shared.as_ref().context("there is no API CA")?;
        order.api_cert.clone_from(&shared.chain);
        if api.key_info == shared.leaf.key_info {
            return Ok(());
        }
        if let Some(key) = shared.key.as_ref().filter(|_| message.accepts_api_key) {
            let sealed =
                OneTimeKey::seal(&message.one_time_key, Zeroizing::new(key.serialize_pem()).as_bytes());
            order.api_key = sealed.context("the replica's report has no one-time key")?.into();
        } else {
            // The replica cannot be given the shared key, so it gets a certificate for a key of its own.
            let key_info: &[u8] = if self.may_keep_key(api) { &api.key_info } else { &message.new_api_key };
            order.api_cert =
                self.api_chain(key_info, shared.leaf.hosts.clone(), std::slice::from_ref(api))?;
        }
        Ok(())
    }

    /// Writes the shared certificate and its key in place of the certificate in `path`.
    pub(super) fn store_shared(&self, path: &Path) -> anyhow::Result<()> {
        let SharedCertificate { chain, key, .. } = self.shared.as_ref().context("there is no API CA")?;
        match key {
            Some(key) => replace_pair(path, chain, key),
            None => replace_file(path, chain, PUBLIC_MODE),
        }
    }

    /// Returns a chain for this key and these names. It prefers one of `in_use` or from `api.pem` to a new one.
    fn api_chain(
        &self,
        key_info: &[u8],
        names: Vec<String>,
        in_use: &[Certificate],
    ) -> anyhow::Result<String> {
        let ca = self.api_ca.as_ref().context("there is no API CA")?;
        let is_usable = |leaf: &&Certificate| leaf.key_info == key_info && self.suits(leaf, &names);
        Ok(match in_use.iter().chain(&self.known).find(is_usable) {
            Some(leaf) => [leaf.pem(), ca.own.pem()].concat(),
            None => ca.api_chain(names, key_info)?,
        })
    }

    fn suits(&self, leaf: &Certificate, names: &[String]) -> bool {
        self.api_issuer(leaf) == ApiIssuer::Current && names.iter().all(|name| leaf.hosts.contains(name))
    }

    /// A key from before a replacement is never certified again, because it may have leaked.
    fn may_keep_key(&self, leaf: &Certificate) -> bool {
        match self.api_issuer(leaf) {
            ApiIssuer::Current => true,
            ApiIssuer::Former => !self.has_replaced_keys(),
            ApiIssuer::Other => false,
        }
    }
}

/// Returns the API certificate and key in a replica's directory, if they belong together.
fn stored_pair(dir: &Path) -> Option<(Certificate, KeyPair)> {
    let key = KeyPair::from_pem(&Zeroizing::new(read(&dir.join("api.key")).ok()?)).ok()?;
    let leaf = Certificate::first_in_file(&dir.join("api.pem"))?;
    (leaf.key_info == key.subject_public_key_info()).then_some((leaf, key))
}
