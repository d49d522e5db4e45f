use crate::sim::host::HostId;
use bytes::Bytes;
use http::HeaderMap;
use std::sync::Arc;

/// The ID of a connection. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub(in crate::sim) u64);

/// The ID of a call within its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub(super) u32);

impl StreamId {
    /// The stream ID of packets that belong to no call.
    pub(super) const NONE: Self = Self(0);
    const COPY: u32 = 1 << 31;

    /// Returns the ID of the original call, even if this is a duplicate.
    pub(super) fn original(self) -> Self {
        Self(self.0 & !Self::COPY)
    }

    /// Returns the ID for a duplicate of this call. No caller waits for the duplicate's response.
    pub(super) fn copy(self) -> Self {
        Self(self.0 | Self::COPY)
    }
}

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConnectionEnd {
    /// The end that opened the connection.
    Client,
    /// The end that accepted the connection.
    Server,
}

impl ConnectionEnd {
    pub(super) fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }

    pub(super) fn index(self) -> usize {
        self as usize
    }
}

/// The unit of delivery in the simulated network.
#[derive(Clone, Debug)]
pub struct Packet {
    pub(super) connection: ConnectionId,
    /// The receiving end.
    pub(super) to: ConnectionEnd,
    pub(super) stream: StreamId,
    pub(super) content: Payload,
}

/// The payload of a packet.
#[derive(Clone, Debug)]
pub enum Payload {
    /// A connection request, with the destination address and the calling host.
    Connect(Arc<str>, HostId),
    /// The server accepted the connection.
    Accepted,
    /// No server listens at the address.
    Refused,
    /// The connection was lost, for this reason.
    Lost(&'static str),
    /// The head of a request.
    Request(Box<http::request::Parts>),
    /// The head of a response.
    Response(Box<http::response::Parts>),
    /// A part of a body.
    Data(Bytes),
    /// The end of a body, with trailers.
    Trailers(HeaderMap),
    /// The end of a body.
    Finished,
    /// The sender aborted the stream.
    Reset(tonic::Code),
    /// Flow-control credit: the receiver of a body has consumed this many bytes.
    Credit(u32),
}

impl Payload {
    /// Creates the head of a request for this path.
    #[cfg(test)]
    pub(super) fn request(path: &str) -> Self {
        Self::Request(Box::new(http::Request::post(path).body(()).unwrap().into_parts().0))
    }

    /// Encodes messages into one frame, each with its gRPC prefix.
    #[cfg(test)]
    pub(super) fn framed(messages: impl IntoIterator<Item = impl prost::Message>) -> Self {
        let mut frame = Vec::new();
        for message in messages {
            frame.push(0);
            frame.extend(u32::try_from(message.encoded_len()).unwrap().to_be_bytes());
            frame.extend(message.encode_to_vec());
        }
        Self::Data(frame.into())
    }

    /// Returns the payload's kind, for the trace.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Connect(..) => "connect",
            Self::Accepted => "accepted",
            Self::Refused => "refused",
            Self::Lost(_) => "lost",
            Self::Request(_) => "request",
            Self::Response(_) => "response",
            Self::Data(_) => "data",
            Self::Trailers(_) => "trailers",
            Self::Finished => "finished",
            Self::Reset(_) => "reset",
            Self::Credit(_) => "credit",
        }
    }

    /// Returns the bytes to include in the trace hash.
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Data(bytes) => bytes,
            Self::Request(head) => head.uri.path().as_bytes(),
            Self::Lost(why) => why.as_bytes(),
            Self::Connect(address, _) => address.as_bytes(),
            Self::Trailers(trailers) => trailers.get("grpc-status").map_or(&[], |status| status.as_bytes()),
            _ => &[],
        }
    }
}
