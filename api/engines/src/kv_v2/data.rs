//! Endpoints that read, write, patch, delete, undelete and destroy the versions of a secret.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Failure, RequestFields, Response, Seconds, UntypedParams, ZeroizingVec, response,
};
use strongroom_responses::{
    engines::{KvReadMetadata, KvVersionResponse},
    phrases::CAS_MISMATCH,
};

use super::{
    KvConfig, KvKeyMetadata, KvSecretPath, KvVersionsRequest,
    attribution::{self, KvVersionEvent},
    is_secret_path,
    key::KvLoadedVersion,
    parse_secret,
    versions::KvVersionRecord,
};

type KvObject = Map<String, Value>;

/// A version of a secret.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: see `response_with_metadata`")]
pub(super) struct KvSecretResponse {
    /// Key/value pairs of the secret. `null` if the version is deleted or destroyed.
    data: Option<KvObject>,
    /// Metadata of the version.
    metadata: KvVersionResponse,
}

/// The keys of a version of a secret, without their values.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: see `response_with_metadata`")]
pub(super) struct KvSubkeysResponse {
    /// Metadata of the version.
    metadata: KvVersionResponse,
    /// Keys of the secret, each with its nested keys, or with `null` in place of its value. `null`
    /// if the version is deleted or destroyed.
    subkeys: Option<KvObject>,
}

/// Builds a response from the version's metadata and the JSON text `data`, which is inserted
/// unparsed under `field_name`. Without `data`, the status is 404.
fn response_with_metadata(
    field_name: &str,
    data: Option<&ZeroizingVec>,
    metadata: KvVersionResponse,
) -> Result<Response, Failure> {
    let metadata_object = response::to_json_bytes(&KvReadMetadata { metadata })?;
    let parts: [&[u8]; 6] = [
        b"{\"",
        field_name.as_bytes(),
        b"\":",
        data.map_or(b"null", |data| data.as_slice()),
        b",",
        // Without its opening brace.
        metadata_object.get(1..).unwrap_or_default(),
    ];
    Ok(Response {
        data: Some(ZeroizingVec::new(parts.concat())),
        status: data.is_none().then_some(404),
        ..Response::default()
    })
}

/// Selects a version of a secret.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ReadKvSecretRequest {
    /// Path of the secret.
    #[serde(default)]
    path: String,
    /// Version to read. 0 reads the latest version.
    #[serde(default)]
    version: i64,
}

pub(super) async fn read_secret(
    cx: Cx<'_>,
    params: ReadKvSecretRequest,
) -> Result<Response, Failure> {
    let loaded = KvKeyMetadata::load_version(cx, &params.path, params.version).await?;
    response_with_metadata(
        KvReadMetadata::DATA_FIELD,
        loaded.data.as_ref(),
        loaded.version_response,
    )
}

/// Selects a version of a secret, and the depth of the returned keys.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ReadKvSubkeysRequest {
    /// Path of the secret.
    #[serde(default)]
    path: String,
    /// Version to read. 0 reads the latest version.
    #[serde(default)]
    version: i64,
    /// Maximum nesting depth of the returned keys. 0 means no limit.
    #[serde(default)]
    depth: u32,
}

pub(super) async fn read_subkeys(
    cx: Cx<'_>,
    params: ReadKvSubkeysRequest,
) -> Result<Response, Failure> {
    let loaded = KvKeyMetadata::load_version(cx, &params.path, params.version).await?;
    let subkeys_json = match loaded.data {
        Some(data) => Some(response::to_json_bytes(&subkeys(
            &*parse_secret(&data)?,
            params.depth,
        ))?),
        None => None,
    };
    response_with_metadata(
        KvReadMetadata::SUBKEYS_FIELD,
        subkeys_json.as_ref(),
        loaded.version_response,
    )
}

/// Returns the keys of `data` down to `depth` levels, with `null` in place of values. A `depth` of
/// 0 means no limit.
fn subkeys(data: &KvObject, depth: u32) -> Value {
    let entries = data.iter().map(|(name, value)| {
        let nested = match value.as_object() {
            Some(object) if !object.is_empty() && depth != 1 => {
                subkeys(object, depth.saturating_sub(1))
            }
            _ => Value::Null,
        };
        (name.clone(), nested)
    });
    entries.collect()
}

/// A new version of a secret.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only: handlers read the raw fields")]
pub(super) struct WriteKvSecretRequest {
    /// Key/value pairs of the secret.
    data: KvObject,
    /// Write options, such as the check-and-set version `cas`.
    options: Option<KvWriteOptions>,
    /// Ignored with a warning. Use `options.cas` for check-and-set.
    version: Option<u64>,
}

/// Write options.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "schema only")]
struct KvWriteOptions {
    /// Check-and-set: the write succeeds only if this is the current version. 0 requires that the
    /// secret has no version.
    cas: Option<u64>,
}

/// Returns the names of the body fields that a write ignores, for a warning.
fn unknown_fields(cx: Cx<'_>) -> Vec<String> {
    let is_known = |name: &str, value| match name {
        "data" | "options" | "path" => true,
        "version" => lenient_integer(value) == Some(0),
        _ => false,
    };
    let fields = cx.request.fields.iter();
    let unknown = fields.filter(|(name, value)| !is_known(name, value));
    unknown.map(|(name, _)| name.clone()).collect()
}

/// Returns a body field that must be an object, `null`, or a list of objects. Lists are accepted
/// because PHP and Lua encode an empty object as `[]`, and HCL 1 wraps an object in a list.
fn object_field<'a>(cx: Cx<'a>, name: &str) -> Result<Option<&'a Value>, Failure> {
    match cx.request.fields.get(name) {
        value @ (None | Some(Value::Object(_) | Value::Null)) => Ok(value),
        Some(list @ Value::Array(items)) if items.iter().all(Value::is_object) => Ok(Some(list)),
        Some(_) => Err(Failure::BadRequest(format!(
            "error converting input for field \"{name}\": expected an object"
        ))),
    }
}

/// Merges a list of objects into one. For a duplicate name, the last value wins.
fn flatten_objects(objects: &[Value]) -> RequestFields {
    let fields = objects.iter().filter_map(Value::as_object).flatten();
    let fields = fields.map(|(name, value)| (name.clone(), value.clone()));
    fields.collect::<KvObject>().into()
}

fn data_field(cx: Cx<'_>) -> Result<&Value, Failure> {
    object_field(cx, "data")?.ok_or_else(|| Failure::bad_request("no data provided"))
}

/// Checks `options.cas` against the current version. It may be omitted unless the mount or the
/// secret has `cas_required`.
fn check_cas(cx: Cx<'_>, config: &KvConfig, metadata: &KvKeyMetadata) -> Result<(), Failure> {
    let cas = match object_field(cx, "options")? {
        Some(Value::Array(list)) => list.iter().rev().find_map(|options| options.get("cas")),
        options => options.and_then(|options| options.get("cas")),
    };
    let Some(cas) = cas else {
        if config.cas_required || metadata.settings.cas_required {
            return Err(Failure::bad_request(
                "check-and-set parameter required for this call",
            ));
        }
        return Ok(());
    };
    let cas = lenient_integer(cas)
        .ok_or_else(|| Failure::bad_request("error parsing check-and-set parameter"))?;
    if u64::try_from(cas) != Ok(metadata.current_version) {
        return Err(Failure::bad_request(CAS_MISMATCH));
    }
    Ok(())
}

/// Converts `value` to an integer as Vault does. In particular, `null` counts as 0, not as an
/// omitted field.
fn lenient_integer(value: &Value) -> Option<i64> {
    match value {
        Value::Null => Some(0),
        Value::Bool(flag) => Some((*flag).into()),
        Value::Number(number) => number.as_i64(),
        Value::String(text) if text.is_empty() => Some(0),
        Value::String(text) => text.parse().ok(),
        Value::Array(_) | Value::Object(_) => None,
    }
}

pub(super) async fn write_secret(
    cx: Cx<'_>,
    UntypedParams { path, .. }: UntypedParams<KvSecretPath, WriteKvSecretRequest>,
) -> Result<Response, Failure> {
    let KvSecretPath { path } = path;
    if !is_secret_path(&path) {
        return Err(Failure::bad_request("missing path"));
    }
    let data = data_field(cx)?;
    let data = match data.as_array() {
        Some(list) => response::object_to_json_bytes(&flatten_objects(list))?,
        None => response::value_to_json_bytes(data)?,
    };

    let config = KvConfig::load(cx).await?;
    let metadata = KvKeyMetadata::find(cx, &path).await?.unwrap_or_default();
    check_cas(cx, &config, &metadata)?;
    let version_response = metadata.add_version(cx, &config, &path, data)?;

    if config.record_attribution {
        Box::pin(attribution::record_event(
            cx,
            &path,
            KvVersionEvent::Created,
        ))
        .await?;
    }

    Ok(Response::from_data(&version_response)?.with_unknown_fields_warning(&unknown_fields(cx)))
}

pub(super) async fn patch_secret(
    cx: Cx<'_>,
    UntypedParams { path, .. }: UntypedParams<KvSecretPath, WriteKvSecretRequest>,
) -> Result<Response, Failure> {
    let KvSecretPath { path } = path;
    let changes = data_field(cx)?;
    let KvLoadedVersion {
        metadata,
        version_response,
        data,
    } = KvKeyMetadata::load_version(cx, &path, 0).await?;
    let config = KvConfig::load(cx).await?;
    check_cas(cx, &config, &metadata)?;

    let Some(current_data) = data else {
        return Ok(Response {
            status: Some(404),
            ..Response::from_data(&version_response)?
        });
    };

    let flattened_changes = changes.as_array().map(|list| flatten_objects(list));
    let data = match flattened_changes.as_deref().or(changes.as_object()) {
        Some(changes) => {
            let patched = RequestFields::from(merge_patch(&*parse_secret(&current_data)?, changes));
            response::object_to_json_bytes(&patched)?
        }
        None => response::to_json_bytes(changes)?,
    };

    let version_response = Arc::unwrap_or_clone(metadata).add_version(cx, &config, &path, data)?;
    if config.record_attribution {
        Box::pin(attribution::record_event(
            cx,
            &path,
            KvVersionEvent::Created,
        ))
        .await?;
    }

    Ok(Response::from_data(&version_response)?.with_unknown_fields_warning(&unknown_fields(cx)))
}

/// Applies `changes` to `target` as a JSON merge patch (RFC 7396).
fn merge_patch(target: &KvObject, changes: &KvObject) -> KvObject {
    let unchanged = target
        .iter()
        .filter(|(name, _)| !changes.contains_key(*name));
    let unchanged = unchanged.map(|(name, value)| (name.clone(), value.clone()));
    let changed = changes.iter().filter(|(_, value)| !value.is_null());
    let changed = changed.map(|(name, value)| {
        let Some(changes) = value.as_object() else {
            return (name.clone(), value.clone());
        };
        let empty = KvObject::new();
        let target = target.get(name).and_then(Value::as_object);
        let patched = merge_patch(target.unwrap_or(&empty), changes);
        (name.clone(), Value::Object(patched))
    });
    unchanged.chain(changed).collect()
}

pub(super) async fn delete_latest_version(
    cx: Cx<'_>,
    KvSecretPath { path }: KvSecretPath,
) -> Result<(), Failure> {
    let Some(mut metadata) = KvKeyMetadata::find(cx, &path).await? else {
        return Ok(());
    };
    let Some(latest) = metadata.find_version_mut(metadata.current_version) else {
        return Ok(());
    };
    let was_live = latest.delete(cx.request.now_ms);
    let deleted = was_live.then_some(metadata.current_version);
    metadata.save(cx, &path)?;
    record_attribution(cx, &path, deleted.as_slice(), KvVersionEvent::Deleted).await
}

pub(super) async fn delete_versions(cx: Cx<'_>, params: KvVersionsRequest) -> Result<(), Failure> {
    if params.versions.is_empty() {
        return Err(Failure::bad_request("No version number provided"));
    }
    let change = |_, _, version: &mut KvVersionRecord| version.delete(cx.request.now_ms);
    let changed_numbers = update_versions(cx, &params, change).await?;
    record_attribution(cx, &params.path, &changed_numbers, KvVersionEvent::Deleted).await
}

pub(super) async fn undelete_versions(
    cx: Cx<'_>,
    params: KvVersionsRequest,
) -> Result<(), Failure> {
    if params.versions.is_empty() {
        return Err(Failure::bad_request("No version number provided"));
    }
    let config = KvConfig::load(cx).await?;
    let change = |delete_after, _, version: &mut KvVersionRecord| {
        let was_deleted = version.is_deleted(cx.request.now_ms);
        version.undelete(config.deletion_time_ms(cx.request.now_ms, delete_after));
        was_deleted
    };
    let changed_numbers = update_versions(cx, &params, change).await?;
    record_attribution(
        cx,
        &params.path,
        &changed_numbers,
        KvVersionEvent::Undeleted,
    )
    .await
}

pub(super) async fn destroy_versions(cx: Cx<'_>, params: KvVersionsRequest) -> Result<(), Failure> {
    if params.versions.is_empty() {
        return Err(Failure::bad_request("no version number provided"));
    }
    let change = |_, number, version: &mut KvVersionRecord| {
        version.destroyed = true;
        KvKeyMetadata::remove_version_data(cx, &params.path, number, version);
        true
    };
    update_versions(cx, &params, change).await.map(drop)
}

/// Applies `change` to each requested version that exists and is not destroyed, and returns the
/// version numbers for which it returned true.
///
/// The arguments of `change` are the secret's `delete_version_after`, the version number and the
/// version.
async fn update_versions(
    cx: Cx<'_>,
    params: &KvVersionsRequest,
    change: impl Fn(Seconds, u64, &mut KvVersionRecord) -> bool,
) -> Result<Vec<u64>, Failure> {
    let mut changed_numbers = Vec::new();
    let Some(mut metadata) = KvKeyMetadata::find(cx, &params.path).await? else {
        return Ok(changed_numbers);
    };
    let numbers = params.versions.iter();
    let delete_after = metadata.settings.delete_version_after;
    for number in numbers.filter_map(|number| u64::try_from(*number).ok()) {
        let version = metadata.find_version_mut(number);
        if version
            .is_some_and(|version| !version.destroyed && change(delete_after, number, version))
        {
            changed_numbers.push(number);
        }
    }
    metadata.save(cx, &params.path)?;
    Ok(changed_numbers)
}

/// Attributes the change of the versions in `changed_numbers` to the caller, if the mount has
/// `record_attribution`.
async fn record_attribution<'a>(
    cx: Cx<'_>,
    path: &str,
    changed_numbers: &'a [u64],
    event: impl FnOnce(&'a [u64]) -> KvVersionEvent<'a>,
) -> Result<(), Failure> {
    if changed_numbers.is_empty() || !KvConfig::load(cx).await?.record_attribution {
        return Ok(());
    }
    attribution::record_event(cx, path, event(changed_numbers)).await
}
