//! Serves and makes the calls that have one request message. `tests/generated.rs` routes the generated code through here.
//!
//! tonic's framing, limits and bodies are generic over the message types, so each of several hundred methods would compile
//! them again. Here, tonic sees only encoded messages, and a method adds little more than their encoding and decoding.

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{
    BufferSettings, Codec, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder,
};
use tonic::codegen::tokio_stream::{Stream, StreamExt as _};
use tonic::codegen::{Body as HttpBody, BoxFuture, BoxStream, StdError, http};
use tonic::server::{ServerStreamingService, UnaryService};
use tonic::{Request, Response, Status};

/// tonic allocates two buffers for each call on each side. Most messages are small, and the allocator caches blocks of this size.
const BUFFER_BYTES: usize = 1_024;

/// A stream collects this many bytes of ready messages before it sends them. This is tonic's default.
const YIELD_BYTES: usize = 32 << 10;

/// A codec for messages that are already encoded.
#[derive(Clone, Copy)]
pub(crate) struct EncodedCodec;

impl Codec for EncodedCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for EncodedCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

impl Decoder for EncodedCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

pub(crate) fn encode<M: Message>(message: M) -> Bytes {
    message.encode_to_vec().into()
}

/// gRPC specifies INTERNAL for a message that cannot be parsed.
fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

fn decode_request<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, message) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, decode(message)?))
}

pub(crate) fn decode_response<M: Message + Default>(
    response: Response<Bytes>,
) -> Result<Response<M>, Status> {
    let (metadata, message, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(message)?, extensions))
}

pub(crate) async fn call_unary<T>(
    client: &mut tonic::client::Grpc<T>,
    request: Request<Bytes>,
    path: http::uri::PathAndQuery,
) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<Body>,
    T::Error: Into<StdError>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    client
        .ready()
        .await
        .map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;
    client.unary(request, path, EncodedCodec).await
}

/// A method of a service's trait.
type Method<T, In, Out> =
    for<'a> fn(
        &'a T,
        Request<In>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Out>, Status>> + Send + 'a>>;

type ResponseFuture<Out> = BoxFuture<Response<Out>, Status>;
type HttpFuture = BoxFuture<http::Response<Body>, std::convert::Infallible>;

/// A method that takes an encoded request.
struct Handler<Out>(Box<dyn Fn(Request<Bytes>) -> ResponseFuture<Out> + Send>);

impl<Out: 'static> Handler<Out> {
    fn new<T, In, Plain>(service: &Arc<T>, method: Method<T, In, Plain>, encode: fn(Plain) -> Out) -> Self
    where
        T: Send + Sync + 'static,
        In: Message + Default + 'static,
        Plain: 'static,
    {
        let service = Arc::clone(service);
        Self(Box::new(move |request| {
            let service = Arc::clone(&service);
            Box::pin(async move {
                let response = method(&service, decode_request(request)?);
                Ok(response.await?.map(encode))
            })
        }))
    }
}

impl UnaryService<Bytes> for Handler<Bytes> {
    type Response = Bytes;
    type Future = ResponseFuture<Bytes>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        self.0(request)
    }
}

/// With an alias instead of this type, the compiler cannot prove that a response's future is `Send`.
struct EncodedStream(BoxStream<Bytes>);

impl Stream for EncodedStream {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

impl ServerStreamingService<Bytes> for Handler<EncodedStream> {
    type Response = Bytes;
    type ResponseStream = EncodedStream;
    type Future = ResponseFuture<EncodedStream>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        self.0(request)
    }
}

/// An incoming call, with the settings of its server.
pub(crate) struct IncomingCall<B> {
    grpc: tonic::server::Grpc<EncodedCodec>,
    request: http::Request<B>,
}

impl<B> IncomingCall<B>
where
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    pub(crate) fn new(
        request: http::Request<B>,
        [accepted, sent]: [EnabledCompressionEncodings; 2],
        [decoded_bytes_max, encoded_bytes_max]: [Option<usize>; 2],
    ) -> Self {
        let grpc = tonic::server::Grpc::new(EncodedCodec)
            .apply_compression_config(accepted, sent)
            .apply_max_message_size_config(decoded_bytes_max, encoded_bytes_max);
        Self { grpc, request }
    }

    pub(crate) fn unary<T, In, Out>(self, service: &Arc<T>, method: Method<T, In, Out>) -> HttpFuture
    where
        T: Send + Sync + 'static,
        In: Message + Default + 'static,
        Out: Message + 'static,
    {
        self.respond(Handler::new(service, method, encode))
    }

    pub(crate) fn server_streaming<T, In, S, Out>(
        self,
        service: &Arc<T>,
        method: Method<T, In, S>,
    ) -> HttpFuture
    where
        T: Send + Sync + 'static,
        In: Message + Default + 'static,
        S: Stream<Item = Result<Out, Status>> + Send + 'static,
        Out: Message + 'static,
    {
        let encode_all = |stream: S| EncodedStream(Box::pin(stream.map(|item| item.map(encode))));
        self.respond_with_stream(Handler::new(service, method, encode_all))
    }

    fn respond(mut self, handler: Handler<Bytes>) -> HttpFuture {
        Box::pin(async move { Ok(self.grpc.unary(handler, self.request).await) })
    }

    fn respond_with_stream(mut self, handler: Handler<EncodedStream>) -> HttpFuture {
        Box::pin(async move { Ok(self.grpc.server_streaming(handler, self.request).await) })
    }
}
