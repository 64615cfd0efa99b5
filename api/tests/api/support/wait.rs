//! Waiting for conditions.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use strongroom_api::{Service, ports::BodyStream};
use tokio::{sync::mpsc, task::JoinHandle};

use super::{TestResponse, local_connection};

/// Repeats a request until the response is not 429.
pub(crate) async fn past_rate_limit(send: impl AsyncFn() -> TestResponse) -> TestResponse {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let response = send().await;
        if response.code() != 429 {
            return response;
        }
        assert!(
            Instant::now() < deadline,
            "still rate limited: {response:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Starts a PUT and returns once the service has read the first byte of its body. The body ends
/// when the sender is dropped.
pub(crate) async fn unfinished_put(
    service: &Service,
    uri: &str,
    token: &str,
) -> (mpsc::Sender<Bytes>, JoinHandle<StatusCode>) {
    let (sender, receiver) = mpsc::channel(1);
    sender.send(Bytes::from_static(b"{")).await.unwrap();
    let body = futures_util::stream::unfold(receiver, |mut receiver| async move {
        let chunk = receiver.recv().await?;
        Some((Ok::<_, !>(chunk), receiver))
    });
    let request = http::Request::put(uri)
        .header("x-vault-token", token)
        .body(BodyStream::from_stream(body))
        .unwrap();
    let service = service.clone();
    let status =
        tokio::spawn(async move { service.handle(request, &local_connection()).await.status() });
    drop(sender.reserve().await.expect("the body is read"));
    (sender, status)
}
