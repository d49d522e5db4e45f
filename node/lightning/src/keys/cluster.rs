use super::{ClusterSeed, DefinitionKey, JournalKey, Network, scid};
use crate::mac::hmac;
use crate::secrets::SecretCodec;
use hkdf::Hkdf;
use mux_machine::types::{ApplicationId, NodePubkey};
use secp256k1::{Keypair, PublicKey, SECP256K1, SecretKey};
use sha2::{Digest as _, Sha256};
use std::fmt;
use zeroize::{Zeroize as _, Zeroizing};

/// A public identifier of a seed, which reveals nothing about the seed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub [u8; 8]);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The keys derived from a cluster's seed. They are zeroized on drop and never printed.
#[derive(Clone, derive_more::Debug)]
#[debug("ClusterKeys(node {}, seed {})", self.node_id, self.fingerprint)]
pub struct ClusterKeys {
    node: SecretKey,
    node_id: PublicKey,
    codec: SecretCodec,
    scid: Zeroizing<[u8; 32]>,
    macaroon_root: Zeroizing<[u8; 32]>,
    webhooks: Zeroizing<[u8; 32]>,
    offers: Zeroizing<[u8; 32]>,
    journal: JournalKey,
    definition: DefinitionKey,
    fingerprint: Fingerprint,
}

impl ClusterKeys {
    /// Derives the keys. The same seed always gives the same keys.
    #[must_use]
    pub fn derive(seed: &ClusterSeed) -> Self {
        // The salt separates this derivation from any other use of the same seed.
        let hkdf = Hkdf::<Sha256>::new(Some(b"replicated lightning multiplexer seed v1"), seed.bytes());
        let node = node_key(&hkdf);
        let mut fingerprint = [0; 8];
        fingerprint.copy_from_slice(&sub_key(&hkdf, b"fingerprint")[..8]);
        Self {
            node,
            node_id: node.public_key(SECP256K1),
            codec: SecretCodec::new(
                sub_key(&hkdf, b"preimage"),
                sub_key(&hkdf, b"payment secret encryption"),
                sub_key(&hkdf, b"payment secret authentication"),
            ),
            scid: sub_key(&hkdf, b"virtual short channel id"),
            macaroon_root: sub_key(&hkdf, b"macaroon root"),
            webhooks: sub_key(&hkdf, b"webhook signatures"),
            offers: sub_key(&hkdf, b"offers"),
            journal: JournalKey(sub_key(&hkdf, b"receipt journal")),
            definition: DefinitionKey(sub_key(&hkdf, b"cluster definition"), None),
            fingerprint: Fingerprint(fingerprint),
        }
    }

    /// Returns the keys under a rotated credential key. `self` must come from [`Self::derive`].
    ///
    /// The keys of macaroons, webhooks and the definition then need both secrets, so a replica that gets its seed from a
    /// command still has no credential on its disk. All other keys stay.
    #[must_use]
    pub fn with_credential_key(&self, secret: &[u8; 32]) -> Self {
        let mut keys = self.clone();
        for key in [&mut keys.macaroon_root, &mut keys.webhooks, &mut keys.definition.0] {
            *key = Zeroizing::new(hmac(secret, &[key.as_slice()]));
        }
        keys
    }

    /// Returns the virtual node's private key, which signs invoices and decrypts onions.
    #[must_use]
    pub fn node_secret(&self) -> &SecretKey {
        &self.node
    }

    /// Returns the virtual node's key pair, for signing.
    #[must_use]
    pub fn node_keypair(&self) -> Keypair {
        Keypair::from_secret_key(SECP256K1, &self.node)
    }

    /// Returns the virtual node's public key.
    #[must_use]
    pub fn node_public(&self) -> &PublicKey {
        &self.node_id
    }

    /// Returns the virtual node's public key as a [`NodePubkey`].
    #[must_use]
    pub fn node_pubkey(&self) -> NodePubkey {
        NodePubkey(self.node_id.serialize())
    }

    /// Returns the codec that creates and verifies payment secrets and derives invoice preimages.
    #[must_use]
    pub fn secrets(&self) -> &SecretCodec {
        &self.codec
    }

    /// Returns the root key of the client API's macaroons.
    #[must_use]
    pub fn macaroon_root(&self) -> &[u8; 32] {
        &self.macaroon_root
    }

    /// Returns the key that signs a webhook's deliveries. Webhook ids are never reused, so each key is unique.
    #[must_use]
    pub fn webhook_key(&self, id: u64) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(hmac(self.webhooks.as_slice(), &[&id.to_be_bytes()]))
    }

    /// Returns the key of an application's webhook. It depends on the owner, because a restored cluster can give the id
    /// of a lost webhook to another application.
    #[must_use]
    pub fn owned_webhook_key(&self, id: u64, owner: ApplicationId) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(hmac(self.webhooks.as_slice(), &[&id.to_be_bytes(), &owner.get().to_be_bytes()]))
    }

    /// Derives a key for BOLT 12. Published offers depend on such keys, so the derivation must never change.
    #[must_use]
    pub fn offer_key(&self, purpose: &str, data: &[u8]) -> SecretKey {
        let for_purpose = Zeroizing::new(hmac(self.offers.as_slice(), &[purpose.as_bytes()]));
        let bytes = Zeroizing::new(hmac(for_purpose.as_slice(), &[data]));
        SecretKey::from_slice(bytes.as_slice()).expect("a hash should be a valid secp256k1 key")
    }

    /// Returns the key of the proxies' receipt journals.
    #[must_use]
    pub fn journal(&self) -> &JournalKey {
        &self.journal
    }

    /// Returns the key of the privileged records in the Raft log.
    #[must_use]
    pub fn definition(&self) -> &DefinitionKey {
        &self.definition
    }

    /// Returns the seed's fingerprint. Replicas compare fingerprints when they connect.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// Returns the cluster id: the seed's fingerprint (8 bytes) followed by a hash of the name and network. A replica
    /// with a different seed, name or network belongs to a different cluster.
    #[must_use]
    pub fn cluster_id(&self, name: &str, network: Network) -> [u8; 32] {
        let digest = Sha256::new()
            .chain_update(b"cluster id v1")
            .chain_update((name.len() as u64).to_be_bytes())
            .chain_update(name)
            .chain_update(network.name())
            .finalize();
        let mut id = [0; 32];
        let (fingerprint, rest) = id.split_at_mut(8);
        fingerprint.copy_from_slice(&self.fingerprint.0);
        rest.copy_from_slice(&digest[..24]);
        id
    }

    /// Derives the virtual scid for a front node's policy. The scid is deterministic, never 0, and has a block height
    /// in [`super::SCID_BLOCK_MIN`]..=[`super::SCID_BLOCK_MAX`]. Skips scids that are `taken` (by another front node,
    /// an earlier policy or a real alias).
    #[must_use]
    pub fn virtual_scid(&self, node: &NodePubkey, policy_version: u32, taken: &dyn Fn(u64) -> bool) -> u64 {
        scid::derive(&self.scid, node, policy_version, taken)
    }
}

impl Drop for ClusterKeys {
    fn drop(&mut self) {
        self.node.non_secure_erase();
    }
}

fn sub_key(hkdf: &Hkdf<Sha256>, label: &[u8]) -> Zeroizing<[u8; 32]> {
    let mut key = Zeroizing::new([0; 32]);
    hkdf.expand(label, key.as_mut_slice()).expect("HKDF should be able to derive 32 bytes");
    key
}

/// Derives the node key. Retries with the next label if the bytes are not a valid secp256k1 key (probability 2^-127).
fn node_key(hkdf: &Hkdf<Sha256>) -> SecretKey {
    let mut attempt: u8 = 0;
    loop {
        let label = [b"node identity ".as_slice(), &[attempt]].concat();
        let mut bytes = sub_key(hkdf, &label);
        let key = SecretKey::from_slice(bytes.as_slice());
        bytes.zeroize();
        if let Ok(key) = key {
            return key;
        }
        attempt = attempt.wrapping_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(seed: u8) -> ClusterKeys {
        ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32]))
    }

    #[test]
    fn derived_keys_match_fixed_test_vectors() {
        // An independent implementation computed these values from the HKDF labels. Changing a derived key would
        // invalidate every issued invoice.
        let keys = keys(1);
        assert_eq!(
            keys.node_pubkey().to_string(),
            "03c1ded9705332211418b83bae07b8c2f70401a73df60e58801570c6b292d31b22"
        );
        assert_eq!(keys.fingerprint().to_string(), "cc9f5251b4ff0e95");
        assert_eq!(
            hex::encode(keys.macaroon_root()),
            "b95983abe95938b75c8a1bd18802f822530ebd911de76e3359c87f1dce7fce0e"
        );
        // Webhook receivers store this key, so it must not change in an upgrade.
        assert_eq!(
            hex::encode(keys.webhook_key(1).as_slice()),
            "f3737e5486babfded1d2596892466965fd037f19953973bd412d6d6c4f25a5ab"
        );
        assert_eq!(
            hex::encode(keys.offer_key("purpose", b"data").secret_bytes()),
            "89bcd68efdf66e0fa1d9063dc47be55b8778dc49ab3b9ca1d5ca90e1e57ba0a3"
        );
        assert_eq!(keys.virtual_scid(&NodePubkey([2; 33]), 0, &|_| false), 9_644_659_715_784_336_633);
    }

    #[test]
    fn a_credential_key_changes_the_keys_of_credentials_and_no_others() {
        let (plain, rotated) = (keys(1), keys(1).with_credential_key(&[7; 32]));
        // Issued macaroons depend on this value, which an independent implementation computed.
        assert_eq!(
            hex::encode(rotated.macaroon_root()),
            "df7ce4c26269c56de1a9c6944232e48648107fefdfb5b4c056d3ae43deac0aaf"
        );
        assert_ne!(rotated.macaroon_root(), keys(2).with_credential_key(&[7; 32]).macaroon_root());
        assert_ne!(*rotated.webhook_key(1), *plain.webhook_key(1));
        assert_ne!(*rotated.definition.0, *plain.definition.0);
        let kept = |keys: &ClusterKeys| {
            (keys.node_pubkey(), *keys.offers, *keys.scid, keys.journal.fingerprint(), keys.fingerprint)
        };
        assert_eq!(kept(&rotated), kept(&plain));
    }

    #[test]
    fn sub_keys_are_distinct() {
        let keys = keys(1);
        let all = [*keys.scid, *keys.macaroon_root, keys.node.secret_bytes(), [1; 32]];
        for (at, one) in all.iter().enumerate() {
            assert!(all[at + 1..].iter().all(|other| other != one));
        }
    }

    #[test]
    fn the_cluster_id_depends_on_seed_name_and_network() {
        let id = keys(1).cluster_id("shop", Network::Mainnet);
        assert_eq!(id[..8], keys(1).fingerprint().0);
        assert_eq!(id, keys(1).cluster_id("shop", Network::Mainnet));
        assert_ne!(id, keys(2).cluster_id("shop", Network::Mainnet));
        assert_ne!(id, keys(1).cluster_id("shop2", Network::Mainnet));
        assert_ne!(id, keys(1).cluster_id("shop", Network::Testnet));
    }

    #[test]
    fn debug_output_of_cluster_keys_contains_no_secret() {
        let keys = keys(1);
        let text = format!("{keys:?}");
        assert!(!text.contains(&hex::encode(keys.node.secret_bytes())));
        assert!(!text.contains(&hex::encode(keys.macaroon_root())));
        assert_eq!(text, format!("ClusterKeys(node {}, seed {})", keys.node_id, keys.fingerprint));
    }
}
