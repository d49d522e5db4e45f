//! The TLV types and constants of BOLT 12.

use bitcoin::bech32::{ByteIterExt as _, Fe32};
use bitcoin::constants::ChainHash;
use bitcoin::hashes::{Hash as _, sha256};
use mux_machine::machine::applications::offers::OfferId;
use muxd_lightning::keys::Network;

pub(crate) const INVREQ_METADATA: u64 = 0;
pub(crate) const OFFER_CHAINS: u64 = 2;
pub(crate) const OFFER_METADATA: u64 = 4;
pub(crate) const OFFER_AMOUNT: u64 = 8;
pub(crate) const OFFER_DESCRIPTION: u64 = 10;
pub(crate) const OFFER_FEATURES: u64 = 12;
pub(crate) const OFFER_ABSOLUTE_EXPIRY: u64 = 14;
pub(crate) const OFFER_PATHS: u64 = 16;
pub(crate) const OFFER_QUANTITY_MAX: u64 = 20;
pub(crate) const OFFER_ISSUER_ID: u64 = 22;
pub(crate) const INVREQ_CHAIN: u64 = 80;
pub(crate) const INVREQ_AMOUNT: u64 = 82;
pub(crate) const INVREQ_QUANTITY: u64 = 86;
pub(crate) const INVREQ_PAYER_ID: u64 = 88;
pub(crate) const INVREQ_PAYER_NOTE: u64 = 89;
pub(crate) const INVOICE_PATHS: u64 = 160;
pub(crate) const INVOICE_BLINDEDPAY: u64 = 162;
pub(crate) const INVOICE_CREATED_AT: u64 = 164;
pub(crate) const INVOICE_RELATIVE_EXPIRY: u64 = 166;
pub(crate) const INVOICE_PAYMENT_HASH: u64 = 168;
pub(crate) const INVOICE_AMOUNT: u64 = 170;
pub(crate) const INVOICE_FEATURES: u64 = 174;
pub(crate) const INVOICE_NODE_ID: u64 = 176;
/// The text in an `invoice_error`.
pub(crate) const ERROR_TEXT: u64 = 5;

/// 21 million bitcoin.
pub const AMOUNT_MSAT_MAX: u64 = 21_000_000 * 100_000_000_000;

const SIMNET_GENESIS: [u8; 32] = [
    0xf6, 0x7a, 0xd7, 0x69, 0x5d, 0x9b, 0x66, 0x2a, 0x72, 0xff, 0x3d, 0x8e, 0xdb, 0xbb, 0x2d, 0xe0, 0xbf,
    0xa6, 0x7b, 0x13, 0x97, 0x4b, 0xb9, 0x91, 0x0d, 0x11, 0x6d, 0x5c, 0xbd, 0x86, 0x3e, 0x68,
];

/// Returns whether a request copies this type from the offer.
pub(crate) fn is_of_offer(tlv_type: u64) -> bool {
    matches!(tlv_type, 1..80 | 1_000_000_000..2_000_000_000)
}

/// Returns whether an invoice copies this type from the request.
pub(crate) fn is_of_request(tlv_type: u64) -> bool {
    matches!(tlv_type, 0..160 | 1_000_000_000..3_000_000_000)
}

pub(crate) fn offer_id(encoded: &[u8]) -> OfferId {
    OfferId(sha256::Hash::hash(encoded).to_byte_array())
}

pub(crate) fn chain(network: Network) -> ChainHash {
    match network {
        Network::Mainnet => ChainHash::BITCOIN,
        Network::Testnet => ChainHash::TESTNET3,
        Network::Testnet4 => ChainHash::TESTNET4,
        Network::Signet => ChainHash::SIGNET,
        Network::Regtest => ChainHash::REGTEST,
        Network::Simnet => ChainHash::from(SIMNET_GENESIS),
    }
}

/// Returns the value of a chain field. Mainnet has none.
pub(crate) fn stated_chain(network: Network) -> Option<[u8; 32]> {
    (network != Network::Mainnet).then(|| chain(network).to_bytes())
}

/// Encodes a message as bech32 without a checksum. `prefix` includes the separator.
pub(crate) fn bech32(prefix: &str, bytes: &[u8]) -> String {
    prefix.chars().chain(bytes.iter().copied().bytes_to_fes().map(Fe32::to_char)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_simnet_chain_hash_is_that_of_the_regtest_genesis_block_with_another_timestamp() {
        let mut header = bitcoin::constants::genesis_block(bitcoin::Network::Regtest).header;
        header.time = 1_401_292_357;
        assert_eq!(chain(Network::Simnet).to_bytes(), header.block_hash().to_byte_array());
    }
}
