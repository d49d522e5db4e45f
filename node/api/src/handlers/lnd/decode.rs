//! Decodes BOLT 11 payment requests into LND's messages.

use super::error::LndError;
use crate::handlers::shared::payments::invoice::{expiry_s, parse};
use crate::handlers::shared::view::bytes;
use bytes::Bytes;
use lightning_invoice::RawBolt11Invoice;
use mux_proto::lnrpc;
use muxd_lightning::invoice::fallback_text;
use muxd_lightning::keys::Network;
use std::collections::HashMap;

/// LND's default final CLTV delta, in blocks.
const CLTV_DEFAULT: u64 = 24;

const MSAT_PER_SAT: i64 = 1_000;

/// LND's feature names, keyed by the odd (optional) bit of each pair. Other features are reported as unknown.
const FEATURES: &[(u32, &str)] = &[
    (1, "data-loss-protect"),
    (5, "upfront-shutdown-script"),
    (7, "gossip-queries"),
    (9, "tlv-onion"),
    (13, "static-remote-key"),
    (15, "payment-addr"),
    (17, "multi-path-payments"),
    (19, "wumbo-channels"),
    (21, "anchor-commitments"),
    (23, "anchors-zero-fee-htlc-tx"),
    (25, "route-blinding"),
    (27, "shutdown-any-segwit"),
    (31, "amp"),
    (35, "quiescence"),
    (39, "onion-messages"),
    (45, "explicit-commitment-type"),
    (47, "scid-alias"),
    (49, "payment-metadata"),
    (51, "zero-conf"),
    (55, "keysend"),
    (61, "rbf-coop-close"),
    (81, "simple-taproot-chans"),
    (161, "rbf-coop-close-x"),
    (181, "simple-taproot-chans-x"),
    (261, "accountable-x"),
    (263, "bolt-11-blinded-paths"),
    (2023, "script-enforced-lease"),
    (2027, "taproot-overlay-chans"),
];

/// Implements `lnrpc.Lightning/DecodePayReq`.
pub(super) fn decode(network: Network, text: &str) -> Result<lnrpc::PayReq, LndError> {
    let invoice = parse(network, text).map_err(LndError::Refused)?;
    let (raw, num_msat) = (&*invoice, i64::try_from(invoice.amount_msat.unwrap_or(0)).unwrap_or(i64::MAX));
    Ok(lnrpc::PayReq {
        destination: invoice.payee.to_string(),
        payment_hash: invoice.hash.to_string(),
        num_satoshis: num_msat / MSAT_PER_SAT,
        timestamp: i64::try_from(raw.data.timestamp.as_unix_timestamp()).unwrap_or(i64::MAX),
        expiry: expiry_s(raw),
        description: raw.description().map_or_else(String::new, |text| text.as_inner().0.clone()),
        description_hash: raw.description_hash().map_or_else(String::new, |hash| hash.0.to_string()),
        fallback_addr: fallback_addr(network, raw),
        cltv_expiry: i64::try_from(raw.min_final_cltv_expiry_delta().map_or(CLTV_DEFAULT, |delta| delta.0))
            .unwrap_or(i64::MAX),
        route_hints: route_hints(raw),
        payment_addr: raw.payment_secret().map_or_else(|| Bytes::from_static(&[0; 32]), |own| bytes(&own.0)),
        num_msat,
        features: features(raw),
        blinded_paths: invoice.blinded_paths.clone(),
    })
}

/// Returns the first fallback address, or an empty string if there is none.
pub(super) fn fallback_addr(network: Network, raw: &RawBolt11Invoice) -> String {
    raw.fallbacks().into_iter().find_map(|fallback| fallback_text(network, fallback)).unwrap_or_default()
}

pub(super) fn route_hints(raw: &RawBolt11Invoice) -> Vec<lnrpc::RouteHint> {
    let hint = |route: &lightning_invoice::PrivateRoute| lnrpc::RouteHint {
        hop_hints: route
            .0
            .iter()
            .map(|hop| lnrpc::HopHint {
                node_id: hop.src_node_id.to_string(),
                chan_id: hop.short_channel_id,
                fee_base_msat: hop.fees.base_msat,
                fee_proportional_millionths: hop.fees.proportional_millionths,
                cltv_expiry_delta: hop.cltv_expiry_delta.into(),
            })
            .collect(),
    };
    raw.private_routes().into_iter().map(hint).collect()
}

pub(super) fn features(raw: &RawBolt11Invoice) -> HashMap<u32, lnrpc::Feature> {
    let flags = raw.features().map_or(&[][..], |features| features.le_flags());
    let bits = (0..).zip(flags).flat_map(|(at, byte): (u32, &u8)| {
        (0..8).filter(move |bit| byte & (1 << bit) != 0).map(move |bit| at * 8 + bit)
    });
    bits.map(|bit| (bit, feature(bit))).collect()
}

/// Describes a feature bit. Even bits are required features.
pub(super) fn feature(bit: u32) -> lnrpc::Feature {
    let name = FEATURES.iter().find(|(odd, _)| *odd == bit | 1).map(|(_, name)| *name);
    lnrpc::Feature {
        name: name.unwrap_or("unknown").to_owned(),
        is_required: bit.is_multiple_of(2),
        is_known: name.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lightning_invoice::{
        RawTaggedField::KnownSemantics, SignedRawBolt11Invoice, TaggedField::Description,
    };

    /// The donation example from BOLT 11.
    const DONATION: &str = "lnbc1pvjluezsp5zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zygspp5qqqsyqcyq5rqwzqfqqqsyqcyq5rqwzqfqqqsyqcyq5rqwzqfqypqdpl2pkx2ctnv5sxxmmwwd5kgetjypeh2ursdae8g6twvus8g6rfwvs8qun0dfjkxaq9qrsgq357wnc5r2ueh7ck6q93dj32dlqnls087fxdwk8qakdyafkq3yap9us6v52vjjsrvywa6rt52cm9r9zqt8r2t7mlcwspyetp5h2tztugp9lfyql";

    #[test]
    fn an_invoice_of_another_node_is_decoded() {
        let decoded = decode(Network::Mainnet, &format!("lightning:{DONATION}")).unwrap();
        assert_eq!(decoded.destination, "03e7156ae33b0a208d0744199163177e909e80176e55d97a2f221ede0f934dd9ad");
        assert_eq!(decoded.payment_hash, "0001020304050607080900010203040506070809000102030405060708090102");
        assert_eq!((decoded.num_msat, decoded.timestamp, decoded.expiry), (0, 1_496_314_658, 3_600));
        assert_eq!(decoded.description, "Please consider supporting this project");
        assert_eq!(decoded.payment_addr, vec![0x11; 32]);
        let mut features: Vec<_> = decoded.features.into_iter().collect();
        features.sort_by_key(|(bit, _)| *bit);
        let names: Vec<_> = features.iter().map(|(bit, feature)| (*bit, feature.name.as_str())).collect();
        assert_eq!(names, [(8, "tlv-onion"), (14, "payment-addr")]);
    }

    #[test]
    fn an_invoice_with_a_lightning_prefix_in_any_letter_case_is_decoded() {
        let expected = decode(Network::Mainnet, DONATION).unwrap();
        for text in [
            format!("LIGHTNING:{}", DONATION.to_uppercase()),
            format!(" Lightning:{DONATION}\n"),
            format!("lightning://{DONATION}"),
        ] {
            assert_eq!(decode(Network::Mainnet, &text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn a_malformed_invoice_or_one_for_another_network_is_refused_with_lnds_error() {
        let error_of = |network, text: &str| decode(network, text).unwrap_err().to_string();
        assert_eq!(error_of(Network::Regtest, DONATION), "invoice not for current active network 'regtest'");
        assert_eq!(error_of(Network::Testnet, DONATION), "invoice not for current active network 'testnet3'");
        assert!(error_of(Network::Mainnet, &DONATION.replace("pvjl", "pvjq")).starts_with("checksum failed"));
        assert!(!error_of(Network::Mainnet, "").is_empty());
        assert!(error_of(Network::Mainnet, "lightning:LNO1PG257ENXV4EZQ").contains("FetchInvoice"));
        // An amount of 1.5 msat, which is not a whole number of millisatoshis.
        let signed = |build: fn(RawBolt11Invoice) -> RawBolt11Invoice| {
            let raw = DONATION.parse::<SignedRawBolt11Invoice>().unwrap().raw_invoice().clone();
            let key = secp256k1::SecretKey::from_slice(&[7; 32]).unwrap();
            let sign = |message: &secp256k1::Message| {
                Ok::<_, ()>(secp256k1::Secp256k1::new().sign_ecdsa_recoverable(message, &key))
            };
            build(raw).sign(sign).unwrap().to_string()
        };
        let odd = signed(|mut raw| {
            raw.hrp.raw_amount = Some(15);
            raw.hrp.si_prefix = Some(lightning_invoice::SiPrefix::Pico);
            raw
        });
        assert_eq!(error_of(Network::Mainnet, &odd), "amount 15 pBTC not expressible in msat");
        let silent = signed(|mut raw| {
            raw.data.tagged_fields.retain(|field| !matches!(field, KnownSemantics(Description(_))));
            raw
        });
        assert_eq!(error_of(Network::Mainnet, &silent), "neither description nor description hash set");
    }
}
