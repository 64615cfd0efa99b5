//! Erases the types of handlers.
//!
//! There are hundreds of handlers, so each step is generic over as little as it can be: [`start`] is compiled for each handler,
//! [`take`] for each request type, and [`answering`] for each response type.

use std::{
    future::ready,
    pin::Pin,
    task::{Context, Poll},
};

use crate::{
    Answer, Ask, Cx, Failure, Reply,
    aside::in_place,
    fields::{Sent, is_large},
};

/// An `async fn(Cx<'_>, A) -> Result<R, Failure>`. The lifetime is a parameter so that its future may borrow what `Cx`
/// borrows: nothing is cloned for a request.
pub trait Handler<'a, E, A, R>: Send + Sync + 'static {
    /// Calls it.
    fn start(&self, cx: Cx<'a, E>, ask: A) -> impl Future<Output = Result<R, Failure>> + Send + 'a;
}

impl<'a, E: 'static, A, R, F, Fut> Handler<'a, E, A, R> for F
where
    F: Fn(Cx<'a, E>, A) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<R, Failure>> + Send + 'a,
{
    fn start(&self, cx: Cx<'a, E>, ask: A) -> impl Future<Output = Result<R, Failure>> + Send + 'a {
        self(cx, ask)
    }
}

/// An operation in progress.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;
pub(super) type Call<E, T> =
    Box<dyn for<'a> Fn(Cx<'a, E>, &[Sent<'a>]) -> Pending<'a, T> + Send + Sync>;
/// As [`Call`], and collects the names of the fields that the handler does not have.
type Start<E, T> =
    Box<dyn for<'a> Fn(Cx<'a, E>, &[Sent<'a>], &mut Vec<String>) -> Pending<'a, T> + Send + Sync>;

pub(super) fn start<E: Sync + 'static, A: Ask, R: Send + 'static>(
    handler: impl for<'a> Handler<'a, E, A, R>,
) -> Start<E, R> {
    Box::new(move |cx, sent, unknown| match take(sent, unknown) {
        Ok(ask) => Box::pin(handler.start(cx, ask)),
        Err(failure) => failed(failure),
    })
}

#[inline(never)]
fn take<A: Ask>(sent: &[Sent<'_>], unknown: &mut Vec<String>) -> Result<A, Failure> {
    in_place(is_large(sent), || A::take(sent, unknown))
}

#[inline(never)]
pub(super) fn failed<'a, T: Send + 'a>(failure: Failure) -> Pending<'a, T> {
    Box::pin(ready(Err(failure)))
}

/// For the handler of a row: its reply becomes an answer, with a warning about unknown fields.
#[inline(never)]
pub(super) fn answering<E: Sync + 'static, R: Reply>(start: Start<E, R>) -> Call<E, Answer> {
    Box::new(move |cx, sent| {
        let mut unknown = Vec::new();
        let reply = start(cx, sent, &mut unknown);
        Box::pin(Answering { reply, unknown })
    })
}

struct Answering<'a, R> {
    reply: Pending<'a, R>,
    unknown: Vec<String>,
}

impl<R: Reply> Future for Answering<'_, R> {
    type Output = Result<Answer, Failure>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { reply, unknown } = self.get_mut();
        match reply.as_mut().poll(cx) {
            Poll::Ready(Ok(reply)) => warned(reply.answer(), unknown),
            Poll::Ready(Err(failure)) => Poll::Ready(Err(failure)),
            Poll::Pending => Poll::Pending,
        }
    }
}

fn warned(answer: Result<Answer, Failure>, unknown: &[String]) -> Poll<Result<Answer, Failure>> {
    Poll::Ready(answer.map(|answer| answer.warn_of(unknown)))
}

/// For a handler whose result is not an answer. Unknown fields are ignored.
pub(super) fn call<E: Sync + 'static, T: 'static>(start: Start<E, T>) -> Call<E, T> {
    Box::new(move |cx, sent| start(cx, sent, &mut Vec::new()))
}

/// As [`call`], for a handler whose fields were stored with a token or a lease. It does not run if one of them is unknown: see
/// [`record`](crate::record).
pub(super) fn call_with_stored<E: Sync + 'static, A: Ask, T: Send + 'static>(
    kind: &'static str,
    handler: impl for<'a> Handler<'a, E, A, T>,
) -> Call<E, T> {
    Box::new(move |cx, stored| {
        let mut unknown = Vec::new();
        match A::take(stored, &mut unknown) {
            Ok(fields) if unknown.is_empty() => Box::pin(handler.start(cx, fields)),
            Ok(_) => Box::pin(ready(Err(Failure::Internal(format!(
                "the internal data of a {kind} was written by a newer version"
            ))))),
            Err(failure) => failed(failure),
        }
    })
}
