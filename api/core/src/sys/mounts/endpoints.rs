//! `sys/mounts` and `sys/auth`: enable, list, tune and disable engines and auth methods. Also
//! `sys/internal/ui/mounts`, which clients query as a preflight check.
//!
//! Engines and auth methods share one mount table, with auth methods under `auth/`.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    AuthRequirement, Data, Endpoint, Failure, Placement, Response, TopLevelData, UnsupportedField,
    UntypedParams, delete, read, write,
};
use strongroom_responses::{
    access::{self, MountLeaseTtls, UiMountsResponse, UnauthenticatedMountInfo},
    phrases::PATH_IN_USE,
};

use super::{
    external, leases,
    mount_fields::{
        self, TuneMountRequest, is_reserved, parse_secrets_engine, validate_mount_path,
    },
    synchronous, unmount_warnings,
};
use crate::{
    message::{path::validate_path, response::to_json_object},
    ports::RequestId,
    state::{
        core::Core,
        leases::{RevocationClock, has_pending_revocations, revoke_prefix},
        mounts::{
            AUTH_PREFIX, Mount, MountChange, MountConfig, MountError, MountTable,
            seal_wrap::{SealWrapConfig, SealWrapMode},
        },
    },
    storage::{Batch, FolderCursor, Storage},
    sys::{
        Sys, SysContext, bulk, policy_warnings::MountPathChange,
        seal::wrap_config::check_seal_wrap_mode, vault_settings,
    },
};

/// The number of stored keys that one command deletes when a mount's data is removed.
const REMOVE_BATCH_SIZE: usize = 500;
/// A top-level `plugin_version` is ignored, as in Vault, which reads it only from `config`.
const UNSUPPORTED_ENABLE_FIELDS: &[UnsupportedField] = &[UnsupportedField::ignored(
    "plugin_version",
    "set it in `config`",
)];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Placement::Leader;
    vec![
        read  ("mounts",                     list_secrets_engines,   "Lists the enabled secrets engines"),
        read  ("mounts/{*path}/tune",        read_tuning,            "Reads the tunable settings of a mount"),
        write ("mounts/{*path}/tune",        tune_mount,             "Tunes the settings of a mount").runs_on(Leader),
        read  ("mounts/{+path}",             read_secrets_engine,    "Reads the configuration of a secrets engine mount"),
        write ("mounts/{+path}",             enable_secrets_engine,  "Enables a secrets engine").runs_on(Leader).unsupported(UNSUPPORTED_ENABLE_FIELDS),
        delete("mounts/{+path}",             disable_secrets_engine, "Disables a secrets engine, revokes its leases and deletes all its data").runs_on(Leader),
        read  ("auth",                       list_auth_methods,      "Lists the enabled auth methods"),
        read  ("auth/{*path}/tune",          read_auth_tuning,       "Reads the tunable settings of an auth method").sudo(),
        write ("auth/{*path}/tune",          tune_auth_method,       "Tunes the settings of an auth method").runs_on(Leader).sudo(),
        read  ("auth/{+path}",               read_auth_method,       "Reads the configuration of an auth method mount").sudo(),
        write ("auth/{+path}",               enable_auth_method,     "Enables an auth method").runs_on(Leader).sudo().unsupported(UNSUPPORTED_ENABLE_FIELDS),
        delete("auth/{+path}",               disable_auth_method,    "Disables an auth method, revokes its tokens and deletes all its data").runs_on(Leader).sudo(),
        read  ("internal/ui/mounts",         list_ui_mounts,         "Lists the mounts that are visible to the caller").auth(AuthRequirement::ValidIfPresent),
        read  ("internal/ui/mounts/{+path}", read_ui_mount,          "Returns the mount that contains a path").auth(AuthRequirement::AnyToken),
    ]
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct MountPath {
    /// The path of the mount.
    path: String,
}

/// A secrets engine or auth method to enable.
#[derive(Debug, Deserialize, JsonSchema)]
#[expect(
    dead_code,
    reason = "only describes the schema: `mount_fields` reads the raw fields"
)]
#[schemars(extend("required" = ["path", "type"]))]
pub(super) struct EnableMountRequest {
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
    /// How a seal-wrapped mount's secrets are encrypted. With `envelope`, the seal wraps data keys.
    /// With `direct`, the HSM encrypts each value. With `direct-uncached`, it also decrypts the
    /// value for every read. `default` follows `sys/sealwrap/config`.
    #[schemars(extend("enum" = ["default", "envelope", "direct", "direct-uncached"]))]
    seal_wrap_mode: String,
    /// Whether a change of the secrets engine's data takes effect only once the DR secondaries have
    /// stored it.
    dr_synchronous: bool,
    /// Stored for compatibility with Vault. It has no effect, because DR replication copies local
    /// mounts too.
    local: bool,
    /// Stored for compatibility with Vault. It has no effect.
    external_entropy_access: bool,
    /// The tunable settings of the mount.
    config: MountConfig,
}

type MountResponse = access::MountResponse<MountConfig, SealWrapMode>;

impl From<&Mount> for MountResponse {
    fn from(mount: &Mount) -> Self {
        let is_singleton = matches!(
            mount.kind.as_str(),
            "system" | "cubbyhole" | "identity" | "token"
        );
        let plugin = mount.plugin();
        let running = plugin.and_then(|plugin| plugin.running.as_ref());
        Self {
            accessor: mount.accessor.clone(),
            config: mount.config.clone(),
            deprecation_status: (!is_singleton && plugin.is_none()).then_some("supported".into()),
            description: mount.description.clone(),
            dr_synchronous: mount.dr_synchronous,
            external_entropy_access: mount.external_entropy_access,
            local: mount.local,
            options: mount.options.clone(),
            plugin_version: plugin.map_or("".into(), |it| it.version.clone().into()),
            running_plugin_version: mount.running_version().to_owned().into(),
            running_sha256: running.map_or("".into(), |it| it.sha256.clone().into()),
            seal_wrap: mount.seal_wrap,
            seal_wrap_mode: mount.reported_seal_wrap_mode(),
            seal_wrap_skipped: mount.seal_wrap_changed.and_then(|change| change.skipped),
            seal_wrap_state: mount.seal_wrap_state().map(Into::into),
            seal_wrap_warning: mount.seal_wrap_warning(),
            r#type: mount.type_name().to_owned(),
            uuid: mount.uuid.clone(),
        }
    }
}

/// Mounts by path. The paths of auth methods omit `auth/`.
type MountsByPath = BTreeMap<String, MountResponse>;

fn display_path(mount: &Mount) -> &str {
    let path = mount.local_path();
    path.strip_prefix(AUTH_PREFIX).unwrap_or(path)
}

#[derive(Clone, Copy)]
enum MountClass {
    SecretsEngine,
    AuthMethod,
}

fn describe_mounts(
    cx: SysContext<'_>,
    table: &MountTable,
    class: MountClass,
    is_visible: impl Fn(&Mount) -> bool,
) -> MountsByPath {
    let is_auth = matches!(class, MountClass::AuthMethod);
    table
        .in_namespace(&cx.engine.namespace)
        .iter()
        .filter(|mount| !mount.tainted && mount.is_auth() == is_auth && is_visible(mount))
        .map(|mount| (display_path(mount).to_owned(), (&**mount).into()))
        .collect()
}

async fn list_secrets_engines(
    cx: SysContext<'_>,
    (): (),
) -> Result<TopLevelData<MountsByPath>, Failure> {
    Ok(TopLevelData(describe_mounts(
        cx,
        &*cx.engine.mounts().await?,
        MountClass::SecretsEngine,
        |_| true,
    )))
}

async fn list_auth_methods(
    cx: SysContext<'_>,
    (): (),
) -> Result<TopLevelData<MountsByPath>, Failure> {
    Ok(TopLevelData(describe_mounts(
        cx,
        &*cx.engine.mounts().await?,
        MountClass::AuthMethod,
        |_| true,
    )))
}

async fn list_ui_mounts(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let table = cx.engine.mounts().await?;
    let is_listed_unauthenticated = |mount: &Mount| mount.config.listing_visibility == "unauth";
    if let Some(caller) = &cx.engine.caller {
        let is_visible = |mount: &Mount| {
            is_listed_unauthenticated(mount) || caller.effective_policies.can_see_mount(&mount.path)
        };
        return Response::from_data(&UiMountsResponse {
            auth: describe_mounts(cx, &table, MountClass::AuthMethod, is_visible),
            secret: describe_mounts(cx, &table, MountClass::SecretsEngine, is_visible),
        });
    }

    let visible = |class: MountClass| {
        let mounts = describe_mounts(cx, &table, class, is_listed_unauthenticated).into_iter();
        let listing = mounts.map(|(path, mount)| {
            let listing = UnauthenticatedMountInfo {
                description: mount.description,
                options: mount.options,
                r#type: mount.r#type,
            };
            (path, listing)
        });
        listing.collect()
    };
    Response::from_data(&UiMountsResponse {
        auth: visible(MountClass::AuthMethod),
        secret: visible(MountClass::SecretsEngine),
    })
}

#[derive(Serialize, JsonSchema)]
struct UiMountResponse {
    #[serde(flatten)]
    mount: MountResponse,
    /// The path of the mount.
    path: String,
}

/// Returns the mount that contains a path. The CLI requests this before every `kv` command.
async fn read_ui_mount(
    cx: SysContext<'_>,
    MountPath { path }: MountPath,
) -> Result<Data<UiMountResponse>, Failure> {
    if path.is_empty() {
        return Err(Failure::unsupported_path());
    }

    let table = cx.engine.mounts().await?;
    let caller = cx.engine.caller()?;
    let namespace = &cx.engine.namespace;
    let full_path = namespace.full_path(&path);
    let route = table.route(&full_path).filter(|(mount, _)| {
        !mount.tainted && caller.effective_policies.can_see_mount(&mount.path)
    });
    let Some((mount, _)) = route else {
        let path = path.trim_end_matches('/');
        return Err(Failure::DeniedBecause(format!(
            "preflight capability check returned 403: there is no mount at \"{path}/\", \
             or the token's policies grant no access to it"
        )));
    };

    let mut described = MountResponse::from(&**mount);
    let limits = mount.ttl_limits();
    described.config.default_lease_ttl = limits.default;
    described.config.max_lease_ttl = limits.longest;
    Ok(Data(UiMountResponse {
        mount: described,
        // The mount may belong to a descendant namespace.
        path: [
            namespace.local_path(mount.namespace.path()),
            display_path(mount),
        ]
        .concat(),
    }))
}

async fn read_secrets_engine(
    cx: SysContext<'_>,
    MountPath { path }: MountPath,
) -> Result<TopLevelData<MountResponse>, Failure> {
    let table = cx.engine.mounts().await?;
    match find_mount(cx, &table, &path) {
        Some(mount) => Ok(TopLevelData((&**mount).into())),
        None => Err(Failure::BadRequest(format!(
            "No secret engine mount at {}",
            with_slash(&path)
        ))),
    }
}

async fn read_auth_method(
    cx: SysContext<'_>,
    MountPath { path }: MountPath,
) -> Result<TopLevelData<MountResponse>, Failure> {
    let table = cx.engine.mounts().await?;
    match find_mount(cx, &table, &[AUTH_PREFIX, &path].concat()) {
        Some(mount) => Ok(TopLevelData((&**mount).into())),
        None => Err(Failure::BadRequest(format!(
            "No auth engine at {}",
            with_slash(&path)
        ))),
    }
}

async fn enable_secrets_engine(
    cx: SysContext<'_>,
    params: UntypedParams<MountPath, EnableMountRequest>,
) -> Result<Response, Failure> {
    let path = validate_mount_path(&params.path.path)?;
    let mount = match external::parse_mount(cx, &path).await? {
        Some(mount) => mount,
        None => parse_secrets_engine(&path, cx.request.fields)?,
    };
    add_mount(cx, mount).await
}

async fn enable_auth_method(
    cx: SysContext<'_>,
    params: UntypedParams<MountPath, EnableMountRequest>,
) -> Result<Response, Failure> {
    let path = mount_fields::validate_auth_path(&params.path.path)?;
    let mount = match external::parse_mount(cx, &path).await? {
        Some(mount) => mount,
        None => mount_fields::parse_auth_method(&path, cx.request.fields)?,
    };
    add_mount(cx, mount).await
}

/// Adds a mount. Its UUID and accessor are derived from the request ID, so that a retry finds its
/// own mount and succeeds.
async fn add_mount(cx: SysContext<'_>, mount: Mount) -> Result<Response, Failure> {
    let mut mount = mount.into_namespace(&cx.engine.namespace);
    let sys = cx.engine;
    let core = sys.core()?;
    mount.require_level(core.storage().feature_level())?;
    let digest = core
        .storage()
        .barrier()
        .hmac("mount", &sys.request_id.bytes());
    mount.assign_identifiers(&digest);

    let dropped_settings = drop_settings_above_feature_level(cx, &mut mount);
    let default_mode = SealWrapConfig::load(core.storage()).await?.default_mode;
    mount.inherit_seal_wrap_mode(default_mode);
    if let Some(mode) = mount.seal_wrap_mode {
        check_seal_wrap_mode(core.storage(), mode)?;
    }

    // `system` holds the server-wide lease TTLs, and `longest` is the maximum.
    mount.system = core.mounts().limits();
    let system_max_ttl = mount.system.longest;
    if mount.config.max_lease_ttl == 0 && mount.config.default_lease_ttl > system_max_ttl {
        return Err(Failure::BadRequest(format!(
            "the default lease TTL exceeds the server's maximum of {system_max_ttl}"
        )));
    }

    // A seal wrap mode that is weaker than the cluster's default requires `sudo`.
    let mut with_default_mode = mount.clone();
    with_default_mode.seal_wrap_mode = None;
    with_default_mode.inherit_seal_wrap_mode(default_mode);
    if mount
        .effective_seal_wrap_mode()
        .is_weaker_than(with_default_mode.effective_seal_wrap_mode())
        && !has_sudo(cx)
    {
        return Err(Failure::bad_request(WEAKER_MODE_MESSAGE));
    }

    if mount.dr_synchronous {
        synchronous::before_change(sys).await?;
    }
    let plan_change = |table: &MountTable| {
        check_path_in_namespace(sys, table, mount.local_path())?;
        match table.conflict(&mount.path) {
            None if table.has_accessor_collision(&mount) => Err(MountError::Refused(
                "the generated accessor is already used by another mount; try again".to_owned(),
            )),
            None => {
                table
                    .check_mount_limit(&mount.namespace, 1)
                    .map_err(MountError::Refused)?;
                Ok(Some((mount.clone(), MountChange::Write)))
            }
            Some(existing) if existing.uuid == mount.uuid => Ok(None),
            Some(existing) => Err(MountError::Refused(format!(
                "path is {PATH_IN_USE} at {}",
                display_path(existing)
            ))),
        }
    };

    core.mounts()
        .change(core.storage(), &sys.request_id, sys.deadline, plan_change)
        .await?;
    tracing::info!(kind = %mount.kind, seal_wrap = mount.seal_wrap, "enabled a mount");
    external::start(core, &mount).await;
    let mut response = warn_if_seal_wrap_inactive(sys, mount.seal_wrap);
    if mount.dr_synchronous {
        response = synchronous::after_change(sys, response).await?;
    }
    Ok(vault_settings::warn_of_dropped(response, &dropped_settings))
}

const WEAKER_MODE_MESSAGE: &str =
    "a weaker seal_wrap_mode requires the sudo capability on this path";

fn has_sudo(cx: SysContext<'_>) -> bool {
    let capabilities = cx.request.rights;
    capabilities
        .is_some_and(|capabilities| capabilities.contains(strongroom_kit::Capabilities::SUDO))
}

/// Removes the settings that the cluster's feature level cannot store yet, and returns the names of
/// those that were set.
fn drop_settings_above_feature_level(cx: SysContext<'_>, mount: &mut Mount) -> Vec<&'static str> {
    if vault_settings::can_store_vault_settings(cx) {
        return Vec::new();
    }
    mount_fields::remove_vault_settings(&mut mount.config)
}

/// Returns a response with a warning if seal wrap was requested but the cluster has no HSM seal.
pub(crate) fn warn_if_seal_wrap_inactive(sys: &Sys, is_requested: bool) -> Response {
    let seal = sys.node.seal_status().seal_type;
    if is_requested && seal != "pkcs11" {
        return Response::default().with_warning(format!(
            "seal wrap is not active: this cluster has no HSM seal (seal type {seal}); \
             it takes effect after a migration to one"
        ));
    }
    Response::default()
}

/// Rejects a mount path if the request's namespace no longer exists, or if the path belongs to
/// another namespace.
pub(super) fn check_path_in_namespace(
    sys: &Sys,
    table: &MountTable,
    local_path: &str,
) -> Result<(), MountError> {
    if !table.exists_and_not_deleting(&sys.namespace) {
        return Err(MountError::Refused("namespace not found".to_owned()));
    }
    let full_path = table
        .in_namespace(&sys.namespace)
        .checked_full_path(local_path);
    full_path.map(drop).map_err(MountError::Refused)
}

async fn disable_secrets_engine(
    cx: SysContext<'_>,
    MountPath { path }: MountPath,
) -> Result<Response, Failure> {
    if is_reserved(&path) {
        return Err(Failure::BadRequest(format!(
            "cannot unmount \"{}\"",
            with_slash(&path)
        )));
    }
    let path = validate_mount_path(&path)?;
    // A mount whose records cannot be listed must still be removable.
    let response = unmount_warnings::response(cx.engine, &path)
        .await
        .unwrap_or_default();
    remove_mount(cx, &path).await?;
    Ok(response)
}

async fn disable_auth_method(
    cx: SysContext<'_>,
    MountPath { path }: MountPath,
) -> Result<(), Failure> {
    if path.trim_end_matches('/') == "token" {
        return Err(Failure::bad_request(
            "token credential backend cannot be disabled",
        ));
    }
    remove_mount(cx, &mount_fields::validate_auth_path(&path)?).await
}

/// Taints the mount so that it is no longer routed, revokes its leases and tokens, deletes its data
/// in batches, and then removes it from the table. After an error in between, the mount stays
/// tainted, and a retry or the leader does the rest.
///
/// After the first step, the work applies to the tainted mount that was found, not to the path: a
/// duplicate of the request may have finished, and a new mount may have been created there.
async fn remove_mount(cx: SysContext<'_>, path: &str) -> Result<(), Failure> {
    let sys = cx.engine;
    let core = sys.core()?;
    let storage = core.storage();
    let mounts = core.mounts();

    let taint = |table: &MountTable| {
        check_path_in_namespace(sys, table, path)?;
        let active = table
            .in_namespace(&cx.engine.namespace)
            .get(path)
            .filter(|mount| !mount.tainted);
        Ok(active.map(|mount| {
            let mut mount = Mount::clone(mount);
            mount.tainted = true;
            (mount, MountChange::Write)
        }))
    };
    mounts
        .change(storage, &sys.request_id, sys.deadline, taint)
        .await?;

    let table = mounts.current(storage).await?;
    let Some(mount) = table
        .in_namespace(&cx.engine.namespace)
        .get(path)
        .filter(|mount| mount.tainted)
    else {
        return Ok(());
    };

    let target = format!("mount {}", mount.uuid);
    let owned_core = Arc::clone(core);
    let mount = Mount::clone(mount);
    let id = sys.request_id.clone();
    let clock = RevocationClock::new(sys.node.now_ms(), None);
    let work = async move {
        remove_tainted_mount(
            &owned_core,
            &mount,
            OnPendingRevocations::Execute,
            &id,
            clock,
        )
        .await
    };
    bulk::run_to_completion(core, target, work).await
}

/// What the removal of a mount does about secrets that are not revoked yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnPendingRevocations {
    Execute,
    /// Leaves them to the leader's retries, and keeps the mount for now.
    KeepMount,
}

pub(crate) async fn remove_tainted_mount(
    core: &Core,
    mount: &Mount,
    on_pending: OnPendingRevocations,
    request_id: &RequestId,
    clock: RevocationClock,
) -> Result<(), Failure> {
    let _guard = core.revocation_lock(&mount.folder()).await;
    let storage = core.storage();
    if mount.is_staged {
        // A recovery has been interrupted, and a late command of it must not enable the mount.
        let abandon = |table: &MountTable| {
            let staged = table.find_by_uuid(&mount.uuid).filter(|it| it.is_staged);
            Ok(staged.map(|staged| {
                let mut abandoned = Mount::clone(staged);
                abandoned.is_staged = false;
                (abandoned, MountChange::Write)
            }))
        };
        let (id, mounts) = (request_id.derive_unique(), core.mounts());
        mounts
            .change(storage, &id, clock.deadline(), abandon)
            .await?;
    }
    let table = core.mounts().current(storage).await?;
    let current = table.in_namespace(&mount.namespace).get(mount.local_path());
    // An earlier request has removed it, and the leases under its path may be those of a new mount.
    if current.is_none_or(|current| current.uuid != mount.uuid || !current.tainted) {
        return Ok(());
    }

    // Version 0.2.0 could move a mount to an invalid path. No request reaches it, so nothing was
    // issued there, and storage may reject the path.
    if validate_path(&mount.path).is_ok() {
        revoke_prefix(storage, &mount.path, request_id, clock).await?;
    }
    core.finish_plugin_requests(mount).await?;
    if on_pending == OnPendingRevocations::KeepMount
        && has_pending_revocations(storage, &mount.uuid).await?
    {
        return Ok(());
    }
    // The step above has turned the leases into pending revocations. Execute them before the
    // mount's data is deleted, because the engine needs that data to revoke their secrets.
    leases::execute_pending_revocations(core, mount, clock).await?;
    remove_folder(storage, &mount.folder(), request_id, clock).await?;

    let remove_entry = |table: &MountTable| {
        let current = table.in_namespace(&mount.namespace).get(mount.local_path());
        let same_mount = current.filter(|current| current.uuid == mount.uuid);
        Ok(same_mount.map(|mount| (Mount::clone(mount), MountChange::Remove)))
    };
    let id = request_id.derive_step(&format!("remove {}", mount.uuid));
    let mounts = core.mounts();
    mounts
        .change(storage, &id, clock.deadline(), remove_entry)
        .await?;

    // Remove what requests that were routed before the taint have written since the first pass.
    remove_folder(storage, &mount.folder(), request_id, clock).await?;
    tracing::info!(kind = %mount.kind, "disabled a mount");
    Ok(())
}

/// Deletes everything that is stored under `folder`, in batches.
pub(crate) async fn remove_folder(
    storage: &Storage,
    folder: &str,
    request_id: &RequestId,
    clock: RevocationClock,
) -> Result<(), Failure> {
    let mut cursor = FolderCursor::default();
    loop {
        let keys = cursor
            .next_keys_cyclic(storage, folder, REMOVE_BATCH_SIZE)
            .await?;
        if keys.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::default();
        for key in keys {
            batch.delete_stored(key.to_vec());
        }
        // Each batch gets a unique ID: a retry finds other keys, and deleting a key twice is
        // harmless.
        storage
            .commit_maintenance(batch, &request_id.derive_unique(), clock.deadline())
            .await?;
    }
}

async fn read_tuning(
    cx: SysContext<'_>,
    MountPath { path }: MountPath,
) -> Result<TopLevelData<Map<String, Value>>, Failure> {
    let table = cx.engine.mounts().await?;
    let mount = find_tunable_mount(cx, &table, &path).ok_or_else(|| {
        Failure::BadRequest(format!(
            "cannot fetch sysview for path \"{}\"",
            with_slash(&path)
        ))
    })?;

    let mut data = to_json_object(&mount.config)?;
    if let Some(Value::Object(lockout)) = data.remove("user_lockout_config") {
        data.extend(lockout);
    }
    // Vault returns this field only with the mount, not with its tuning.
    data.remove("delegated_auth_accessors");

    let or_system = |mount_config, system| {
        if mount_config == 0 {
            system
        } else {
            mount_config
        }
    };
    let mount_config = &mount.config;
    let system = mount.system;
    data.extend(to_json_object(&MountLeaseTtls {
        default_lease_ttl: or_system(mount_config.default_lease_ttl, system.default),
        max_lease_ttl: or_system(mount_config.max_lease_ttl, system.longest),
    })?);

    if let Some(mode) = mount.reported_seal_wrap_mode() {
        data.insert("seal_wrap_mode".to_owned(), serde_json::json!(mode));
    }
    if mount.dr_synchronous {
        data.insert("dr_synchronous".to_owned(), true.into());
    }
    if let Some(plugin) = mount.plugin().filter(|plugin| !plugin.version.is_empty()) {
        data.insert("plugin_version".to_owned(), plugin.version.clone().into());
    }
    data.insert("description".to_owned(), mount.description.clone().into());
    if let Some(options) = mount.options.as_ref().filter(|options| !options.is_empty()) {
        data.insert("options".to_owned(), serde_json::json!(options));
    }
    Ok(TopLevelData(data))
}

async fn read_auth_tuning(
    cx: SysContext<'_>,
    MountPath { path }: MountPath,
) -> Result<TopLevelData<Map<String, Value>>, Failure> {
    let path = [AUTH_PREFIX, &path].concat();
    read_tuning(cx, MountPath { path }).await
}

async fn tune_mount(
    cx: SysContext<'_>,
    params: UntypedParams<MountPath, TuneMountRequest>,
) -> Result<Response, Failure> {
    apply_tuning(cx, &with_slash(&params.path.path)).await
}

async fn tune_auth_method(
    cx: SysContext<'_>,
    params: UntypedParams<MountPath, TuneMountRequest>,
) -> Result<Response, Failure> {
    apply_tuning(cx, &[AUTH_PREFIX, &with_slash(&params.path.path)].concat()).await
}

async fn apply_tuning(cx: SysContext<'_>, path: &str) -> Result<Response, Failure> {
    let sys = cx.engine;
    let core = sys.core()?;
    let fields = cx.request.fields;
    let sets_synchronous = mount_fields::bool_field(fields, "dr_synchronous")? == Some(true);
    if sets_synchronous {
        synchronous::before_change(sys).await?;
    }
    let dropped_settings = OnceLock::new();
    let upgraded_path = OnceLock::new();
    let before = find_tunable_mount(cx, &*sys.mounts().await?, path).cloned();
    let plugin_version = external::tuned_version(cx, before.as_deref()).await?;
    let default_mode = SealWrapConfig::load(core.storage()).await?.default_mode;

    let plan_change = |table: &MountTable| {
        let Some(mount) = find_tunable_mount(cx, table, path) else {
            return Err(MountError::Refused(format!(
                "tune of path \"{path}\" failed: no mount entry found"
            )));
        };

        let mut tuned = external::with_version(mount, plugin_version.as_deref());
        mount_fields::apply_tuning(&mut tuned, fields)
            .map_err(|error| MountError::Refused(error.to_string()))?;
        if let Some(mode) = tuned.seal_wrap_mode
            && Some(mode) != mount.seal_wrap_mode
        {
            check_seal_wrap_mode(core.storage(), mode)
                .map_err(|reason| MountError::Refused(reason.to_string()))?;
        }

        // The tuned mode is compared with the one that the mount would have without this request,
        // once it has inherited the cluster's default.
        let mut untuned = Mount::clone(mount);
        untuned.inherit_seal_wrap_mode(default_mode);
        tuned.inherit_seal_wrap_mode(default_mode);
        tuned.record_seal_wrap_changes_since(mount);
        let names = drop_settings_above_feature_level(cx, &mut tuned);
        dropped_settings.get_or_init(|| names);

        let caller_has_sudo = has_sudo(cx);
        if mount.dr_synchronous && !tuned.dr_synchronous && !caller_has_sudo {
            let reason = "disabling dr_synchronous requires the sudo capability on this path";
            return Err(MountError::Refused(reason.to_owned()));
        }
        if mount.seal_wrap && !tuned.seal_wrap && !caller_has_sudo {
            let reason = "disabling seal_wrap requires the sudo capability on this path";
            return Err(MountError::Refused(reason.to_owned()));
        }
        if tuned
            .effective_seal_wrap_mode()
            .is_weaker_than(untuned.effective_seal_wrap_mode())
            && !caller_has_sudo
        {
            return Err(MountError::Refused(WEAKER_MODE_MESSAGE.to_owned()));
        }

        let change = if tuned.is_kv_v2() && !mount.is_kv_v2() {
            upgraded_path.get_or_init(|| mount.path.clone());
            MountChange::Upgrade {
                now_ms: cx.request.now_ms,
            }
        } else {
            MountChange::Write
        };
        Ok((tuned != **mount).then_some((tuned, change)))
    };

    core.mounts()
        .change(core.storage(), &sys.request_id, sys.deadline, plan_change)
        .await?;
    external::apply_options(core, before.as_deref()).await;

    let mut response = warn_if_seal_wrap_inactive(
        sys,
        mount_fields::bool_field(fields, "seal_wrap")? == Some(true),
    );
    if sets_synchronous {
        response = synchronous::after_change(sys, response).await?;
    }
    if let Some(path) = upgraded_path.get() {
        let change = MountPathChange::UpgradedToKvVersion2;
        response = change.warn(sys, path, response).await;
    }
    Ok(vault_settings::warn_of_dropped(
        response,
        &dropped_settings.into_inner().unwrap_or_default(),
    ))
}

fn with_slash(path: &str) -> String {
    format!("{}/", path.trim_end_matches('/'))
}

/// Like [`find_mount`], but also accepts the path of a `gcp` auth method's configuration, which the
/// Terraform provider uses. Vault accepts any path below any mount here; doing the same would let a
/// caller bypass a policy that denies tuning that mount.
fn find_tunable_mount<'t>(
    cx: SysContext<'t>,
    table: &'t MountTable,
    path: &str,
) -> Option<&'t Arc<Mount>> {
    find_mount(cx, table, path).or_else(|| {
        let parent = path.trim_end_matches('/').strip_suffix("/config")?;
        find_mount(cx, table, parent).filter(|mount| mount.kind == "gcp")
    })
}

fn find_mount<'t>(cx: SysContext<'t>, table: &'t MountTable, path: &str) -> Option<&'t Arc<Mount>> {
    let mount = table
        .in_namespace(&cx.engine.namespace)
        .get(&with_slash(path));
    mount.filter(|mount| !mount.tainted)
}
