//! Signs and verifies messages in LND's format: a recoverable signature in z-base-32.

use super::error::LndError;
use super::graph;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use mux_proto::lnrpc::{
    NodeInfoRequest, SignMessageRequest, SignMessageResponse, VerifyMessageRequest, VerifyMessageResponse,
};
use mux_proto::signrpc::VerifyMessageReq;
use secp256k1::ecdsa::{RecoverableSignature, RecoveryId, Signature};
use secp256k1::{Message, PublicKey, SECP256K1, SecretKey, XOnlyPublicKey, schnorr};
use sha2::{Digest as _, Sha256};
use tonic::{Code, Response};

/// The prefix of every signed message. It keeps a caller from obtaining the signature of an invoice.
const PREFIX: &[u8] = b"Lightning Signed Message:";

const ALPHABET: &[u8; 32] = b"ybndrfg8ejkmcpqxot1uwisza345h769";

/// The first byte of a signature is this value plus the recovery id. It is 4 less for an uncompressed key.
const HEADER: u8 = 31;

pub(super) fn sign_message(
    context: &Context,
    request: &SignMessageRequest,
) -> RpcResult<SignMessageResponse> {
    if request.msg.is_empty() {
        return Err(LndError::Refused("need a message to sign".into()).into());
    }
    let signature = sign(context.keys.node_secret(), &digest(&request.msg, request.single_hash));
    Ok(Response::new(SignMessageResponse { signature }))
}

/// `lnrpc.Lightning/VerifyMessage`: as on LND, a signature is valid only if its key belongs to a known node.
pub(super) async fn verify_message(
    context: &Context,
    request: VerifyMessageRequest,
) -> RpcResult<VerifyMessageResponse> {
    if request.msg.is_empty() {
        return Err(LndError::Refused("need a message to verify".into()).into());
    }
    let Some(key) = recover(&decode(&request.signature)?, &digest(&request.msg, false)) else {
        return Ok(Response::new(VerifyMessageResponse::default()));
    };
    let node = NodeInfoRequest { pub_key: key.to_string(), ..NodeInfoRequest::default() };
    let valid = match graph::get_node_info(context, node).await {
        Ok(_) => true,
        Err(status) if status.code() == Code::NotFound => false,
        Err(status) => return Err(status),
    };
    Ok(Response::new(VerifyMessageResponse { valid, pubkey: key.to_string() }))
}

/// `signrpc.Signer/VerifyMessage`: checks a plain signature, without LND's prefix, against the key in the request.
pub(super) fn verify_with_key(request: &VerifyMessageReq) -> Result<bool, LndError> {
    let bad_key = |error: secp256k1::Error| LndError::Refused(format!("unable to parse pubkey: {error}"));
    let bad_signature =
        |error: secp256k1::Error| LndError::Refused(format!("failed to decode signature: {error}"));
    let mut hash = Sha256::new();
    if !request.tag.is_empty() {
        if !request.is_schnorr_sig {
            return Err(LndError::Refused("tag needs is_schnorr_sig: set that, or leave the tag out".into()));
        }
        let tag = Sha256::digest(&request.tag);
        hash = hash.chain_update(tag).chain_update(tag);
    }
    let digest = Message::from_digest(hash.chain_update(&request.msg).finalize().into());
    if request.is_schnorr_sig {
        let key = XOnlyPublicKey::from_slice(&request.pubkey).map_err(bad_key)?;
        let signature = schnorr::Signature::from_slice(&request.signature).map_err(bad_signature)?;
        return Ok(SECP256K1.verify_schnorr(&signature, &digest, &key).is_ok());
    }
    let key = PublicKey::from_slice(&request.pubkey).map_err(bad_key)?;
    let mut signature = Signature::from_der(&request.signature).map_err(bad_signature)?;
    // LND also accepts a high S value.
    signature.normalize_s();
    Ok(SECP256K1.verify_ecdsa(&digest, &signature, &key).is_ok())
}

fn digest(message: &[u8], is_single_hash: bool) -> Message {
    let once = Sha256::new_with_prefix(PREFIX).chain_update(message).finalize();
    Message::from_digest(if is_single_hash { once } else { Sha256::digest(once) }.into())
}

fn sign(key: &SecretKey, digest: &Message) -> String {
    let (id, signature) = SECP256K1.sign_ecdsa_recoverable(digest, key).serialize_compact();
    let header = HEADER + id.to_i32().to_le_bytes()[0];
    let bytes: Vec<u8> = std::iter::once(header).chain(signature).collect();
    regroup(&bytes, 8, 5).into_iter().map(|group| char::from(ALPHABET[usize::from(group)])).collect()
}

fn recover(signature: &[u8], digest: &Message) -> Option<PublicKey> {
    let (header, signature) = signature.split_first()?;
    let id = header.checked_sub(HEADER - 4).filter(|id| *id < 8)? % 4;
    let signature =
        RecoverableSignature::from_compact(signature, RecoveryId::from_i32(id.into()).ok()?).ok()?;
    SECP256K1.recover_ecdsa(digest, &signature).ok()
}

fn decode(text: &str) -> Result<Vec<u8>, LndError> {
    let group = |(at, letter): (usize, u8)| {
        let found = (0..).zip(ALPHABET).find_map(|(group, known)| (*known == letter).then_some(group));
        found.ok_or_else(|| {
            LndError::Refused(format!(
                "failed to decode signature: illegal z-base-32 data at input byte {at}"
            ))
        })
    };
    let groups: Vec<u8> = text.bytes().enumerate().map(group).collect::<Result<_, _>>()?;
    Ok(regroup(&groups, 5, 8))
}

/// Converts groups of `from` bits to groups of `to` bits, and drops leftover bits. A signature has none.
fn regroup(groups: &[u8], from: u8, to: usize) -> Vec<u8> {
    let bits: Vec<u8> =
        groups.iter().flat_map(|group| (0..from).rev().map(move |at| (group >> at) & 1)).collect();
    bits.chunks_exact(to).map(|bits| bits.iter().fold(0, |group, bit| (group << 1) | bit)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_signature_is_valid_only_for_its_message() {
        let key = secp256k1::Keypair::from_seckey_slice(SECP256K1, &[7; 32]).unwrap();
        let hash = |bytes: &[u8]| Message::from_digest(Sha256::digest(bytes).into());
        let ecdsa = VerifyMessageReq {
            msg: "tea".into(),
            signature: SECP256K1.sign_ecdsa(&hash(b"tea"), &key.secret_key()).serialize_der().to_vec().into(),
            pubkey: key.public_key().serialize().to_vec().into(),
            ..VerifyMessageReq::default()
        };
        let tag: [u8; 32] = Sha256::digest(b"shop").into();
        let tagged = hash(&[tag.as_slice(), tag.as_slice(), b"tea".as_slice()].concat());
        let schnorr = VerifyMessageReq {
            msg: "tea".into(),
            signature: SECP256K1.sign_schnorr_no_aux_rand(&tagged, &key).serialize().to_vec().into(),
            pubkey: key.x_only_public_key().0.serialize().to_vec().into(),
            is_schnorr_sig: true,
            tag: "shop".into(),
        };
        for request in [ecdsa, schnorr] {
            assert!(verify_with_key(&request).unwrap());
            assert!(!verify_with_key(&VerifyMessageReq { msg: "coffee".into(), ..request.clone() }).unwrap());
            assert!(verify_with_key(&VerifyMessageReq { pubkey: "".into(), ..request }).is_err());
        }
    }

    /// The test vector of LDK's `message_signing`, which uses the same format.
    #[test]
    fn a_message_signature_matches_ldks_test_vector() {
        let key = SecretKey::from_slice(&secp256k1::constants::ONE).unwrap();
        let signature = sign(&key, &digest(b"test message", false));
        let expected = "d9tibmnic9t5y41hg7hkakdcra94akas9ku3rmmj4ag9mritc8ok4p5qzefs78c9pqfhpuftqqzhydbdwfg7u6w6wdxcqpqn4sj4e73e";
        assert_eq!(signature, expected);
        let signer = |message: &[u8]| recover(&decode(&signature).unwrap(), &digest(message, false));
        assert_eq!(signer(b"test message"), Some(key.public_key(SECP256K1)));
        assert_ne!(signer(b"another message"), Some(key.public_key(SECP256K1)));
        assert_eq!(recover(&decode("d9tib").unwrap(), &digest(b"test message", false)), None);
    }
}
