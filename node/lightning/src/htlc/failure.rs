use crate::onion::{FAILURE_PACKET_BYTES, FailureKey, FailureMessage, PeelError};

/// The failure to return to the payer when an HTLC is failed back.
#[derive(Clone, PartialEq, Eq)]
pub enum Failure {
    /// A failure packet that the virtual node encrypted, for LND's `failure_message` field.
    Message(Box<[u8; FAILURE_PACKET_BYTES]>),
    /// A failure that the front node reports, for LND's `failure_code` field.
    Code(FrontNodeCode),
}

/// A failure code that the front node reports for an onion that cannot be decrypted.
///
/// LND also accepts `temporary_channel_failure`, which is omitted on purpose: payers penalize the front node for
/// minutes after it, and on a closing channel it ends LND's interceptor stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrontNodeCode {
    /// The onion's version is not 0.
    InvalidOnionVersion,
    /// The onion was altered, or was built for another node or payment hash.
    InvalidOnionHmac,
    /// The onion has an invalid ephemeral key or the wrong length. LND reports both with this code.
    InvalidOnionKey,
}

impl Failure {
    /// Encrypts a failure message as the virtual node.
    #[must_use]
    pub fn message(key: &FailureKey, message: &FailureMessage) -> Self {
        Self::Message(Box::new(key.encrypt(message)))
    }
}

impl std::fmt::Debug for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Message(_) => f.write_str("Message(…)"),
            Self::Code(code) => write!(f, "Code({code:?})"),
        }
    }
}

impl From<PeelError> for FrontNodeCode {
    fn from(error: PeelError) -> Self {
        match error {
            PeelError::Version(_) => Self::InvalidOnionVersion,
            PeelError::Hmac => Self::InvalidOnionHmac,
            PeelError::Key | PeelError::Length(_) => Self::InvalidOnionKey,
        }
    }
}
