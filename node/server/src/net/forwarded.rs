//! The receiving side of [`forward`](super::forward): serves the requests and calls of other
//! members.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use strongroom_core::{ApiConnection, Service};
use strongroom_raft::IncomingStream;
use tokio::sync::mpsc;

use super::member_call;

/// Serves the forwarded requests of peers until the sender of `streams` is dropped.
pub(crate) async fn serve(
    mut streams: mpsc::Receiver<IncomingStream>,
    service: Service,
    call_handler: member_call::MemberCallHandler,
) {
    while let Some(incoming) = streams.recv().await {
        let service = service.clone();
        let call_handler = Arc::clone(&call_handler);
        tokio::spawn(async move {
            let from = incoming.from;
            // The forwarding node sends the client's address with every request.
            let connection = ApiConnection::new(Ipv4Addr::UNSPECIFIED.into(), None);
            let service = service_fn(move |request| {
                let service = service.clone();
                let connection = connection.clone();
                let call =
                    member_call::call_name(&request).map(|name| (name, Arc::clone(&call_handler)));
                async move {
                    Ok::<_, !>(match call {
                        Some((name, call_handler)) => {
                            member_call::respond(&call_handler, name, request.into_body()).await
                        }
                        None => service.handle(request, &connection).await,
                    })
                }
            });

            let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .timer(TokioTimer::new())
                .keep_alive_interval(Some(Duration::from_secs(5)))
                .max_concurrent_streams(1024)
                // Client certificates are forwarded in a header.
                .max_header_list_size(128 << 10)
                .initial_stream_window_size(1 << 20)
                .initial_connection_window_size(16 << 20)
                .serve_connection(TokioIo::new(incoming.stream), service);
            if let Err(error) = serving.await {
                tracing::debug!(%error, from, "a forwarding connection closed");
            }
        });
    }
}
