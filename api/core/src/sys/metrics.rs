//! `sys/metrics`: the metrics of the node that receives the request, in Prometheus or JSON format.

use http::HeaderValue;
use schemars::JsonSchema;
use serde_json::Value;
use strongroom_kit::{Endpoint, Envelope, Failure, RequestFields, Response, UntypedParams, read};

use crate::{
    ports::MetricsFormat,
    sys::{Sys, SysContext, node::NodeDiagnostics},
};

/// The full path of the endpoint.
pub(crate) const PATH: &str = "sys/metrics";

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        // For a token with `num_uses`, this node commits the decrement itself instead of forwarding
        // the request, because the leader would respond with its own metrics.
        read("metrics", read_metrics, "Returns this node's metrics in JSON or Prometheus format").with_side_effects(),
    ]
}

#[derive(JsonSchema)]
#[expect(
    dead_code,
    reason = "only describes the schema: `metrics_response` reads the query"
)]
struct MetricsRequest {
    /// The output format: `prometheus`, or empty for JSON.
    format: Option<String>,
}

async fn read_metrics(
    cx: SysContext<'_>,
    _: UntypedParams<(), MetricsRequest>,
) -> Result<Response, Failure> {
    let sys = cx.engine;
    Ok(metrics_response(
        sys.node.diagnostics(),
        cx.request.fields,
        sys.accept.as_ref(),
    ))
}

/// The metrics of `node`, in the format that the query or the `Accept` header asks for.
pub(crate) fn metrics_response(
    node: &dyn NodeDiagnostics,
    query: &RequestFields,
    accept: Option<&HeaderValue>,
) -> Response {
    let requested = query
        .get("format")
        .map(|values| values.get(0).unwrap_or(values));
    let requested = requested.and_then(Value::as_str).unwrap_or_default();

    let (status, content_type, body) = match negotiate_format(requested, accept) {
        None => (
            400,
            "text/plain",
            format!("metric response format {requested:?} unknown"),
        ),
        Some(format) => match (node.metrics(format), format) {
            (None, _) => (400, "text/plain", "prometheus is not enabled".to_owned()),
            (Some(body), MetricsFormat::Prometheus) => {
                (200, "text/plain; version=0.0.4; charset=utf-8", body)
            }
            (Some(body), MetricsFormat::Json) => (200, "application/json", body),
        },
    };

    Response {
        data: Some(body.into_bytes().into()),
        envelope: Envelope::Raw(content_type),
        status: Some(status),
        ..Response::default()
    }
}

/// Chooses the format as Vault does. Returns `None` for an unknown format.
fn negotiate_format(requested: &str, accept: Option<&HeaderValue>) -> Option<MetricsFormat> {
    let accept = accept
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .to_ascii_lowercase();
    match requested {
        "prometheus" => Some(MetricsFormat::Prometheus),
        "" if accept.starts_with("application/openmetrics-text")
            || accept == "prometheus/telemetry" =>
        {
            Some(MetricsFormat::Prometheus)
        }
        "" => Some(MetricsFormat::Json),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_parameter_overrides_the_accept_header() {
        use MetricsFormat::{Json, Prometheus};
        for (query, accept, want) in [
            (None, None, Some(Json)),
            (Some(""), None, Some(Json)),
            (Some("prometheus"), None, Some(Prometheus)),
            (Some("xml"), None, None),
            (Some("xml"), Some("prometheus/telemetry"), None),
            (None, Some("prometheus/telemetry"), Some(Prometheus)),
            (
                None,
                Some("application/openmetrics-text;version=1.0.0,*/*"),
                Some(Prometheus),
            ),
            (None, Some("Prometheus/Telemetry"), Some(Prometheus)),
            (None, Some("application/json"), Some(Json)),
        ] {
            let accept = accept.map(HeaderValue::from_static);
            let got = negotiate_format(query.unwrap_or_default(), accept.as_ref());
            assert_eq!(got, want, "{query:?} {accept:?}");
        }
    }
}
