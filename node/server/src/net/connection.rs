//! Serves HTTP/1.1 or HTTP/2 on one client connection.
//!
//! Invariants
//! - A connection without a request in flight is closed after a bounded time.
//! - A client that shuts down its sending side gets the response to a read, but a write whose client has given up is not executed later.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{Request, Response};
use hyper::{
    body::{Body, Frame, Incoming, SizeHint},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use strongroom_config::HttpTimeouts;
use strongroom_core::{Connection, Payload, Service};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
    time::{Sleep, sleep},
};

use super::{
    activity::{Activity, InFlight, Phase, Protocol},
    client_stream::{ClientStream, End},
};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// What the connections of one listener share.
pub(super) struct Http {
    pub(super) service: Service,
    pub(super) timeouts: HttpTimeouts,
    /// Every connection holds a receiver, on which it learns of the shutdown.
    pub(super) connections: watch::Sender<()>,
    /// Returns the number of connections above which idle ones are closed early.
    pub(super) crowded_above: fn() -> usize,
}

/// An accepted connection.
pub(super) struct Accepted {
    pub(super) client: Connection,
    pub(super) shutdown: watch::Receiver<()>,
}

/// Why a request or its response is cut short.
#[derive(Debug, thiserror::Error)]
enum Aborted {
    #[error(transparent)]
    Body(hyper::Error),
    #[error("the client disconnected")]
    Disconnected,
    #[error("http_read_timeout has passed")]
    ReadTimeout,
    #[error("http_write_timeout has passed")]
    WriteTimeout,
}

/// Serves `stream` until either side closes it.
pub(super) async fn serve<S>(stream: S, protocol: Protocol, accepted: Accepted, http: Arc<Http>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut builder = auto::Builder::new(TokioExecutor::new());
    // `Activity` and `Watch` take over both.
    builder.http1().header_read_timeout(None).half_close(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(Some(Duration::from_secs(60)))
        .max_concurrent_streams(256);
    let activity = Activity::new(protocol, http.timeouts);
    let stream = ClientStream::new(stream, Arc::clone(&activity));
    let mut shutdown = accepted.shutdown;
    let own = Arc::new((Arc::clone(&http), accepted.client));
    let (watched, requests) = (stream.clone(), Arc::clone(&activity));
    let service = service_fn(move |request: Request<Incoming>| {
        let timeouts = own.0.timeouts;
        // These have limits of their own, and take long.
        let path = request.uri().path();
        let is_streamed = path.contains("/sys/storage/raft/snapshot") || is_monitor(path);
        let timer = |timeout: Option<Duration>| {
            let timeout = timeout.filter(|_| !is_streamed);
            timeout.map(|timeout| Box::pin(sleep(timeout)))
        };
        let watch = Watch {
            _in_flight: requests.begin_request(),
            // HTTP/2 cancels a request explicitly.
            stream: (protocol == Protocol::Http1).then(|| watched.clone()),
            survives_eof: survives_eof(&request),
            write_timer: timer(timeouts.write),
        };
        let timer = timer(timeouts.read);
        let request = request.map(|body| RequestBody { body, timer });
        respond(Arc::clone(&own), request, watch)
    });
    let serving = builder.serve_connection(TokioIo::new(stream), service);
    let mut serving = pin!(serving.into_owned());
    let is_crowded = || http.connections.receiver_count() > (http.crowded_above)();
    let mut is_closing = false;
    loop {
        tokio::select! {
            biased;
            served = &mut serving => {
                if let Err(error) = served {
                    tracing::debug!(%error, "a client connection closed");
                }
                return;
            }
            phase = activity.timed_out(is_crowded) => {
                if is_closing || phase != Phase::Idle {
                    tracing::debug!(?phase, "a client connection timed out");
                    return;
                }
            }
            _ = shutdown.changed(), if !is_closing => {}
        }
        is_closing = true;
        activity.on_closing();
        serving.as_mut().graceful_shutdown();
    }
}

async fn respond<S: AsyncRead + Unpin>(
    own: Arc<(Arc<Http>, Connection)>,
    request: Request<RequestBody>,
    mut watch: Watch<S>,
) -> Result<Response<ResponseBody<S>>, Aborted> {
    let (http, client) = &*own;
    let response = tokio::select! {
        biased;
        aborted = poll_fn(|context| watch.poll_aborted(context)) => return Err(aborted),
        response = http.service.answer(request, client) => response,
    };
    // Requests become ready in groups, after a read index or a commit. All of a group are answered before any is sent: each
    // stage finds its code in the processor's caches, and a peer on this machine is woken less often.
    tokio::task::yield_now().await;
    Ok(response.map(|body| ResponseBody { body, watch }))
}

fn is_monitor(path: &str) -> bool {
    path.trim_end_matches('/').ends_with("/sys/monitor")
}

/// Whether the request goes on after its client has stopped sending. TCP does not tell that from a client that has given up, whose write
/// must not overwrite a later one. A monitor has no end, and holds one of a few slots.
fn survives_eof<B>(request: &Request<B>) -> bool {
    let is_read = matches!(
        request.method().as_str(),
        "GET" | "HEAD" | "LIST" | "OPTIONS"
    );
    is_read && !is_monitor(request.uri().path())
}

/// Accompanies a request to the end of its response.
struct Watch<S> {
    _in_flight: InFlight,
    /// `None` once there is nothing more to learn from it.
    stream: Option<ClientStream<S>>,
    survives_eof: bool,
    write_timer: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> Watch<S> {
    fn poll_aborted(&mut self, context: &mut Context<'_>) -> Poll<Aborted> {
        if let Some(Poll::Ready(end)) = self.stream.as_ref().map(|it| it.poll_end(context)) {
            if end == End::Reset || !self.survives_eof {
                return Poll::Ready(Aborted::Disconnected);
            }
            self.stream = None;
        }
        poll_timer(&mut self.write_timer, context).map(|()| Aborted::WriteTimeout)
    }
}

fn poll_timer(timer: &mut Option<Pin<Box<Sleep>>>, context: &mut Context<'_>) -> Poll<()> {
    match timer {
        Some(timer) => timer.as_mut().poll(context),
        None => Poll::Pending,
    }
}

/// Fails if it has not arrived by `http_read_timeout`.
struct RequestBody {
    body: Incoming,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Body for RequestBody {
    type Data = bytes::Bytes;
    type Error = Aborted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Aborted>>> {
        match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Pending => {
                poll_timer(&mut self.timer, context).map(|()| Some(Err(Aborted::ReadTimeout)))
            }
            Poll::Ready(frame) => Poll::Ready(frame.map(|frame| frame.map_err(Aborted::Body))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Keeps its request in flight, and fails if that is aborted while the next part is awaited.
struct ResponseBody<S> {
    body: Payload,
    watch: Watch<S>,
}

impl<S: AsyncRead + Unpin> Body for ResponseBody<S> {
    type Data = bytes::Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, BoxError>>> {
        match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Pending => {
                let aborted = self.watch.poll_aborted(context);
                aborted.map(|aborted| Some(Err(aborted.into())))
            }
            Poll::Ready(frame) => Poll::Ready(frame),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
