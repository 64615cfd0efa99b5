//! What a handler is given: the request, its caller, and access to the rest of the server.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use strongroom_identity as identity;
use strongroom_kit::{Renewal, Request, Rights, Rows, Stored, Text, Transaction};

use super::ApiRequest;
use crate::{
    message::{error::ApiError, fields::first, response},
    state::{
        core::Core,
        mount_rows::{MountRows, NoMounts},
        mounts::{Mount, MountTable},
        namespaces::{self, Namespace},
        policy::Subject,
        token::{self, Caller},
    },
    storage::Storage,
    sys::{self, LocalNode, Sys},
};

/// Serves an endpoint that is about this node and works while it is sealed, such as `sys/health`. There is no token to check, no audit
/// device and no stored data.
pub(crate) async fn for_itself(
    node: &Arc<dyn LocalNode>,
    api: &ApiRequest,
) -> Result<response::Answer, ApiError> {
    let inside = api.path.strip_prefix("sys/").unwrap_or_default();
    let sys = system(node, node.core(), api, &namespaces::ROOT, None);
    let transaction = Transaction::new(&Nothing);
    let request = Request {
        path: inside,
        // Everybody may ask a node about itself.
        rights: Some(Rights::ROOT),
        ..request(node, api, &NoMounts)
    };
    match sys::TABLE.answer(&sys, &transaction, &request).await {
        Ok(answer) => response::Answer::of(&answer, &api.request_id.to_string()),
        // On these paths the real server's answers come from elsewhere.
        Err(ApiError::UnsupportedOperation) => Err(ApiError::MethodNotAllowed),
        Err(error) => Err(error),
    }
}

/// The name of the caller's folder in `mount`, if that is a cubbyhole.
pub(super) fn cubbyhole_owner(storage: &Storage, mount: &Mount, caller: Option<&Caller>) -> String {
    match caller.map(|caller| &caller.known.entry) {
        Some(entry) if !entry.is_batch && mount.kind == "cubbyhole" => {
            token::owner(storage.barrier(), &entry.accessor)
        }
        Some(_) | None => String::new(),
    }
}

pub(super) fn caller_facts<'a>(
    caller: &'a Caller,
    owner: &'a str,
    namespace: &Namespace,
) -> strongroom_kit::Caller<'a> {
    let entry = &caller.known.entry;
    strongroom_kit::Caller {
        owner,
        accessor: &entry.accessor,
        display_name: &entry.display_name,
        // It is nobody in the identity store of a namespace below its own.
        entity_id: if entry.entity_id.is_empty() || entry.namespace == *namespace {
            &entry.entity_id
        } else {
            ""
        },
        since_ms: entry.issued_ms,
    }
}

pub(super) fn system(
    node: &Arc<dyn LocalNode>,
    core: Option<Arc<Core>>,
    api: &ApiRequest,
    namespace: &Namespace,
    caller: Option<&Caller>,
) -> Sys {
    Sys {
        node: Arc::clone(node),
        unsealed: core,
        sent_to: api.moved_from.as_ref().unwrap_or(namespace).clone(),
        namespace: namespace.clone(),
        request_id: api.request_id.step("own"),
        deadline: api.deadline,
        asks: caller.cloned(),
        token: api.token.clone(),
        shares_suffice: api.shares_suffice,
        wrap_ttl: api.wrap_ttl,
        accept: first(&api.headers, "accept").cloned(),
        upload: api.upload.clone(),
        made: Mutex::default(),
    }
}

pub(super) fn request<'a>(
    node: &Arc<dyn LocalNode>,
    api: &'a ApiRequest,
    mounts: &'a dyn strongroom_kit::Mounts,
) -> Request<'a> {
    Request {
        operation: api.operation,
        path: "",
        fields: &api.fields,
        body: &api.body,
        authorization: api.authorization.as_ref().map_or("", |text| text),
        wants_help: api.wants_help,
        rights: None,
        caller: None,
        client: api.client.ip(),
        certificates: &api.certificates,
        now_ms: node.now_ms(),
        renewal: Renewal::default(),
        mount: NO_MOUNT,
        mounts,
        identities: &NoMounts,
        managed_keys: &strongroom_kit::managed::NoManagedKeys,
    }
}

const NO_MOUNT: strongroom_kit::Mount<'static> = strongroom_kit::Mount {
    path: "sys/",
    accessor: "",
    options: None,
    default_lease_ttl: 0,
    max_lease_ttl: 0,
    seal_wrap: false,
    lockout: None,
};

/// The entities of the identity store.
pub(super) struct Entities<'a> {
    pub(super) storage: &'a Storage,
    pub(super) mounts: &'a MountTable,
    pub(super) namespace: &'a Namespace,
}

#[async_trait]
impl strongroom_kit::Identities for Entities<'_> {
    async fn fill(&self, entity_id: &str, template: &str) -> Result<Option<String>, ApiError> {
        let Some(identities) = self.mounts.of(self.namespace).get("identity/") else {
            return Ok(None);
        };
        let rows = MountRows::new(self.storage, identities);
        let standing = identity::standing(&Transaction::new(&rows), entity_id).await?;
        Ok(standing.and_then(|standing| Subject::from(standing).fill(template)))
    }

    async fn inherited(&self, path: &str) -> Result<Option<Text>, ApiError> {
        for identities in self.mounts.identity_stores_above(self.namespace) {
            let rows = MountRows::new(self.storage, identities);
            if let Some(stored) = rows.get(path, false).await? {
                return Ok(Some(stored.value));
            }
        }
        Ok(None)
    }
}

/// What a sealed node can read.
struct Nothing;

#[async_trait]
impl Rows for Nothing {
    async fn get(&self, _path: &str, _wrapped: bool) -> Result<Option<Stored>, ApiError> {
        Err(ApiError::Sealed)
    }

    async fn list(&self, _folder: &str) -> Result<Vec<String>, ApiError> {
        Err(ApiError::Sealed)
    }
}
