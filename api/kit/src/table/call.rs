//! Erases the types of handlers.
//!
//! There are hundreds of handlers, so each step has as few type parameters as possible: [`start`]
//! is compiled for each handler, [`decode_params`] for each request type, and
//! [`erase_endpoint_handler`] for each response type.

use std::{
    future::ready,
    pin::Pin,
    task::{Context, Poll},
};

use crate::{
    Cx, Failure, IntoResponse, Params, Response,
    cpu_pool::offload_if_heavy,
    fields::{RawField, is_large},
    future::box_in_place,
};

/// An `async fn(Cx<'_>, A) -> Result<R, Failure>`, where `A` is the parameter type and `R` the
/// return type. `E` is the engine's state. The lifetime is a parameter so that the future can
/// borrow from `Cx`, and nothing is cloned for a request.
pub trait Handler<'a, E, A, R>: Send + Sync + 'static {
    /// Calls the handler and returns its future.
    fn start(
        &self,
        cx: Cx<'a, E>,
        params: A,
    ) -> impl Future<Output = Result<R, Failure>> + Send + 'a;
}

impl<'a, E: 'static, A, R, F, Fut> Handler<'a, E, A, R> for F
where
    F: Fn(Cx<'a, E>, A) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<R, Failure>> + Send + 'a,
{
    fn start(
        &self,
        cx: Cx<'a, E>,
        params: A,
    ) -> impl Future<Output = Result<R, Failure>> + Send + 'a {
        self(cx, params)
    }
}

/// The boxed future of a handler.
pub type HandlerFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;
pub(super) type ErasedHandler<E, T> =
    Box<dyn for<'a> Fn(Cx<'a, E>, &[RawField<'a>]) -> HandlerFuture<'a, T> + Send + Sync>;
/// Like [`ErasedHandler`], and also collects the names of the fields that the handler does not
/// know.
type DecodingHandler<E, T> = Box<
    dyn for<'a> Fn(Cx<'a, E>, &[RawField<'a>], &mut Vec<String>) -> HandlerFuture<'a, T>
        + Send
        + Sync,
>;

/// Wraps `handler` in a function that first decodes its parameters.
pub(super) fn start<E: Sync + 'static, A: Params, R: Send + 'static>(
    handler: impl for<'a> Handler<'a, E, A, R>,
) -> DecodingHandler<E, R> {
    Box::new(move |cx, raw_fields, unknown_fields| {
        match decode_params(raw_fields, unknown_fields) {
            Ok(params) => box_in_place(|| handler.start(cx, params)),
            Err(failure) => failed_future(failure),
        }
    })
}

#[inline(never)]
fn decode_params<A: Params>(
    raw_fields: &[RawField<'_>],
    unknown_fields: &mut Vec<String>,
) -> Result<A, Failure> {
    offload_if_heavy(is_large(raw_fields), || A::take(raw_fields, unknown_fields))
}

#[inline(never)]
pub(super) fn failed_future<'a, T: Send + 'a>(failure: Failure) -> HandlerFuture<'a, T> {
    Box::pin(ready(Err(failure)))
}

/// Adapts an endpoint's handler: converts its return value into a [`Response`], and adds a warning
/// about unknown fields.
#[inline(never)]
pub(super) fn erase_endpoint_handler<E: Sync + 'static, R: IntoResponse>(
    handler: DecodingHandler<E, R>,
) -> ErasedHandler<E, Response> {
    Box::new(move |cx, raw_fields| {
        let mut unknown_fields = Vec::new();
        let output = handler(cx, raw_fields, &mut unknown_fields);
        Box::pin(EndpointFuture {
            output,
            unknown_fields,
        })
    })
}

struct EndpointFuture<'a, R> {
    output: HandlerFuture<'a, R>,
    unknown_fields: Vec<String>,
}

impl<R: IntoResponse> Future for EndpointFuture<'_, R> {
    type Output = Result<Response, Failure>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self {
            output,
            unknown_fields,
        } = self.get_mut();
        match output.as_mut().poll(cx) {
            Poll::Ready(Ok(output)) => warn_of_unknown_fields(output.answer(), unknown_fields),
            Poll::Ready(Err(failure)) => Poll::Ready(Err(failure)),
            Poll::Pending => Poll::Pending,
        }
    }
}

fn warn_of_unknown_fields(
    response: Result<Response, Failure>,
    unknown_fields: &[String],
) -> Poll<Result<Response, Failure>> {
    Poll::Ready(response.map(|response| response.with_unknown_fields_warning(unknown_fields)))
}

/// Adapts a handler whose result is not a [`Response`]. Unknown fields are ignored.
pub(super) fn ignore_unknown_fields<E: Sync + 'static, T: 'static>(
    handler: DecodingHandler<E, T>,
) -> ErasedHandler<E, T> {
    Box::new(move |cx, raw_fields| handler(cx, raw_fields, &mut Vec::new()))
}

/// Adapts a handler whose fields were stored with a token or a lease. The handler is not called if
/// a field is unknown, for the reason given in [`record`](crate::record).
pub(super) fn erase_stored_data_handler<E: Sync + 'static, A: Params, T: Send + 'static>(
    kind: &'static str,
    handler: impl for<'a> Handler<'a, E, A, T>,
) -> ErasedHandler<E, T> {
    Box::new(move |cx, stored| {
        let mut unknown_fields = Vec::new();
        match A::take(stored, &mut unknown_fields) {
            Ok(params) if unknown_fields.is_empty() => Box::pin(handler.start(cx, params)),
            Ok(_) => Box::pin(ready(Err(Failure::Internal(format!(
                "the internal data of a {kind} was written by a newer version"
            ))))),
            Err(failure) => failed_future(failure),
        }
    })
}
