//! How the rules and `who_can` access the cluster: read-only endpoints, called in this process under
//! the caller's policies. These calls have no audit records of their own.

use std::{collections::HashMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use strongroom_kit::{
    AuthRequirement, Capabilities, Failure, Operation, Request, RequestFields, Response, Row,
    Transaction,
};
use tokio::sync::OnceCell;

use super::node_facts::{self, MemberFacts};
use crate::{
    state::{
        engine_call::server_request,
        mount_storage::MountStorage,
        mounts::{Mount, MountTable},
        namespaces::{Namespace, ROOT},
    },
    sys::{MountEndpoints, Sys, SysContext, access::capabilities::has_strict_policies},
};

/// Why a rule could not examine something.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::operations) enum NotChecked {
    #[error("the token needs {capabilities} on {path}")]
    Denied { capabilities: String, path: String },
    #[error("the time ran out")]
    TimedOut,
    #[error(transparent)]
    Failed(#[from] Failure),
    #[error("{0}")]
    Other(String),
}

type CachedStatus = Arc<OnceCell<Result<Option<Value>, NotChecked>>>;

pub(in crate::operations) struct Inspector<'a> {
    cx: SysContext<'a>,
    deadline: Instant,
    table: Arc<MountTable>,
    is_dr_secondary: bool,
    members: Result<Vec<MemberFacts>, NotChecked>,
    statuses: Mutex<HashMap<String, CachedStatus>>,
}

/// An endpoint that the caller may use.
struct AllowedEndpoint<'a> {
    mount: &'a Mount,
    endpoints: MountEndpoints,
    row: &'static Row,
    relative_path: String,
}

impl<'a> Inspector<'a> {
    /// For a report that needs nothing from other nodes.
    pub(in crate::operations) async fn without_members(
        cx: SysContext<'a>,
        deadline: Instant,
    ) -> Result<Self, Failure> {
        let table = cx.engine.mounts().await?;
        let dr_role = cx.engine.core()?.storage().barrier().dr_role();
        Ok(Self {
            cx,
            deadline,
            table,
            is_dr_secondary: dr_role.is_secondary(),
            members: Ok(Vec::new()),
            statuses: Mutex::default(),
        })
    }

    pub(super) async fn new(cx: SysContext<'a>, deadline: Instant) -> Result<Self, Failure> {
        let mut inspector = Self::without_members(cx, deadline).await?;
        // Before any rule runs, because their work would blur the comparison of the clocks.
        inspector.members = match inspector.require(&ROOT, Operation::Read, "sys/check/node") {
            Ok(()) => Ok(node_facts::collect(cx, deadline).await),
            Err(reason) => Err(reason),
        };
        Ok(inspector)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.cx.request.now_ms
    }

    pub(super) fn is_dr_secondary(&self) -> bool {
        self.is_dr_secondary
    }

    pub(super) fn members(&self) -> Result<&[MemberFacts], NotChecked> {
        self.members.as_deref().map_err(Clone::clone)
    }

    /// For what no endpoint returns. Call [`Inspector::require`] first.
    pub(in crate::operations) fn sys(&self) -> Result<&Sys, NotChecked> {
        if Instant::now() >= self.deadline {
            return Err(NotChecked::TimedOut);
        }
        Ok(self.cx.engine)
    }

    /// All mounts, including those that the caller may not see.
    pub(in crate::operations) fn mounts(&self) -> Result<&MountTable, NotChecked> {
        if self.is_dr_secondary || self.sys()?.node.dr().is_some_and(|dr| dr.is_fenced()) {
            let reason = "this DR site does not serve its data";
            return Err(NotChecked::Other(reason.to_owned()));
        }
        Ok(&self.table)
    }

    /// Fails unless the caller could send this request without an approval.
    pub(in crate::operations) fn require(
        &self,
        namespace: &Namespace,
        operation: Operation,
        local_path: &str,
    ) -> Result<(), NotChecked> {
        self.authorize(namespace, operation, local_path, &RequestFields::default())?;
        Ok(())
    }

    /// Reads a path of the root namespace once for all rules. `None` if it returns 404.
    pub(super) async fn optional_status<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Option<T>, NotChecked> {
        let cell = Arc::clone(self.statuses.lock().entry(path.to_owned()).or_default());
        let data = cell
            .get_or_init(|| self.read_in(&ROOT, path))
            .await
            .clone()?;
        let decoded = data.map(serde_json::from_value).transpose();
        decoded.map_err(|_| unexpected_response(path))
    }

    pub(super) async fn status<T: DeserializeOwned>(&self, path: &str) -> Result<T, NotChecked> {
        let status = self.optional_status(path).await?;
        status.ok_or_else(|| unexpected_response(path))
    }

    /// The `data` of a read. `None` if it returns 404.
    pub(in crate::operations) async fn read_in<T: DeserializeOwned>(
        &self,
        namespace: &Namespace,
        local_path: &str,
    ) -> Result<Option<T>, NotChecked> {
        self.query(namespace, Operation::Read, local_path, &[])
            .await
    }

    pub(in crate::operations) async fn list_in(
        &self,
        namespace: &Namespace,
        local_path: &str,
    ) -> Result<Vec<String>, NotChecked> {
        #[derive(Deserialize)]
        struct Listing {
            keys: Option<Vec<String>>,
        }
        let listing = self.query::<Listing>(namespace, Operation::List, local_path, &[]);
        Ok(listing.await?.and_then(|it| it.keys).unwrap_or_default())
    }

    /// The `data` of a read or a list with query parameters. `None` if it returns 404.
    pub(in crate::operations) async fn query<T: DeserializeOwned>(
        &self,
        namespace: &Namespace,
        operation: Operation,
        local_path: &str,
        parameters: &[(&str, &str)],
    ) -> Result<Option<T>, NotChecked> {
        // Cached reads never wait, and thousands of them would hold up other requests.
        tokio::task::yield_now().await;
        let mut fields = Map::new();
        for &(name, value) in parameters {
            fields.insert(name.to_owned(), value.into());
        }
        let fields = RequestFields::from(fields);
        let endpoint = self.authorize(namespace, operation, local_path, &fields)?;
        match Box::pin(self.call(&endpoint, &fields)).await {
            Ok(response) => {
                let data = response.data.as_ref();
                let decoded = data.map(|json| serde_json::from_slice(json)).transpose();
                decoded.map_err(|_| unexpected_response(local_path))
            }
            Err(Failure::NotFound) => Ok(None),
            Err(failure) => Err(NotChecked::Other(format!(
                "reading {} failed: {failure}",
                namespace.full_path(local_path)
            ))),
        }
    }

    fn authorize(
        &self,
        namespace: &Namespace,
        operation: Operation,
        local_path: &str,
        fields: &RequestFields,
    ) -> Result<AllowedEndpoint<'_>, NotChecked> {
        let mut full_path = namespace.full_path(local_path);
        if operation == Operation::List && !full_path.ends_with('/') {
            full_path.push('/');
        }
        let unknown = || NotChecked::Other(format!("this node does not serve {full_path}"));
        let (mount, relative_path) = self.table.route(&full_path).ok_or_else(unknown)?;
        let endpoints = MountEndpoints::for_mount(mount).ok_or_else(unknown)?;
        let endpoint = AllowedEndpoint {
            mount,
            endpoints,
            row: endpoints
                .row(operation, relative_path)
                .map_err(|_| unknown())?,
            relative_path: relative_path.to_owned(),
        };
        if !self.is_allowed(&endpoint, &full_path, fields)? {
            // The name of a namespace is itself something that the caller may not know.
            let policies = &self.sys()?.caller()?.effective_policies;
            if !namespace.is_root() && !policies.can_see_mount(namespace.path()) {
                full_path = format!("NAMESPACE/{local_path}");
            }
            let path = self.cx.engine.namespace.local_path(&full_path);
            return Err(denied(endpoint.row, path.to_owned()));
        }
        if self.table.is_locked(namespace) {
            let reason = format!("the namespace {} is locked", namespace.path());
            return Err(NotChecked::Other(reason));
        }
        Ok(endpoint)
    }

    fn is_allowed(
        &self,
        endpoint: &AllowedEndpoint<'_>,
        full_path: &str,
        fields: &RequestFields,
    ) -> Result<bool, NotChecked> {
        let sys = self.sys()?;
        let Row {
            auth, operation, ..
        } = *endpoint.row;
        if auth == AuthRequirement::None {
            return Ok(true);
        }
        let policies = &sys.caller()?.effective_policies;
        let Some(mut path) = policies.request_path(&endpoint.mount.namespace, full_path) else {
            return Ok(false);
        };
        let relative_path = endpoint.relative_path.as_str();
        if endpoint.mount.ignores_name_case() {
            path = path.ignoring_case_in(relative_path);
        }

        let acl = &policies.acl;
        let endpoints = endpoint.endpoints;
        if !acl.is_root()
            && let Some(added) = endpoints.vault_equivalents(operation, relative_path, Some(fields))
            && has_strict_policies(&*sys.node, sys.core()?, &self.table)
            && !acl.allows_equivalents(&path, operation, &added, (fields, None))
        {
            return Ok(false);
        }
        let mut required = Capabilities::for_operation(operation);
        if auth == AuthRequirement::Sudo {
            required = required.union(Capabilities::SUDO);
        }
        let granted = acl.allows(path, operation, fields, None);
        Ok(granted.is_some_and(|granted| granted.contains(required)))
    }

    /// Runs the handler on a transaction that is never committed.
    async fn call(
        &self,
        endpoint: &AllowedEndpoint<'_>,
        fields: &RequestFields,
    ) -> Result<Response, Failure> {
        let AllowedEndpoint { mount, row, .. } = *endpoint;
        if !row.only_reads || row.has_effects {
            return Err(Failure::bad_request("the endpoint has side effects"));
        }
        let sys = self.cx.engine;
        let storage = MountStorage::new(sys.core()?.storage(), mount);
        let store = Transaction::new(&storage);
        let mounts = self.table.in_namespace(&mount.namespace);
        let request = Request {
            operation: row.operation,
            path: &endpoint.relative_path,
            client: self.cx.request.client,
            ..server_request(mount, &mounts, fields, self.now_ms())
        };
        let mut response = match endpoint.endpoints {
            MountEndpoints::Engine(table) => table.handle_request(&(), &store, &request).await?,
            MountEndpoints::System(table) => {
                let sys = sys.for_nested_read(&mount.namespace);
                table.handle_request(&sys, &store, &request).await?
            }
        };
        match response.refusal.take() {
            Some(refusal) => Err(*refusal),
            None => Ok(response),
        }
    }
}

fn denied(row: &Row, path: String) -> NotChecked {
    let capability = match row.operation {
        Operation::Read => "read",
        Operation::List => "list",
        Operation::Write => "update",
        Operation::Patch => "patch",
        Operation::Delete => "delete",
    };
    let capabilities = if row.auth == AuthRequirement::Sudo {
        format!("{capability} and sudo")
    } else {
        capability.to_owned()
    };
    NotChecked::Denied { capabilities, path }
}

/// Omits the decoding error, which could quote a value.
fn unexpected_response(path: &str) -> NotChecked {
    NotChecked::Other(format!("{path} returned an unexpected response"))
}
