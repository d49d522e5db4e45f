//! The virtual node's hop of a payment path.
//!
//! Front nodes do not pass the path key on to an interceptor. The hop's keys are therefore derived from the seed and
//! from values that the interceptor does get. A payer cannot tell the difference.

use super::BlindedHop;
use crate::keys::ClusterKeys;
use crate::onion::blinding::{decrypt_data, encrypt_data};
use mux_machine::machine::applications::offers::OfferPayment;
use mux_machine::types::{PaymentHash, PaymentSecret};
use secp256k1::{SECP256K1, SecretKey};
use zeroize::Zeroizing;

/// The keys of the last hop for one payment hash and virtual scid.
pub(crate) struct LastHop {
    pub(crate) onion_key: SecretKey,
    data_key: Zeroizing<[u8; 32]>,
}

impl LastHop {
    pub(crate) fn derive(keys: &ClusterKeys, hash: &PaymentHash, scid: u64) -> Self {
        let path = [hash.0.as_slice(), &scid.to_be_bytes()].concat();
        Self {
            onion_key: keys.offer_key("payment onion v1", &path),
            data_key: Zeroizing::new(keys.offer_key("payment data v1", &path).secret_bytes()),
        }
    }

    /// Builds the hop. The payer returns its encrypted data with every HTLC.
    pub(crate) fn seal(&self, secret: &PaymentSecret, payment: &OfferPayment) -> BlindedHop {
        let data = [secret.0.as_slice(), &payment.encode()].concat();
        BlindedHop {
            node_id: self.onion_key.public_key(SECP256K1),
            encrypted_data: encrypt_data(&self.data_key, &data),
        }
    }

    /// Returns `None` unless the cluster sealed the data for this hop.
    pub(crate) fn open(&self, encrypted_data: &[u8]) -> Option<(PaymentSecret, OfferPayment)> {
        let data = decrypt_data(&self.data_key, encrypted_data)?;
        let (secret, payment) = data.split_first_chunk::<32>()?;
        Some((PaymentSecret(*secret), OfferPayment::decode(payment)?))
    }
}
