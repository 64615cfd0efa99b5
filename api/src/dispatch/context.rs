//! What a handler is given.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use strongroom_engines::identity;
use strongroom_kit::{Renewal, Request, Rows, Stored, Transaction};

use super::ApiRequest;
use crate::{
    message::error::ApiError,
    state::{
        core::Core,
        mounts::{MountRows, NoMounts},
        namespaces::{self, Namespace},
        policy::Subject,
        rights::Caller,
    },
    storage::Storage,
    sys::{Node, Sys},
};

pub(super) fn caller_again(caller: &Option<Caller>) -> Option<Caller> {
    caller.as_ref().map(|caller| Caller {
        known: caller.known.clone(),
        standing: Arc::clone(&caller.standing),
    })
}

pub(super) fn facts_of<'a>(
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
    node: &Arc<dyn Node>,
    core: Option<Arc<Core>>,
    api: &ApiRequest,
    namespace: &Namespace,
    caller: Option<Caller>,
) -> Sys {
    Sys {
        node: Arc::clone(node),
        unsealed: core,
        sent_to: api.moved_from.as_ref().unwrap_or(namespace).clone(),
        namespace: namespace.clone(),
        request_id: api.request_id.step("own"),
        deadline: api.deadline,
        asks: caller,
        token: api.token.clone(),
        shares_suffice: api.shares_suffice,
        wrap_ttl: api.wrap_ttl,
        made: Mutex::default(),
    }
}

pub(super) fn request<'a>(
    node: &Arc<dyn Node>,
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

pub(super) const NO_MOUNT: strongroom_kit::Mount<'static> = strongroom_kit::Mount {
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
    pub(super) mounts: namespaces::OwnMounts<'a>,
}

#[async_trait]
impl strongroom_kit::Identities for Entities<'_> {
    async fn fill(&self, entity_id: &str, template: &str) -> Result<Option<String>, ApiError> {
        let Some(identities) = self.mounts.get("identity/") else {
            return Ok(None);
        };
        let rows = MountRows::new(self.storage, identities);
        let standing = identity::standing(&Transaction::new(&rows), entity_id).await?;
        Ok(standing.and_then(|standing| Subject::from(standing).fill(template)))
    }
}

/// What a sealed node can read.
pub(super) struct Nothing;

#[async_trait]
impl Rows for Nothing {
    async fn get(&self, _path: &str, _wrapped: bool) -> Result<Option<Stored>, ApiError> {
        Err(ApiError::Sealed)
    }

    async fn list(&self, _folder: &str) -> Result<Vec<String>, ApiError> {
        Err(ApiError::Sealed)
    }
}
