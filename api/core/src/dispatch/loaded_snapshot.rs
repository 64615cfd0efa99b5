//! Requests that read a loaded snapshot, or recover a secret from it.
//!
//! A read runs the endpoint's usual handler on the snapshot's storage. A recovery is such a read,
//! followed by an ordinary write of its result. So the engines know nothing of snapshots, and a
//! recovered secret is written with the live cluster's encryption keys, seal wrap, `max_versions`
//! and check-and-set.
//!
//! Invariants
//! - Tokens, policies, routing and audit are the live cluster's. Only a mount's values come from
//!   the snapshot.
//! - The request is refused unless its endpoint is [supported](is_supported).
//! - Data is reached only through the path whose policies guard it today: a mount that has moved is
//!   not found at its former path.
//! - `sudo` is required for data whose removal was deliberate and may be relied on: a destroyed
//!   version, and the data of a disabled mount.

use std::sync::Arc;

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use strongroom_kit::{
    Capabilities, Endpoints, Operation, Request, RequestFields, Response, Transaction,
};
use strongroom_responses::phrases::SECRET_EXISTS;

use super::{
    request::SnapshotAccess,
    route::{RouteTarget, RoutedRequest},
};
use crate::{
    message::error::ApiError,
    state::{
        loaded_snapshot::{LoadedSnapshot, is_versioned, reads_data_of},
        mount_storage::MountStorage,
        mounts::Mount,
        token::AuthenticatedCaller,
    },
    storage::{Layer, Storage},
    sys::MountEndpoints,
};

/// The capabilities that the engine gets for a recovery: both, so that it can write whether or not
/// the secret exists.
const WRITE_CAPABILITIES: Capabilities =
    Capabilities(Capabilities::CREATE.0 | Capabilities::UPDATE.0);

/// The error for a snapshot parameter on an endpoint that does not support it.
pub(crate) fn unsupported_error() -> ApiError {
    ApiError::bad_request(
        "this endpoint does not support loaded snapshots; only KV and cubbyhole secrets can be \
         read, listed and recovered, in KV version 2 at their data/ path",
    )
}

/// Refuses a request that names a loaded snapshot if its endpoint does not support one, and so
/// would use live data.
pub(super) fn refusal(routed: &RoutedRequest<'_>) -> Option<ApiError> {
    routed.request.snapshot.as_ref()?;
    (!is_supported(routed.target?)).then(unsupported_error)
}

fn is_supported(target: RouteTarget<'_>) -> bool {
    let (Some(row), "kv" | "cubbyhole") = (target.row, target.table.name()) else {
        return false;
    };
    !is_versioned(target.mount)
        || row.pattern == "data/{*path}"
        || (row.only_reads
            && matches!(
                row.pattern,
                "subkeys/{*path}" | "metadata/{*path}" | "detailed-metadata/{*path}"
            ))
}

/// The capabilities with which a recovery runs, if the caller has `recover` on the path. Copying
/// from another path discloses that secret, so it also requires `read` there. The policy rule's
/// parameter constraints are checked when the secret's fields are known.
pub(super) fn recovery_capabilities(
    routed: &RoutedRequest<'_>,
    caller: &AuthenticatedCaller,
    access: &SnapshotAccess,
) -> Option<Capabilities> {
    let policies = &caller.effective_policies;
    let request = routed.request;
    let path = policies.request_path(routed.namespace, &request.path)?;
    if let Some(source) = &access.source_path
        && *source != request.path
    {
        let source = policies.request_path(routed.namespace, source)?;
        let fields = version_field(&request.fields);
        policies
            .acl
            .allows(source, Operation::Read, &fields, None)?;
    }
    policies.acl.can_recover(path).then_some(WRITE_CAPABILITIES)
}

/// The fields for the read of the snapshot in a recovery: only `version`, if it is set.
fn version_field(fields: &RequestFields) -> RequestFields {
    let version = fields.get("version").cloned();
    let version = version.map(|version| ("version".to_owned(), version));
    Map::from_iter(version).into()
}

/// Executes an authorized request for a snapshot. A recovery writes to `transaction`.
pub(super) async fn handle(
    routed: &RoutedRequest<'_>,
    target: RouteTarget<'_>,
    caller: Option<&AuthenticatedCaller>,
    access: &SnapshotAccess,
    transaction: &Transaction<'_>,
    request: &Request<'_>,
) -> Result<Response, ApiError> {
    let (MountEndpoints::Engine(engine), Some(caller)) = (target.table, caller) else {
        return Err(unsupported_error());
    };
    let snapshot = find_snapshot(routed, access)?;
    let source = SnapshotSource {
        routed,
        caller,
        engine,
        snapshot: &snapshot,
        live_mount: target.mount,
        path: source_path(routed, target, access)?,
    };

    if let Some(searched) = &snapshot.searched_path
        && (request.operation != Operation::Write
            || *searched != [&target.mount.path, source.path].concat())
    {
        return Err(ApiError::bad_request(
            "the result of a search can only be used to recover the secret that was searched for",
        ));
    }

    let fields = access.remove_from(request.fields, request.operation);
    let request = Request {
        fields: &fields,
        ..*request
    };

    if request.operation == Operation::Write {
        source.recover(transaction, &request).await
    } else {
        source.read(&request).await
    }
}

fn find_snapshot(
    routed: &RoutedRequest<'_>,
    access: &SnapshotAccess,
) -> Result<Arc<LoadedSnapshot>, ApiError> {
    let slot = routed.core.loaded_snapshot();
    let snapshot = slot.get(access.id, routed.core.storage(), routed.now_ms);
    let searches = routed.core.secret_searches();
    let snapshot = snapshot.or_else(|| searches.get(access.id, routed.core.storage())?.result());
    // Not a 404, which clients interpret as a secret that does not exist.
    snapshot.ok_or_else(|| {
        ApiError::bad_request(
            "no snapshot with this ID is loaded: it has expired or was unloaded, or the leader \
             has changed or restarted; load it again",
        )
    })
}

/// The path to read in the snapshot, relative to the mount.
fn source_path<'a>(
    routed: &RoutedRequest<'_>,
    target: RouteTarget<'a>,
    access: &'a SnapshotAccess,
) -> Result<&'a str, ApiError> {
    let Some(source) = &access.source_path else {
        return Ok(target.relative_path);
    };
    match routed.mounts.route(source) {
        Some((mount, path))
            if mount.uuid == target.mount.uuid
                && (!is_versioned(mount) || path.starts_with("data/")) =>
        {
            Ok(path)
        }
        Some(_) | None => Err(ApiError::bad_request(
            "the source of a recovery must be a secret of the same mount, in KV version 2 at its \
             data/ path",
        )),
    }
}

/// A path in a snapshot, and who reads it.
struct SnapshotSource<'a> {
    routed: &'a RoutedRequest<'a>,
    caller: &'a AuthenticatedCaller,
    engine: &'static Endpoints,
    snapshot: &'a LoadedSnapshot,
    live_mount: &'a Mount,
    /// Relative to the mount.
    path: &'a str,
}

/// The part of a KV version 2 secret that identifies its version.
#[derive(Deserialize)]
struct KvVersionedSecret {
    metadata: KvVersionNumber,
}

#[derive(Deserialize)]
struct KvVersionNumber {
    version: u64,
}

impl SnapshotSource<'_> {
    /// Runs a read or a list on the snapshot's data.
    async fn read(&self, request: &Request<'_>) -> Result<Response, ApiError> {
        let mount = self.find_mount()?;
        // Created for each request, so that nothing that it decrypts stays in a cache.
        let storage = Storage::from_snapshot(&self.snapshot.opened);
        let response = self.call_engine(&storage, mount, request).await?;
        if !self.is_destroyed_in_live_data(request, &response).await? {
            return Ok(response);
        }
        const DESTROYED: &str = "this version was destroyed after the snapshot was taken";
        self.require_sudo(DESTROYED)?;
        Ok(response.with_warning(DESTROYED))
    }

    /// Reads the secret from the snapshot, and writes it to the request's path.
    async fn recover(
        &self,
        transaction: &Transaction<'_>,
        request: &Request<'_>,
    ) -> Result<Response, ApiError> {
        let is_versioned = is_versioned(self.live_mount);
        let may_overwrite = parse_recovery_options(request.fields, is_versioned)?
            .unwrap_or(self.snapshot.searched_path.is_none());
        let read_request = Request {
            operation: Operation::Read,
            path: self.path,
            fields: &version_field(request.fields),
            ..*request
        };
        let secret = match self.read(&read_request).await {
            Ok(secret) if secret.status.is_none() => secret,
            Ok(_) => {
                return Err(ApiError::bad_request(
                    "this version in the snapshot is deleted or destroyed, or has passed its \
                     deletion time; select another version, or load an earlier snapshot",
                ));
            }
            Err(ApiError::NotFound) => {
                return Err(ApiError::bad_request(
                    "the snapshot has no such secret or version",
                ));
            }
            Err(error) => return Err(error),
        };

        let mut fields: Map<String, Value> = parse_data(&secret)?;
        if is_versioned {
            fields.remove("metadata");
            let options = request.fields.get("options").cloned();
            fields.extend(options.map(|options| ("options".to_owned(), options)));
        }
        let fields = RequestFields::from(fields);
        self.check_constraints(&fields)?;

        let write_request = Request {
            fields: &fields,
            ..*request
        };
        if !may_overwrite && self.exists(transaction, &write_request).await? {
            return Err(ApiError::BadRequest(format!(
                "{SECRET_EXISTS}, and overwriting it was not requested"
            )));
        }
        let written = self.engine.handle_request(&(), transaction, &write_request);
        let mut response = written.await?;
        response.warnings.extend(secret.warnings);
        if self.find_mount()?.data_layer() != Layer::Barrier
            && self.live_mount.data_layer() == Layer::Barrier
        {
            return Ok(response.with_warning(
                "the secret was seal-wrapped in the snapshot, but this mount has no seal wrap",
            ));
        }
        Ok(response)
    }

    /// Whether `write` would replace a live secret. After a search, a secret whose current version
    /// is deleted or destroyed does not count, although its metadata exists.
    async fn exists(
        &self,
        transaction: &Transaction<'_>,
        write: &Request<'_>,
    ) -> Result<bool, ApiError> {
        let Some(exists) = self.engine.exists(&(), transaction, write) else {
            return Ok(false);
        };
        let exists = exists.await?;
        if !exists || self.snapshot.searched_path.is_none() {
            return Ok(exists);
        }
        let read = Request {
            operation: Operation::Read,
            fields: &RequestFields::default(),
            ..*write
        };
        let storage = self.routed.core.storage();
        match self.call_engine(storage, self.live_mount, &read).await {
            Err(ApiError::NotFound) => Ok(false),
            current => Ok(current?.status.is_none()),
        }
    }

    /// The snapshot's mount that corresponds to the live one, if the caller may use it.
    fn find_mount(&self) -> Result<&Mount, ApiError> {
        let mounts = &self.snapshot.mounts;
        let live = self.live_mount;
        let mount = self
            .snapshot
            .find_mount(live, self.routed.mounts)
            .ok_or_else(|| ApiError::bad_request("the snapshot does not contain this mount"))?;

        // The administrators of a namespace can grant themselves anything in it, also `sudo`. So
        // `sudo` cannot protect data that was outside their namespace when the snapshot was taken.
        let namespace = &self.caller.cached_token.entry.namespace;
        if !mounts.exists_and_not_deleting(namespace) || !mount.path.starts_with(namespace.path()) {
            return Err(ApiError::DeniedBecause(
                "permission denied: in the snapshot, this mount is outside the token's namespace, \
                 or in an earlier namespace of the same name"
                    .to_owned(),
            ));
        }
        if mount.uuid != live.uuid {
            self.require_sudo("the snapshot has an earlier mount at this path")?;
        }

        if !reads_data_of(live, mount) {
            return Err(ApiError::bad_request(
                "the mount at this path has another type or KV version in the snapshot",
            ));
        }
        Ok(mount)
    }

    /// Whether `response` has the content of a KV version 2 secret whose live metadata lists that
    /// version as destroyed.
    async fn is_destroyed_in_live_data(
        &self,
        request: &Request<'_>,
        response: &Response,
    ) -> Result<bool, ApiError> {
        let Some(("data" | "subkeys", name)) = self.path.split_once('/') else {
            return Ok(false);
        };
        if !is_versioned(self.live_mount) || response.status.is_some() {
            return Ok(false);
        }
        let KvVersionedSecret { metadata } = parse_data(response)?;
        let metadata_request = Request {
            path: &format!("metadata/{name}"),
            fields: &RequestFields::default(),
            ..*request
        };
        let storage = self.routed.core.storage();
        let live = self.call_engine(storage, self.live_mount, &metadata_request);
        let live: Value = match live.await {
            Err(ApiError::NotFound) => return Ok(false),
            live => parse_data(&live?)?,
        };
        let destroyed = live.pointer(&format!("/versions/{}/destroyed", metadata.version));
        Ok(destroyed == Some(&Value::Bool(true)))
    }

    /// Runs a read or a list that is already authorized.
    async fn call_engine(
        &self,
        storage: &Storage,
        mount: &Mount,
        request: &Request<'_>,
    ) -> Result<Response, ApiError> {
        let mount_storage = MountStorage::new(storage, mount);
        let transaction = Transaction::new(&mount_storage);
        let request = Request {
            rights: Some(Capabilities::for_operation(request.operation)),
            ..*request
        };
        let response = self.engine.handle_request(&(), &transaction, &request);
        response.await
    }

    fn require_sudo(&self, reason: &str) -> Result<(), ApiError> {
        let policies = &self.caller.effective_policies;
        let full_path = [&self.live_mount.path, self.path].concat();
        let path = policies.request_path(self.routed.namespace, &full_path);
        let operation = self.routed.request.operation;
        let capabilities = path.map(|path| policies.acl.capabilities_for(path, operation));
        if capabilities.is_some_and(|granted| granted.contains(Capabilities::SUDO)) {
            return Ok(());
        }
        Err(ApiError::DeniedBecause(format!(
            "permission denied: {reason}, so the sudo capability is required on the path"
        )))
    }

    /// Applies the policies' constraints to a recovery as to a write of `fields`.
    fn check_constraints(&self, fields: &RequestFields) -> Result<(), ApiError> {
        let policies = &self.caller.effective_policies;
        let request = self.routed.request;
        let path = policies.request_path(self.routed.namespace, &request.path);
        if path.is_some_and(|path| policies.acl.allows_recovery(path, fields, request.wrap_ttl)) {
            return Ok(());
        }
        Err(ApiError::permission_denied())
    }
}

/// Validates the body of a recovery, and returns its field `overwrite`.
fn parse_recovery_options(
    fields: &RequestFields,
    is_versioned: bool,
) -> Result<Option<bool>, ApiError> {
    let is_known = |name: &String| match name.as_str() {
        "overwrite" => true,
        "version" | "options" => is_versioned,
        _ => false,
    };
    if !fields.keys().all(is_known) {
        return Err(ApiError::bad_request(
            "a recovery takes no data: its only fields are overwrite and, in KV version 2, \
             version and options",
        ));
    }
    match fields.get("overwrite") {
        None => Ok(None),
        Some(Value::Bool(overwrite)) => Ok(Some(*overwrite)),
        Some(_) => Err(ApiError::bad_request("overwrite must be a JSON boolean")),
    }
}

/// The decoder's error is dropped, because it may quote a secret.
fn parse_data<T: DeserializeOwned>(response: &Response) -> Result<T, ApiError> {
    let data = response.data.as_ref();
    data.and_then(|data| serde_json::from_slice(data).ok())
        .ok_or_else(|| ApiError::Internal("a KV response is malformed".to_owned()))
}
