//! Stubs for the endpoints that `vault debug` and `vault operator usage` read, for features that
//! Strongroom does not have: client counting and Go's profiler. Client counting responds as in
//! Vault Community, where it is disabled.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{Endpoint, Failure, Response, UnsupportedField, UntypedParams, read};

use crate::{
    state::token,
    sys::{Sys, SysContext},
};

const NOT_COUNTED_REASON: &str = "clients are not counted";

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("pprof/{*profile}",           reject_pprof,  "Returns an error: there are no Go profiles").undocumented(),
        read("internal/counters/activity", read_activity, "Returns an empty usage report, because clients are not counted").response_schema::<ActivityResponse>()
            .unsupported(&[UnsupportedField::ignored("current_billing_period", NOT_COUNTED_REASON), UnsupportedField::ignored("limit_namespaces", NOT_COUNTED_REASON)]),
    ]
}

/// `vault debug` records this error in its bundle's `index.json` and continues. It would retry a
/// 5xx.
async fn reject_pprof(_: SysContext<'_>, _: UntypedParams) -> Result<(), Failure> {
    Err(Failure::bad_request(
        "pprof profiles are not available: Strongroom is not written in Go; \
         see sys/metrics and sys/in-flight-req",
    ))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ActivityRequest {
    /// The start of the period, in RFC 3339 format or as seconds since the Unix epoch.
    start_time: String,
    /// The end of the period, in RFC 3339 format or as seconds since the Unix epoch. Defaults to
    /// the current time.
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

async fn read_activity(cx: SysContext<'_>, params: ActivityRequest) -> Result<Response, Failure> {
    let start = parse_time("start_time", &params.start_time)?;
    let end = parse_time("end_time", &params.end_time)?;
    let report = ActivityResponse {
        start_time: start.unwrap_or_else(|| "0001-01-01T00:00:00Z".to_owned()),
        end_time: end
            .or_else(|| token::format_timestamp(cx.now() * 1000))
            .unwrap_or_default(),
        ..ActivityResponse::default()
    };
    Ok(Response::from_data(&report)?.with_warning(format!(
        "{NOT_COUNTED_REASON}, so this report is empty; sys/internal/counters/entities and \
         sys/internal/counters/tokens have current totals"
    )))
}

/// Converts an RFC 3339 time or Unix seconds to RFC 3339 in UTC. Returns `None` if `text` is empty.
fn parse_time(field: &str, text: &str) -> Result<Option<String>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let time = text
        .parse()
        .map_or_else(|_| text.parse(), Timestamp::from_second);
    let time = time.map_err(|_| Failure::BadRequest(format!("{field} is not an RFC 3339 time")))?;
    Ok(Some(time.to_string()))
}
