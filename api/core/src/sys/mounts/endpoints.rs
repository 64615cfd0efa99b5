//! `sys/mounts` and `sys/auth`: enable, list, tune and disable engines and auth methods; `sys/internal/ui/mounts`, which clients ask
//! before they start.
//!
//! Both are in one table, auth methods under `auth/`.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Answer, Any, AtTop, Data, Endpoint, Failure, Unsupported, Where, Who, delete, read, write,
};

use super::{
    leases,
    mount_fields::{self, Tuning, checked_path, is_reserved, requested},
};
use crate::{
    message::path::check_reachable,
    ports::RequestId,
    state::{
        core::Core,
        leases::{Clock, end_all_under},
        mounts::{
            AUTH, Change, ENGINE_VERSION, Mount, MountConfig, MountError, MountTable,
            seal_wrap::{Mode, SealWrapConfig},
        },
    },
    storage::{Batch, Cursor, Storage},
    sys::{At, Sys, bulk, level, seal::wrap_config::check_mode},
};

/// Stored keys removed per command when a mount's data goes.
const REMOVE_BATCH: usize = 500;
/// Vault too reads the version only from `config`.
const ENABLE: &[Unsupported] = &[Unsupported::ignored(
    "plugin_version",
    "every secrets engine and auth method is built in",
)];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Where::Leader;
    vec![
        read  ("mounts",                      engines,       "Lists the enabled secrets engines"),
        read  ("mounts/{*path}/tune",         tuning,        "Reads the tunable settings of a mount"),
        write ("mounts/{*path}/tune",         tune,          "Tunes the settings of a mount").runs(Leader),
        read  ("mounts/{+path}",              engine,        "Reads the configuration of a secrets engine mount"),
        write ("mounts/{+path}",              enable,        "Enables a secrets engine").runs(Leader).unsupported(ENABLE),
        delete("mounts/{+path}",              disable,       "Disables a secrets engine, revokes its leases and deletes all its data").runs(Leader),
        read  ("auth",                        methods,       "Lists the enabled auth methods"),
        read  ("auth/{*path}/tune",           auth_tuning,   "Reads the tunable settings of an auth method").sudo(),
        write ("auth/{*path}/tune",           auth_tune,     "Tunes the settings of an auth method").runs(Leader).sudo(),
        read  ("auth/{+path}",                method,        "Reads the configuration of an auth method mount").sudo(),
        write ("auth/{+path}",                enable_auth,   "Enables an auth method").runs(Leader).sudo().unsupported(ENABLE),
        delete("auth/{+path}",                disable_auth,  "Disables an auth method, revokes its tokens and deletes all its data").runs(Leader).sudo(),
        read  ("internal/ui/mounts",          ui_all,        "Lists the mounts that are visible to the caller").who(Who::Visitor),
        read  ("internal/ui/mounts/{+path}",  ui_one,        "Returns the mount that contains a path").who(Who::Holder),
    ]
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct AtPath {
    /// The path of the mount.
    path: String,
}

/// A secrets engine or auth method to enable.
#[derive(Debug, Deserialize, JsonSchema)]
#[expect(
    dead_code,
    reason = "for the documentation: `mount_fields` takes them as they are sent"
)]
#[schemars(extend("required" = ["path", "type"]))]
pub(super) struct Wanted {
    /// The path of the mount.
    path: String,
    /// The type of the secrets engine or auth method, such as `kv` or `approle`.
    r#type: String,
    /// Older name of `type`.
    plugin_name: String,
    /// A human-readable description of the mount.
    description: String,
    /// Options of the mount's type, such as `version` for `kv`.
    options: BTreeMap<String, String>,
    /// Whether the mount's secrets are also encrypted by the HSM (seal wrap).
    seal_wrap: bool,
    /// How a seal-wrapped mount's secrets are encrypted. With `envelope`, the seal wraps data keys. With `direct`, the HSM encrypts each
    /// value. With `direct-uncached`, it also decrypts the value for every read. `default` follows `sys/sealwrap/config`.
    #[schemars(extend("enum" = ["default", "envelope", "direct", "direct-uncached"]))]
    seal_wrap_mode: String,
    /// Stored for compatibility with Vault. It has no effect, because DR replication copies local mounts too.
    local: bool,
    /// Stored for compatibility with Vault. It has no effect.
    external_entropy_access: bool,
    /// The tunable settings of the mount.
    config: MountConfig,
}

/// A mount.
#[derive(Clone, Serialize, JsonSchema)]
struct Described {
    /// The accessor of the mount, which identifies it in aliases and templated policies.
    accessor: String,
    /// The tunable settings of the mount.
    config: MountConfig,
    /// Always `supported`. Omitted for the mounts that always exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    deprecation_status: Option<&'static str>,
    /// A human-readable description of the mount.
    description: String,
    /// Stored for compatibility with Vault. It has no effect.
    external_entropy_access: bool,
    /// Stored for compatibility with Vault. It has no effect, because DR replication copies local mounts too.
    local: bool,
    /// Options of the mount's type, such as `version` for `kv`.
    options: Option<BTreeMap<String, String>>,
    /// Always empty for a built-in plugin.
    plugin_version: &'static str,
    /// The version of the built-in plugin.
    running_plugin_version: &'static str,
    /// Always empty for a built-in plugin.
    running_sha256: &'static str,
    /// Whether the mount's secrets are also encrypted by the HSM (seal wrap).
    seal_wrap: bool,
    /// The seal wrap mode in effect. Omitted without seal wrap, and if it is `envelope` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    seal_wrap_mode: Option<Mode>,
    /// `converting` while stored values are being converted after a change of seal wrap, or `disabled` if `disable_sealwrap` is set.
    /// Otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    seal_wrap_state: Option<&'static str>,
    /// The type of the secrets engine or auth method.
    r#type: String,
    /// The UUID of the mount.
    uuid: String,
}

impl From<&Mount> for Described {
    fn from(mount: &Mount) -> Self {
        let is_own = matches!(
            mount.kind.as_str(),
            "system" | "cubbyhole" | "identity" | "token"
        );
        Self {
            accessor: mount.accessor.clone(),
            config: mount.config.clone(),
            deprecation_status: (!is_own).then_some("supported"),
            description: mount.description.clone(),
            external_entropy_access: mount.external_entropy_access,
            local: mount.local,
            options: mount.options.clone(),
            plugin_version: "",
            running_plugin_version: ENGINE_VERSION,
            running_sha256: "",
            seal_wrap: mount.seal_wrap,
            seal_wrap_mode: mount.shown_mode(),
            seal_wrap_state: mount.seal_wrap_state(),
            r#type: mount.kind.clone(),
            uuid: mount.uuid.clone(),
        }
    }
}

/// By path; those of auth methods without `auth/`.
type All = BTreeMap<String, Described>;

fn shown_path(mount: &Mount) -> &str {
    let path = mount.local_path();
    path.strip_prefix(AUTH).unwrap_or(path)
}

fn described(cx: At<'_>, table: &MountTable, auth: bool, is_seen: impl Fn(&Mount) -> bool) -> All {
    let mounts = table
        .of(&cx.engine.namespace)
        .all()
        .filter(|mount| !mount.tainted && mount.is_auth() == auth);
    let mounts = mounts.filter(|mount| is_seen(mount));
    mounts
        .map(|mount| (shown_path(mount).to_owned(), (&**mount).into()))
        .collect()
}

async fn engines(cx: At<'_>, (): ()) -> Result<AtTop<All>, Failure> {
    Ok(AtTop(described(
        cx,
        &*cx.engine.mounts().await?,
        false,
        |_| true,
    )))
}

async fn methods(cx: At<'_>, (): ()) -> Result<AtTop<All>, Failure> {
    Ok(AtTop(described(
        cx,
        &*cx.engine.mounts().await?,
        true,
        |_| true,
    )))
}

/// A mount with `listing_visibility` set to `unauth`, as shown to unauthenticated clients.
#[derive(Serialize, JsonSchema)]
struct Visible {
    /// A human-readable description of the mount.
    description: String,
    /// Options of the mount's type, such as `version` for `kv`.
    options: Option<BTreeMap<String, String>>,
    /// The type of the secrets engine or auth method.
    r#type: String,
}

#[derive(Serialize, JsonSchema)]
struct Both<T> {
    /// The auth methods, by path.
    auth: BTreeMap<String, T>,
    /// The secrets engines, by path.
    secret: BTreeMap<String, T>,
}

async fn ui_all(cx: At<'_>, (): ()) -> Result<Answer, Failure> {
    let table = cx.engine.mounts().await?;
    let is_open = |mount: &Mount| mount.config.listing_visibility == "unauth";
    if let Some(caller) = &cx.engine.asks {
        let is_seen = |mount: &Mount| is_open(mount) || caller.standing.sees_mount(&mount.path);
        return Answer::of(&Both {
            auth: described(cx, &table, true, is_seen),
            secret: described(cx, &table, false, is_seen),
        });
    }
    let visible = |auth: bool| {
        let mounts = described(cx, &table, auth, is_open).into_iter();
        let shown = mounts.map(|(path, mount)| {
            let shown = Visible {
                description: mount.description,
                options: mount.options,
                r#type: mount.r#type,
            };
            (path, shown)
        });
        shown.collect()
    };
    Answer::of(&Both {
        auth: visible(true),
        secret: visible(false),
    })
}

#[derive(Serialize, JsonSchema)]
struct Located {
    #[serde(flatten)]
    mount: Described,
    /// The path of the mount.
    path: String,
}

/// The mount that a path lies in, as the CLI asks before every `kv` command.
async fn ui_one(cx: At<'_>, AtPath { path }: AtPath) -> Result<Data<Located>, Failure> {
    if path.is_empty() {
        return Err(Failure::unsupported_path());
    }
    let (table, caller) = (cx.engine.mounts().await?, cx.engine.caller()?);
    let namespace = &cx.engine.namespace;
    let full = namespace.full(&path);
    let found = table.route(&full).filter(|(mount, _)| !mount.tainted);
    let found = found.filter(|(mount, _)| caller.standing.sees_mount(&mount.path));
    let Some((mount, _)) = found else {
        let path = path.trim_end_matches('/');
        return Err(Failure::DeniedBecause(format!(
            "preflight capability check returned 403: there is no mount at \"{path}/\", or the token's policies grant no access to it"
        )));
    };
    Ok(Data(Located {
        mount: (&**mount).into(),
        // It may be a mount of a namespace below.
        path: [namespace.local(mount.namespace.path()), shown_path(mount)].concat(),
    }))
}

async fn engine(cx: At<'_>, AtPath { path }: AtPath) -> Result<AtTop<Described>, Failure> {
    let table = cx.engine.mounts().await?;
    match find(cx, &table, &path) {
        Some(mount) => Ok(AtTop((&**mount).into())),
        None => Err(Failure::BadRequest(format!(
            "No secret engine mount at {}",
            with_slash(&path)
        ))),
    }
}

async fn method(cx: At<'_>, AtPath { path }: AtPath) -> Result<AtTop<Described>, Failure> {
    let table = cx.engine.mounts().await?;
    match find(cx, &table, &[AUTH, &path].concat()) {
        Some(mount) => Ok(AtTop((&**mount).into())),
        None => Err(Failure::BadRequest(format!(
            "No auth engine at {}",
            with_slash(&path)
        ))),
    }
}

async fn enable(cx: At<'_>, asked: Any<AtPath, Wanted>) -> Result<Answer, Failure> {
    let path = checked_path(&asked.path.path)?;
    add(cx, requested(&path, cx.request.fields)?).await
}

async fn enable_auth(cx: At<'_>, asked: Any<AtPath, Wanted>) -> Result<Answer, Failure> {
    let path = mount_fields::checked_auth_path(&asked.path.path)?;
    add(cx, mount_fields::requested_auth(&path, cx.request.fields)?).await
}

/// Adds a mount. Its identifiers come from the request's id, so that a repetition finds its own mount and succeeds.
async fn add(cx: At<'_>, mount: Mount) -> Result<Answer, Failure> {
    let mut mount = mount.within(&cx.engine.namespace);
    let (sys, core) = (cx.engine, cx.engine.core()?);
    let digest = core
        .storage()
        .barrier()
        .hmac("mount", &sys.request_id.bytes());
    mount.identify(&digest);
    let dropped = drop_unstorable(cx, &mut mount);
    let default = SealWrapConfig::load(core.storage()).await?.default_mode;
    mount.follow(default);
    if let Some(mode) = mount.seal_wrap_mode {
        check_mode(core.storage(), mode)?;
    }
    mount.system = core.mounts().limits();
    let longest = mount.system.longest;
    if mount.config.max_lease_ttl == 0 && mount.config.default_lease_ttl > longest {
        return Err(Failure::BadRequest(format!(
            "the default lease TTL exceeds the server's maximum of {longest}"
        )));
    }
    let mut plain = mount.clone();
    plain.seal_wrap_mode = None;
    plain.follow(default);
    if mount.mode().is_weaker_than(plain.mode()) && !is_sudo(cx) {
        return Err(Failure::bad(WEAKER_MODE));
    }
    let decide = |table: &MountTable| {
        check_place(sys, table, mount.local_path())?;
        match table.conflict(&mount.path) {
            None if table.has_accessor_of(&mount) => Err(MountError::Refused(
                "the generated accessor is already used by another mount; try again".to_owned(),
            )),
            None => {
                table
                    .check_room(&mount.namespace, 1)
                    .map_err(MountError::Refused)?;
                Ok(Some((mount.clone(), Change::Write)))
            }
            Some(existing) if existing.uuid == mount.uuid => Ok(None),
            Some(existing) => Err(MountError::Refused(format!(
                "path is already in use at {}",
                shown_path(existing)
            ))),
        }
    };
    core.mounts()
        .change(core.storage(), &sys.request_id, sys.deadline, decide)
        .await?;
    tracing::info!(kind = %mount.kind, seal_wrap = mount.seal_wrap, "enabled a mount");
    Ok(level::warn_of_dropped(
        about_seal_wrap(sys, mount.seal_wrap),
        &dropped,
    ))
}

const WEAKER_MODE: &str = "a weaker seal_wrap_mode requires the sudo capability on this path";

fn is_sudo(cx: At<'_>) -> bool {
    let rights = cx.request.rights;
    rights.is_some_and(|rights| rights.has(strongroom_kit::Rights::SUDO))
}

/// Removes the settings that the cluster's feature level cannot store, and returns their names.
fn drop_unstorable(cx: At<'_>, mount: &mut Mount) -> Vec<&'static str> {
    if level::stores_vault_settings(cx) {
        return Vec::new();
    }
    mount_fields::remove_level_2_settings(&mut mount.config)
}

/// Warns who has asked for seal wrap, and gets none.
pub(crate) fn about_seal_wrap(sys: &Sys, is_wanted: bool) -> Answer {
    let seal = sys.node.seal_status().seal_type;
    if is_wanted && seal != "pkcs11" {
        return Answer::default().warn(format!(
            "seal wrap is not active: this cluster has no HSM seal (seal type {seal}); it takes effect after a migration to one"
        ));
    }
    Answer::default()
}

/// Refuses a local path for a mount if it is not the request's namespace that has the say there.
pub(super) fn check_place(sys: &Sys, table: &MountTable, local: &str) -> Result<(), MountError> {
    if !table.is_alive(&sys.namespace) {
        return Err(MountError::Refused("namespace not found".to_owned()));
    }
    let claimed = table.of(&sys.namespace).claim(local);
    claimed.map(drop).map_err(MountError::Refused)
}

async fn disable(cx: At<'_>, AtPath { path }: AtPath) -> Result<(), Failure> {
    if is_reserved(&path) {
        return Err(Failure::BadRequest(format!(
            "cannot unmount \"{}\"",
            with_slash(&path)
        )));
    }
    remove(cx, &checked_path(&path)?).await
}

async fn disable_auth(cx: At<'_>, AtPath { path }: AtPath) -> Result<(), Failure> {
    if path.trim_end_matches('/') == "token" {
        return Err(Failure::bad("token credential backend cannot be disabled"));
    }
    remove(cx, &mount_fields::checked_auth_path(&path)?).await
}

/// Takes the mount out of routing, ends what it has given out, removes its data in batches, then the mount itself. After an error in between,
/// the mount stays out of routing and a retry does the rest.
///
/// From the second step on it is about the mount that was found out of routing, not about the path: another copy of the request may
/// have finished, and somebody may have made a new mount there.
async fn remove(cx: At<'_>, path: &str) -> Result<(), Failure> {
    let (sys, core) = (cx.engine, cx.engine.core()?);
    let (storage, mounts) = (core.storage(), core.mounts());
    let taint = |table: &MountTable| {
        check_place(sys, table, path)?;
        let routed = table
            .of(&cx.engine.namespace)
            .get(path)
            .filter(|mount| !mount.tainted);
        Ok(routed.map(|mount| {
            let mut mount = Mount::clone(mount);
            mount.tainted = true;
            (mount, Change::Write)
        }))
    };
    mounts
        .change(storage, &sys.request_id, sys.deadline, taint)
        .await?;
    let table = mounts.current(storage).await?;
    let Some(mount) = table
        .of(&cx.engine.namespace)
        .get(path)
        .filter(|mount| mount.tainted)
    else {
        return Ok(());
    };
    let target = format!("mount {}", mount.uuid);
    let (owned, mount) = (Arc::clone(core), Mount::clone(mount));
    let (id, clock) = (sys.request_id.clone(), Clock::new(sys.node.now_ms(), None));
    let work = async move { remove_tainted(&owned, &mount, &id, clock).await };
    bulk::complete(core, target, work).await
}

async fn remove_tainted(
    core: &Core,
    mount: &Mount,
    request_id: &RequestId,
    clock: Clock,
) -> Result<(), Failure> {
    let storage = core.storage();
    let table = core.mounts().current(storage).await?;
    let there = table.of(&mount.namespace).get(mount.local_path());
    // An earlier request has removed it, and the leases under its path may be those of a new mount.
    if there.is_none_or(|there| there.uuid != mount.uuid) {
        return Ok(());
    }
    // Nothing was issued at a path that no request reaches, and storage may refuse it.
    if check_reachable(&mount.path).is_ok() {
        end_all_under(storage, &mount.path, request_id, clock).await?;
    }
    // Only the engine can revoke them, by what it has stored.
    leases::settle_mount(core, mount, clock).await?;
    remove_folder(storage, &mount.folder(), request_id, clock).await?;
    let forget = |table: &MountTable| {
        let there = table.of(&mount.namespace).get(mount.local_path());
        let same = there.filter(|there| there.uuid == mount.uuid);
        Ok(same.map(|mount| (Mount::clone(mount), Change::Remove)))
    };
    let id = request_id.step(&format!("remove {}", mount.uuid));
    let mounts = core.mounts();
    mounts
        .change(storage, &id, clock.deadline(), forget)
        .await?;
    // What was routed before the mount went out of routing, and written after its data was removed.
    remove_folder(storage, &mount.folder(), request_id, clock).await?;
    tracing::info!(kind = %mount.kind, "disabled a mount");
    Ok(())
}

/// Removes all that is stored under `folder`, in steps.
pub(crate) async fn remove_folder(
    storage: &Storage,
    folder: &str,
    request_id: &RequestId,
    clock: Clock,
) -> Result<(), Failure> {
    let mut cursor = Cursor::default();
    loop {
        let keys = cursor.remaining_keys(storage, folder, REMOVE_BATCH).await?;
        if keys.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::default();
        for key in keys {
            batch.delete_stored(key.to_vec());
        }
        // A repetition finds other keys, and nobody will miss what it removes twice.
        storage
            .commit_maintenance(batch, &request_id.fresh(), clock.deadline())
            .await?;
    }
}

async fn tuning(cx: At<'_>, AtPath { path }: AtPath) -> Result<AtTop<Map<String, Value>>, Failure> {
    let table = cx.engine.mounts().await?;
    let mount = find_tuned(cx, &table, &path).ok_or_else(|| {
        Failure::BadRequest(format!(
            "cannot fetch sysview for path \"{}\"",
            with_slash(&path)
        ))
    })?;
    let mut data = crate::message::response::object(&mount.config)?;
    if let Some(Value::Object(lockout)) = data.remove("user_lockout_config") {
        data.extend(lockout);
    }
    // Vault shows it with the mount only.
    data.remove("delegated_auth_accessors");
    let or = |own, system| if own == 0 { system } else { own };
    let (own, system) = (&mount.config, mount.system);
    for (name, seconds) in [
        (
            "default_lease_ttl",
            or(own.default_lease_ttl, system.default),
        ),
        ("max_lease_ttl", or(own.max_lease_ttl, system.longest)),
    ] {
        data.insert(name.to_owned(), seconds.into());
    }
    if let Some(mode) = mount.shown_mode() {
        data.insert("seal_wrap_mode".to_owned(), serde_json::json!(mode));
    }
    data.insert("description".to_owned(), mount.description.clone().into());
    if let Some(options) = mount.options.as_ref().filter(|options| !options.is_empty()) {
        data.insert("options".to_owned(), serde_json::json!(options));
    }
    Ok(AtTop(data))
}

async fn auth_tuning(
    cx: At<'_>,
    AtPath { path }: AtPath,
) -> Result<AtTop<Map<String, Value>>, Failure> {
    let path = [AUTH, &path].concat();
    tuning(cx, AtPath { path }).await
}

async fn tune(cx: At<'_>, asked: Any<AtPath, Tuning>) -> Result<Answer, Failure> {
    change(cx, &with_slash(&asked.path.path)).await
}

async fn auth_tune(cx: At<'_>, asked: Any<AtPath, Tuning>) -> Result<Answer, Failure> {
    change(cx, &[AUTH, &with_slash(&asked.path.path)].concat()).await
}

async fn change(cx: At<'_>, path: &str) -> Result<Answer, Failure> {
    let (sys, core, fields) = (cx.engine, cx.engine.core()?, cx.request.fields);
    let dropped = OnceLock::new();
    let default = SealWrapConfig::load(core.storage()).await?.default_mode;
    let decide = |table: &MountTable| {
        let Some(mount) = find_tuned(cx, table, path) else {
            return Err(MountError::Refused(format!(
                "tune of path \"{path}\" failed: no mount entry found"
            )));
        };
        let mut tuned = Mount::clone(mount);
        mount_fields::tune(&mut tuned, fields)
            .map_err(|error| MountError::Refused(error.to_string()))?;
        if let Some(mode) = tuned
            .seal_wrap_mode
            .filter(|it| Some(*it) != mount.seal_wrap_mode)
        {
            check_mode(core.storage(), mode).map_err(|why| MountError::Refused(why.to_string()))?;
        }
        // What the mount is about to be anyway, by the cluster's default.
        let mut untuned = Mount::clone(mount);
        untuned.follow(default);
        tuned.follow(default);
        tuned.note_changes_since(mount);
        let names = drop_unstorable(cx, &mut tuned);
        dropped.get_or_init(|| names);
        let is_sudo = is_sudo(cx);
        if mount.seal_wrap && !tuned.seal_wrap && !is_sudo {
            let why = "disabling seal_wrap requires the sudo capability on this path";
            return Err(MountError::Refused(why.to_owned()));
        }
        if tuned.mode().is_weaker_than(untuned.mode()) && !is_sudo {
            return Err(MountError::Refused(WEAKER_MODE.to_owned()));
        }
        let change = if tuned.is_versioned() && !mount.is_versioned() {
            Change::Upgrade {
                now_ms: cx.request.now_ms,
            }
        } else {
            Change::Write
        };
        Ok((tuned != **mount).then_some((tuned, change)))
    };
    core.mounts()
        .change(core.storage(), &sys.request_id, sys.deadline, decide)
        .await?;
    let answer = about_seal_wrap(sys, mount_fields::flag(fields, "seal_wrap")? == Some(true));
    Ok(level::warn_of_dropped(
        answer,
        &dropped.into_inner().unwrap_or_default(),
    ))
}

fn with_slash(path: &str) -> String {
    format!("{}/", path.trim_end_matches('/'))
}

/// As [`find`]. The Terraform provider names a `gcp` auth method by the path of its configuration. Vault accepts any path below any mount,
/// which would pass a policy that denies tuning it.
fn find_tuned<'t>(cx: At<'t>, table: &'t MountTable, path: &str) -> Option<&'t Arc<Mount>> {
    find(cx, table, path).or_else(|| {
        let above = path.trim_end_matches('/').strip_suffix("/config")?;
        find(cx, table, above).filter(|mount| mount.kind == "gcp")
    })
}

fn find<'t>(cx: At<'t>, table: &'t MountTable, path: &str) -> Option<&'t Arc<Mount>> {
    let mount = table.of(&cx.engine.namespace).get(&with_slash(path));
    mount.filter(|mount| !mount.tainted)
}
