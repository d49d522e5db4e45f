use crate::onion::{FAILURE_PACKET_BYTES, FailureKey, FailureMessage, PeelError};

/// How an HTLC is failed.
#[derive(Clone, PartialEq, Eq)]
pub enum Failure {
    /// By the virtual node: for `failure_message`.
    Message(Box<[u8; FAILURE_PACKET_BYTES]>),
    /// By the front node: for `failure_code`.
    Code(FrontNodeCode),
}

/// What an interceptor makes LND say: of onions that nobody can open. (LND would also say `temporary_channel_failure`. Payers
/// hold that against the front node for minutes, and on a channel that is being closed it ends LND's stream.)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrontNodeCode {
    /// The onion's version is not 0.
    InvalidOnionVersion,
    /// The onion was altered, or is for somebody or something else.
    InvalidOnionHmac,
    /// The onion has no valid key (or not an onion's length, which LND reports the same).
    InvalidOnionKey,
}

impl Failure {
    /// Encrypts a message of the virtual node.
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

