//! The error of this crate's decoders.

/// The reason why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The data is shorter than its format requires.
    #[error("the data is truncated: it has only {0} bytes")]
    Truncated(usize),
    /// The data has changed since it was written.
    #[error("checksum mismatch: written {written:08x}, found {found:08x}")]
    Checksum {
        /// The stored checksum.
        written: u32,
        /// The checksum computed from the data.
        found: u32,
    },
    /// The data was written by a later version of this program, or by another program.
    #[error("unknown format {0}; a later version may have written it")]
    Format(u16),
    /// The framing is valid, but the content is not. The string names the invalid part.
    #[error("malformed {0}")]
    Malformed(&'static str),
}
