//! How a replica names its cluster to a proxy's fence.

use http::{HeaderMap, HeaderValue};
use mux_machine::machine::restore::FenceToken;
use mux_raft_io::PeerChannel;
use std::fmt;
use std::sync::Arc;
use tower::ServiceExt as _;

/// The gRPC header with the caller's [`Generation`].
const HEADER: &str = "mux-generation";

/// The gRPC header of `SendPaymentV2` with the index of the entry that the proxy's copy of the Raft log must have first.
pub const LOG_INDEX: &str = "mux-log-index";

/// One cluster among those that restores have made from one seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation {
    /// The fingerprint of the seed's journal key.
    pub seed: [u8; 8],
    /// The cluster's place among the generations.
    pub token: FenceToken,
}

/// Returns the generation for the next call. A new replica learns it with its first snapshot.
pub type GenerationSource = Arc<dyn Fn() -> Generation + Send + Sync>;

impl Generation {
    /// Parses what [`fmt::Display`] writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let [seed, counter, id] = text.split('-').collect::<Vec<_>>().try_into().ok()?;
        let token = FenceToken { counter: counter.parse().ok()?, id: u64::from_str_radix(id, 16).ok()? };
        Some(Self { seed: hex::decode(seed).ok()?.try_into().ok()?, token })
    }

    /// Returns the generation of a caller. A client that is no replica has none.
    #[must_use]
    pub fn of_caller(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(HEADER)?.to_str().ok()?)
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{:x}", hex::encode(self.seed), self.token.counter, self.token.id)
    }
}

/// Adds the header to every call on a channel.
pub(crate) fn with_header(channel: PeerChannel, source: GenerationSource) -> PeerChannel {
    PeerChannel::new(channel.map_request(move |mut request: http::Request<_>| {
        if let Ok(value) = HeaderValue::try_from(source().to_string()) {
            request.headers_mut().insert(HEADER, value);
        }
        request
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_format_of_a_generation_is_stable() {
        let generation = Generation { seed: [0xab; 8], token: FenceToken { counter: 12, id: 255 } };
        assert_eq!(generation.to_string(), "abababababababab-12-ff");
        assert_eq!(Generation::parse("abababababababab-12-ff"), Some(generation));
        for text in ["", "ab-12-ff", "abababababababab-12", "abababababababab-x-ff", "abababababababab-1-2-3"]
        {
            assert_eq!(Generation::parse(text), None, "{text}");
        }
    }
}
