//! Authenticates the privileged records of the cluster's definition.

use crate::mac::hmac;
use mux_machine::machine::cluster::definition::{JoinTerms, Mac, Signed, Subject};
use mux_machine::types::NodePubkey;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

/// The key of the records that only the budget admin may write.
#[derive(Clone, derive_more::Debug)]
#[debug("DefinitionKey")]
pub struct DefinitionKey(
    pub(super) Zeroizing<[u8; 32]>,
    /// A second key whose MACs are valid.
    pub(super) Option<Box<DefinitionKey>>,
);

impl DefinitionKey {
    /// Signs the networks that webhooks may reach.
    #[must_use]
    pub fn sign_networks(&self, networks: Vec<String>) -> Signed<Vec<String>> {
        Signed { mac: self.mac(Subject::WebhookNetworks(&networks)), value: networks }
    }

    /// Signs the terms of a front node.
    #[must_use]
    pub fn sign_terms(&self, node: &NodePubkey, terms: JoinTerms) -> Signed<JoinTerms> {
        Signed { mac: self.mac(Subject::Join(node, &terms)), value: terms }
    }

    /// Returns a key that signs like this one, and also accepts the MACs of `other`.
    #[must_use]
    pub fn also_accepting(&self, other: Option<&Self>) -> Self {
        Self(self.0.clone(), other.cloned().map(Box::new))
    }

    /// Returns whether this key made the MAC, or the other one that it accepts.
    #[must_use]
    pub fn verifies(&self, subject: Subject<'_>, mac: &Mac) -> bool {
        bool::from(self.mac(subject).as_slice().ct_eq(mac.as_slice()))
            || self.1.as_ref().is_some_and(|other| other.verifies(subject, mac))
    }

    fn mac(&self, subject: Subject<'_>) -> Mac {
        hmac(self.0.as_slice(), &[subject.encode().as_slice()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{ClusterKeys, ClusterSeed};
    use mux_machine::machine::cluster::definition::PayingTerms;

    const NODE: NodePubkey = NodePubkey([2; 33]);

    fn key(seed: u8) -> DefinitionKey {
        ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32])).definition().clone()
    }

    #[test]
    fn signed_terms_are_valid_only_unchanged_and_for_their_own_node_and_seed() {
        let paying = PayingTerms { macaroon: Some("m".into()), is_on: false };
        let terms =
            JoinTerms { access: "a".into(), replaced_certificates: None, paying: Some(paying.clone()) };
        let Signed { mac, .. } = key(1).sign_terms(&NODE, terms.clone());
        assert!(key(1).verifies(Subject::Join(&NODE, &terms), &mac));
        assert!(!key(2).verifies(Subject::Join(&NODE, &terms), &mac));
        assert!(!key(1).verifies(Subject::Join(&NodePubkey([3; 33]), &terms), &mac));
        for changed in [
            JoinTerms { access: "b".into(), ..terms.clone() },
            JoinTerms { replaced_certificates: Some("c".into()), ..terms.clone() },
            JoinTerms { paying: Some(PayingTerms { is_on: true, ..paying.clone() }), ..terms.clone() },
            JoinTerms { paying: Some(PayingTerms { macaroon: Some("n".into()), ..paying }), ..terms },
        ] {
            assert!(!key(1).verifies(Subject::Join(&NODE, &changed), &mac), "{changed:?}");
        }
    }
}
