//! The AppRole auth method: applications log in with a role ID and a secret ID.
//!
//! Storage: each [`AppRole`] is stored under the hash of its role ID, because a login knows only
//! that ID. That hash, the role's *storage key*, is in turn stored under the role's name. For
//! secret IDs, see `secret_id.rs`.
//!
//! Invariants
//! - A role ID belongs to one role.
//! - A request to the path of a single setting changes no other setting.
//!
//! `strict_logins` marks new roles, whose logins get a check that version 0.2.0 lacked: a secret
//! ID's `cidr_list` must still be within the role's `secret_id_bound_cidrs`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Data, Endpoints, Failure, NamePath, PartialUpdate, Placement, Response, Seconds, Secret,
    StoredRecord, UnsupportedField, addresses,
    case::Case as _,
    delete,
    fields::{from_object, to_object},
    list, list_records, lockout,
    random::{self, hmac_uuid},
    read,
    settings::{UNSUPPORTED, normalize_policies},
    with_token_settings, write,
};
use strongroom_responses::access::RoleIdBody;

use crate::{check, strict_logins};

mod expiry;
pub mod import;
mod login;
mod outage;
mod secret_id;
#[cfg(test)]
mod tests;
mod tidy;

/// OpenBao declares these fields for every operation on `role/{name}/secret-id`.
const IGNORED_PAGINATION_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored("after", "it applies only to list requests"),
    UnsupportedField::ignored("limit", "it applies only to list requests"),
];

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    let field_aliases = &[("bound_cidr_list", "secret_id_bound_cidrs")];
    Endpoints::new("approle", "Authenticates applications with a role ID and a secret ID", [
        write ("login",                                  login::login,                      "Logs in with a role ID and a secret ID").unauthenticated(),
        list  ("role",                                   list_records::<AppRoleStorageKey>, "Lists roles"),
        read  ("role/{name}",                            read_role,                         "Reads a role"),
        write ("role/{name}",                            write_role,                        "Creates or updates a role").existence_check(role_exists).field_aliases(field_aliases).unsupported(UNSUPPORTED),
        delete("role/{name}",                            delete_role,                       "Deletes a role and its secret IDs"),
        read  ("role/{name}/role-id",                    read_role_id,                      "Reads the role ID of a role"),
        write ("role/{name}/role-id",                    write_role_id,                     "Sets the role ID of a role"),
        read  ("role/{name}/local-secret-ids",           read_setting,                      "Reads the `local_secret_ids` setting of a role"),
        read  ("role/{name}/{setting}",                  read_setting,                      "Reads one setting of a role, such as `token-ttl` for `token_ttl`"),
        write ("role/{name}/{setting}",                  write_setting,                     "Updates one setting of a role").field_aliases(field_aliases).unsupported(UNSUPPORTED),
        delete("role/{name}/{setting}",                  reset_setting,                     "Resets one setting of a role to its default"),
        list  ("role/{name}/secret-id",                  secret_id::list_accessors,         "Lists the accessors of a role's secret IDs"),
        write ("role/{name}/secret-id",                  secret_id::generate_secret_id,     "Generates a secret ID, which is returned only once").unsupported(IGNORED_PAGINATION_FIELDS),
        write ("role/{name}/custom-secret-id",           secret_id::register_secret_id,     "Registers a secret ID that the caller provides"),
        write ("role/{name}/secret-id/lookup",           secret_id::lookup_secret_id,       "Reads the properties of a secret ID"),
        write ("role/{name}/secret-id/destroy",          secret_id::destroy_secret_id,      "Destroys a secret ID"),
        delete("role/{name}/secret-id/destroy",          secret_id::destroy_secret_id,      "Destroys a secret ID"),
        write ("role/{name}/secret-id-accessor/lookup",  secret_id::lookup_by_accessor,     "Reads the properties of a secret ID by its accessor"),
        write ("role/{name}/secret-id-accessor/destroy", secret_id::destroy_by_accessor,    "Destroys a secret ID by its accessor"),
        delete("role/{name}/secret-id-accessor/destroy", secret_id::destroy_by_accessor,    "Destroys a secret ID by its accessor"),
        write ("tidy/secret-id",                         tidy::tidy,                        "Deletes expired secret IDs from storage, which also happens automatically").runs_on(Placement::Leader),
    ])
    .with_periodic_task(tidy::TIDY_INTERVAL, tidy::remove_all_expired)
    .on_outage(outage::extend_secret_ids)
    .on_token_renewal(login::renew)
    .with_role_resolver(login::resolve_role_name)
}

with_token_settings! {
    /// Settings of an AppRole role.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct AppRoleSettings {
        /// Requires a secret ID at login. If false, the role must set `secret_id_bound_cidrs` or
        /// `token_bound_cidrs`.
        #[schemars(extend("default" = true))]
        bind_secret_id: bool,
        /// Accepted for compatibility and has no effect: secret IDs are stored on every node of the
        /// cluster. Can be set only when the role is created.
        local_secret_ids: bool,
        /// Older name of `token_period`.
        #[serde(skip_serializing_if = "Option::is_none")]
        period: Option<Seconds>,
        /// Older name of `token_policies`.
        #[serde(skip_serializing_if = "Option::is_none")]
        policies: Option<Vec<String>>,
        /// A custom role ID. If omitted, one is generated when the role is created. Read it from
        /// `role/NAME/role-id`.
        #[serde(skip_serializing_if = "Option::is_none")]
        role_id: Option<String>,
        /// IP addresses or CIDR blocks from which clients can log in. Empty allows any address.
        secret_id_bound_cidrs: Vec<String>,
        /// Default and maximum number of logins per secret ID. 0 means unlimited.
        secret_id_num_uses: u64,
        /// Default and maximum TTL of a secret ID, capped at the mount's maximum TTL. 0 means that
        /// secret IDs do not expire.
        secret_id_ttl: Seconds,
    }
}

/// A role as it is stored.
#[derive(Serialize, Deserialize)]
struct AppRole {
    name: String,
    role_id: String,
    /// The storage folder of the role's secret IDs. It is never reused, so deleting the role makes
    /// them unreachable.
    folder: String,
    /// The HMAC key that derives the accessor of a secret ID.
    key: Secret,
    /// `settings.role_id` is always `None`; the `role_id` field above holds the value.
    settings: AppRoleSettings,
    /// Some of its secret IDs may have an imported accessor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_imported_accessors: bool,
}

impl StoredRecord for AppRole {
    const FOLDER: &str = "settings";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

/// The storage key of a role, stored under the role's name.
#[derive(Serialize, Deserialize)]
struct AppRoleStorageKey(String);

impl StoredRecord for AppRoleStorageKey {
    const FOLDER: &str = "role";
}

/// The storage key of the role with this ID. It is a hash because role IDs can contain any
/// character.
fn role_storage_key(role_id: &str) -> Result<String, Failure> {
    hmac_uuid("role id", role_id)
}

impl AppRole {
    /// The name under which failed logins are counted, which `sys/locked-users` decodes. Unlike a
    /// username, a role ID is case-sensitive and may have any character.
    fn lockout_name(&self) -> String {
        // A storage path has a limited length.
        const MAX_CHARS: usize = 256;
        hex::encode(self.role_id.chars().take(MAX_CHARS).collect::<String>())
    }

    fn new(name: String) -> Result<Self, Failure> {
        Ok(Self {
            name,
            role_id: random::uuid()?,
            folder: random::uuid()?,
            key: random::base62(32)?.into(),
            settings: AppRoleSettings::new(),
            has_imported_accessors: false,
        })
    }
}

impl AppRoleSettings {
    fn new() -> Self {
        Self {
            bind_secret_id: true,
            ..Self::default()
        }
    }

    /// Returns these settings with `change` applied, keeping deprecated fields in sync with their
    /// replacements.
    fn with_change(&self, change: &PartialUpdate<Self>) -> Result<Self, Failure> {
        let mut updated = change.apply_to(Some(self.clone()))?;
        updated.policies.iter_mut().for_each(normalize_policies);
        change.sync_renamed_field(
            ("policies", &mut updated.policies),
            ("token_policies", &mut updated.token_policies),
        );
        change.sync_renamed_field(
            ("period", &mut updated.period),
            ("token_period", &mut updated.token_period),
        );
        Ok(updated)
    }

    /// Returns the named fields as a JSON object.
    fn select_fields(&self, names: &[&str]) -> Result<Map<String, Value>, Failure> {
        let mut fields = to_object(self)?;
        fields.retain(|name, _| names.contains(&name.as_str()));
        Ok(fields)
    }

    /// Returns these settings with the named fields taken from `other`.
    fn with_fields_from(&self, names: &[&str], other: &Self) -> Result<Self, Failure> {
        let mut fields = to_object(self)?;
        fields.retain(|name, _| !names.contains(&name.as_str()));
        fields.extend(other.select_fields(names)?);
        from_object(fields)
    }
}

/// Finds a role by name, ignoring case.
async fn find_role(cx: Cx<'_>, name: &str) -> Result<Option<AppRole>, Failure> {
    match cx.store.get::<AppRoleStorageKey>(&name.fold_case()).await? {
        Some(AppRoleStorageKey(storage_key)) => cx.store.get(&storage_key).await,
        None => Ok(None),
    }
}

async fn require_role(cx: Cx<'_>, name: &str) -> Result<AppRole, Failure> {
    let missing = || Failure::NoRoute(format!("role {name:?} does not exist"));
    find_role(cx, name).await?.ok_or_else(missing)
}

/// Validates `settings` and stores `role` with them.
async fn save_role(
    cx: Cx<'_>,
    mut role: AppRole,
    mut settings: AppRoleSettings,
) -> Result<Response, Failure> {
    // Normalize and validate the token settings.
    settings.settle_at(cx.store.feature_level())?;
    addresses::check("secret_id_bound_cidrs", &settings.secret_id_bound_cidrs)?;
    let bound_cidrs = [&settings.secret_id_bound_cidrs, &settings.token_bound_cidrs];
    if !settings.bind_secret_id && bound_cidrs.iter().all(|cidrs| cidrs.is_empty()) {
        return Err(Failure::bad_request(
            "the role needs at least one constraint: bind_secret_id or bound CIDR blocks",
        ));
    }

    let old_lockout_name = role.lockout_name();
    let old_storage_key = role_storage_key(&role.role_id)?;
    if let Some(role_id) = settings.role_id.take() {
        role.role_id = role_id.trim().to_owned();
    }
    if role.role_id.is_empty() {
        return Err(Failure::bad_request("missing role_id"));
    }
    let storage_key = role_storage_key(&role.role_id)?;
    let existing = cx.store.get::<AppRole>(&storage_key).await?;
    if existing.is_some_and(|existing| existing.name != role.name) {
        return Err(Failure::bad_request("role_id already in use"));
    }
    if storage_key != old_storage_key {
        cx.store.remove::<AppRole>(&old_storage_key);
        lockout::unlock(cx.store, &old_lockout_name);
    }

    role.settings = settings;
    cx.store.put(&storage_key, &role)?;
    cx.store.put(&role.name, &AppRoleStorageKey(storage_key))?;

    Ok(check::role_written(cx, role.settings.token_max_ttl))
}

async fn role_exists(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<bool, Failure> {
    Ok(find_role(cx, &name).await?.is_some())
}

async fn read_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<AppRoleSettings>, Failure> {
    let role = find_role(cx, &name).await?.ok_or(Failure::NotFound)?;
    Ok(Data(role.settings))
}

async fn write_role(
    cx: Cx<'_>,
    change: PartialUpdate<AppRoleSettings>,
) -> Result<Response, Failure> {
    let old = find_role(cx, &change.name).await?;
    let is_new = old.is_none();
    let role = old.map_or_else(|| AppRole::new(change.name.fold_case()), Ok)?;
    let settings = role.settings.with_change(&change)?;
    if !is_new && settings.local_secret_ids != role.settings.local_secret_ids {
        return Err(Failure::bad_request(
            "local_secret_ids can only be modified during role creation",
        ));
    }
    if is_new {
        strict_logins::mark(cx, &role.name);
    }
    save_role(cx, role, settings).await
}

async fn delete_role(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    let Some(role) = find_role(cx, &name).await? else {
        return Ok(());
    };
    cx.store.remove::<AppRoleStorageKey>(&role.name);
    strict_logins::unmark(cx, &role.name);
    lockout::unlock(cx.store, &role.lockout_name());
    cx.store
        .remove::<AppRole>(&role_storage_key(&role.role_id)?);
    tidy::remove_role_secret_ids(cx, &role.folder).await
}

async fn read_role_id(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<RoleIdBody>, Failure> {
    let AppRole { name, role_id, .. } = find_role(cx, &name).await?.ok_or(Failure::NotFound)?;
    Ok(Data(RoleIdBody { name, role_id }))
}

async fn write_role_id(
    cx: Cx<'_>,
    RoleIdBody { name, role_id }: RoleIdBody,
) -> Result<Response, Failure> {
    let role = require_role(cx, &name).await?;
    let settings = AppRoleSettings {
        role_id: Some(role_id),
        ..role.settings.clone()
    };
    save_role(cx, role, settings).await
}

/// The fields that the request's path, `role/<name>/<setting>`, refers to.
fn setting_fields(cx: Cx<'_>) -> Result<&'static [&'static str], Failure> {
    let (_, setting) = cx.request.path.rsplit_once('/').unwrap_or_default();
    Ok(match setting {
        "bind-secret-id" => &["bind_secret_id"],
        "bound-cidr-list" | "secret-id-bound-cidrs" => &["secret_id_bound_cidrs"],
        "local-secret-ids" => &["local_secret_ids"],
        "period" => &["token_period", "period"],
        "policies" => &["token_policies", "policies"],
        "secret-id-num-uses" => &["secret_id_num_uses"],
        "secret-id-ttl" => &["secret_id_ttl"],
        "token-bound-cidrs" => &["token_bound_cidrs"],
        "token-max-ttl" => &["token_max_ttl"],
        "token-num-uses" => &["token_num_uses"],
        "token-ttl" => &["token_ttl"],
        _ => return Err(Failure::unsupported_path()),
    })
}

async fn read_setting(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<Map<String, Value>>, Failure> {
    let fields = setting_fields(cx)?;
    let role = find_role(cx, &name).await?.ok_or(Failure::NotFound)?;
    role.settings.select_fields(fields).map(Data)
}

async fn write_setting(
    cx: Cx<'_>,
    change: PartialUpdate<AppRoleSettings>,
) -> Result<Response, Failure> {
    let fields = setting_fields(cx)?;
    let role = require_role(cx, &change.name).await?;
    if !fields.iter().any(|field| change.has_field(field)) {
        let missing = fields.first().copied().unwrap_or_default();
        return Err(Failure::BadRequest(format!("missing {missing}")));
    }
    let updated = role.settings.with_change(&change)?;
    let settings = role.settings.with_fields_from(fields, &updated)?;
    save_role(cx, role, settings).await
}

async fn reset_setting(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<Response, Failure> {
    let fields = setting_fields(cx)?;
    let Some(role) = find_role(cx, &name).await? else {
        return Ok(Response::default());
    };
    let settings = role
        .settings
        .with_fields_from(fields, &AppRoleSettings::new())?;
    save_role(cx, role, settings).await
}
