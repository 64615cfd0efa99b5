//! gRPC over a Unix socket, in both directions. Messages pass through as bytes.

use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _};
use futures_util::{Stream, future::BoxFuture};
use http::{Uri, uri::PathAndQuery};
use hyper::{body::Incoming, client::conn::http2::SendRequest, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use strongroom_kit::ZeroizingVec;
use tokio::net::UnixStream;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    metadata::AsciiMetadataValue,
    server::UnaryService,
};

/// The limit on a message from a plugin. It equals the default limit on a request's body.
pub(crate) const MAX_MESSAGE_BYTES: usize = 32 << 20;
/// The number of calls that a plugin may have in flight on one connection. Further ones wait.
const MAX_CALLBACKS: u32 = 128;

pub(crate) fn encode(message: &impl prost::Message) -> ZeroizingVec {
    ZeroizingVec::new(message.encode_to_vec())
}

#[derive(Clone, Copy)]
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = ZeroizingVec;
    type Decode = ZeroizingVec;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

/// Most messages are far smaller than the default buffer.
fn small_buffer() -> BufferSettings {
    BufferSettings::new(1 << 10, 32 << 10)
}

impl Encoder for BytesCodec {
    type Item = ZeroizingVec;
    type Error = Status;

    fn encode(&mut self, item: ZeroizingVec, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffer()
    }
}

impl Decoder for BytesCodec {
    type Item = ZeroizingVec;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<ZeroizingVec>, Status> {
        let mut message = ZeroizingVec::new(vec![0; buffer.remaining()]);
        buffer.copy_to_slice(&mut message);
        Ok(Some(message))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffer()
    }
}

/// The client's end of one HTTP/2 connection. It does not reconnect.
#[derive(Clone)]
pub(crate) struct Client(SendRequest<Body>);

impl tower_service::Service<http::Request<Body>> for Client {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Self::Response>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}

impl Client {
    /// Returns the client, and the future that drives its connection until that closes.
    pub(crate) async fn new(
        socket: UnixStream,
    ) -> hyper::Result<(Self, impl Future<Output = hyper::Result<()>> + Send)> {
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(socket));
        let (sender, connection) = handshake.await?;
        Ok((Self(sender), connection))
    }

    fn grpc(&self) -> tonic::client::Grpc<Self> {
        tonic::client::Grpc::with_origin(self.clone(), Uri::from_static("http://localhost"))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Calls a unary method, of the instance `multiplex_id` if there is one.
    pub(crate) async fn call(
        &self,
        method: &'static str,
        multiplex_id: Option<&AsciiMetadataValue>,
        message: ZeroizingVec,
    ) -> Result<ZeroizingVec, Status> {
        let mut request = Request::new(message);
        if let Some(id) = multiplex_id {
            request.metadata_mut().insert("multiplex_id", id.clone());
        }
        let path = PathAndQuery::from_static(method);
        let response = self.grpc().unary(request, path, BytesCodec).await?;
        Ok(response.into_inner())
    }

    /// Calls a streaming method. Returns once the plugin has sent its first message.
    pub(crate) async fn stream(
        &self,
        method: &'static str,
        messages: impl Stream<Item = ZeroizingVec> + Send + 'static,
    ) -> Result<Streaming<ZeroizingVec>, Status> {
        let (request, path) = (Request::new(messages), PathAndQuery::from_static(method));
        let response = self.grpc().streaming(request, path, BytesCodec).await?;
        Ok(response.into_inner())
    }
}

/// Answers a unary call, given its method and its message.
pub(crate) trait Handler: Clone + Send + Sync + 'static {
    fn handle(
        self,
        method: String,
        message: ZeroizingVec,
    ) -> impl Future<Output = Result<ZeroizingVec, Status>> + Send;
}

struct Call<H>(H, String);

impl<H: Handler> UnaryService<ZeroizingVec> for Call<H> {
    type Response = ZeroizingVec;
    type Future = BoxFuture<'static, Result<Response<ZeroizingVec>, Status>>;

    fn call(&mut self, request: Request<ZeroizingVec>) -> Self::Future {
        let (handler, method) = (self.0.clone(), std::mem::take(&mut self.1));
        Box::pin(async move {
            let reply = handler.handle(method, request.into_inner()).await;
            reply.map(Response::new)
        })
    }
}

/// Serves a plugin's calls on one connection until it closes.
pub(crate) async fn serve(socket: UnixStream, handler: impl Handler) {
    let service = service_fn(move |request: http::Request<Incoming>| {
        let call = Call(handler.clone(), request.uri().path().to_owned());
        let mut grpc =
            tonic::server::Grpc::new(BytesCodec).max_decoding_message_size(MAX_MESSAGE_BYTES);
        async move { Ok::<_, !>(grpc.unary(call, request).await) }
    });
    let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    builder
        .max_concurrent_streams(MAX_CALLBACKS)
        .auto_date_header(false);
    // The plugin notices a broken connection itself, and connects again.
    let _ = builder
        .serve_connection(TokioIo::new(socket), service)
        .await;
}
