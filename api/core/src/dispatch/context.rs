//! Builds the context of a handler: the request, its caller, and access to the rest of the server.
//!
//! In `IdentityLookup`, `fill` expands an identity template for an entity, and `inherited` reads a
//! record from the identity stores of ancestor namespaces.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use strongroom_identity as identity;
use strongroom_kit::{
    Capabilities, RenewalParams, Request, StorageView, StoredValue, Transaction, ZeroizingVec,
};

use super::ApiRequest;
use crate::{
    message::{error::ApiError, fields::first_header, response},
    state::{
        core::Core,
        mount_storage::{EmptyLookups, MountStorage},
        mounts::{Mount, MountTable},
        namespaces::{self, Namespace},
        policy::PolicySubject,
        token::{self, AuthenticatedCaller},
    },
    storage::Storage,
    sys::{self, LocalNode, Sys},
};

/// Serves an endpoint that is about this node and works while it is sealed, such as `sys/health`.
/// It bypasses the pipeline: no token is checked, nothing is audited, and the handler's transaction
/// cannot read storage.
pub(crate) async fn serve_node_local(
    node: &Arc<dyn LocalNode>,
    request: &ApiRequest,
) -> Result<response::HttpResponse, ApiError> {
    let relative_path = request.path.strip_prefix("sys/").unwrap_or_default();
    let sys = new_sys_context(node, node.core(), request, &namespaces::ROOT, None);
    let transaction = Transaction::new(&SealedStorageView);
    let engine_request = Request {
        path: relative_path,
        // All capabilities: these endpoints are open to every client.
        rights: Some(Capabilities::ROOT),
        ..base_engine_request(node, request, &EmptyLookups)
    };

    match sys::TABLE
        .handle_request(&sys, &transaction, &engine_request)
        .await
    {
        Ok(handler_response) => response::HttpResponse::from_response(
            &handler_response,
            &request.request_id.to_string(),
        ),
        // Vault serves these paths outside its router, with a different error.
        Err(ApiError::UnsupportedOperation) => Err(ApiError::MethodNotAllowed),
        Err(error) => Err(error),
    }
}

/// The name of the caller's folder in `mount`, if that is a cubbyhole.
pub(super) fn cubbyhole_owner(
    storage: &Storage,
    mount: &Mount,
    caller: Option<&AuthenticatedCaller>,
) -> String {
    match caller.map(|caller| &caller.cached_token.entry) {
        Some(entry) if !entry.is_batch && mount.kind == "cubbyhole" => {
            token::salted_accessor(storage.barrier(), &entry.accessor)
        }
        Some(_) | None => String::new(),
    }
}

/// The caller as an engine sees it. `cubbyhole_owner` is the result of [`cubbyhole_owner`].
pub(super) fn to_engine_caller<'a>(
    caller: &'a AuthenticatedCaller,
    cubbyhole_owner: &'a str,
    namespace: &Namespace,
) -> strongroom_kit::Caller<'a> {
    let entry = &caller.cached_token.entry;
    strongroom_kit::Caller {
        owner: cubbyhole_owner,
        accessor: &entry.accessor,
        display_name: &entry.display_name,
        // The entity does not exist in the identity store of a namespace below the token's.
        entity_id: if entry.entity_id.is_empty() || entry.namespace == *namespace {
            &entry.entity_id
        } else {
            ""
        },
        since_ms: entry.issued_ms,
    }
}

/// The context of a handler of `sys/` or `auth/token/`. `core` is `None` while the node is sealed.
pub(super) fn new_sys_context(
    node: &Arc<dyn LocalNode>,
    core: Option<Arc<Core>>,
    request: &ApiRequest,
    namespace: &Namespace,
    caller: Option<&AuthenticatedCaller>,
) -> Sys {
    Sys {
        node: Arc::clone(node),
        unsealed_core: core,
        original_namespace: request.moved_from.as_ref().unwrap_or(namespace).clone(),
        namespace: namespace.clone(),
        request_id: request.request_id.derive_step("own"),
        deadline: request.deadline,
        caller: caller.cloned(),
        token: request.token.clone(),
        accepts_shares_without_token: request.accepts_shares_without_token,
        wrap_ttl: request.wrap_ttl,
        accept: first_header(&request.headers, "accept").cloned(),
        upload: request.upload.clone(),
        shared: Arc::clone(&request.shared),
        effects: Mutex::default(),
    }
}

/// The request as an engine sees it, without a path, a caller or a mount.
pub(super) fn base_engine_request<'a>(
    node: &Arc<dyn LocalNode>,
    request: &'a ApiRequest,
    mounts: &'a dyn strongroom_kit::MountLookup,
) -> Request<'a> {
    Request {
        operation: request.operation,
        path: "",
        fields: &request.fields,
        body: &request.body,
        authorization: request.authorization.as_ref().map_or("", |text| text),
        wants_help: request.wants_help,
        rights: None,
        caller: None,
        client: request.client.ip(),
        certificates: &request.certificates,
        now_ms: node.now_ms(),
        renewal: RenewalParams::default(),
        mount: NO_MOUNT,
        mounts,
        identities: &EmptyLookups,
        managed_keys: &strongroom_kit::managed::NoManagedKeys,
    }
}

const NO_MOUNT: strongroom_kit::RequestMount<'static> = strongroom_kit::RequestMount {
    path: "sys/",
    accessor: "",
    options: None,
    default_lease_ttl: 0,
    max_lease_ttl: 0,
    seal_wrap: false,
    lockout: None,
};

/// Gives handlers access to the identity store of the request's namespace.
pub(super) struct NamespaceIdentities<'a> {
    pub(super) storage: &'a Storage,
    pub(super) mounts: &'a MountTable,
    pub(super) namespace: &'a Namespace,
}

#[async_trait]
impl strongroom_kit::IdentityLookup for NamespaceIdentities<'_> {
    async fn lacks_group(&self, name_or_id: &str) -> Result<bool, ApiError> {
        let Some(mount) = self.mounts.in_namespace(self.namespace).get("identity/") else {
            return Ok(false);
        };
        let mount_storage = MountStorage::new(self.storage, mount);
        let store = Transaction::new(&mount_storage);
        Ok(!identity::effective_policies::has_group(&store, name_or_id).await?)
    }

    async fn fill(&self, entity_id: &str, template: &str) -> Result<Option<String>, ApiError> {
        let Some(identity_mount) = self.mounts.in_namespace(self.namespace).get("identity/") else {
            return Ok(None);
        };
        let mount_storage = MountStorage::new(self.storage, identity_mount);
        let entity_state =
            identity::effective_policies(&Transaction::new(&mount_storage), entity_id).await?;
        Ok(
            entity_state
                .and_then(|entity_state| PolicySubject::from(entity_state).expand(template)),
        )
    }

    async fn inherited(&self, path: &str) -> Result<Option<ZeroizingVec>, ApiError> {
        for identity_mount in self.mounts.identity_stores_above(self.namespace) {
            let mount_storage = MountStorage::new(self.storage, identity_mount);
            if let Some(stored) = mount_storage.get(path, false).await? {
                return Ok(Some(stored.value));
            }
        }
        Ok(None)
    }
}

/// The storage view of a sealed node: every read fails.
struct SealedStorageView;

#[async_trait]
impl StorageView for SealedStorageView {
    async fn get(&self, _path: &str, _wrapped: bool) -> Result<Option<StoredValue>, ApiError> {
        Err(ApiError::Sealed)
    }

    async fn list(&self, _folder: &str) -> Result<Vec<String>, ApiError> {
        Err(ApiError::Sealed)
    }
}
