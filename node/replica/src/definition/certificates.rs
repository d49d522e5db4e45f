//! The content of the front nodes' certificate files, so that merging needs no I/O.

use crate::joined::reference::digest;
use mux_raft::machine::model::{FrontNodeAccess, FrontNodeEndpoint};
use muxd_front_node::{CertificateSource, EndpointConfig, FrontNodeConfig};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use x509_parser::parse_x509_certificate;

/// The DER encodings of the certificates in one file.
type Chain = Vec<Vec<u8>>;

#[derive(Debug, Default)]
pub(super) struct CertificateFiles(BTreeMap<PathBuf, Chain>);

impl CertificateFiles {
    /// Reads the files that are readable and have a certificate.
    pub(super) fn read(fronts: &[FrontNodeConfig]) -> Self {
        let read = |endpoint: &EndpointConfig| {
            let CertificateSource::File(path) = &endpoint.tls_cert else { return None };
            let chain = parse(&endpoint.tls_cert.read().ok()?);
            (!chain.is_empty()).then(|| (path.clone(), chain))
        };
        Self(fronts.iter().flat_map(|front| &front.endpoints).filter_map(read).collect())
    }

    pub(super) fn update(&mut self, newer: Self) {
        self.0.extend(newer.0);
    }

    /// Identifies the certificates that a node's endpoints trust, whatever their addresses, order and source.
    pub(super) fn fingerprint(&self, front: &FrontNodeConfig) -> String {
        let all: BTreeSet<Vec<u8>> = self.chains(front).into_iter().flatten().collect();
        digest(all.iter().map(Vec::as_slice))
    }

    /// Returns the fingerprint of the configured certificates if a join must replace them. It does not replace a file
    /// with only CAs, one of which issued its certificate, nor more certificates than it brings, which would lock out
    /// standby instances.
    pub(super) fn replaced_by(&self, front: &FrontNodeConfig, access: &FrontNodeAccess) -> Option<String> {
        let chains = self.chains(front);
        let is_trusted = |endpoint: &FrontNodeEndpoint| {
            let joined = parse(endpoint.tls_cert.as_bytes());
            chains.iter().any(|own| covers(own, &joined))
        };
        let must_replace = !access.endpoints.iter().all(is_trusted) && chains.len() <= access.endpoints.len();
        must_replace.then(|| self.fingerprint(front))
    }

    fn chains(&self, front: &FrontNodeConfig) -> BTreeSet<Chain> {
        let chain = |endpoint: &EndpointConfig| match &endpoint.tls_cert {
            CertificateSource::File(path) => self.0.get(path).cloned().unwrap_or_default(),
            CertificateSource::Log(pem) => parse(pem.as_bytes()),
        };
        front.endpoints.iter().map(chain).collect()
    }
}

fn parse(pem: &[u8]) -> Chain {
    CertificateDer::pem_slice_iter(pem).map_while(Result::ok).map(|der| der.to_vec()).collect()
}

/// Returns whether a configured file makes the joined one unnecessary. A chain admits only some renewals, so it does not.
fn covers(own: &[Vec<u8>], joined: &[Vec<u8>]) -> bool {
    let has_only_cas = own.iter().all(|der| parse_x509_certificate(der).is_ok_and(|(_, own)| own.is_ca()));
    joined.first().is_some_and(|leaf| own.contains(leaf))
        || (has_only_cas && own.iter().any(|ca| joined.iter().any(|issued| has_issued(ca, issued))))
}

/// Compares only the names, because the TLS handshake verifies the signature. LND's own certificates all have one name.
fn has_issued(authority: &[u8], leaf: &[u8]) -> bool {
    let (Ok((_, authority)), Ok((_, leaf))) =
        (parse_x509_certificate(authority), parse_x509_certificate(leaf))
    else {
        return false;
    };
    let issuer = leaf.issuer().as_raw();
    issuer != leaf.subject().as_raw() && issuer == authority.subject().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    #[test]
    fn a_join_replaces_a_configured_chain_but_not_the_root_of_its_own_chain() {
        let key = || KeyPair::generate().unwrap();
        let named = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = if name == "lnd" { IsCa::NoCa } else { IsCa::Ca(BasicConstraints::Unconstrained) };
            params
        };
        let issue = |name: &str, by: &str| {
            named(name).signed_by(&key(), &Issuer::new(named(by), key())).unwrap().der().to_vec()
        };
        let chain = || [issue("lnd", "intermediate"), issue("intermediate", "root"), issue("root", "root")];
        let (old, new) = (chain(), chain());
        assert!(covers(&old, &old) && covers(&old[2..], &new));
        assert!(!covers(&old, &new));
    }
}
