//! Parses and validates the request bodies that enable or tune a mount. Clients match on fragments
//! of the error messages.

use std::{collections::BTreeMap, mem::take};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};
use strongroom_kit::{
    Params as _, duration,
    fields::parse_bool,
    fields::{RawField, StringMap},
};
use strongroom_plugins::MountPlugin;
use strongroom_responses::phrases::UNKNOWN_MOUNT_TYPE;

use crate::state::catalog::catalog;
use crate::{
    message::{error::ApiError, path::validate_path},
    state::{
        engines,
        mounts::{AUTH_PREFIX, Mount, MountConfig, UserLockout, seal_wrap::SealWrapMode},
    },
};

const MAX_PATH_BYTES: usize = 512;
/// The maximum number of entries in a list or map of a mount's settings.
const MAX_ENTRIES: usize = 256;
/// First path segments that mounts may not use.
const RESERVED_SEGMENTS: [&str; 5] = ["sys", "auth", "cubbyhole", "identity", "audit"];
/// Types of built-in mounts, which clients cannot enable. `ns_system` is Vault's type for the
/// `sys/` of a namespace.
const NOT_MOUNTABLE: [&str; 5] = ["system", "cubbyhole", "identity", "token", "ns_system"];

type RawMountFields = Map<String, Value>;

/// The settings to change on a mount. Omitted fields keep their values.
#[derive(Debug, Deserialize, JsonSchema)]
#[expect(
    dead_code,
    reason = "only describes the schema: `apply_tuning` reads the raw fields"
)]
#[schemars(extend("required" = ["path"]))]
pub(super) struct TuneMountRequest {
    /// The path of the mount.
    path: String,
    /// Whether the mount's secrets are also encrypted by the HSM (seal wrap). Existing values are
    /// converted in the background. Disabling it requires `sudo`.
    seal_wrap: bool,
    /// How a seal-wrapped mount's secrets are encrypted. With `envelope`, the seal wraps data keys.
    /// With `direct`, the HSM encrypts each value. With `direct-uncached`, it also decrypts the
    /// value for every read. `default` follows `sys/sealwrap/config`. Existing values are converted
    /// in the background. A weaker mode requires `sudo`.
    #[schemars(extend("enum" = ["default", "envelope", "direct", "direct-uncached"]))]
    seal_wrap_mode: String,
    /// Whether a change of the secrets engine's data takes effect only once the DR secondaries have
    /// stored it. Disabling it requires `sudo`.
    dr_synchronous: bool,
    /// A human-readable description of the mount.
    description: String,
    /// Options of the mount's type, such as `version` for `kv`. Omitted keys keep their values.
    options: BTreeMap<String, String>,
    /// The version of the mount's external plugin, which takes effect when the plugin is reloaded. For
    /// a built-in type, it must be empty or contain `+builtin`.
    plugin_version: String,
    /// The other tunable settings.
    #[serde(flatten)]
    config: MountConfig,
}

fn bad_request<T>(reason: impl Into<String>) -> Result<T, ApiError> {
    Err(ApiError::BadRequest(reason.into()))
}

fn wrong_type<T>(field: &str, expected: &str) -> Result<T, ApiError> {
    bad_request(format!(
        "Field validation failed: error converting input for field \"{field}\": expected {expected}"
    ))
}

/// Whether `path` starts with a segment that is reserved for the server's built-in paths.
pub(crate) fn is_reserved(path: &str) -> bool {
    let first = path.split('/').next().unwrap_or_default();
    RESERVED_SEGMENTS.contains(&first)
}

/// Returns `path` without trailing slashes. Fails if requests could not reach a mount there.
fn validated_trimmed_path(path: &str) -> Result<&str, ApiError> {
    let bare = path.trim_end_matches('/');
    if bare.is_empty() || bare.len() > MAX_PATH_BYTES {
        return bad_request(format!(
            "a mount path must be 1 to {MAX_PATH_BYTES} bytes long"
        ));
    }
    if bare.split('/').any(|segment| segment.trim().is_empty()) {
        return bad_request("a mount path must not contain an empty segment");
    }
    validate_path(bare).or_else(|reason| bad_request(format!("a mount path {reason}")))?;
    Ok(bare)
}

/// Validates the path of a secrets engine, and returns it with exactly one trailing slash.
pub(crate) fn validate_mount_path(path: &str) -> Result<String, ApiError> {
    let bare = validated_trimmed_path(path)?;
    if is_reserved(bare) {
        return bad_request(format!("cannot mount \"{bare}/\""));
    }
    Ok(format!("{bare}/"))
}

/// Validates the path of an auth method, given without `auth/`. Returns it with that prefix and
/// exactly one trailing slash.
pub(crate) fn validate_auth_path(path: &str) -> Result<String, ApiError> {
    Ok([AUTH_PREFIX, validated_trimmed_path(path)?, "/"].concat())
}

/// Builds the mount from a request to enable a secrets engine.
pub(crate) fn parse_secrets_engine(path: &str, fields: &RawMountFields) -> Result<Mount, ApiError> {
    let mut options = parse_options(fields)?;
    let kind = parse_engine_type(fields, &mut options)?;
    check_options(kind, options.as_ref())?;
    apply_enable_fields(Mount::new(path, kind, ""), options, fields)
}

/// The name and version of the plugin that an enable request names.
pub(super) fn requested_plugin(fields: &RawMountFields) -> Result<(&str, &str), ApiError> {
    let config = fields.get("config").and_then(Value::as_object);
    let configured = |name| config.map_or(Ok(""), |config| text_field(config, name));
    let name = match (
        text_field(fields, "type")?,
        text_field(fields, "plugin_name")?,
    ) {
        ("" | "plugin", "") => configured("plugin_name").unwrap_or_default(),
        ("" | "plugin", name) | (name, _) => name,
    };
    let is_reserved = NOT_MOUNTABLE.contains(&name);
    let name = if is_reserved { "" } else { name };
    Ok((name, configured("plugin_version")?))
}

/// Builds the mount from a request to enable an external plugin.
pub(super) fn parse_plugin_mount(
    path: &str,
    plugin: MountPlugin,
    fields: &RawMountFields,
) -> Result<Mount, ApiError> {
    let mount = Mount::new(path, &plugin.name, "").with_plugin(plugin);
    let mount = apply_enable_fields(mount, parse_options(fields)?, fields)?;
    check_plugin_settings(&mount)?;
    Ok(mount)
}

/// Refuses the restrictions that are not enforced for an external plugin.
fn check_plugin_settings(mount: &Mount) -> Result<(), ApiError> {
    let lockout = mount.config.user_lockout_config.as_ref();
    if mount.plugin().is_some()
        && lockout.is_some_and(|it| !it.lockout_disable && *it != UserLockout::default())
    {
        return bad_request("user lockout is not supported for external plugins");
    }
    Ok(())
}

/// Builds the mount from a request to enable an auth method.
pub(crate) fn parse_auth_method(path: &str, fields: &RawMountFields) -> Result<Mount, ApiError> {
    let kind = match text_field(fields, "type")? {
        "" | "plugin" => text_field(fields, "plugin_name")?,
        name => name,
    };
    match kind {
        "" => return bad_request("backend type must be specified as a string"),
        "token" => return bad_request("token credential backend cannot be instantiated"),
        kind if catalog().auth_method(kind).is_none() => {
            return bad_request(format!("{UNKNOWN_MOUNT_TYPE} in the catalog: {kind}"));
        }
        _ => {}
    }
    apply_enable_fields(Mount::new(path, kind, ""), parse_options(fields)?, fields)
}

fn apply_enable_fields(
    mut mount: Mount,
    options: Option<BTreeMap<String, String>>,
    fields: &RawMountFields,
) -> Result<Mount, ApiError> {
    text_field(fields, "description")?.clone_into(&mut mount.description);
    mount.local = bool_field(fields, "local")?.unwrap_or(false);
    mount.seal_wrap = bool_field(fields, "seal_wrap")?.unwrap_or(false);
    apply_seal_wrap_mode(&mut mount, fields)?;
    apply_dr_synchronous(&mut mount, fields)?;
    mount.external_entropy_access = bool_field(fields, "external_entropy_access")?.unwrap_or(false);
    mount.options = options;
    match fields.get("config") {
        None | Some(Value::Null) => {}
        Some(Value::Object(config)) => {
            check_plugin_version(&mount, config)?;
            // These two are also accepted in `config`, because an enable request has its
            // other tunable settings there.
            apply_seal_wrap_mode(&mut mount, config)?;
            apply_dr_synchronous(&mut mount, config)?;
            apply_enable_config(&mut mount.config, config)?;
        }
        Some(_) => return wrong_type("config", "an object"),
    }
    if mount.is_auth() && mount.config.token_type.is_empty() {
        "default-service".clone_into(&mut mount.config.token_type);
    }
    Ok(mount)
}

fn apply_dr_synchronous(mount: &mut Mount, fields: &RawMountFields) -> Result<(), ApiError> {
    let Some(enabled) = bool_field(fields, "dr_synchronous")? else {
        return Ok(());
    };
    if enabled && (mount.is_auth() || NOT_MOUNTABLE.contains(&mount.kind.as_str())) {
        return bad_request("dr_synchronous is not supported for auth methods and built-in mounts");
    }
    mount.dr_synchronous = enabled;
    Ok(())
}

fn apply_seal_wrap_mode(mount: &mut Mount, fields: &RawMountFields) -> Result<(), ApiError> {
    mount.seal_wrap_mode = match text_field(fields, "seal_wrap_mode")? {
        "" => return Ok(()),
        "default" => None,
        _ if !mount.may_change_seal_wrap() => {
            return bad_request("seal_wrap_mode cannot be changed on this mount");
        }
        _ if !mount.wants_seal_wrap() => {
            return bad_request("seal_wrap_mode requires seal_wrap=true");
        }
        name => match SealWrapMode::from_name(name) {
            Some(mode) => Some(mode),
            None => {
                return bad_request(
                    "seal_wrap_mode must be default, envelope, direct or direct-uncached",
                );
            }
        },
    };
    Ok(())
}

/// Returns the engine's name. The older types `kv-v1` and `kv-v2` become `kv`, with the version
/// added to `options`.
fn parse_engine_type<'f>(
    fields: &'f RawMountFields,
    options: &mut Option<BTreeMap<String, String>>,
) -> Result<&'f str, ApiError> {
    let name = match text_field(fields, "type")? {
        "" | "plugin" => text_field(fields, "plugin_name")?,
        name => name,
    };
    let version = match name {
        "" => return bad_request("backend type must be specified as a string"),
        "kv-v1" => "1",
        "kv-v2" => "2",
        name if NOT_MOUNTABLE.contains(&name) => {
            return bad_request(format!("mount type of \"{name}\" is not mountable"));
        }
        name if engines::endpoints_for(name, None).is_some() => return Ok(name),
        name => return bad_request(format!("{UNKNOWN_MOUNT_TYPE} in the catalog: {name}")),
    };
    options
        .get_or_insert_default()
        .insert("version".to_owned(), version.to_owned());
    Ok("kv")
}

/// Validates the options that the engine interprets.
fn check_options(kind: &str, options: Option<&BTreeMap<String, String>>) -> Result<(), ApiError> {
    let version = options.and_then(|options| options.get("version"));
    match (kind, version.map(String::as_str)) {
        ("kv", Some(other)) if !matches!(other, "" | "0" | "1" | "2") => {
            bad_request(format!("kv version \"{other}\" is unknown"))
        }
        _ => Ok(()),
    }
}

/// Parses `options` as a map of strings. An absent field is an empty map and `null` is `None`,
/// because Vault's API distinguishes them.
fn parse_options(fields: &RawMountFields) -> Result<Option<BTreeMap<String, String>>, ApiError> {
    let options = match fields.get("options") {
        None => return Ok(Some(BTreeMap::new())),
        Some(Value::Null) => return Ok(None),
        Some(Value::Object(options)) if options.len() <= MAX_ENTRIES => options,
        Some(pairs @ (Value::String(_) | Value::Array(_))) => {
            return parse_option_pairs(pairs).map(Some);
        }
        Some(_) => return wrong_type("options", "an object of strings"),
    };
    options
        .iter()
        .map(|(key, value)| match value {
            Value::String(text) => Ok((key.clone(), text.clone())),
            Value::Number(_) | Value::Bool(_) => Ok((key.clone(), value.to_string())),
            Value::Null | Value::Array(_) | Value::Object(_) => {
                wrong_type("options", "an object of strings")
            }
        })
        .collect::<Result<_, _>>()
        .map(Some)
}

/// Parses `options` given as `key=value`, or as a list of such strings.
fn parse_option_pairs(pairs: &Value) -> Result<StringMap, ApiError> {
    #[derive(Deserialize, JsonSchema)]
    struct MountOptionsField {
        options: StringMap,
    }
    let MountOptionsField { options } =
        MountOptionsField::take(&[RawField::from_json("options", pairs)], &mut Vec::new())?;
    if options.len() > MAX_ENTRIES {
        return wrong_type("options", "at most 256 entries");
    }
    Ok(options)
}

/// Applies the `config` object of an enable request.
fn apply_enable_config(config: &mut MountConfig, fields: &RawMountFields) -> Result<(), ApiError> {
    for (name, ttl_kind, setting) in [
        (
            "default_lease_ttl",
            "default",
            &mut config.default_lease_ttl,
        ),
        ("max_lease_ttl", "max", &mut config.max_lease_ttl),
    ] {
        if let Some(ttl) = ttl_field(fields, name).map_err(|invalid| {
            ApiError::BadRequest(format!(
                "unable to parse {ttl_kind} TTL of {invalid}: time: invalid duration \"{invalid}\""
            ))
        })? {
            *setting = ttl;
        }
    }
    if config.max_lease_ttl != 0 && config.default_lease_ttl > config.max_lease_ttl {
        return bad_request("default_lease_ttl must not exceed max_lease_ttl");
    }
    if let Some(flag) = bool_field(fields, "force_no_cache")? {
        config.force_no_cache = flag;
    }
    apply_common_config(config, fields)
}

/// Applies the fields of a tune request. `force_no_cache` keeps the value that the mount was
/// enabled with.
pub(super) fn apply_tuning(mount: &mut Mount, fields: &RawMountFields) -> Result<(), ApiError> {
    check_tunable(mount, fields)?;
    if let Some(enabled) = bool_field(fields, "seal_wrap")?
        && enabled != mount.seal_wrap
    {
        if !mount.may_change_seal_wrap() {
            return bad_request("seal_wrap cannot be changed on this mount");
        }
        mount.seal_wrap = enabled;
        if !mount.wants_seal_wrap() {
            mount.seal_wrap_mode = None;
        }
    }
    apply_seal_wrap_mode(mount, fields)?;
    apply_dr_synchronous(mount, fields)?;

    let config = &mut mount.config;
    for (name, setting) in [
        ("default_lease_ttl", &mut config.default_lease_ttl),
        ("max_lease_ttl", &mut config.max_lease_ttl),
    ] {
        if let Some(ttl) = ttl_field(fields, name).map_err(|provided| {
            ApiError::BadRequest(format!("time: invalid duration \"{provided}\""))
        })? {
            *setting = ttl;
        }
    }
    if config.max_lease_ttl != 0 && config.default_lease_ttl > config.max_lease_ttl {
        return bad_request(format!(
            "the mount's max lease TTL ({}) would be below its default lease TTL ({})",
            config.max_lease_ttl, config.default_lease_ttl
        ));
    }

    apply_common_config(config, fields)?;
    if fields.contains_key("description") {
        text_field(fields, "description")?.clone_into(&mut mount.description);
    }
    if let Some(provided) = parse_options(fields)?.filter(|provided| !provided.is_empty()) {
        let was_versioned = mount.is_kv_v2();
        let mut merged = mount.options.take().unwrap_or_default();
        merged.extend(provided);
        check_options(&mount.kind, Some(&merged))?;
        mount.options = Some(merged);
        if was_versioned && !mount.is_kv_v2() {
            return bad_request("cannot downgrade mount from version 2");
        }
    }
    check_plugin_settings(mount)
}

fn check_tunable(mount: &Mount, fields: &RawMountFields) -> Result<(), ApiError> {
    let is_given = |name: &str| match fields.get(name) {
        None | Some(Value::Null) => false,
        Some(Value::String(text)) => !text.is_empty(),
        Some(_) => true,
    };

    if matches!(mount.path.as_str(), "sys/" | "cubbyhole/") {
        for name in [
            "default_lease_ttl",
            "max_lease_ttl",
            "description",
            "options",
        ] {
            if is_given(name) {
                return bad_request(format!("cannot tune parameter {name} of {}", mount.path));
            }
        }
    }

    if is_given("token_type") && !mount.is_auth() {
        return bad_request("'token_type' can only be modified on auth mounts");
    }
    if is_given("user_lockout_config") && !mount.is_auth() {
        return bad_request(format!(
            "tuning of user lockout configuration for auth type \"{}\" not allowed",
            mount.kind
        ));
    }
    // The setting could not take effect: requests to `sys/` are routed before the mount table is
    // read.
    if mount.kind == "system" && bool_field(fields, "trim_request_trailing_slashes")? == Some(true)
    {
        return bad_request("cannot tune parameter trim_request_trailing_slashes of sys/");
    }
    check_plugin_version(mount, fields)
}

/// Accepts any built-in version, because a configuration that was written for Vault names Vault's
/// version. The version of an external plugin is looked up in the catalog by the caller.
fn check_plugin_version(mount: &Mount, fields: &RawMountFields) -> Result<(), ApiError> {
    let kind = &mount.kind;
    match text_field(fields, "plugin_version")? {
        _ if mount.plugin().is_some() => Ok(()),
        version if version.is_empty() || version.contains("+builtin") => Ok(()),
        version => bad_request(format!(
            "{UNKNOWN_MOUNT_TYPE} in the catalog: {kind}, version={version}"
        )),
    }
}

/// Removes the settings that need `Feature::VaultSettings`, which version 0.1.0 cannot read, and
/// returns the names of those that were set.
pub(super) fn remove_vault_settings(config: &mut MountConfig) -> Vec<&'static str> {
    let settings = [
        (
            "delegated_auth_accessors",
            !take(&mut config.delegated_auth_accessors).is_empty(),
        ),
        (
            "identity_token_key",
            !take(&mut config.identity_token_key).is_empty(),
        ),
        (
            "trim_request_trailing_slashes",
            take(&mut config.trim_request_trailing_slashes),
        ),
    ];
    let set = settings.into_iter().filter(|(_, is_set)| *is_set);
    set.map(|(name, _)| name).collect()
}

/// Applies the settings that enable and tune requests share.
fn apply_common_config(config: &mut MountConfig, fields: &RawMountFields) -> Result<(), ApiError> {
    match text_field(fields, "listing_visibility")? {
        _ if !fields.contains_key("listing_visibility") => {}
        visibility @ ("" | "hidden" | "unauth") => {
            visibility.clone_into(&mut config.listing_visibility);
        }
        other => return bad_request(format!("invalid listing_visibility {other}")),
    }
    match text_field(fields, "token_type")? {
        "" => {}
        kind @ ("service" | "batch" | "default-service" | "default-batch") => {
            kind.clone_into(&mut config.token_type);
        }
        other => return bad_request(format!("invalid value for 'token_type': {other:?}")),
    }

    if let Some(trims) = bool_field(fields, "trim_request_trailing_slashes")? {
        config.trim_request_trailing_slashes = trims;
    }
    if fields.contains_key("identity_token_key") {
        text_field(fields, "identity_token_key")?.clone_into(&mut config.identity_token_key);
    }

    match fields.get("user_lockout_config") {
        None | Some(Value::Null) => {}
        Some(Value::Object(lockout_fields)) => {
            let lockout = config.user_lockout_config.get_or_insert_default();
            apply_lockout_config(lockout, lockout_fields)?;
        }
        Some(_) => return wrong_type("user_lockout_config", "an object"),
    }

    for (name, setting) in [
        (
            "passthrough_request_headers",
            &mut config.passthrough_request_headers,
        ),
        (
            "allowed_response_headers",
            &mut config.allowed_response_headers,
        ),
        ("allowed_managed_keys", &mut config.allowed_managed_keys),
        (
            "delegated_auth_accessors",
            &mut config.delegated_auth_accessors,
        ),
        (
            "audit_non_hmac_request_keys",
            &mut config.audit_non_hmac_request_keys,
        ),
        (
            "audit_non_hmac_response_keys",
            &mut config.audit_non_hmac_response_keys,
        ),
    ] {
        if let Some(list) = list_field(fields, name)? {
            *setting = list;
        }
    }
    Ok(())
}

/// Applies the fields of `user_lockout_config`.
fn apply_lockout_config(
    lockout: &mut UserLockout,
    fields: &RawMountFields,
) -> Result<(), ApiError> {
    for (name, setting) in [
        ("lockout_threshold", &mut lockout.lockout_threshold),
        ("lockout_duration", &mut lockout.lockout_duration),
        (
            "lockout_counter_reset_duration",
            &mut lockout.lockout_counter_reset_duration,
        ),
    ] {
        if let Some(value) = ttl_field(fields, name).map_err(|invalid| {
            ApiError::BadRequest(format!("time: invalid duration \"{invalid}\""))
        })? {
            *setting = value;
        }
    }
    if let Some(flag) = bool_field(fields, "lockout_disable")? {
        lockout.lockout_disable = flag;
    }
    Ok(())
}

/// Parses a duration in seconds. `None` leaves the setting unchanged, which includes the empty
/// string that the CLI sends for an omitted flag. The error is the invalid value.
fn ttl_field(fields: &RawMountFields, name: &str) -> Result<Option<u64>, String> {
    match fields.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if text.is_empty() => Ok(None),
        Some(Value::String(text)) if text == "system" => Ok(Some(0)),
        Some(value) => match (duration::from_json(value), value) {
            (Some(seconds), _) => Ok(Some(seconds)),
            (None, Value::String(text)) => Err(text.clone()),
            (None, other) => Err(other.to_string()),
        },
    }
}

pub(super) fn text_field<'f>(fields: &'f RawMountFields, name: &str) -> Result<&'f str, ApiError> {
    match fields.get(name) {
        None | Some(Value::Null) => Ok(""),
        Some(Value::String(text)) => Ok(text),
        Some(_) => wrong_type(name, "a string"),
    }
}

pub(super) fn bool_field(fields: &RawMountFields, name: &str) -> Result<Option<bool>, ApiError> {
    match fields.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::Bool(flag)) => Ok(Some(*flag)),
        Some(Value::String(text)) => match parse_bool(text) {
            Some(flag) => Ok(Some(flag)),
            None => wrong_type(name, "a boolean"),
        },
        Some(_) => wrong_type(name, "a boolean"),
    }
}

/// Parses a list of strings, or one comma-separated string. `null` is the empty list.
fn list_field(fields: &RawMountFields, name: &str) -> Result<Option<Vec<String>>, ApiError> {
    let list: Vec<String> = match fields.get(name) {
        None => return Ok(None),
        Some(Value::Null) => Vec::new(),
        Some(Value::String(items)) => items
            .split(',')
            .map(|item| item.trim().to_owned())
            .filter(|item| !item.is_empty())
            .collect(),
        Some(Value::Array(items)) => {
            let Some(items) = items
                .iter()
                .map(|item| item.as_str().map(str::to_owned))
                .collect()
            else {
                return wrong_type(name, "a list of strings");
            };
            items
        }
        Some(_) => return wrong_type(name, "a list of strings"),
    };
    if list.len() > MAX_ENTRIES {
        return wrong_type(name, "at most 256 entries");
    }
    Ok(Some(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(json: &str) -> RawMountFields {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn mount_paths_are_checked() {
        for (path, want) in [
            ("kv", Ok("kv/")),
            ("kv/", Ok("kv/")),
            ("team/kv", Ok("team/kv/")),
            ("a b", Ok("a b/")),
            ("system", Ok("system/")),
            ("", Err("a mount path must be 1 to 512 bytes long")),
            ("/", Err("a mount path must be 1 to 512 bytes long")),
            (
                "a/ /b",
                Err("a mount path must not contain an empty segment"),
            ),
            ("sys", Err("cannot mount \"sys/\"")),
            ("sys/x", Err("cannot mount \"sys/x/\"")),
            ("auth/x", Err("cannot mount \"auth/x/\"")),
            ("audit", Err("cannot mount \"audit/\"")),
        ] {
            let got = validate_mount_path(path).map_err(|error| error.to_string());
            assert_eq!(got.as_deref().map_err(String::as_str), want, "{path:?}");
        }
    }

    #[test]
    fn what_cannot_be_mounted_is_refused_with_a_reason() {
        for (body, want) in [
            (r#"{"type":"kv"}"#, ""),
            (r#"{"type":"generic"}"#, ""),
            (r#"{"type":"kv","options":{"version":1}}"#, ""),
            (r#"{"type":"kv-v1","options":null}"#, ""),
            (r#"{"type":"kv","seal_wrap":"true"}"#, ""),
            (r#"{"type":"kv-v2"}"#, ""),
            (r#"{"type":"kv","options":{"version":2}}"#, ""),
            (
                r#"{"type":"kv","options":{"version":"9"}}"#,
                "kv version \"9\" is unknown",
            ),
            (
                r#"{"type":"nosuch"}"#,
                "plugin not found in the catalog: nosuch",
            ),
            (
                r#"{"type":"system"}"#,
                "mount type of \"system\" is not mountable",
            ),
            ("{}", "backend type must be specified as a string"),
            (
                r#"{"type":"kv","seal_wrap":"maybe"}"#,
                "Field validation failed: error converting input for field \"seal_wrap\": expected a boolean",
            ),
            (
                r#"{"type":"kv","config":{"default_lease_ttl":"zzz"}}"#,
                "unable to parse default TTL of zzz: time: invalid duration \"zzz\"",
            ),
            (
                r#"{"type":"kv","config":{"max_lease_ttl":"1h","default_lease_ttl":"2h"}}"#,
                "default_lease_ttl must not exceed max_lease_ttl",
            ),
            (
                r#"{"type":"kv","config":{"listing_visibility":"zz"}}"#,
                "invalid listing_visibility zz",
            ),
        ] {
            let got = parse_secrets_engine("kv/", &fields(body)).err();
            assert_eq!(
                got.map_or_else(String::new, |error| error.to_string()),
                want,
                "{body}"
            );
        }
    }

    #[test]
    fn absent_options_are_an_empty_map_and_null_options_are_none() {
        for (body, want) in [
            (r#"{"type":"kv"}"#, Some(0)),
            (r#"{"type":"kv","options":null}"#, None),
            (r#"{"type":"kv-v1","options":null}"#, Some(1)),
        ] {
            let mount = parse_secrets_engine("kv/", &fields(body)).unwrap();
            assert_eq!(mount.options.map(|options| options.len()), want, "{body}");
        }
    }

    #[test]
    fn tuning_changes_only_the_given_fields_and_rejects_invalid_values() {
        let mut mount = Mount::new("kv/", "kv", "old");
        mount.config.max_lease_ttl = 3600;
        let before = mount.clone();
        let cli =
            r#"{"options":null,"default_lease_ttl":"","max_lease_ttl":"","force_no_cache":true}"#;
        apply_tuning(&mut mount, &fields(cli)).unwrap();
        assert_eq!(mount, before);
        apply_tuning(
            &mut mount,
            &fields(r#"{"description":"new","default_lease_ttl":"30m"}"#),
        )
        .unwrap();
        assert_eq!(
            (mount.description.as_str(), mount.config.default_lease_ttl),
            ("new", 1800)
        );
        apply_tuning(&mut mount, &fields(r#"{"default_lease_ttl":"system"}"#)).unwrap();
        assert_eq!(mount.config.default_lease_ttl, 0);
        apply_tuning(&mut mount, &fields(r#"{"options":{"version":"2"}}"#)).unwrap();
        assert!(mount.is_kv_v2());
        for (body, want) in [
            (
                r#"{"default_lease_ttl":"2h"}"#,
                "the mount's max lease TTL (3600) would be below its default lease TTL (7200)",
            ),
            (r#"{"max_lease_ttl":"zz"}"#, "time: invalid duration \"zz\""),
            (
                r#"{"token_type":"service"}"#,
                "'token_type' can only be modified on auth mounts",
            ),
            (
                r#"{"options":{"version":"7"}}"#,
                "kv version \"7\" is unknown",
            ),
            (
                r#"{"options":{"version":"1"}}"#,
                "cannot downgrade mount from version 2",
            ),
        ] {
            let error = apply_tuning(&mut mount.clone(), &fields(body)).unwrap_err();
            assert_eq!(error.to_string(), want, "{body}");
        }
        let mut system = Mount::new("sys/", "system", "");
        let error = apply_tuning(&mut system, &fields(r#"{"description":"x"}"#)).unwrap_err();
        assert_eq!(
            error.to_string(),
            "cannot tune parameter description of sys/"
        );
    }
}
