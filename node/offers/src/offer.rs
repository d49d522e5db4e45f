//! Creates the cluster's offers, and parses anyone's.

mod bip353;
mod lnd;
mod own;
mod parsed;
mod pasted;

pub use crate::fields::AMOUNT_MSAT_MAX;
pub use bip353::{AddressError, bip353_record};
pub use lnd::{DecodeError, decode_like_lnd};
pub use own::{CreateError, OfferSpec, create, recover};
pub use parsed::{OfferError, ParsedOffer};
pub use pasted::{TEXT_BYTES_MAX, looks_like_offer, parse, text};
