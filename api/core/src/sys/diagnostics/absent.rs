//! What `vault debug` and `vault operator usage` read about features that Strongroom does not have: client counting and Go's
//! profiler. The first responds as Vault Community does, where it is disabled.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Answer, Any, Endpoint, Failure, Unsupported, read};

use crate::{
    state::token,
    sys::{At, Sys},
};

const NOT_COUNTED: &str = "clients are not counted";

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("pprof/{*profile}",           profile,     "Returns an error: there are no Go profiles").unlisted(),
        read("internal/counters/activity", activity,    "Returns an empty usage report, because clients are not counted").gives::<ActivityResponse>()
            .unsupported(&[Unsupported::ignored("current_billing_period", NOT_COUNTED), Unsupported::ignored("limit_namespaces", NOT_COUNTED)]),
    ]
}

/// `vault debug` records this error in its index and continues. It would retry a 5xx.
async fn profile(_: At<'_>, _: Any) -> Result<(), Failure> {
    Err(Failure::bad(
        "pprof profiles are not available: Strongroom is not written in Go; see sys/metrics and sys/in-flight-req",
    ))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ActivityRequest {
    /// The start of the period, in RFC 3339 format or as seconds since the Unix epoch.
    start_time: String,
    /// The end of the period, in RFC 3339 format or as seconds since the Unix epoch. Defaults to the current time.
    end_time: String,
}

#[derive(Default, Serialize, JsonSchema)]
struct ActivityResponse {
    /// The start of the period, in RFC 3339 format.
    start_time: String,
    /// The end of the period, in RFC 3339 format.
    end_time: String,
    /// Always empty, because clients are not counted.
    by_namespace: Vec<Value>,
    /// Always empty, because clients are not counted.
    months: Vec<Value>,
    /// The client counts, which are always 0.
    total: ClientCounts,
}

#[derive(Default, Serialize, JsonSchema)]
struct ClientCounts {
    /// Always 0.
    acme_clients: u64,
    /// Always 0.
    clients: u64,
    /// Always 0.
    entity_clients: u64,
    /// Always 0.
    non_entity_clients: u64,
    /// Always 0.
    secret_syncs: u64,
}

async fn activity(cx: At<'_>, request: ActivityRequest) -> Result<Answer, Failure> {
    let start = time("start_time", &request.start_time)?;
    let end = time("end_time", &request.end_time)?;
    let report = ActivityResponse {
        start_time: start.unwrap_or_else(|| "0001-01-01T00:00:00Z".to_owned()),
        end_time: end
            .or_else(|| token::time(cx.now() * 1000))
            .unwrap_or_default(),
        ..ActivityResponse::default()
    };
    Ok(Answer::of(&report)?.warn(format!(
        "{NOT_COUNTED}, so this report is empty; sys/internal/counters/entities and sys/internal/counters/tokens have current totals"
    )))
}

/// In UTC; `None` if `text` is empty.
fn time(field: &str, text: &str) -> Result<Option<String>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let time = text
        .parse()
        .map_or_else(|_| text.parse(), Timestamp::from_second);
    let time = time.map_err(|_| Failure::BadRequest(format!("{field} is not an RFC 3339 time")))?;
    Ok(Some(time.to_string()))
}
