//! A listener's side of the protocol: turns one KMIP request into one request to the pipeline, and
//! its result into a KMIP response.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::{Deserialize, Serialize};
use strongroom_kit::{ZeroizingVec, encoding, response::to_json_bytes};
use zeroize::Zeroizing;

pub use crate::{
    client::ClientName,
    message::{MAX_BATCH_ITEMS, MAX_MESSAGE_BYTES, MAX_RESPONSE_BYTES},
};
use crate::{
    error::Refusal,
    message::{AuditedOperation, Request, unreadable_request},
    spec::{operation, reason, tag},
    ttlv::{self, HEADER_LEN},
};

/// The endpoint for messages whose operations only read. Get and Encrypt may still write.
pub const READ_PATH: &str = "protocol/read";
/// The endpoint for all other messages.
pub const WRITE_PATH: &str = "protocol/write";
/// The endpoint that returns the server's certificate and key, and the CA.
pub const TLS_PATH: &str = "protocol/tls";
/// The endpoint that checks whether the client's certificate is still valid.
pub const CLIENT_PATH: &str = "protocol/client";

/// The request pipeline, for one client's connection.
pub trait Pipeline: Sync {
    /// Posts the JSON `body` to `path` in the mount, with the client's address and certificates.
    /// Returns the HTTP status and the body of the response.
    fn call(
        &self,
        path: &'static str,
        body: ZeroizingVec,
    ) -> impl Future<Output = (u16, impl AsRef<[u8]> + Send)> + Send;
}

/// What the listener sends to the client.
pub struct Reply {
    /// The encoded response.
    pub message: ZeroizingVec,
    /// The client's certificate is not valid, so the connection ends after this response.
    pub closes: bool,
}

#[derive(Serialize)]
struct PipelineRequest<'a> {
    message: &'a str,
    client: Option<ClientName>,
    operations: Vec<AuditedOperation>,
    skips_bookkeeping: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PipelineResponse<'a> {
    #[serde(borrow)]
    data: Option<ResponseData<'a>>,
    errors: Vec<String>,
}

#[derive(Deserialize)]
struct ResponseData<'a> {
    message: &'a str,
}

/// The length of the request that starts with `header`, including those bytes.
///
/// # Errors
/// The response to send before closing the connection, if this is not the start of a request or
/// the request is too large. `now` is in seconds since the Unix epoch.
pub fn message_len(header: [u8; HEADER_LEN], now: u64) -> Result<usize, ZeroizingVec> {
    let (first_tag, type_code, len) = ttlv::parse_header(header);
    let explanation = if first_tag != tag::REQUEST_MESSAGE || type_code != ttlv::STRUCTURE {
        "this is not a KMIP request in the TTLV encoding".to_owned()
    } else if len > MAX_MESSAGE_BYTES - HEADER_LEN {
        format!("the request is larger than {MAX_MESSAGE_BYTES} bytes")
    } else {
        return Ok(HEADER_LEN + len);
    };
    Err(unreadable_request(&explanation, now.cast_signed()))
}

/// Executes the request `message` of the client with this leaf `certificate`, in DER. `now` is in
/// seconds since the Unix epoch.
pub async fn exchange(
    pipeline: &impl Pipeline,
    certificate: &[u8],
    message: &[u8],
    now: u64,
) -> Reply {
    let now = now.cast_signed();
    let keep_open = |message| Reply {
        message,
        closes: false,
    };
    let tree = match ttlv::decode(message) {
        Ok(tree) => tree,
        Err(error) => return keep_open(unreadable_request(&error.to_string(), now)),
    };
    let request = match Request::parse(&tree) {
        Ok(request) => request,
        Err(refusal) => return keep_open(unreadable_request(&refusal.message, now)),
    };

    let items = || request.items.iter();
    let writes = items().any(|item| item.supported().is_some_and(|known| known.writes));
    let path = if writes { WRITE_PATH } else { READ_PATH };
    let encoded = Zeroizing::new(BASE64.encode(message));
    let mut body = PipelineRequest {
        message: &encoded,
        client: ClientName::from_certificate(certificate),
        operations: items().map(|item| item.audited(None)).collect(),
        skips_bookkeeping: false,
    };
    let mut result = call(pipeline, path, &body).await;

    // The first Get of an object records that it is no longer fresh. A cluster that cannot write,
    // for lack of disk space or of its DR secondary, must still serve the key.
    let is_server_error = |refusal: &Refusal| refusal.reason == reason::GENERAL_FAILURE;
    if !writes
        && result.as_ref().is_err_and(is_server_error)
        && items().any(|item| item.operation == operation::GET)
    {
        body.skips_bookkeeping = true;
        result = call(pipeline, path, &body).await;
    }
    match result {
        Ok(response) => keep_open(response),
        Err(refusal) => Reply {
            closes: !is_server_error(&refusal),
            message: request.response(request.refused(refusal), now),
        },
    }
}

/// Returns the KMIP response, or the reason why the pipeline has produced none.
async fn call(
    pipeline: &impl Pipeline,
    path: &'static str,
    request: &PipelineRequest<'_>,
) -> Result<ZeroizingVec, Refusal> {
    let server_error = |message: String| Refusal::new(reason::GENERAL_FAILURE, message);
    let body = to_json_bytes(request).map_err(|failure| server_error(failure.to_string()))?;
    let (status, body) = pipeline.call(path, body).await;
    let response: PipelineResponse<'_> = serde_json::from_slice(body.as_ref()).unwrap_or_default();
    if status == 200
        && let Some(data) = response.data
        && let Ok(message) = encoding::base64(data.message)
    {
        return Ok(message);
    }

    let mut explanation = response.errors.join("; ");
    if explanation.is_empty() {
        explanation = format!("the server could not execute the request (status {status})");
    }
    if status == 403 {
        return Err(Refusal::new(
            reason::AUTHENTICATION_NOT_SUCCESSFUL,
            explanation,
        ));
    }
    Err(server_error(explanation))
}
