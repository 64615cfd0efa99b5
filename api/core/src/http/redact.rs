//! Withholds addresses, the cluster's name and versions from clients without a valid token.
//!
//! Invariants
//! - The node that has the client's connection redacts the finished response, so it does not matter
//!   which node or release has produced it. The console's pages are built from such responses.
//! - Only errors and responses that describe the server are changed, never a mount's data.
//! - A token that this node cannot verify promptly counts as invalid.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use http_body_util::BodyExt as _;
use serde_json::Value;
use strongroom_kit::Placement;

use super::{
    ApiConnection, HttpServer, ListenerApiOptions, MetricsAccess, head::RequestHead,
    json_limits::skip_string, limits::SlotLifetime, timeouts::leader_wait_deadline,
};
use crate::{
    dispatch::secondary::is_operation_token,
    message::{
        error::{ApiError, HttpErrorMapping as _, Recipient, is_unauthenticated},
        response::HttpResponse,
    },
    ports::BodyStream,
    state::response_wrapping::is_wrapping_token,
    sys::metrics,
};

const REDACTED: &str = "redacted";
/// A lookup may need the HSM, which must not hold up a health check for long.
const TOKEN_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl HttpServer {
    /// Like [`HttpServer::serve`], on a listener that redacts.
    pub(super) async fn serve_redacted(
        &self,
        mut head: RequestHead,
        body: &mut Option<BodyStream>,
        connection: &ApiConnection,
    ) -> Result<HttpResponse, ApiError> {
        let options = &self.listener_options;
        let token = head.token.clone();
        let token = token.as_ref().map(|token| token.as_str());
        let client = head.client.ip();
        let shared = Arc::clone(&head.shared);
        let is_public_metrics =
            head.path == metrics::PATH && self.settings.metrics == MetricsAccess::Everybody;
        let describes_server = is_public_metrics || self.describes_server(&head).await?;
        let mut must_redact = describes_server && !self.is_valid_token(token, client).await;
        if must_redact {
            // Unwrapping would return the original.
            head.headers.remove("x-vault-wrap-ttl");
        }

        let mut response = match self.serve(head, body, connection).await {
            Ok(response) => response,
            Err(error) if is_unauthenticated(&error) => return Err(error),
            Err(error) => shared
                .span()
                .in_scope(|| error.into_response(Recipient::Client)),
        };
        if !describes_server && response.body.starts_with(br#"{"errors":[""#) {
            must_redact = !self.is_valid_token(token, client).await;
        }
        if !must_redact {
            return Ok(response);
        }

        if let Some(parts) = response.stream.take() {
            let whole = parts.collect().await;
            response.body = whole
                .map_err(|error| ApiError::Internal(error.to_string()))?
                .to_bytes();
        }
        for (label, is_withheld) in [
            ("cluster", options.redact_cluster_name),
            ("listener", options.redact_addresses),
        ] {
            if is_public_metrics && is_withheld {
                response.body =
                    redact_label(&String::from_utf8_lossy(&response.body), label).into();
            }
        }
        if let Ok(mut document) = serde_json::from_slice::<Value>(&response.body) {
            options.redact_field("", &mut document);
            response.body = format!("{document}\n").into();
        }
        Ok(response)
    }

    /// Whether the request is for a status, help, the OpenAPI document or the visible mounts.
    async fn describes_server(&self, head: &RequestHead) -> Result<bool, ApiError> {
        if head.wants_help {
            return Ok(true);
        }
        if head.endpoint_properties(None).placement == Placement::ThisNode {
            // That response has nothing to redact, and its keys must not be copied.
            return Ok(!head.path.starts_with("sys/init"));
        }
        if !head.path.contains("sys/internal/") {
            return Ok(false);
        }
        let core = self
            .wait_for_core(leader_wait_deadline(head.deadline))
            .await?;
        let mounts = core.mount_table().await?;
        let local_path = mounts.namespace_of(&head.path).local_path(&head.path);
        Ok(local_path.starts_with("sys/internal/"))
    }

    /// Checks a token against this node's own state, without consuming a use. A wrapping token does
    /// not count, because getting one requires no login.
    async fn is_valid_token(&self, token: Option<&str>, client: IpAddr) -> bool {
        let (Some(token), Some(core)) = (token, self.node.core()) else {
            return false;
        };
        if is_operation_token(&*self.node, token) {
            return true;
        }
        let limits = &self.settings.limits;
        let Ok(slot) = limits.acquire_unauthenticated(client, SlotLifetime::Brief) else {
            return false;
        };
        let check = slot.run_until_evicted(async {
            let cached = core.tokens().lookup(core.storage(), token).await.ok()??;
            let entry = &cached.entry;
            if !entry.allows_address(client) || is_wrapping_token(entry) {
                return None;
            }
            core.effective_policies(&cached, self.node.now_ms())
                .await
                .ok()?
        });
        let outcome = tokio::time::timeout(TOKEN_CHECK_TIMEOUT, check).await;
        matches!(outcome, Ok(Ok(Some(_))))
    }
}

impl ListenerApiOptions {
    pub(super) fn redacts(&self) -> bool {
        self.redact_addresses || self.redact_cluster_name || self.redact_version
    }

    fn redact_field(&self, name: &str, value: &mut Value) {
        match value {
            Value::Object(fields) => {
                if self.redact_cluster_name && name.is_empty() {
                    fields.remove("cluster_name");
                }
                for (name, value) in fields {
                    self.redact_field(name, value);
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.redact_field(name, item);
                }
            }
            Value::String(text) => self.redact_string(name, text),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn redact_string(&self, name: &str, text: &mut String) {
        let last_word = name.rsplit('_').next().unwrap_or_default();
        match (name, last_word) {
            (_, "address" | "addr" | "addrs") if self.redact_addresses => text.clear(),
            // The `version` of a KV mount is a plain number.
            (_, "version") if self.redact_version && is_version(text) => text.clear(),
            ("build_date" | "fips_module", _) if self.redact_version => text.clear(),
            (_, "error" | "errors" | "warnings" | "message" | "problems" | "action") => {
                *text = self.redact_message(text);
            }
            _ => {}
        }
    }

    /// Replaces the words that have the form of an address or a version. The rest stays, because
    /// clients match on messages, and a sealed node can verify no operator's token.
    fn redact_message(&self, message: &str) -> String {
        let is_separator = |c: char| c.is_whitespace() || "\"'`(),;=<>".contains(c);
        let mut redacted = String::new();
        for piece in message.split_inclusive(is_separator) {
            let word = piece
                .trim_end_matches(is_separator)
                .trim_end_matches(['.', ':']);
            if (self.redact_addresses && is_address(word))
                || (self.redact_version && is_version(word))
            {
                redacted.push_str(&piece.replacen(word, REDACTED, 1));
            } else {
                redacted.push_str(piece);
            }
        }
        redacted
    }
}

/// Whether `word` is a URL, an IP address or `host:port`.
fn is_address(word: &str) -> bool {
    word.contains("://")
        || word.parse::<IpAddr>().is_ok()
        || word.parse::<SocketAddr>().is_ok()
        || word
            .split_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Whether `word` is like `1.2.3` or `v1.2.3+build`.
fn is_version(word: &str) -> bool {
    let release = word.trim_start_matches('v').split(['+', '-']).next();
    let mut numbers = release.unwrap_or_default().split('.');
    numbers.clone().count() == 3 && numbers.all(|number| number.parse::<u32>().is_ok())
}

/// Replaces the values of `label`, in JSON or Prometheus format. Values after the first are
/// numbered in sorted order, because Prometheus rejects series whose labels are equal.
fn redact_label(metrics: &str, label: &str) -> String {
    let opening = if metrics.starts_with('{') {
        format!(r#""{label}":""#)
    } else {
        format!(r#"{label}=""#)
    };
    let mut pieces = Vec::new();
    let mut rest = metrics;
    while let Some((before, after)) = rest.split_once(&opening) {
        let end = after.len() - skip_string(after.as_bytes()).len();
        pieces.push((before, after.get(..end).unwrap_or_default()));
        rest = after.get(end..).unwrap_or_default();
    }

    let values: BTreeSet<_> = pieces.iter().map(|(_, value)| *value).collect();
    let mut redacted = String::with_capacity(metrics.len());
    for (before, value) in pieces {
        let suffix = match values.iter().position(|other| *other == value) {
            Some(0) | None => String::new(),
            Some(rank) => format!("-{}", rank + 1),
        };
        redacted.extend([before, opening.as_str(), REDACTED, suffix.as_str(), "\""]);
    }
    redacted + rest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn messages_and_nested_fields_are_redacted() {
        let options = ListenerApiOptions {
            redact_addresses: true,
            redact_version: true,
            ..ListenerApiOptions::default()
        };
        let mut document = json!({
            "errors": ["https://a/b: no route (10.0.0.1, [::1]:8201) to -addr=node:8201."],
            "conditions": [{ "message": "waiting for 10.0.0.1" }],
            "warnings": ["n2 runs 0.2.0 since 2026-01-01T10:00:00Z", "Vault is sealed"],
            "data": { "primaries": [{ "api_address": "a" }], "known_primary_cluster_addrs": ["a"] },
            "options": { "version": "2" },
        });
        options.redact_field("", &mut document);
        let want = json!({
            "errors": ["redacted: no route (redacted, redacted) to -addr=redacted."],
            "conditions": [{ "message": "waiting for redacted" }],
            "warnings": ["n2 runs redacted since 2026-01-01T10:00:00Z", "Vault is sealed"],
            "data": { "primaries": [{ "api_address": "" }], "known_primary_cluster_addrs": [""] },
            "options": { "version": "2" },
        });
        assert_eq!(document, want);
    }

    #[test]
    fn redacted_series_stay_distinct() {
        let metrics = r#"a{listener="Y"} a{listener="X"} b{listener="Y"}"#;
        let want = metrics.replace('X', "redacted").replace('Y', "redacted-2");
        assert_eq!(redact_label(metrics, "listener"), want);
    }

    #[test]
    fn the_cluster_label_is_redacted_in_both_formats() {
        for form in [r#"a{cluster="X",b="c"} 1"#, r#"{"Labels":{"cluster":"X"}}"#] {
            let metrics = form.repeat(2);
            let redacted = redact_label(&metrics.replace('X', r#"é\"b"#), "cluster");
            assert_eq!(redacted, metrics.replace('X', REDACTED));
        }
    }
}
