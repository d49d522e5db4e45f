//! Creates the cluster's offers, and parses anyone's.

mod bip353;
mod own;
mod parsed;
mod pasted;

pub use bip353::{AddressError, bip353_record};
pub use own::{CreateError, OfferSpec, create, recover};
pub use parsed::{OfferError, ParsedOffer};
pub use pasted::{TEXT_BYTES_MAX, looks_like_offer, parse, text};
