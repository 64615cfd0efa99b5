//! The audit records of one request. Costs next to nothing without devices.

use std::{borrow::Cow, net::SocketAddr, sync::OnceLock};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::StatusCode;
use serde::Serialize;
use serde_json::{Map, Value};
use strongroom_kit::{
    Answer, Envelope, Fields, Secret, Text,
    answer::{object_text, text, value_text},
};

use super::{ApiRequest, outcome::Response, replay};
use crate::{
    audit::{Answered, Audit, Auth, AuthKey, Begun, Mount, Queued, Record, Wrapped, operation},
    message::error::{ApiError, OverHttp as _},
    state::{core::Core, mounts, namespaces::Namespace, token::Caller},
};

/// Bytes of the path, and of all headers together, beyond which they are not recorded for a request without a valid token.
const MAX_UNAUTHENTICATED: usize = 1024;
/// Marks the record of a replayed response.
const REPLAYED: &str =
    "replayed: this response was first returned to an earlier request with the same ID";

/// What the records are about.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) api: &'a ApiRequest,
    pub(super) namespace: &'a Namespace,
    pub(super) mount: Option<&'a mounts::Mount>,
    pub(super) caller: Option<&'a Caller>,
    /// The request writes something that does not exist yet.
    pub(super) creates: bool,
    pub(super) now_ms: u64,
}

/// See the module's description.
pub(super) struct Trail<'a> {
    audit: &'a Audit,
    subject: Subject<'a>,
    id: String,
    /// All that the caller's token has.
    policies: Cow<'a, [String]>,
    auth_key: Option<AuthKey>,
    /// What the request record left for the response record: its text, and what policies decided.
    begun: OnceLock<(Begun, Option<bool>)>,
    /// Set for a request without a valid token: how many such requests before it were not recorded.
    suppressed: Option<u64>,
    /// See [`Trail::short`].
    is_short: bool,
}

/// Those of the token and of its entity, sorted.
fn policies(caller: &Caller) -> Cow<'_, [String]> {
    let own = caller.known.entry.policies.as_slice();
    let more = caller.standing.identity_policies.as_slice();
    if more.is_empty() && own.is_sorted_by(|one, next| one < next) {
        return own.into();
    }
    let mut all = [own, more].concat();
    all.sort_unstable();
    all.dedup();
    all.into()
}

impl<'a> Trail<'a> {
    /// `None` without audit devices.
    pub(super) fn of(audit: &'a Audit, subject: Subject<'a>) -> Option<Self> {
        audit.is_on().then(|| Self {
            audit,
            subject,
            id: subject.api.request_id.to_string(),
            policies: subject.caller.map(policies).unwrap_or_default(),
            auth_key: subject.caller.map(|caller| {
                let (known, rights) = (&caller.known, caller.version().unwrap_or_default());
                (known.id.clone(), known.mod_index, rights)
            }),
            begun: OnceLock::new(),
            suppressed: None,
            is_short: false,
        })
    }

    /// For a request without a valid token that changes nothing. Anybody can send those, so their records are short, and `None` once there are too many.
    pub(super) fn unauthenticated(core: &'a Core, subject: Subject<'a>) -> Option<Self> {
        let trail = Self::of(core.audit(), subject)?;
        let budget = core.audit_budget();
        Some(Self {
            suppressed: Some(budget.take(subject.api.client.ip(), subject.now_ms)?),
            ..trail.short()
        })
    }

    /// Leaves out a long path, headers and data: for a request that anybody can send.
    pub(super) fn short(self) -> Self {
        Self {
            is_short: true,
            ..self
        }
    }

    fn record(&self) -> Record<'_> {
        let (subject, api) = (&self.subject, self.subject.api);
        let token = api.token.as_ref().map_or("", |token| token.as_str());
        let auth = subject.caller.map(|caller| {
            let entry = &caller.known.entry;
            Auth {
                client_token: token,
                accessor: &entry.accessor,
                display_name: &entry.display_name,
                policies: &self.policies,
                token_policies: &entry.policies,
                identity_policies: &caller.standing.identity_policies,
                metadata: Some(&entry.metadata),
                entity_id: &entry.entity_id,
                namespace: entry.namespace.path(),
                token_type: if entry.is_batch { "batch" } else { "service" },
                token_ttl: entry.creation_ttl,
                issue_time_ms: entry.issued_ms,
                uses: entry.num_uses,
                ..Auth::default()
            }
        });
        let mount = subject.mount.map(|mount| Mount {
            path: &mount.path,
            kind: &mount.kind,
            is_versioned: mount.is_versioned(),
            accessor: &mount.accessor,
            version: mounts::ENGINE_VERSION,
            plain_request_keys: &mount.config.audit_non_hmac_request_keys,
            plain_response_keys: &mount.config.audit_non_hmac_response_keys,
        });
        let mut record = Record {
            time_ms: subject.now_ms,
            id: &self.id,
            operation: if api.wants_help {
                "help"
            } else {
                operation(api.operation, subject.creates)
            },
            path: subject.namespace.local(&api.path),
            namespace: subject.namespace.path(),
            namespace_id: subject.namespace.id(),
            fields: Some(&api.fields),
            headers: Some(&api.headers),
            client: Some(SocketAddr::new(api.client.ip(), 0)),
            wrap_ttl: api.wrap_ttl.unwrap_or_default(),
            client_token: token,
            auth,
            auth_key: self.auth_key.as_ref(),
            mount,
            ..Record::default()
        };
        if self.is_short {
            let header_bytes: usize = api.headers.values().map(|value| value.len()).sum();
            record.headers = record
                .headers
                .filter(|_| header_bytes <= MAX_UNAUTHENTICATED);
            record.path = shortened(record.path);
            record.client_token = shortened(token);
            let is_small = |fields: &&Fields| recorded_len(fields) <= MAX_UNAUTHENTICATED;
            record.fields = record
                .fields
                .filter(is_small)
                .filter(|_| self.suppressed.is_none());
        }
        record
    }

    /// Writes the request record, and waits until a device has it.
    pub(super) async fn request(&self, refused: Option<&ApiError>) -> Result<(), ApiError> {
        let queued = self.queue_request(refused).await;
        Ok(self.audit.written(queued).await?)
    }

    /// Only queues the request record. The caller waits for it before it responds.
    pub(super) async fn queue_request(&self, refused: Option<&ApiError>) -> Queued {
        let mut error = refused.map_or_else(String::new, |error| self.error_text(error));
        if let Some(count @ 1..) = self.suppressed {
            error +=
                &format!(" ({count} earlier requests without a valid token were not recorded)");
        }
        let is_denied = refused.is_some_and(|error| error.status() == StatusCode::FORBIDDEN);
        let record = Record {
            // Without a token no policy was asked.
            allowed: (refused.is_none() || self.subject.caller.is_some()).then_some(!is_denied),
            error: &error,
            ..self.record()
        };
        let (queued, begun) = self.audit.begin(&record).await;
        // A request begins once.
        let _ = self.begun.set((begun, record.allowed));
        queued
    }

    fn error_text(&self, error: &ApiError) -> String {
        let text = error.to_string();
        if self.is_short {
            shortened(&text).to_owned()
        } else {
            text
        }
    }

    /// Writes the response record of a request that has failed.
    pub(super) async fn error(&self, error: &ApiError) -> Result<(), ApiError> {
        self.write_response(&Answered {
            error: &self.error_text(error),
            ..Answered::default()
        })
        .await
    }

    /// Writes the record of a handler's response.
    pub(super) async fn response(&self, response: &Response) -> Result<(), ApiError> {
        let auth = response.issued.as_deref().map(|issued| Auth {
            client_token: &issued.token,
            accessor: &issued.entry.accessor,
            display_name: &issued.entry.display_name,
            policies: &issued.entry.policies,
            token_policies: &issued.entry.policies,
            metadata: Some(&issued.entry.metadata),
            entity_id: &issued.entry.entity_id,
            namespace: issued.entry.namespace.path(),
            token_type: if issued.entry.is_batch {
                "batch"
            } else {
                "service"
            },
            token_ttl: issued.entry.creation_ttl,
            issue_time_ms: issued.entry.issued_ms,
            uses: issued.entry.num_uses,
            ..Auth::default()
        });
        let wrapped = response.wrapped.as_deref().map(|wrapped| Wrapped {
            token: wrapped.token.reveal(),
            accessor: &wrapped.accessor,
            ttl: wrapped.ttl,
            creation_time_ms: self.subject.now_ms,
            creation_path: &wrapped.creation_path,
            wrapped_accessor: &wrapped.wrapped_accessor,
        });
        let answer = &response.answer;
        let raw = raw_body(answer)?;
        let data = raw.as_ref().or(answer.data.as_ref());
        let error = answer.refusal.as_ref().map(ToString::to_string);
        self.write_response(&Answered {
            lease_id: &answer.lease_id,
            data: data.map(|data| data.as_slice()),
            auth,
            wrapped,
            // A warning repeats the names of unknown fields.
            warnings: if self.is_short { &[] } else { &answer.warnings },
            error: error.as_deref().unwrap_or_default(),
        })
        .await
    }

    /// Writes the record of a response that is returned again.
    pub(super) async fn replayed(&self, body: &[u8]) -> Result<(), ApiError> {
        let body = replay::parse(body);
        let data = match body.get("data") {
            Some(Value::Null) => None,
            Some(data) => Some(value_text(data)?),
            None if body.is_empty() || body.contains_key("errors") => None,
            None => Some(object_text(&body)?),
        };
        let field = |outer: &str, name: &str| body.get(outer)?.get(name)?.as_str();
        let error = body.get("errors").and_then(|all| all.get(0)?.as_str());
        let lease_id = body.get("lease_id").and_then(Value::as_str);
        self.write_response(&Answered {
            lease_id: lease_id.unwrap_or_default(),
            data: data.as_ref().map(|data| data.as_slice()),
            auth: field("auth", "client_token").map(|client_token| Auth {
                client_token,
                accessor: field("auth", "accessor").unwrap_or_default(),
                entity_id: field("auth", "entity_id").unwrap_or_default(),
                token_type: field("auth", "token_type").unwrap_or_default(),
                ..Auth::default()
            }),
            wrapped: field("wrap_info", "token").map(|token| Wrapped {
                token,
                accessor: field("wrap_info", "accessor").unwrap_or_default(),
                creation_path: field("wrap_info", "creation_path").unwrap_or_default(),
                ..Wrapped::default()
            }),
            warnings: &[REPLAYED.to_owned()],
            error: error.unwrap_or_default(),
        })
        .await
    }

    async fn write_response(&self, answered: &Answered<'_>) -> Result<(), ApiError> {
        let begun = self.begun.get();
        let record = Record {
            allowed: begun.and_then(|(_, allowed)| *allowed),
            error: answered.error,
            ..self.record()
        };
        let written = self
            .audit
            .response(&record, answered, begun.map(|(begun, _)| begun));
        Ok(written.await?)
    }
}

/// The first [`MAX_UNAUTHENTICATED`] bytes, at most.
fn shortened(text: &str) -> &str {
    let mut ends = (0..=MAX_UNAUTHENTICATED.min(text.len())).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}

/// Roughly the bytes that `fields` take in a record: names as they are, values as hashes.
fn recorded_len(fields: &Fields) -> usize {
    const HASH: usize = 80;
    fn of_object(fields: &Map<String, Value>) -> usize {
        fields
            .iter()
            .map(|(name, value)| name.len() + of(value))
            .sum()
    }
    fn of(value: &Value) -> usize {
        HASH + match value {
            Value::Object(fields) => of_object(fields),
            Value::Array(items) => items.iter().map(of).sum(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
        }
    }
    of_object(fields)
}

/// A response that is no JSON, as the object that Vault records for it.
fn raw_body(answer: &Answer) -> Result<Option<Text>, ApiError> {
    #[derive(Serialize)]
    struct RawBody {
        http_content_type: &'static str,
        http_raw_body: Secret,
        http_status_code: u16,
    }
    let (Envelope::Raw(http_content_type), Some(data)) = (answer.envelope, &answer.data) else {
        return Ok(None);
    };
    text(&RawBody {
        http_content_type,
        http_raw_body: BASE64.encode(data).into(),
        http_status_code: answer.status.unwrap_or(200),
    })
    .map(Some)
}
