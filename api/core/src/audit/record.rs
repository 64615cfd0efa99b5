//! Audit records in Vault's format, so that existing tools can read them.
//!
//! In: the borrowed details of a request and its response. Out: a JSON object for one device, with
//! secrets replaced by HMACs under that device's salt. Empty values, 0 and `false` are omitted, as
//! in Vault.

use std::{borrow::Cow, collections::BTreeMap, net::SocketAddr, ops::Range, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::HeaderMap;
use quick_cache::sync::Cache;
use serde::Serialize;
use strongroom_kit::{
    Operation, RequestFields, crypto::Sha256, response::object_to_json_bytes, time::rfc3339,
};
use strongroom_responses::key_holders::KeyHolderResponse;
use zeroize::Zeroizing;

use super::{
    AuditControlGroup, AuditedHeader,
    buffer::AuditBuffer,
    errors,
    filter::FilterInput,
    hash::{AuditHasher, HashingRules, NumberHashing, hash_json_values},
    json::{JsonObjectWriter, write_object},
    settings::AuditFormat,
};

/// Size limit of the request data or the response data in a record. Larger data is recorded as one
/// hash.
const MAX_DATA_BYTES: usize = 1 << 20;
/// No value of a truncated record is cut shorter than this, so that a hash fits.
const MIN_VALUE_BYTES: usize = 128;
/// Request headers that carry credentials. They are hashed whatever the operator has configured.
const CREDENTIAL_HEADERS: [&str; 5] = [
    "authorization",
    "cookie",
    "proxy-authorization",
    "x-vault-mfa",
    "x-vault-token",
];
/// Number of tokens for which each device caches a [`FormattedCaller`].
const CALLER_CACHE_CAPACITY: usize = 1024;
/// A [`FormattedCaller`] whose `fields` are longer is not cached.
const MAX_CACHED_CALLER_BYTES: usize = 2048;

/// The details of a request, for its request record and its response record.
#[derive(Clone, Copy, Default)]
pub struct AuditRecord<'a> {
    /// The current time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The request ID, which the response has too.
    pub id: &'a str,
    /// See [`operation`].
    pub operation: &'a str,
    /// The path inside the namespace, without `/v1/`.
    pub path: &'a str,
    /// The fields of the body or the query string.
    pub fields: Option<&'a RequestFields>,
    /// All request headers. Only those that the operator has configured are recorded.
    pub headers: Option<&'a HeaderMap>,
    /// The client's address.
    pub client: Option<SocketAddr>,
    /// The requested response-wrapping TTL, in seconds.
    pub wrap_ttl: u64,
    /// The token that the client presented, valid or not.
    pub client_token: &'a str,
    /// The authenticated caller; `None` without a valid token.
    pub auth: Option<AuditAuth<'a>>,
    /// Cache key, set if `auth` describes `client_token`. Equal keys must imply equal `auth`.
    pub auth_key: Option<&'a AuthKey>,
    /// Whether the request was allowed; `None` if it was refused without a valid token.
    pub allowed: Option<bool>,
    /// The policies that allow the request. The pipeline leaves this empty.
    pub granted_by: &'a [String],
    /// The mount that the request is routed to, if any.
    pub mount: Option<AuditMount<'a>>,
    /// The namespace's path; empty is the root.
    pub namespace: &'a str,
    /// The namespace's ID. Ignored for the root namespace.
    pub namespace_id: &'a str,
    /// The reason for refusing the request, if that is already decided. In a response record, it
    /// replaces the response's message in the field `error`.
    pub error: &'a str,
}

/// A token's salted ID, the log index of its last write, and the log index of the last policy
/// change.
pub type AuthKey = (Arc<str>, u64, u64);

/// The details of a token: the caller's, or one that a response issues.
#[derive(Clone, Copy, Default)]
pub struct AuditAuth<'a> {
    /// The token.
    pub client_token: &'a str,
    /// The token's accessor.
    pub accessor: &'a str,
    /// The token's display name.
    pub display_name: &'a str,
    /// The token policies and the identity policies together.
    pub policies: &'a [String],
    /// Policies attached to the token itself.
    pub token_policies: &'a [String],
    /// Policies that the token has through its entity.
    pub identity_policies: &'a [String],
    /// Metadata set by the auth method or by the token's creator.
    pub metadata: Option<&'a BTreeMap<String, String>>,
    /// The ID of the token's entity.
    pub entity_id: &'a str,
    /// Path of the token's namespace, to which its policies and entity belong; empty is the root.
    pub namespace: &'a str,
    /// Whether this login is the first one of its entity. The pipeline does not set this.
    pub entity_created: bool,
    /// `service` or `batch`.
    pub token_type: &'a str,
    /// The TTL at creation, in seconds.
    pub token_ttl: u64,
    /// The creation time, in milliseconds since the Unix epoch.
    pub issue_time_ms: u64,
    /// The use limit of a new token, or the remaining uses of the caller's; 0 is unlimited.
    pub uses: u64,
    /// Whether the token was created without the `default` policy. The pipeline does not set this.
    pub no_default_policy: bool,
}

/// The details of the mount that a request is routed to.
#[derive(Clone, Copy, Default)]
pub struct AuditMount<'a> {
    /// The full path with a trailing slash, such as `auth/approle/`.
    pub path: &'a str,
    /// The mount type.
    pub kind: &'a str,
    /// Whether it is a KV version 2 engine.
    pub is_versioned: bool,
    /// The mount accessor.
    pub accessor: &'a str,
    /// The `running_plugin_version` that the mount list reports.
    pub version: &'a str,
    /// Request fields that are not hashed: `audit_non_hmac_request_keys`.
    pub plain_request_keys: &'a [String],
    /// Response fields that are not hashed: `audit_non_hmac_response_keys`.
    pub plain_response_keys: &'a [String],
}

/// The details of a response.
#[derive(Clone, Copy, Default)]
pub struct AuditResponse<'a> {
    /// The JSON text of the `data` field. It is not recorded if the response is wrapped.
    pub data: Option<&'a [u8]>,
    /// The token that the response issues.
    pub auth: Option<AuditAuth<'a>>,
    /// The ID of the lease that the response issues.
    pub lease_id: &'a str,
    /// Response wrapping: the wrapping token that is returned in place of the fields above.
    pub wrapped: Option<AuditWrapInfo<'a>>,
    /// Warnings for the client.
    pub warnings: &'a [String],
    /// The error message, if the request has failed.
    pub error: &'a str,
}

/// The details of the wrapping token that is returned in place of a wrapped response.
#[derive(Clone, Copy, Default)]
pub struct AuditWrapInfo<'a> {
    /// The wrapping token.
    pub token: &'a str,
    /// The wrapping token's accessor.
    pub accessor: &'a str,
    /// The wrapping token's TTL, in seconds.
    pub ttl: u64,
    /// Milliseconds since the Unix epoch.
    pub creation_time_ms: u64,
    /// Path of the request whose response is wrapped.
    pub creation_path: &'a str,
    /// Accessor of the token inside, if there is one.
    pub wrapped_accessor: &'a str,
}

/// The holder of a key share that a request has used.
#[derive(Serialize)]
pub(crate) struct AuditKeyHolder {
    share: usize,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
}

impl From<KeyHolderResponse> for AuditKeyHolder {
    fn from(KeyHolderResponse { share, name, .. }: KeyHolderResponse) -> Self {
        Self { share, name }
    }
}

/// Vault's name of an operation. `creates` marks a write to something that does not exist yet.
#[must_use]
pub fn operation(operation: Operation, creates: bool) -> &'static str {
    match operation {
        Operation::Read => "read",
        Operation::List => "list",
        Operation::Write if creates => "create",
        Operation::Write => "update",
        Operation::Patch => "patch",
        Operation::Delete => "delete",
    }
}

/// The ID by which Vault counts clients: the entity ID, or for a token without an entity a hash of
/// its policies.
fn client_id(auth: &AuditAuth<'_>) -> String {
    if !auth.entity_id.is_empty() {
        return auth.entity_id.into();
    }
    let mut policies: Vec<_> = auth.policies.iter().map(String::as_str).collect();
    policies.sort_unstable();
    let text = [&policies.join("\x7f"), "\0root", auth.namespace].concat();
    BASE64_STANDARD.encode(Sha256::digest(text))
}

impl<'a> AuditRecord<'a> {
    pub(super) fn filter_input(&self) -> FilterInput<'a> {
        let mount = self.mount.unwrap_or_default();
        FilterInput {
            mount_point: mount.path,
            mount_type: mount.kind,
            namespace: self.namespace,
            operation: self.operation,
            path: self.path,
        }
    }

    /// Numbers in a response are hashed where a client may have stored them. Those that the server
    /// adds, such as versions, are not secret.
    fn response_number_hashing(&self) -> NumberHashing {
        let mount = self.mount.unwrap_or_default();
        let mount_point = mount.path.strip_prefix(self.namespace).unwrap_or_default();
        let relative_path = self.path.strip_prefix(mount_point).unwrap_or_default();
        let except: &[&str] = match (mount.kind, self.operation, relative_path.split_once('/')) {
            ("kv", "read", Some(("data" | "subkeys", _))) if mount.is_versioned => &["metadata"],
            ("kv", "read", Some(("metadata", _))) if mount.is_versioned => &[
                "current_metadata_version",
                "current_version",
                "max_versions",
                "oldest_version",
            ],
            ("kv" | "generic" | "cubbyhole", "read", _) => &[],
            _ if matches!(
                self.path,
                "sys/wrapping/unwrap" | "sys/control-group/complete"
            ) =>
            {
                &[]
            }
            _ => return NumberHashing::Plain,
        };
        NumberHashing::Hashed { except }
    }
}

/// Formats records with the settings and the salt of one device.
pub(super) struct AuditFormatter<'d> {
    pub(super) hasher: &'d AuditHasher,
    pub(super) caller_cache: &'d AuditCallerCache,
    pub(super) format: &'d AuditFormat,
    /// Keyed by lowercase name.
    pub(super) audited_headers: &'d BTreeMap<String, AuditedHeader>,
    pub(super) control_group: Option<&'d AuditControlGroup>,
    pub(super) key_holders: &'d [AuditKeyHolder],
}

impl<'d> AuditFormatter<'d> {
    pub(super) fn with_key_holders(self, key_holders: &'d [AuditKeyHolder]) -> Self {
        Self {
            key_holders,
            ..self
        }
    }
}

/// One device's formatted fields of recent callers. It holds no plaintext token: a device with
/// `log_raw` caches nothing.
pub(super) struct AuditCallerCache(Cache<AuthKey, Arc<FormattedCaller>>);

impl Default for AuditCallerCache {
    fn default() -> Self {
        Self(Cache::new(CALLER_CACHE_CAPACITY))
    }
}

/// The fields that are the same in all records of a token's requests.
struct FormattedCaller {
    /// The `auth` object with its opening `{`, and without the closing one.
    fields: AuditBuffer,
    client_id: String,
    token_ids: HashedTokenIds,
}

/// A record formatted for one device.
pub(super) struct FormattedRecord {
    pub(super) bytes: AuditBuffer,
    /// Whether values were truncated to fit the device's size limit.
    pub(super) is_truncated: bool,
    /// Position of the caller's fields of `auth`.
    caller: Range<usize>,
    /// Position of the fields of `request`.
    request: Range<usize>,
}

impl FormattedRecord {
    fn caller_and_request(&self) -> Option<(&[u8], &[u8])> {
        let part = |range: &Range<usize>| self.bytes.get(range.clone());
        part(&self.caller).zip(part(&self.request))
    }
}

impl AuditFormatter<'_> {
    /// Formats a request record or, with `response`, a response record. The parts that
    /// `request_record` (this device's record of the same request) already has are copied, not
    /// hashed again.
    pub(super) fn format_record(
        &self,
        record: &AuditRecord<'_>,
        response: Option<&AuditResponse<'_>>,
        request_record: Option<&FormattedRecord>,
    ) -> FormattedRecord {
        let mut formatted = self.format_with_limit(record, response, request_record, None);
        let mut limit = self.format.max_record_bytes / 2;
        while formatted.bytes.len() > self.format.max_record_bytes && limit >= MIN_VALUE_BYTES {
            // Bypasses the caller cache, which must neither supply untruncated fields nor store
            // truncated ones.
            let record = AuditRecord {
                auth_key: None,
                ..*record
            };
            formatted = self.format_with_limit(&record, response, None, Some(limit));
            limit /= 4;
        }
        formatted
    }

    /// `limit` is the maximum size of each value, in bytes.
    fn format_with_limit(
        &self,
        record: &AuditRecord<'_>,
        response: Option<&AuditResponse<'_>>,
        request_record: Option<&FormattedRecord>,
        limit: Option<usize>,
    ) -> FormattedRecord {
        let mut bytes = AuditBuffer::with_capacity(2048);
        bytes.extend_from_slice(self.format.prefix.as_bytes());
        let mut caller = 0..0;
        let mut request = 0..0;

        write_object(&mut bytes, limit, |out| {
            out.name("time");
            out.quoted(&rfc3339(record.time_ms));
            let kind = if response.is_some() {
                "response"
            } else {
                "request"
            };
            out.static_text("type", kind);

            let request_record = request_record.and_then(FormattedRecord::caller_and_request);
            let formatted_caller = match (&record.auth, request_record) {
                (Some(auth), None) => Some(self.formatted_caller(auth, record.auth_key, limit)),
                _ => None,
            };
            out.object("auth", |out| {
                caller = out.capture_range(|out| match (&formatted_caller, request_record) {
                    (Some(formatted_caller), _) => {
                        out.raw(formatted_caller.fields.get(1..).unwrap_or_default())
                    }
                    (None, Some((caller, _))) if record.auth.is_some() => {
                        out.raw(caller);
                    }
                    // For a login, the token that was issued.
                    (None, _) => match response.and_then(|response| response.auth.as_ref()) {
                        Some(auth) => {
                            self.write_auth(out, auth, &self.hash_token_ids(auth));
                            out.flag("entity_created", auth.entity_created);
                        }
                        None => out.text("token_type", "default"),
                    },
                });
                if let Some(allowed) = record.allowed {
                    out.object("policy_results", |out| {
                        write_policy_results(out, allowed, record.granted_by)
                    });
                }
            });

            out.object("request", |out| {
                request = out.capture_range(|out| match request_record {
                    Some((_, request)) => out.raw(request),
                    None => self.write_request(out, record, formatted_caller.as_deref()),
                });
            });

            if let Some(response) = response {
                out.object("response", |out| self.write_response(out, record, response));
            }

            if let Some(held) = self.control_group {
                let issued = || Some(response?.wrapped?.accessor);
                let accessor = held.accessor.as_deref().or_else(issued);
                let accessor = self.hash_accessor(accessor.unwrap_or_default());
                out.object("control_group", |out| held.write(out, &accessor));
            }

            out.list("key_holders", self.key_holders);

            let fallback = response.filter(|_| record.error.is_empty());
            match fallback.map_or(record.error, |response| response.error) {
                error if self.format.log_raw => out.text("error", error),
                error => out.text("error", &errors::without_secrets(error)),
            }
            out.flag("truncated", limit.is_some());
        });

        FormattedRecord {
            bytes,
            is_truncated: limit.is_some(),
            caller,
            request,
        }
    }

    fn formatted_caller(
        &self,
        auth: &AuditAuth<'_>,
        key: Option<&AuthKey>,
        limit: Option<usize>,
    ) -> Arc<FormattedCaller> {
        let key = if self.format.log_raw { None } else { key };
        if let Some(caller) = key.and_then(|key| self.caller_cache.0.get(key)) {
            return caller;
        }

        let token_ids = self.hash_token_ids(auth);
        let mut fields = AuditBuffer::with_capacity(512);
        let out = &mut JsonObjectWriter::open(&mut fields, limit);
        self.write_auth(out, auth, &token_ids);
        out.number("remaining_uses", auth.uses);
        out.flag("entity_created", auth.entity_created);
        let caller = Arc::new(FormattedCaller {
            fields,
            client_id: client_id(auth),
            token_ids,
        });

        if let Some(key) = key
            && caller.fields.len() <= MAX_CACHED_CALLER_BYTES
        {
            self.caller_cache.0.insert(key.clone(), Arc::clone(&caller));
        }
        caller
    }

    fn write_request(
        &self,
        out: &mut JsonObjectWriter<'_>,
        record: &AuditRecord<'_>,
        caller: Option<&FormattedCaller>,
    ) {
        out.text("id", record.id);
        if let Some(caller) = caller {
            out.text("client_id", &caller.client_id);
        }
        out.text("operation", record.operation);
        let mount = record.mount.unwrap_or_default();
        write_mount_fields(out, &mount, record.namespace, "mount_running_version");

        let is_request_token = |auth: AuditAuth<'_>| auth.client_token == record.client_token;
        if let Some(FormattedCaller { token_ids, .. }) = caller
            && record.auth.is_some_and(is_request_token)
        {
            out.text("client_token", &token_ids.token);
            out.text("client_token_accessor", &token_ids.accessor);
        } else {
            out.text("client_token", &self.hash_secret(record.client_token));
        }

        out.object("namespace", |out| {
            out.text(
                "id",
                if record.namespace.is_empty() {
                    "root"
                } else {
                    record.namespace_id
                },
            );
            out.text("path", record.namespace);
        });
        out.text("path", record.path);

        if let Some(fields) = record.fields.filter(|fields| !fields.is_empty()) {
            // Serializing a map of JSON values cannot fail.
            let json = object_to_json_bytes(fields).unwrap_or_default();
            let rules = HashingRules {
                non_hmac_keys: mount.plain_request_keys,
                numbers: NumberHashing::Hashed { except: &[] },
                ..HashingRules::default()
            };
            self.write_data(out, &json, rules);
        }

        if let Some(client) = record.client {
            out.text("remote_address", &client.ip().to_canonical().to_string());
            out.number("remote_port", client.port().into());
        }
        out.number("wrap_ttl", record.wrap_ttl);
        if let Some(headers) = record.headers {
            self.write_headers(out, headers);
        }
    }

    fn write_response(
        &self,
        out: &mut JsonObjectWriter<'_>,
        record: &AuditRecord<'_>,
        response: &AuditResponse<'_>,
    ) {
        if let (Some(auth), None) = (&response.auth, &response.wrapped) {
            out.object("auth", |out| {
                self.write_auth(out, auth, &self.hash_token_ids(auth));
                out.number("num_uses", auth.uses);
            });
        }

        let mount = record.mount.unwrap_or_default();
        write_mount_fields(
            out,
            &mount,
            record.namespace,
            "mount_running_plugin_version",
        );

        if let Some(wrapped) = &response.wrapped {
            out.object("wrap_info", |out| {
                out.number("ttl", wrapped.ttl);
                out.text("token", &self.hash_secret(wrapped.token));
                out.text("accessor", &self.hash_accessor(wrapped.accessor));
                out.text("creation_time", &rfc3339(wrapped.creation_time_ms));
                out.text("creation_path", wrapped.creation_path);
                out.text(
                    "wrapped_accessor",
                    &self.hash_accessor(wrapped.wrapped_accessor),
                );
            });
            return;
        }

        if !response.lease_id.is_empty() {
            out.object("secret", |out| out.text("lease_id", response.lease_id));
        }
        match response.data {
            Some(data) => {
                let rules = HashingRules {
                    non_hmac_keys: mount.plain_response_keys,
                    numbers: record.response_number_hashing(),
                    elide_lists: self.format.elide_lists && record.operation == "list",
                    ..HashingRules::default()
                };
                self.write_data(out, data, rules);
            }
            None if !response.error.is_empty() => out.object("data", |out| {
                out.text("error", &self.hash_secret(response.error));
            }),
            None => {}
        }
        out.list("warnings", response.warnings);
    }

    fn write_auth(
        &self,
        out: &mut JsonObjectWriter<'_>,
        auth: &AuditAuth<'_>,
        token_ids: &HashedTokenIds,
    ) {
        out.text("client_token", &token_ids.token);
        out.text("accessor", &token_ids.accessor);
        out.text("display_name", auth.display_name);
        out.list("policies", auth.policies);
        out.list("token_policies", auth.token_policies);
        out.list("identity_policies", auth.identity_policies);
        out.flag("no_default_policy", auth.no_default_policy);

        if let Some(metadata) = auth.metadata.filter(|metadata| !metadata.is_empty()) {
            // With `oauth2_metadata` these are the identity provider's tokens.
            let is_secret = |name: &String| name.starts_with("oauth2_");
            let mut metadata = Cow::Borrowed(metadata);
            if metadata.keys().any(is_secret) {
                for (_, value) in metadata
                    .to_mut()
                    .iter_mut()
                    .filter(|(name, _)| is_secret(name))
                {
                    *value = self.hash_secret(value).into_owned();
                }
            }
            out.map("metadata", &metadata);
        }

        out.text("entity_id", auth.entity_id);
        out.text("namespace_path", auth.namespace);
        out.text("token_type", auth.token_type);
        out.number("token_ttl", auth.token_ttl);
        if auth.issue_time_ms > 0 {
            out.text(
                "token_issue_time",
                &rfc3339(auth.issue_time_ms / 1000 * 1000),
            );
        }
    }

    fn write_headers(&self, out: &mut JsonObjectWriter<'_>, request_headers: &HeaderMap) {
        let mut headers = BTreeMap::new();
        for (name, AuditedHeader { hmac }) in self.audited_headers {
            // `hmac` applies to a device with `log_raw` too, as in Vault.
            let is_hashed =
                *hmac || !self.format.log_raw && CREDENTIAL_HEADERS.contains(&name.as_str());
            let values = request_headers.get_all(name).iter().map(|value| {
                if is_hashed {
                    return self.hasher.hash(value.as_bytes());
                }
                String::from_utf8_lossy(value.as_bytes()).into_owned()
            });
            let values: Vec<_> = values.collect();
            if !values.is_empty() {
                headers.insert(name, values);
            }
        }
        if !headers.is_empty() {
            out.map("headers", &headers);
        }
    }

    /// Writes the `data` field. Data that is too long, or not a JSON object, is written as one
    /// hash.
    fn write_data(&self, out: &mut JsonObjectWriter<'_>, json: &[u8], rules: HashingRules<'_>) {
        if json == b"{}" {
            return;
        }
        let hasher = (!self.format.log_raw).then_some(self.hasher);
        let is_written = json.starts_with(b"{")
            && out.try_field("data", MAX_DATA_BYTES, |out, max_len| {
                hash_json_values(json, HashingRules { hasher, ..rules }, out, max_len)
            });
        if !is_written {
            out.object("data", |out| out.text("too_long", &self.hasher.hash(json)));
        }
    }

    fn hash_token_ids(&self, auth: &AuditAuth<'_>) -> HashedTokenIds {
        HashedTokenIds {
            token: Zeroizing::new(self.hash_secret(auth.client_token).into_owned()),
            accessor: self.hash_accessor(auth.accessor).into_owned(),
        }
    }

    fn hash_secret<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if text.is_empty() || self.format.log_raw {
            return text.into();
        }
        self.hasher.hash(text.as_bytes()).into()
    }

    fn hash_accessor<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.format.hash_accessors {
            self.hash_secret(text)
        } else {
            text.into()
        }
    }
}

/// A token and its accessor, hashed once for all fields that contain them.
struct HashedTokenIds {
    token: Zeroizing<String>,
    accessor: String,
}

fn write_mount_fields(
    out: &mut JsonObjectWriter<'_>,
    mount: &AuditMount<'_>,
    namespace: &str,
    version_field: &str,
) {
    if mount.path.is_empty() {
        return;
    }
    out.text("mount_point", mount.path);
    out.text("mount_type", mount.kind);
    out.text("mount_accessor", mount.accessor);
    out.text(version_field, mount.version);
    let local_path = mount.path.strip_prefix(namespace);
    let is_auth = local_path.is_some_and(|path| path.starts_with("auth/"));
    out.static_text("mount_class", if is_auth { "auth" } else { "secret" });
}

fn write_policy_results(out: &mut JsonObjectWriter<'_>, allowed: bool, policies: &[String]) {
    #[derive(Serialize)]
    struct GrantingPolicy<'a> {
        name: &'a str,
        namespace_id: &'a str,
        r#type: &'a str,
    }
    out.value("allowed", &allowed);
    let policies = policies.iter().map(|name| GrantingPolicy {
        name,
        namespace_id: "root",
        r#type: "acl",
    });
    let policies: Vec<_> = policies.collect();
    out.list("granting_policies", &policies);
}

#[cfg(test)]
mod tests;
