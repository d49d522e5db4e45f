//! HMAC-SHA256.

use hmac::{Hmac, Mac as _};
use sha2::Sha256;

/// Computes HMAC-SHA256 over the concatenated parts. The caller must ensure that the concatenation is unambiguous.
pub(crate) fn hmac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC should accept any key length");
    for part in parts {
        mac.update(part);
    }
    mac.finalize().into_bytes().into()
}
