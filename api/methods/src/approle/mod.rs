//! AppRole: programs log in with a role id and a secret id.
//!
//! Stored: a [`Role`] under the hash of its role id, which is what a login knows, and that hash under the role's name; and what its secret
//! ids may do, see `secret_id.rs`.
//!
//! Invariants
//! - A role id belongs to one role.
//! - A caller that may change one setting, through its own path, changes no other.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Answer, Change, Cx, Data, Endpoints, Failure, Kept, Name, Seconds, Secret, Unsupported, Where,
    addresses,
    case::Case as _,
    delete,
    fields::{from_json, json},
    list,
    made::{self, hmac_uuid as hmac},
    names, read,
    settings::{UNSUPPORTED, normalize_policies},
    store::warning,
    with_token_settings, write,
};

use crate::strict;

mod expiry;
pub mod import;
mod login;
mod secret_id;
#[cfg(test)]
mod tests;
mod tidy;

/// OpenBao declares them for every operation of the path.
const PAGINATION: &[Unsupported] = &[
    Unsupported::ignored("after", "it applies only to list requests"),
    Unsupported::ignored("limit", "it applies only to list requests"),
];

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    let bound = &[("bound_cidr_list", "secret_id_bound_cidrs")];
    Endpoints::new("approle", "Authenticates applications with a role ID and a secret ID", [
        write ("login",                                  login::login,                 "Logs in with a role ID and a secret ID").for_anybody(),
        list  ("role",                                   names::<Place>,               "Lists roles"),
        read  ("role/{name}",                            show,                         "Reads a role"),
        write ("role/{name}",                            change,                       "Creates or updates a role").creates_unless(exists).also(bound).unsupported(UNSUPPORTED),
        delete("role/{name}",                            remove,                       "Deletes a role and its secret IDs"),
        read  ("role/{name}/role-id",                    show_role_id,                 "Reads the role ID of a role"),
        write ("role/{name}/role-id",                    change_role_id,               "Sets the role ID of a role"),
        read  ("role/{name}/local-secret-ids",           show_setting,                 "Reads the `local_secret_ids` setting of a role"),
        read  ("role/{name}/{setting}",                  show_setting,                 "Reads one setting of a role, such as `token-ttl` for `token_ttl`"),
        write ("role/{name}/{setting}",                  change_setting,               "Updates one setting of a role").also(bound).unsupported(UNSUPPORTED),
        delete("role/{name}/{setting}",                  reset_setting,                "Resets one setting of a role to its default"),
        list  ("role/{name}/secret-id",                  secret_id::accessors,         "Lists the accessors of a role's secret IDs"),
        write ("role/{name}/secret-id",                  secret_id::make,              "Generates a secret ID, which is returned only once").unsupported(PAGINATION),
        write ("role/{name}/custom-secret-id",           secret_id::take,              "Registers a secret ID that the caller provides"),
        write ("role/{name}/secret-id/lookup",           secret_id::show,              "Reads the properties of a secret ID"),
        write ("role/{name}/secret-id/destroy",          secret_id::destroy,           "Destroys a secret ID"),
        delete("role/{name}/secret-id/destroy",          secret_id::destroy,           "Destroys a secret ID"),
        write ("role/{name}/secret-id-accessor/lookup",  secret_id::show_accessor,     "Reads the properties of a secret ID by its accessor"),
        write ("role/{name}/secret-id-accessor/destroy", secret_id::destroy_accessor,  "Destroys a secret ID by its accessor"),
        delete("role/{name}/secret-id-accessor/destroy", secret_id::destroy_accessor,  "Destroys a secret ID by its accessor"),
        write ("tidy/secret-id",                         tidy::tidy,                   "Deletes expired secret IDs from storage, which also happens automatically").runs(Where::Leader),
    ])
    .regularly(tidy::INTERVAL, tidy::clear)
    .renews_by(login::renew)
    .tells_roles_by(login::role_name)
}

with_token_settings! {
    /// Settings of an AppRole role.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Settings {
        /// Requires a secret ID at login. If false, the role must set `secret_id_bound_cidrs` or `token_bound_cidrs`.
        #[schemars(extend("default" = true))]
        bind_secret_id: bool,
        /// Accepted for compatibility and has no effect: secret IDs are stored on every node of the cluster. Can be set only when the role
        /// is created.
        local_secret_ids: bool,
        /// Older name of `token_period`.
        #[serde(skip_serializing_if = "Option::is_none")]
        period: Option<Seconds>,
        /// Older name of `token_policies`.
        #[serde(skip_serializing_if = "Option::is_none")]
        policies: Option<Vec<String>>,
        /// A custom role ID. If omitted, one is generated when the role is created. Read it from `role/NAME/role-id`.
        #[serde(skip_serializing_if = "Option::is_none")]
        role_id: Option<String>,
        /// IP addresses or CIDR blocks from which clients can log in. Empty allows any address.
        secret_id_bound_cidrs: Vec<String>,
        /// Default and maximum number of logins per secret ID. 0 means unlimited.
        secret_id_num_uses: u64,
        /// Default and maximum TTL of a secret ID, capped at the mount's maximum TTL. 0 means that secret IDs do not expire.
        secret_id_ttl: Seconds,
    }
}

/// A role as it is stored.
#[derive(Serialize, Deserialize)]
struct Role {
    name: String,
    role_id: String,
    /// Where its secret ids are. No other role ever has it: when the role is gone, they are out of reach.
    folder: String,
    /// Gives secret ids their accessors.
    key: Secret,
    /// `role_id` is not set here.
    settings: Settings,
    /// Some of its secret IDs may have an imported accessor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_imported_accessors: bool,
}

impl Kept for Role {
    const FOLDER: &str = "settings";
    const WRAPPED: bool = true;
}

/// Where the role of a name is stored.
#[derive(Serialize, Deserialize)]
struct Place(String);

impl Kept for Place {
    const FOLDER: &str = "role";
}

/// Where the role with this id is stored: ids can hold any character.
fn place(role_id: &str) -> Result<String, Failure> {
    hmac("role id", role_id)
}

impl Role {
    fn new(name: String) -> Result<Self, Failure> {
        Ok(Self {
            name,
            role_id: made::uuid()?,
            folder: made::uuid()?,
            key: made::base62(32)?.into(),
            settings: Settings::new(),
            has_imported_accessors: false,
        })
    }
}

impl Settings {
    fn new() -> Self {
        Self {
            bind_secret_id: true,
            ..Self::default()
        }
    }

    /// With what `change` says.
    fn changed(&self, change: &Change<Self>) -> Result<Self, Failure> {
        let mut new = change.onto(Some(self.clone()))?;
        new.policies.iter_mut().for_each(normalize_policies);
        change.renamed(
            ("policies", &mut new.policies),
            ("token_policies", &mut new.token_policies),
        );
        change.renamed(
            ("period", &mut new.period),
            ("token_period", &mut new.token_period),
        );
        Ok(new)
    }

    /// The fields of these names.
    fn only(&self, names: &[&str]) -> Result<Map<String, Value>, Failure> {
        let mut fields = json(self)?;
        fields.retain(|name, _| names.contains(&name.as_str()));
        Ok(fields)
    }

    /// With the fields of these names as `other` has them.
    fn with(&self, names: &[&str], other: &Self) -> Result<Self, Failure> {
        let mut fields = json(self)?;
        fields.retain(|name, _| !names.contains(&name.as_str()));
        fields.extend(other.only(names)?);
        from_json(fields)
    }
}

/// The role of this name, in whatever case it is written.
async fn find(cx: Cx<'_>, name: &str) -> Result<Option<Role>, Failure> {
    match cx.store.get::<Place>(&name.fold_case()).await? {
        Some(Place(place)) => cx.store.get(&place).await,
        None => Ok(None),
    }
}

async fn need(cx: Cx<'_>, name: &str) -> Result<Role, Failure> {
    let missing = || Failure::NoRoute(format!("role {name:?} does not exist"));
    find(cx, name).await?.ok_or_else(missing)
}

/// Stores `role` with new settings, if they are in order.
async fn save(cx: Cx<'_>, mut role: Role, mut settings: Settings) -> Result<Answer, Failure> {
    settings.settle_at(cx.store.feature_level())?;
    addresses::check("secret_id_bound_cidrs", &settings.secret_id_bound_cidrs)?;
    let bound = [&settings.secret_id_bound_cidrs, &settings.token_bound_cidrs];
    if !settings.bind_secret_id && bound.iter().all(|blocks| blocks.is_empty()) {
        return Err(Failure::bad(
            "the role needs at least one constraint: bind_secret_id or bound CIDR blocks",
        ));
    }
    let old_place = place(&role.role_id)?;
    if let Some(role_id) = settings.role_id.take() {
        role.role_id = role_id.trim().to_owned();
    }
    if role.role_id.is_empty() {
        return Err(Failure::bad("missing role_id"));
    }
    let place = place(&role.role_id)?;
    let there = cx.store.get::<Role>(&place).await?;
    if there.is_some_and(|there| there.name != role.name) {
        return Err(Failure::bad("role_id already in use"));
    }
    if place != old_place {
        cx.store.remove::<Role>(&old_place);
    }
    role.settings = settings;
    cx.store.put(&place, &role)?;
    cx.store.put(&role.name, &Place(place))?;
    if role.settings.token_max_ttl.0 > cx.request.mount.max_lease_ttl {
        return warning(
            "token_max_ttl exceeds the mount's maximum TTL, which limits the tokens instead",
        );
    }
    Ok(Answer::default())
}

async fn exists(cx: Cx<'_>, Name { name }: Name) -> Result<bool, Failure> {
    Ok(find(cx, &name).await?.is_some())
}

async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Settings>, Failure> {
    let role = find(cx, &name).await?.ok_or(Failure::NotFound)?;
    Ok(Data(role.settings))
}

async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let old = find(cx, &change.name).await?;
    let is_new = old.is_none();
    let role = old.map_or_else(|| Role::new(change.name.fold_case()), Ok)?;
    let settings = role.settings.changed(&change)?;
    if !is_new && settings.local_secret_ids != role.settings.local_secret_ids {
        return Err(Failure::bad(
            "local_secret_ids can only be modified during role creation",
        ));
    }
    if is_new {
        strict::mark(cx, &role.name);
    }
    save(cx, role, settings).await
}

async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let Some(role) = find(cx, &name).await? else {
        return Ok(());
    };
    cx.store.remove::<Place>(&role.name);
    strict::unmark(cx, &role.name);
    cx.store.remove::<Role>(&place(&role.role_id)?);
    tidy::clear_role(cx, &role.folder).await
}

/// The role ID of a role.
#[derive(Serialize, Deserialize, JsonSchema)]
struct RoleId {
    /// Name of the role.
    #[serde(default, skip_serializing)]
    name: String,
    /// The role ID, which identifies the role at login. Must be unique within the mount.
    #[serde(default)]
    role_id: String,
}

async fn show_role_id(cx: Cx<'_>, Name { name }: Name) -> Result<Data<RoleId>, Failure> {
    let Role { name, role_id, .. } = find(cx, &name).await?.ok_or(Failure::NotFound)?;
    Ok(Data(RoleId { name, role_id }))
}

async fn change_role_id(cx: Cx<'_>, RoleId { name, role_id }: RoleId) -> Result<Answer, Failure> {
    let role = need(cx, &name).await?;
    let settings = Settings {
        role_id: Some(role_id),
        ..role.settings.clone()
    };
    save(cx, role, settings).await
}

/// Fields that a path `role/<name>/<setting>` is about.
fn fields_of(cx: Cx<'_>) -> Result<&'static [&'static str], Failure> {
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

async fn show_setting(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Data<Map<String, Value>>, Failure> {
    let fields = fields_of(cx)?;
    let role = find(cx, &name).await?.ok_or(Failure::NotFound)?;
    role.settings.only(fields).map(Data)
}

async fn change_setting(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let fields = fields_of(cx)?;
    let role = need(cx, &change.name).await?;
    if !fields.iter().any(|field| change.names(field)) {
        let missing = fields.first().copied().unwrap_or_default();
        return Err(Failure::BadRequest(format!("missing {missing}")));
    }
    let new = role.settings.changed(&change)?;
    let settings = role.settings.with(fields, &new)?;
    save(cx, role, settings).await
}

async fn reset_setting(cx: Cx<'_>, Name { name }: Name) -> Result<Answer, Failure> {
    let fields = fields_of(cx)?;
    let Some(role) = find(cx, &name).await? else {
        return Ok(Answer::default());
    };
    let settings = role.settings.with(fields, &Settings::new())?;
    save(cx, role, settings).await
}
