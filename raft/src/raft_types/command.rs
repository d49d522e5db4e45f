use crate::codec_error::CodecError;
use crate::machine::Envelope;
use crate::machine::command::COMMAND_FORMAT;
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;

/// A command as Raft carries it: opaque bytes that are decoded only when the command is applied. A replica can
/// therefore store and forward an unknown command, and stops only when it would have to apply it.
// `Debug` prints only the size, because commands may contain secrets.
#[derive(Clone, derive_more::Debug)]
#[debug("command of {} bytes", self.bytes.len())]
pub(crate) struct LoggedCommand {
    bytes: Bytes,
    decoded: Option<Arc<Envelope>>,
}

impl LoggedCommand {
    /// Encodes a command that is about to be proposed.
    pub(crate) fn new(envelope: Envelope) -> Result<Self, CodecError> {
        let bytes = postcard::to_vec(&envelope).map_err(|_| CodecError::Malformed("command"))?;
        Ok(Self { bytes: bytes.into(), decoded: Some(Arc::new(envelope)) })
    }

    pub(crate) fn from_bytes(bytes: Bytes) -> Self {
        Self { bytes, decoded: None }
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Decodes the command. Fails if the bytes are invalid or have a newer format than this version supports.
    pub(crate) fn decode(&self) -> Result<Arc<Envelope>, CodecError> {
        if let Some(envelope) = &self.decoded {
            return Ok(Arc::clone(envelope));
        }
        let (format, _) =
            postcard::take_from_bytes::<u16>(&self.bytes).map_err(|_| CodecError::Malformed("command"))?;
        if format > COMMAND_FORMAT {
            return Err(CodecError::Format(format));
        }
        postcard::from_bytes_exact(&self.bytes).map(Arc::new).map_err(|_| CodecError::Malformed("command"))
    }
}

impl PartialEq for LoggedCommand {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl fmt::Display for LoggedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
