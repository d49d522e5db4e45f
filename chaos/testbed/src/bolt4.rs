//! Failure codes (BOLT 4, "Failure Messages").

const BADONION: u16 = 0x8000;
/// The flag that marks a failure as permanent.
pub(super) const PERM: u16 = 0x4000;
const UPDATE: u16 = 0x1000;

pub(super) const INVALID_ONION_VERSION: u16 = BADONION | PERM | 4;
pub(super) const INVALID_ONION_HMAC: u16 = BADONION | PERM | 5;
pub(super) const INVALID_ONION_KEY: u16 = BADONION | PERM | 6;
/// The BOLT 4 failure code `temporary_channel_failure`.
pub const TEMPORARY_CHANNEL_FAILURE: u16 = UPDATE | 7;
pub(super) const PERMANENT_CHANNEL_FAILURE: u16 = PERM | 8;
pub(super) const UNKNOWN_NEXT_PEER: u16 = PERM | 10;
pub(super) const AMOUNT_BELOW_MINIMUM: u16 = UPDATE | 11;
pub(super) const FEE_INSUFFICIENT: u16 = UPDATE | 12;
pub(super) const INCORRECT_CLTV_EXPIRY: u16 = UPDATE | 13;
/// The BOLT 4 failure code `incorrect_or_unknown_payment_details`.
pub const INCORRECT_DETAILS: u16 = PERM | 15;
pub(super) const INCORRECT_PAYMENT_AMOUNT: u16 = PERM | 16;
pub(super) const FINAL_EXPIRY_TOO_SOON: u16 = 17;
pub(super) const FINAL_INCORRECT_CLTV_EXPIRY: u16 = 18;
pub(super) const FINAL_INCORRECT_HTLC_AMOUNT: u16 = 19;
pub(super) const CHANNEL_DISABLED: u16 = UPDATE | 20;
/// The BOLT 4 failure code `mpp_timeout`.
pub const MPP_TIMEOUT: u16 = 23;
