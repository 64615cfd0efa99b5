//! Sends the requests of the `initialize` blocks through the API, as a client would.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use serde_json::Value;
use strongroom_base::errors::format_chain;
use strongroom_config::{InitializePlan, PlanRun, PlannedRequest};
use strongroom_core::{ApiConnection, HttpSettings, Service};
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

use super::error::{SelfInitError, SelfInitRequestError};
use crate::{port::NodePort, shared::SharedNodeState};

/// How long the node may take to serve, and a streamed response to end.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const REVOKE_SELF: &str = "/v1/auth/token/revoke-self";
const MAX_RESPONSE_BYTES: usize = 32 << 20;

pub(super) async fn run_and_revoke_token(
    private: &Arc<SharedNodeState>,
    plan: &InitializePlan,
    root_token: &str,
) -> Result<(), SelfInitError> {
    let settings = HttpSettings {
        limits: private.limits.clone(),
        ..HttpSettings::default()
    };
    let api = Service::client_api(Arc::new(NodePort(Arc::clone(private))), settings);

    let mut run = plan.start();
    while let Some(PlannedRequest {
        name,
        allow_failure,
        http,
    }) = run.next_request()?
    {
        // The root token is revoked last in any case.
        if http.uri().path() == REVOKE_SELF && !http.headers().contains_key("x-vault-token") {
            continue;
        }
        match send(&api, &run, http, root_token).await {
            Ok(body) => {
                let warnings = run.redact(&messages(&body, "warnings"));
                if !warnings.is_empty() {
                    tracing::warn!(request = name, "self-initialization: {warnings}");
                }
                run.record_response(body);
            }
            Err(error) if allow_failure => {
                let error = format_chain(&error);
                tracing::warn!(
                    request = name,
                    error,
                    "self-initialization ignores a failure"
                );
            }
            Err(source) => return Err(SelfInitError::Request { name, source }),
        }
        strongroom_raft::fail_point("self-init-request");
    }

    let mut revocation = Request::new(Bytes::new());
    *revocation.method_mut() = Method::POST;
    *revocation.uri_mut() = Uri::from_static(REVOKE_SELF);
    let revoked = send(&api, &run, revocation, root_token).await;
    revoked.map(drop).map_err(SelfInitError::Revocation)
}

/// Returns the response's JSON, or null if it has none.
async fn send(
    api: &Service,
    run: &PlanRun<'_>,
    mut request: Request<Bytes>,
    root_token: &str,
) -> Result<Value, SelfInitRequestError> {
    let mut token = HeaderValue::from_str(root_token)?;
    token.set_sensitive(true);
    request
        .headers_mut()
        .entry("x-vault-token")
        .or_insert(token);
    let is_read = matches!(request.method().as_str(), "GET" | "LIST");

    let client = ApiConnection::new(Ipv4Addr::LOCALHOST.into(), None);
    let response = api.handle(request.map(Full::new), &client);
    let response = if run.has_evaluated_sources() {
        // The API logs some errors itself, without redaction.
        response.with_subscriber(NoSubscriber::new()).await
    } else {
        response.await
    };
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect();
    let body = tokio::time::timeout(STEP_TIMEOUT, body).await?;
    let body = body.map_err(SelfInitRequestError::Body)?.to_bytes();
    let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
    remove_token(&mut body, root_token);

    let message = run.redact(&messages(&body, "errors"));
    if status.is_success() {
        Ok(body)
    } else if is_read && status == StatusCode::NOT_FOUND && message.is_empty() {
        // As in OpenBao, finding nothing is no failure.
        Ok(Value::Null)
    } else {
        Err(SelfInitRequestError::Refused { status, message })
    }
}

/// A token lookup returns the root token, which a later request could pass on.
fn remove_token(body: &mut Value, root_token: &str) {
    if let Some(id) = body.pointer_mut("/data/id")
        && id.as_str() == Some(root_token)
    {
        strongroom_kit::fields::wipe(id);
    }
}

/// The strings of the list `field`, on one line.
fn messages(body: &Value, field: &str) -> String {
    let items = body
        .get(field)
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let words = items
        .filter_map(Value::as_str)
        .flat_map(str::split_whitespace);
    words.collect::<Vec<_>>().join(" ")
}
