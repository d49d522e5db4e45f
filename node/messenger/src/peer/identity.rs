//! A key for the BOLT 8 handshake. LDK's own signer cannot take a given node key.

use lightning::bolt11_invoice::RawBolt11Invoice;
use lightning::ln::inbound_payment::ExpandedKey;
use lightning::ln::msgs::UnsignedGossipMessage;
use lightning::offers::invoice::UnsignedBolt12Invoice;
use lightning::sign::{NodeSigner, PeerStorageKey, ReceiveAuthKey, Recipient};
use secp256k1::ecdh::SharedSecret;
use secp256k1::ecdsa::{RecoverableSignature, Signature};
use secp256k1::{PublicKey, SECP256K1, Scalar, SecretKey, schnorr};

/// Does ECDH and refuses to sign. `PeerManager` never asks for the other keys, so they are random.
pub(super) struct Identity(pub(super) SecretKey);

impl NodeSigner for Identity {
    fn get_node_id(&self, _: Recipient) -> Result<PublicKey, ()> {
        Ok(self.0.public_key(SECP256K1))
    }

    fn ecdh(&self, _: Recipient, other: &PublicKey, tweak: Option<&Scalar>) -> Result<SharedSecret, ()> {
        let key = self.0.mul_tweak(tweak.unwrap_or(&Scalar::ONE)).map_err(drop)?;
        Ok(SharedSecret::new(other, &key))
    }

    fn get_expanded_key(&self) -> ExpandedKey {
        ExpandedKey::new(rand::random())
    }

    fn get_peer_storage_key(&self) -> PeerStorageKey {
        PeerStorageKey { inner: rand::random() }
    }

    fn get_receive_auth_key(&self) -> ReceiveAuthKey {
        ReceiveAuthKey(rand::random())
    }

    fn sign_invoice(&self, _: &RawBolt11Invoice, _: Recipient) -> Result<RecoverableSignature, ()> {
        Err(())
    }

    fn sign_bolt12_invoice(&self, _: &UnsignedBolt12Invoice) -> Result<schnorr::Signature, ()> {
        Err(())
    }

    fn sign_gossip_message(&self, _: UnsignedGossipMessage<'_>) -> Result<Signature, ()> {
        Err(())
    }

    fn sign_message(&self, _: &[u8]) -> Result<String, ()> {
        Err(())
    }
}
