//! The audit records of one request. Costs next to nothing without devices.
//!
//! `request.recovery()` is set if the request recovers a secret from a loaded snapshot.

use std::{
    borrow::Cow,
    sync::{LazyLock, OnceLock},
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::StatusCode;
use serde::Serialize;
use serde_json::{Map, Value};
use strongroom_kit::{
    Envelope, RequestFields, Response, Secret, ZeroizingVec,
    cpu_pool::offload_if_heavy,
    response::{object_to_json_bytes, to_json_bytes, value_to_json_bytes},
    time::UnixMillis,
};

use super::{ApiRequest, kmip, outcome::PipelineResponse, replay};
use crate::{
    audit::{
        AuditAuth, AuditBroker, AuditControlGroup, AuditMount, AuditRecord, AuditResponse,
        AuditWrapInfo, AuthKey, CachedRequestRecords, QueuedAuditRecord, operation, response_error,
    },
    message::error::{ApiError, HttpErrorMapping as _},
    state::{core::Core, mounts, namespaces::Namespace, token::AuthenticatedCaller},
    sys::{LocalNode, snapshot_paths::RECOVER_MOUNT_PATH},
};

/// The fields of a mount's recovery. None is a secret, and auditors need to read them.
#[rustfmt::skip]
static MOUNT_RECOVERY_KEYS: LazyLock<[String; 9]> = LazyLock::new(|| {
    ["path", "to", "until", "upload", "resume", "recovery_id", "status", "type", "snapshot_time"].map(str::to_owned)
});

/// For a request without a valid token, the size limit of each of these parts of a record: the
/// path, the token, the error, the request data, and the sum of all header values.
const MAX_UNAUTHENTICATED_BYTES: usize = 1024;
/// Marks the record of a replayed response.
const REPLAYED_WARNING: &str =
    "replayed: this response was first returned to an earlier request with the same ID";
/// Marks the record of a response that the leader has produced.
const FORWARDED_WARNING: &str = "forwarded: the leader executed this request";
/// A body above this size is too slow to parse on a thread that serves other requests.
const LARGE_BODY_BYTES: usize = 32 << 10;

/// The request that the records describe.
#[derive(Clone, Copy)]
pub(super) struct AuditSubject<'a> {
    pub(super) request: &'a ApiRequest,
    pub(super) namespace: &'a Namespace,
    pub(super) mount: Option<&'a mounts::Mount>,
    pub(super) caller: Option<&'a AuthenticatedCaller>,
    /// The request writes something that does not exist yet.
    pub(super) creates: bool,
    pub(super) is_login: bool,
    /// The time of the request record.
    pub(super) now_ms: u64,
    /// Supplies the time of the response record.
    pub(super) node: &'a dyn LocalNode,
}

/// Writes the request record and the response record of one request.
pub(super) struct AuditTrail<'a> {
    audit: &'a AuditBroker,
    subject: AuditSubject<'a>,
    id: String,
    /// The caller's token policies and identity policies.
    policies: Cow<'a, [String]>,
    /// The request fields that are recorded without an HMAC.
    plain_request_keys: Cow<'a, [String]>,
    /// For a KMIP request, the fields that are recorded in place of its own.
    kmip_fields: Option<RequestFields>,
    auth_key: Option<AuthKey>,
    request_record: OnceLock<LoggedRequest>,
    /// Set by [`AuditTrail::unauthenticated`]: how many such requests before this one were not
    /// recorded.
    suppressed_count: Option<u64>,
    /// See [`AuditTrail::abbreviated`].
    is_abbreviated: bool,
    /// The held request that this one is, or is about.
    pub(super) control_group: Option<Box<AuditControlGroup>>,
}

/// The parts of the request record that the response record reuses.
struct LoggedRequest {
    formatted: CachedRequestRecords,
    /// Whether the request was allowed; `None` if this node evaluated no policy.
    allowed: Option<bool>,
}

/// The policies of the token and of its entity, sorted and without duplicates.
fn all_policies(caller: &AuthenticatedCaller) -> Cow<'_, [String]> {
    let token_policies = caller.cached_token.entry.policies.as_slice();
    let identity_policies = caller.effective_policies.identity_policies.as_slice();
    if identity_policies.is_empty() && token_policies.is_sorted_by(|previous, next| previous < next)
    {
        return token_policies.into();
    }
    let mut all = [token_policies, identity_policies].concat();
    all.sort_unstable();
    all.dedup();
    all.into()
}

/// The request fields that are recorded without an HMAC: the mount's `audit_non_hmac_request_keys`,
/// and those that name a loaded snapshot and the secret to recover from it.
fn plain_request_keys<'a>(subject: &AuditSubject<'a>) -> Cow<'a, [String]> {
    let Some(mount) = subject.mount else {
        return Cow::default();
    };
    let mut keys = Cow::from(&mount.config.audit_non_hmac_request_keys);
    if let Some(access) = &subject.request.snapshot {
        let fields = access.fields(subject.request.operation);
        keys.to_mut().extend(fields.map(|(name, _)| name));
    }
    keys
}

impl<'a> AuditTrail<'a> {
    /// Returns `None` if no audit device is enabled.
    pub(super) fn new(audit: &'a AuditBroker, subject: AuditSubject<'a>) -> Option<Self> {
        if !audit.is_enabled() {
            return None;
        }
        let request = subject.request;
        let is_kmip =
            request.client.is_kmip() || kmip::is_for_protocol_endpoint(request, subject.mount);
        Some(Self {
            audit,
            subject,
            id: subject.request.request_id.to_string(),
            policies: subject.caller.map(all_policies).unwrap_or_default(),
            plain_request_keys: plain_request_keys(&subject),
            kmip_fields: is_kmip.then(|| kmip::audited_request_fields(request)),
            auth_key: subject.caller.map(|caller| {
                let token = &caller.cached_token;
                let policy_version = caller.policy_version().unwrap_or_default();
                (token.id.clone(), token.mod_index, policy_version)
            }),
            request_record: OnceLock::new(),
            suppressed_count: None,
            is_abbreviated: false,
            control_group: subject
                .request
                .approval
                .as_ref()
                .map(|approval| approval.audited.clone()),
        })
    }

    /// The trail of a request that is about to be executed.
    pub(super) fn for_execution(
        core: &'a Core,
        subject: AuditSubject<'a>,
        is_system_endpoint: bool,
    ) -> Option<Self> {
        let request = subject.request;
        match subject.caller {
            None if request.wants_help || (is_system_endpoint && !request.operation.is_write()) => {
                Self::unauthenticated(core, subject)
            }
            None if is_system_endpoint => Self::new(core.audit(), subject).map(Self::abbreviated),
            None | Some(_) => Self::new(core.audit(), subject),
        }
    }

    /// The trail of a request that has no valid token and changes nothing. Any client can send
    /// those, so their records are abbreviated and have no request data, and this returns `None`
    /// once the client's address or this node has exceeded its rate limit for such records
    /// (`AuditBudget`). A KMIP client is always recorded in full: the mount's CA has certified it.
    pub(super) fn unauthenticated(core: &'a Core, subject: AuditSubject<'a>) -> Option<Self> {
        let trail = Self::new(core.audit(), subject)?;
        if subject.request.client.is_kmip() {
            return Some(trail);
        }
        let budget = core.audit_budget();
        Some(Self {
            suppressed_count: Some(
                budget.try_acquire(subject.request.client.ip(), UnixMillis(subject.now_ms))?,
            ),
            ..trail.abbreviated()
        })
    }

    /// Truncates a long path, and omits long headers and data. For a request that an
    /// unauthenticated client can send.
    pub(super) fn abbreviated(self) -> Self {
        Self {
            is_abbreviated: true,
            ..self
        }
    }

    fn base_record(&self) -> AuditRecord<'_> {
        let subject = &self.subject;
        let request = subject.request;
        let token = request.token.as_ref().map_or("", |token| token.as_str());
        let auth = subject.caller.map(|caller| {
            let entry = &caller.cached_token.entry;
            AuditAuth {
                client_token: token,
                accessor: &entry.accessor,
                display_name: &entry.display_name,
                policies: &self.policies,
                token_policies: &entry.policies,
                identity_policies: &caller.effective_policies.identity_policies,
                metadata: Some(&entry.metadata),
                entity_id: &entry.entity_id,
                namespace: entry.namespace.path(),
                token_type: if entry.is_batch { "batch" } else { "service" },
                token_ttl: entry.creation_ttl,
                issue_time_ms: entry.issued_ms,
                uses: entry.num_uses,
                ..AuditAuth::default()
            }
        });

        let mut mount = subject.mount.map(|mount| AuditMount {
            path: &mount.path,
            kind: mount.type_name(),
            is_versioned: mount.is_kv_v2(),
            accessor: &mount.accessor,
            version: mount.running_version(),
            plain_request_keys: &self.plain_request_keys,
            plain_response_keys: &mount.config.audit_non_hmac_response_keys,
        });
        if request.client.is_kmip() {
            // The client is named even if the mount is gone.
            let mount = mount.get_or_insert_default();
            mount.plain_request_keys = &kmip::PLAINTEXT_KEYS;
            mount.plain_response_keys = &kmip::PLAINTEXT_KEYS;
        }

        if let Some(mount) = &mut mount
            && request.path.strip_prefix("sys/") == Some(RECOVER_MOUNT_PATH)
        {
            mount.plain_request_keys = &*MOUNT_RECOVERY_KEYS;
            mount.plain_response_keys = &*MOUNT_RECOVERY_KEYS;
        }

        let mut record = AuditRecord {
            time_ms: subject.now_ms,
            id: &self.id,
            operation: if request.wants_help {
                "help"
            } else if request.recovery().is_some() {
                "recover"
            } else {
                operation(request.operation, subject.creates)
            },
            path: subject.namespace.local_path(&request.path),
            namespace: subject.namespace.path(),
            namespace_id: subject.namespace.id(),
            fields: Some(self.kmip_fields.as_ref().unwrap_or(&request.fields)),
            headers: Some(&request.headers),
            client: Some(request.client.socket_addr()),
            wrap_ttl: request.wrap_ttl.unwrap_or_default(),
            client_token: token,
            auth,
            auth_key: self.auth_key.as_ref(),
            mount,
            ..AuditRecord::default()
        };

        if self.is_abbreviated {
            let header_bytes: usize = request.headers.values().map(|value| value.len()).sum();
            if header_bytes > MAX_UNAUTHENTICATED_BYTES {
                record.headers = None;
            }
            record.path = truncate_unauthenticated(record.path);
            record.client_token = truncate_unauthenticated(token);
            if estimated_audit_bytes(&request.fields) > MAX_UNAUTHENTICATED_BYTES
                || self.suppressed_count.is_some()
            {
                record.fields = None;
            }
        }
        record
    }

    /// Writes the request record, and waits until at least one device has written it.
    pub(super) async fn log_request(&self, refusal: Option<&ApiError>) -> Result<(), ApiError> {
        let queued = self.queue_request(refusal).await;
        Ok(self.audit.wait_until_written(queued).await?)
    }

    /// Only queues the request record. It must be awaited before the response is sent.
    pub(super) async fn queue_request(&self, refusal: Option<&ApiError>) -> QueuedAuditRecord {
        let is_denied = refusal.is_some_and(|error| error.status() == StatusCode::FORBIDDEN);
        // Without a token, no policy was evaluated.
        let allowed = (refusal.is_none() || self.subject.caller.is_some()).then_some(!is_denied);
        // As in Vault, an unknown path is an error only in the response record.
        let refusal = refusal.filter(|error| error.status() != StatusCode::NOT_FOUND);
        self.queue_decision(allowed, refusal).await
    }

    /// Writes the record of a request that the leader has yet to allow.
    pub(super) async fn log_forwarded_request(&self) -> Result<(), ApiError> {
        let queued = self.queue_decision(None, None).await;
        Ok(self.audit.wait_until_written(queued).await?)
    }

    async fn queue_decision(
        &self,
        allowed: Option<bool>,
        refusal: Option<&ApiError>,
    ) -> QueuedAuditRecord {
        let mut error = refusal.map_or_else(String::new, |error| self.error_text(error));
        if let Some(count @ 1..) = self.suppressed_count {
            error +=
                &format!(" ({count} earlier requests without a valid token were not recorded)");
        }
        let record = AuditRecord {
            allowed,
            error: &error,
            ..self.base_record()
        };
        let (queued, formatted) = self
            .audit
            .queue_request(&record, self.control_group.as_deref())
            .await;
        // Cannot fail: a trail writes one request record.
        let _ = self.request_record.set(LoggedRequest {
            formatted,
            allowed: record.allowed,
        });
        queued
    }

    fn error_text(&self, error: &impl ToString) -> String {
        let text = error.to_string();
        if self.is_abbreviated {
            truncate_unauthenticated(&text).to_owned()
        } else {
            text
        }
    }

    /// Writes the response record of a request that has failed.
    pub(super) async fn log_error(&self, error: &ApiError) -> Result<(), ApiError> {
        let response = AuditResponse {
            error: &self.error_text(&failure_message(error)),
            ..AuditResponse::default()
        };
        self.write_response(error.status(), &response, None).await
    }

    /// Writes the record of a handler's response.
    pub(super) async fn log_response(&self, response: &PipelineResponse) -> Result<(), ApiError> {
        let auth = response.issued_token.as_deref().map(|issued| AuditAuth {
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
            ..AuditAuth::default()
        });

        let wrap_info = response
            .wrap_info
            .as_deref()
            .map(|wrap_info| AuditWrapInfo {
                token: wrap_info.token.reveal(),
                accessor: &wrap_info.accessor,
                ttl: wrap_info.ttl,
                creation_time_ms: self.subject.now_ms,
                creation_path: &wrap_info.creation_path,
                wrapped_accessor: &wrap_info.wrapped_accessor,
            });

        let handler_response = &response.handler_response;
        let raw = raw_body_as_json(handler_response)?;
        let data = raw.as_ref().or(handler_response.data.as_ref());
        let refusal = handler_response.refusal.as_deref();
        let error = refusal.map(failure_message);
        let warnings = handler_response.all_warnings();
        let audited = AuditResponse {
            lease_id: &handler_response.lease_id,
            data: data.map(|data| data.as_slice()),
            auth,
            wrapped: wrap_info,
            // Omitted because a warning quotes the names of unknown request fields, which can be
            // long.
            warnings: if self.is_abbreviated { &[] } else { &warnings },
            error: error.as_deref().unwrap_or_default(),
        };
        let status = refusal.map_or(StatusCode::OK, ApiError::status);
        self.write_response(status, &audited, Some(response)).await
    }

    /// Writes the response record of a replay.
    pub(super) async fn log_replayed(
        &self,
        status: StatusCode,
        body: &[u8],
    ) -> Result<(), ApiError> {
        self.log_rendered(status, body, REPLAYED_WARNING).await
    }

    /// Writes the record of the leader's response.
    pub(super) async fn log_forwarded_response(
        &self,
        status: StatusCode,
        body: &[u8],
    ) -> Result<(), ApiError> {
        self.log_rendered(status, body, FORWARDED_WARNING).await
    }

    /// Writes the record of a response of which only the HTTP status and body are known.
    async fn log_rendered(
        &self,
        status: StatusCode,
        body: &[u8],
        warning: &str,
    ) -> Result<(), ApiError> {
        let body = offload_if_heavy(body.len() > LARGE_BODY_BYTES, || {
            replay::parse_body_fields(body)
        });
        let data = match body.get("data") {
            Some(Value::Null) => None,
            Some(data) => Some(value_to_json_bytes(data)?),
            None if body.is_empty() || body.contains_key("errors") => None,
            None => Some(object_to_json_bytes(&body)?),
        };

        let field = |section: &str, name: &str| body.get(section)?.get(name)?.as_str();
        let error = body
            .get("errors")
            .and_then(|errors| errors.get(0)?.as_str());
        let lease_id = body.get("lease_id").and_then(Value::as_str);

        let audited = AuditResponse {
            lease_id: lease_id.unwrap_or_default(),
            data: data.as_ref().map(|data| data.as_slice()),
            auth: field("auth", "client_token").map(|client_token| AuditAuth {
                client_token,
                accessor: field("auth", "accessor").unwrap_or_default(),
                entity_id: field("auth", "entity_id").unwrap_or_default(),
                token_type: field("auth", "token_type").unwrap_or_default(),
                ..AuditAuth::default()
            }),
            wrapped: field("wrap_info", "token").map(|token| AuditWrapInfo {
                token,
                accessor: field("wrap_info", "accessor").unwrap_or_default(),
                creation_path: field("wrap_info", "creation_path").unwrap_or_default(),
                ..AuditWrapInfo::default()
            }),
            warnings: &[warning.to_owned()],
            error: &self.error_text(&error.unwrap_or_default()),
        };
        self.write_response(status, &audited, None).await
    }

    /// The control group of `handled` replaces that of the request record.
    async fn write_response(
        &self,
        status: StatusCode,
        response: &AuditResponse<'_>,
        handled: Option<&PipelineResponse>,
    ) -> Result<(), ApiError> {
        let control_group = handled.and_then(|handled| handled.control_group.as_deref());
        let mut response = *response;
        let kmip_data;
        if self.kmip_fields.is_some() {
            kmip_data = response.data.and_then(kmip::audited_response_data);
            response.data = kmip_data.as_ref().map(|data| data.as_slice());
        }

        let request_record = self.request_record.get();
        let record = AuditRecord {
            allowed: request_record.and_then(|logged| logged.allowed),
            error: response_error(status, response.error, self.subject.is_login),
            time_ms: self.subject.node.now_ms().max(self.subject.now_ms),
            ..self.base_record()
        };
        let written = self.audit.log_response(
            &record,
            &response,
            request_record.map(|logged| &logged.formatted),
            control_group.or(self.control_group.as_deref()),
            handled.map_or(&[], |handled| &handled.key_holders),
        );
        Ok(written.await?)
    }
}

/// As in Vault, finding nothing is not a failure.
fn failure_message(error: &ApiError) -> String {
    if *error == ApiError::NotFound {
        String::new()
    } else {
        error.to_string()
    }
}

/// The first [`MAX_UNAUTHENTICATED_BYTES`] bytes, at most.
fn truncate_unauthenticated(text: &str) -> &str {
    let mut ends = (0..=MAX_UNAUTHENTICATED_BYTES.min(text.len())).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}

/// Roughly the bytes that `fields` take in a record: names as they are, values as hashes.
fn estimated_audit_bytes(fields: &RequestFields) -> usize {
    const HASHED_VALUE_BYTES: usize = 80;
    fn object_len(fields: &Map<String, Value>) -> usize {
        fields
            .iter()
            .map(|(name, value)| name.len() + value_len(value))
            .sum()
    }
    fn value_len(value: &Value) -> usize {
        HASHED_VALUE_BYTES
            + match value {
                Value::Object(fields) => object_len(fields),
                Value::Array(items) => items.iter().map(value_len).sum(),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
            }
    }
    object_len(fields)
}

/// Converts a response that is not JSON to the object that Vault records for it.
fn raw_body_as_json(response: &Response) -> Result<Option<ZeroizingVec>, ApiError> {
    #[derive(Serialize)]
    struct AuditRawBody {
        http_content_type: &'static str,
        http_raw_body: Secret,
        http_status_code: u16,
    }
    let (Envelope::Raw(http_content_type), Some(data)) = (response.envelope, &response.data) else {
        return Ok(None);
    };
    to_json_bytes(&AuditRawBody {
        http_content_type,
        http_raw_body: BASE64.encode(data).into(),
        http_status_code: response.status.unwrap_or(200),
    })
    .map(Some)
}
