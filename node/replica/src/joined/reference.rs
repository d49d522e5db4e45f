//! The texts that take the place of a macaroon's path.
//!
//! The Raft log has a marker, `joined:FINGERPRINT`. A link has the pseudo-path `joined:NAME`. The name is a hash of the
//! marker, the node and its endpoints, so a marker that is copied to another endpoint refers to no macaroon.
//!
//! For a node in the configuration, both also have the fingerprint of the macaroon that is replaced, and the
//! pseudo-path ends with that macaroon's file. When the file changes, it applies again.

use mux_raft::machine::model::FrontNodeAccess;
use mux_raft::types::NodePubkey;
use muxd_common::input::encoded;
use sha2::{Digest as _, Sha256};
use std::path::{Path, PathBuf};

const PREFIX: &str = "joined:";

/// A parsed pseudo-path.
pub(super) struct Reference<'a> {
    pub(super) name: &'a str,
    /// The fingerprint and the file of the configured macaroon.
    pub(super) replaced: Option<(&'a str, &'a Path)>,
}

impl<'a> Reference<'a> {
    pub(super) fn parse(path: &'a Path) -> Option<Self> {
        let mut parts = path.to_str()?.strip_prefix(PREFIX)?.splitn(3, ':');
        Some(Self { name: parts.next()?, replaced: parts.next().zip(parts.next().map(Path::new)) })
    }
}

/// Returns the marker of a macaroon. `replaced` is the content of the node's configured macaroon file, if it has one.
pub fn marker(macaroon: &[u8], replaced: Option<&[u8]>) -> String {
    let fingerprints: Vec<_> = std::iter::once(macaroon).chain(replaced).map(fingerprint).collect();
    format!("{PREFIX}{}", fingerprints.join(":"))
}

/// Returns whether a node's macaroon came from `muxcli front-node join`.
pub fn is_joined(access: &FrontNodeAccess) -> bool {
    access.macaroon.starts_with(PREFIX)
}

/// Returns the name under which the replicas store the macaroon of a joined node.
pub fn name(node: &NodePubkey, access: &FrontNodeAccess) -> String {
    let endpoints = access.endpoints.iter().flat_map(|one| [one.address.as_bytes(), one.tls_cert.as_bytes()]);
    digest([node.0.as_slice(), access.macaroon.as_bytes()].into_iter().chain(endpoints))
}

/// Returns the pseudo-path for a joined node that is not in the configuration.
pub(crate) fn path(node: &NodePubkey, access: &FrontNodeAccess) -> Option<PathBuf> {
    is_joined(access).then(|| format!("{PREFIX}{}", name(node, access)).into())
}

/// Returns the pseudo-path for a configured node whose macaroon `file` was renewed.
pub(crate) fn renewed_path(node: &NodePubkey, access: &FrontNodeAccess, file: &Path) -> Option<PathBuf> {
    // The fingerprint must have no colon, or a marker could select the file.
    let (_, replaced) = access.macaroon.strip_prefix(PREFIX)?.rsplit_once(':')?;
    Some(format!("{PREFIX}{}:{replaced}:{}", name(node, access), file.to_str()?).into())
}

/// Returns the operator's file behind a link's macaroon path, if there is one.
pub fn file_of(path: &Path) -> Option<&Path> {
    Reference::parse(path).map_or(Some(path), |reference| reference.replaced.map(|(_, file)| file))
}

pub(super) fn fingerprint(file: &[u8]) -> String {
    digest([&*encoded::macaroon(file)])
}

fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let hash = parts.into_iter().fold(Sha256::new(), |hash, part| hash.chain_update(Sha256::digest(part)));
    hex::encode(&hash.finalize()[..16])
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::machine::model::FrontNodeEndpoint;

    const NODE: NodePubkey = NodePubkey([2; 33]);

    fn access(address: &str, tls_cert: &str, macaroon: &str) -> FrontNodeAccess {
        let endpoints = vec![FrontNodeEndpoint { address: address.into(), tls_cert: tls_cert.into() }];
        FrontNodeAccess { endpoints, macaroon: macaroon.into(), zone: String::new() }
    }

    #[test]
    fn a_copied_reference_does_not_reach_the_macaroon() {
        let marker = marker(&[2; 40], None);
        let own = path(&NODE, &access("a:1", "A", &marker)).unwrap();
        let pseudo = own.to_str().unwrap();
        for other in [access("b:1", "A", &marker), access("a:1", "B", &marker), access("b:1", "B", pseudo)] {
            assert_ne!(path(&NODE, &other).unwrap(), own);
        }
    }

    #[test]
    fn a_marker_cannot_select_a_file() {
        let (access, file) = (access("a:1", "A", "joined:1:2:/other"), Path::new("/a:b/alice.macaroon"));
        assert_eq!(file_of(&renewed_path(&NODE, &access, file).unwrap()), Some(file));
        assert_eq!(file_of(&path(&NODE, &access).unwrap()), None);
    }
}
