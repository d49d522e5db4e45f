//! The text and the TLV stream of an offer.

use crate::payee::{NETWORK, NOW_MS, PAYEE, rng};
use muxd_offers::fetch::Fetch;
use muxd_offers::offer::{bip353_record, looks_like_offer, parse, recover, text};

/// Parses `data` as a pasted offer, as a TLV stream and as a BIP 353 name.
pub fn run(data: &[u8]) {
    request(data);
    request(text(data).as_bytes());
    if let Ok(record) = bip353_record(&String::from_utf8_lossy(data), "lno1") {
        assert_eq!(record.split_whitespace().count(), 5, "a name added to the record");
    }
}

/// A URI, a TLV stream and a name.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let encoded = PAYEE.offer.encoded();
    vec![format!("bitcoin:?lno={}", text(encoded)).into(), encoded.to_vec(), "₿tips@example.com".into()]
}

fn request(pasted: &[u8]) -> Option<Fetch> {
    let pasted = String::from_utf8_lossy(pasted);
    let is_recognized = looks_like_offer(&pasted);
    let offer = parse(&pasted).ok()?;
    assert!(is_recognized || pasted.contains('?'), "an offer was not recognized");
    assert_eq!(recover(&PAYEE.keys, NETWORK, &offer).is_some(), offer == PAYEE.offer);
    let fetch = Fetch::new(&offer, NETWORK, None, offer.quantity_max(), "", NOW_MS, &mut rng()).ok()?;
    assert!(!fetch.destinations().is_empty());
    Some(fetch)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seed_is_accepted() {
        assert!(super::request(&super::seeds()[0]).is_some());
    }
}
