//! The texts that take the place of a macaroon's path.
//!
//! The Raft log has a marker, `joined:FINGERPRINT`. A link has the pseudo-path `joined:NAME`. The name is a hash of the
//! marker, the node and its endpoints, so a marker that is copied to another endpoint refers to no macaroon.
//!
//! For a node in the configuration, both also have the fingerprint of the macaroon that is replaced, and the
//! pseudo-path ends with that macaroon's file. When the file changes, it applies again.
//!
//! `joined:NAME:=FINGERPRINT:FILE` names a local file that has the same macaroon. `added:FILE` is a file that an
//! administrator chose, which is checked before it is sent.

use mux_raft::machine::model::FrontNodeAccess;
use mux_raft::types::NodePubkey;
use muxd_common::input::{credential, encoded};
use sha2::{Digest as _, Sha256};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

const PREFIX: &str = "joined:";
const ADDED: &str = "added:";

/// A parsed pseudo-path.
pub(super) struct Reference<'a> {
    pub(super) name: &'a str,
    /// The fingerprint and the file of the configured macaroon.
    pub(super) replaced: Option<(&'a str, &'a Path)>,
    /// The macaroon's fingerprint, and a file that had the macaroon when the configuration was loaded.
    pub(super) copy: Option<(&'a str, &'a Path)>,
}

impl<'a> Reference<'a> {
    pub(super) fn parse(path: &'a Path) -> Option<Self> {
        let mut parts = path.to_str()?.strip_prefix(PREFIX)?.splitn(3, ':');
        let (name, file) = (parts.next()?, parts.next().zip(parts.next().map(Path::new)));
        let copy = file.and_then(|(fingerprint, file)| Some((fingerprint.strip_prefix('=')?, file)));
        Some(Self { name, replaced: file.filter(|_| copy.is_none()), copy })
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

/// Returns the name of a paying macaroon. It hashes an odd number of parts, so it is never that of a link's macaroon.
pub fn paying_name(node: &NodePubkey, marker: &str) -> String {
    digest([b"paying".as_slice(), node.0.as_slice(), marker.as_bytes()])
}

/// Returns whether a join brought the macaroon that was already configured. Its file then stays in use.
pub fn is_unchanged(marker: &str) -> bool {
    let fingerprints = marker.strip_prefix(PREFIX).and_then(|rest| rest.split_once(':'));
    fingerprints.is_some_and(|(joined, replaced)| joined == replaced)
}

/// Returns the fingerprint of the configured macaroon that a join replaced.
pub(crate) fn replaced_by(marker: &str) -> Option<&str> {
    // The fingerprint must have no colon, or a marker could select the file.
    Some(marker.strip_prefix(PREFIX)?.rsplit_once(':')?.1)
}

/// Returns the macaroon's path or pseudo-path for a node that is not in the configuration.
pub(crate) fn path(node: &NodePubkey, access: &FrontNodeAccess, dir: &Path) -> PathBuf {
    if is_joined(access) {
        return stored_path(&name(node, access));
    }
    // An administrator chose the endpoints, so drop a key such as `#macaroon`. A link never sends a whole join file.
    // The API refuses such a path, but an entry that version 0.7.0 wrote can have one.
    credential::split(&dir.join(&access.macaroon)).0.to_owned()
}

/// Returns the pseudo-path of a stored macaroon.
pub(crate) fn stored_path(name: &str) -> PathBuf {
    format!("{PREFIX}{name}").into()
}

/// Returns the pseudo-path of a stored macaroon that renews the configured `file`.
pub(crate) fn renewed_path(name: &str, marker: &str, file: &Path) -> Option<PathBuf> {
    let replaced =
        replaced_by(marker).filter(|replaced| !is_unchanged(marker) && !replaced.starts_with('='))?;
    Some(format!("{PREFIX}{name}:{replaced}:{}", file.to_str()?).into())
}

/// Returns the pseudo-path of a stored macaroon that `file` also has. `marker` is that of the file's macaroon.
pub(crate) fn copied_path(name: &str, marker: &str, file: &Path) -> Option<PathBuf> {
    Some(format!("{PREFIX}{name}:={}:{}", marker.strip_prefix(PREFIX)?, file.to_str()?).into())
}

/// Returns the pseudo-path of a file that an administrator chose.
pub fn added_path(file: &Path) -> PathBuf {
    let mut path = OsString::from(ADDED);
    path.push(file);
    path.into()
}

/// Returns the file of an [`added_path`].
pub fn added_file(path: &Path) -> Option<&Path> {
    path.as_os_str().as_bytes().strip_prefix(ADDED.as_bytes()).map(|file| Path::new(OsStr::from_bytes(file)))
}

/// Returns the operator's file behind a link's macaroon path, if there is one.
pub fn file_of(path: &Path) -> Option<&Path> {
    let path = added_file(path).unwrap_or(path);
    Reference::parse(path).map_or(Some(path), |reference| reference.replaced.map(|(_, file)| file))
}

/// Returns whether only the store can have a macaroon, so that it is lost with the replicas.
pub fn needs_join(path: &Path) -> bool {
    Reference::parse(path).is_some_and(|reference| reference.replaced.or(reference.copy).is_none())
}

/// Returns whether a path refers to the store.
pub(crate) fn is_stored(path: &Path) -> bool {
    Reference::parse(path).is_some()
}

pub(super) fn fingerprint(file: &[u8]) -> String {
    digest([&*encoded::macaroon(file)])
}

pub(crate) fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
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
    fn a_reference_copied_to_another_address_or_certificate_does_not_select_the_macaroon() {
        let marker = marker(&[2; 40], None);
        let own = path(&NODE, &access("a:1", "A", &marker), Path::new(""));
        let pseudo = own.to_str().unwrap();
        for other in [access("b:1", "A", &marker), access("a:1", "B", &marker), access("b:1", "B", pseudo)] {
            assert_ne!(path(&NODE, &other, Path::new("")), own);
        }
    }

    #[test]
    fn a_joined_macaroon_marker_cannot_select_a_local_file() {
        let (access, file) = (access("a:1", "A", "joined:1:2:/other"), Path::new("/a:b/alice.macaroon"));
        assert_eq!(file_of(&renewed_path("name", &access.macaroon, file).unwrap()), Some(file));
        assert_eq!(file_of(&path(&NODE, &access, Path::new(""))), None);
    }

    #[test]
    fn a_raft_log_entry_cannot_select_a_macaroon_in_a_join_file() {
        let (dir, secret) = (tempfile::tempdir().unwrap(), hex::encode([2_u8; 40]));
        let text = format!("macaroon = {secret:?}\npaying_macaroon = {secret:?}\n");
        std::fs::write(dir.path().join("a.join"), text).unwrap();
        std::fs::write(dir.path().join("a.macaroon"), secret).unwrap();
        for given in ["a.macaroon", "a.join#macaroon", "./a.join#paying_macaroon", "a.join#macaroon#x"] {
            let file = credential::read(&path(&NODE, &access("b:1", "B", given), dir.path()));
            let is_sent = file.is_ok_and(|file| encoded::is_of_lnd(&encoded::macaroon(&file)));
            assert_eq!(is_sent, given == "a.macaroon", "{given}");
        }
    }

    #[test]
    fn joining_with_the_configured_macaroon_does_not_change_the_links_macaroon_path() {
        let configured = hex::encode([2_u8; 40]);
        for (length, is_renewed) in [(40, false), (41, true)] {
            let marker = marker(&vec![2; length], Some(configured.as_bytes()));
            assert_eq!(renewed_path("name", &marker, Path::new("a.join#macaroon")).is_some(), is_renewed);
        }
    }
}
