//! Keeps macaroons away from the endpoints that they are not for.
//!
//! An administrator chooses both the address of a new front node and the file that the replica sends to it. Without
//! this guard, an admin credential could obtain any macaroon that the replica can read.

use crate::credentials::Keyring;
use crate::definition::LocalDefinition;
use crate::joined::reference;
use crate::macaroon::{Bakery, Permission, permissions_of};
use muxd_common::input::encoded;
use muxd_front_node::permissions::{LINK, TAKE_OVER};
use muxd_front_node::{EndpointConfig, LndListener, LndNet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The file by which a directory of `muxd setup` is recognized.
const SETUP_RECORD: &str = "setup.toml";

/// A transport that refuses to read a paying macaroon or one of this cluster. From a path that an administrator chose, it
/// reads only a macaroon that can do no more than a link. Its refusals have the kind [`Self::REFUSED`].
#[derive(Debug)]
pub struct GuardedNet {
    net: Arc<dyn LndNet>,
    /// The macaroon files of the configured nodes.
    paying: Vec<PathBuf>,
    links: Vec<PathBuf>,
    bakery: Bakery,
    keyring: Option<Arc<Keyring>>,
}

impl GuardedNet {
    /// The kind of error with which a macaroon is refused.
    pub const REFUSED: ErrorKind = ErrorKind::InvalidInput;

    /// Guards `net`. `bakery` is the cluster's own.
    pub fn new(net: Arc<dyn LndNet>, local: &LocalDefinition, bakery: Bakery) -> Self {
        let links = local.fronts.iter().map(|front| front.macaroon.clone()).collect();
        Self { net, paying: local.paying.values().cloned().collect(), links, bakery, keyring: None }
    }

    /// Also guards the cluster's macaroons from rotated credential keys.
    #[must_use]
    pub fn with_keyring(self, keyring: Option<Arc<Keyring>>) -> Self {
        Self { keyring, ..self }
    }

    fn is_of_cluster(&self, macaroon: &[u8]) -> bool {
        let mut rotated = self.keyring.iter().flat_map(|keyring| keyring.stored_keys());
        self.bakery.has_issued(macaroon) || rotated.any(|keys| Bakery::new(&keys).has_issued(macaroon))
    }

    async fn read_all(&self, files: &[PathBuf]) -> Vec<Zeroizing<Vec<u8>>> {
        let mut macaroons = Vec::new();
        for file in files {
            macaroons.extend(self.net.macaroon(file).await.ok().map(Zeroizing::new));
        }
        macaroons
    }

    async fn read_for_link(&self, file: &Path) -> io::Result<Vec<u8>> {
        // Compare the contents, because a file has many paths. Read them twice, because they may be rotated meanwhile.
        let before = self.read_all(&self.paying).await;
        let content = self.net.macaroon(file).await?;
        let after = self.read_all(&self.paying).await;
        let macaroon = encoded::macaroon(&content);
        if before.iter().chain(&after).any(|paying| encoded::macaroon(paying) == macaroon)
            || is_only_for_payments(&macaroon)
        {
            return Err(refusal("this macaroon can spend money: give the link a macaroon of its own"));
        }
        if self.is_of_cluster(&macaroon) {
            return Err(refusal("this is a macaroon of the cluster: give the link one of the front node"));
        }
        Ok(content)
    }

    async fn read_added(&self, file: &Path) -> io::Result<Vec<u8>> {
        if reference::is_stored(file) {
            return Err(refusal("this is not the path of a file"));
        }
        let (dir, content) = (file.parent().unwrap_or(file), self.read_for_link(file).await?);
        let others = self.read_all(&self.links).await;
        // The credentials for Core Lightning are in a subdirectory.
        let records = [dir.join(SETUP_RECORD), dir.join("..").join(SETUP_RECORD)];
        let is_of_setup = !self.read_all(&records).await.is_empty();
        let macaroon = encoded::macaroon(&content);
        if others.iter().any(|other| encoded::macaroon(other) == macaroon) {
            return Err(refusal("this macaroon belongs to a front node in muxd.toml"));
        }
        if is_of_setup {
            return Err(refusal("this file is in a directory of `muxd setup`: use `muxcli front-node join`"));
        }
        if exceeds_link(&macaroon) {
            return Err(refusal(
                "this macaroon was not baked for a link, and permits more than a link needs: use `muxcli front-node join`, \
                 or run `muxcli front-node add` with --config on this replica's host",
            ));
        }
        Ok(content)
    }
}

#[async_trait::async_trait]
impl LndNet for GuardedNet {
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener> {
        self.net.listener(endpoint)
    }

    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>> {
        match reference::added_file(file) {
            Some(file) => self.read_added(file).await,
            None => self.read_for_link(file).await,
        }
    }
}

fn refusal(why: &str) -> io::Error {
    io::Error::new(GuardedNet::REFUSED, why)
}

/// Returns whether a macaroon has a permission that no link needs, as LND's own macaroons do.
fn exceeds_link(macaroon: &[u8]) -> bool {
    let methods = [LINK.methods, TAKE_OVER.methods].concat();
    let is_needed = |one: &Permission| one.entity == "uri" && methods.contains(&one.action.as_str());
    !permissions_of(macaroon).iter().all(is_needed)
}

/// Returns whether an LND macaroon permits sending or tracking payments and is useless for a link. This also covers a
/// paying macaroon that is not in this process's configuration, such as one that is about to be used or was rotated.
fn is_only_for_payments(macaroon: &[u8]) -> bool {
    let permissions = permissions_of(macaroon);
    let permits =
        |method| permissions.contains(&Permission::of("uri", &format!("/routerrpc.Router/{method}")));
    (permits("SendPaymentV2") || permits("TrackPaymentV2"))
        && !permits("HtlcInterceptor")
        && !permissions.contains(&Permission::of("offchain", "write"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::macaroon::Standard;
    use muxd_front_node::TlsNet;
    use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
    use std::fs;

    fn bakery(seed: u8) -> Bakery {
        Bakery::new(&ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32])))
    }

    fn of_lnd(nonce: u8) -> Vec<u8> {
        bakery(2).bake_spending(1, &[nonce; 16]).to_bytes().to_vec()
    }

    fn with(methods: &[&str]) -> Vec<u8> {
        let uris = methods.iter().map(|method| format!("uri:/routerrpc.Router/{method}").parse().unwrap());
        bakery(2).bake(1, &uris.collect::<Vec<_>>(), &[0; 16]).to_bytes().to_vec()
    }

    fn guarded(dir: &Path) -> GuardedNet {
        let (paying, links) = (vec![dir.join("paying")], vec![dir.join("alice")]);
        GuardedNet { net: Arc::new(TlsNet), paying, links, bakery: bakery(1), keyring: None }
    }

    #[tokio::test]
    async fn a_link_refuses_to_load_a_spending_macaroon_or_one_of_the_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let net = guarded(dir.path());
        for (name, content, is_readable) in [
            ("paying", of_lnd(1), false),
            ("hexadecimal copy", hex::encode(of_lnd(1)).into_bytes(), false),
            ("spending", bakery(1).bake_spending(5, &[0; 16]).to_bytes().to_vec(), false),
            ("budget admin", bakery(1).bake_budget_admin(6, &[0; 16]).to_bytes().to_vec(), false),
            ("admin", bakery(1).bake_standard(Standard::Admin, &[0; 16]).to_bytes().to_vec(), false),
            ("link", of_lnd(2), true),
            ("not configured yet", with(&["SendPaymentV2"]), false),
            ("for the proxy's cap", with(&["TrackPaymentV2"]), false),
            ("a link's, with more permissions", with(&["SendPaymentV2", "HtlcInterceptor"]), true),
        ] {
            fs::write(dir.path().join(name), content).unwrap();
            assert_eq!(net.macaroon(&dir.path().join(name)).await.is_ok(), is_readable, "{name}");
        }
    }

    #[test]
    fn a_link_may_have_the_permissions_for_a_take_over() {
        let methods = LINK.methods.iter().chain(TAKE_OVER.methods);
        let uris: Vec<_> = methods.map(|method| Permission::of("uri", method)).collect();
        let macaroon = bakery(2).bake(1, &uris, &[0; 16]).to_bytes().to_vec();
        assert!(!exceeds_link(&macaroon) && !is_only_for_payments(&macaroon));
    }

    #[tokio::test]
    async fn an_administrator_can_name_only_a_macaroon_that_was_baked_for_a_link() {
        let root = tempfile::tempdir().unwrap();
        for dir in ["mux", "lnd", "proxy"] {
            fs::create_dir(root.path().join(dir)).unwrap();
        }
        fs::write(root.path().join("proxy").join(SETUP_RECORD), "").unwrap();
        let (net, refused) = (guarded(&root.path().join("mux")), Some(GuardedNet::REFUSED));
        for (name, content, expected) in [
            ("mux/alice", Some(with(&["HtlcInterceptor", "SubscribeHtlcEvents"])), refused),
            ("mux/copy of alice", Some(with(&["HtlcInterceptor", "SubscribeHtlcEvents"])), refused),
            ("mux/bob", Some(with(&["HtlcInterceptor"])), None),
            ("mux/not copied yet", None, Some(ErrorKind::NotFound)),
            ("mux/admin", Some(of_lnd(3)), refused),
            ("mux/link that pays", Some(with(&["HtlcInterceptor", "SendPaymentV2"])), refused),
            ("lnd/admin", Some(of_lnd(3)), refused),
            ("lnd/link", Some(with(&["HtlcInterceptor"])), None),
            ("proxy/link", Some(with(&["HtlcInterceptor"])), refused),
        ] {
            let file = root.path().join(name);
            content.into_iter().for_each(|content| fs::write(&file, content).unwrap());
            let read = net.macaroon(&reference::added_path(&file)).await;
            assert_eq!(read.err().map(|error| error.kind()), expected, "{name}");
        }
        let stored = reference::added_path(&reference::stored_path("name"));
        assert_eq!(net.macaroon(&stored).await.unwrap_err().kind(), GuardedNet::REFUSED);
    }
}
