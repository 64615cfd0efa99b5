//! Bodies of unbounded length.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, Empty, StreamBody, combinators::UnsyncBoxBody};

/// The error type of HTTP bodies.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A type-erased, streamed HTTP body of any length, such as a snapshot.
#[derive(Debug)]
pub struct BodyStream(UnsyncBoxBody<Bytes, BoxError>);

impl BodyStream {
    /// Wraps `body`.
    pub fn new<B>(body: B) -> Self
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self(body.map_err(Into::into).boxed_unsync())
    }

    /// Creates a body from the chunks of `stream`.
    pub fn from_stream<E: Into<BoxError>>(
        stream: impl futures_util::Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> Self {
        Self::new(StreamBody::new(stream.map_ok(Frame::data)))
    }

    /// Creates an empty body.
    #[must_use]
    pub fn empty() -> Self {
        Self::new(Empty::new())
    }
}

impl Body for BodyStream {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
