//! Compares policies with the mount table, to find the rules that no request can match.

use std::collections::HashSet;

use strongroom_kit::{Capabilities, Failure, Page, Transaction};
use tokio::task::coop::consume_budget;

use super::MountEndpoints;
use crate::{
    state::{
        mount_storage::MountStorage,
        mounts::{Mount, MountTable},
        namespaces::Namespace,
        policy::{ReviewedPolicy, ReviewedRule, RulePath, StoredPolicy},
    },
    storage::Storage,
};

/// Why no request matches a path. The text continues a sentence about that path or its rule.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnmatchedPath {
    #[error("matches no mount")]
    NoMount,
    #[error("matches no endpoint of the mount {0:?}")]
    NoEndpoint(String),
    #[error(
        "matches no endpoint, because KV version 2 serves secrets under \"{0}data/\" and lists \
         them under \"{0}metadata/\""
    )]
    KvVersion2(String),
    #[error(
        "matches only a literal asterisk, because * is a wildcard only at the end of a path (+ \
         matches one segment)"
    )]
    InnerAsterisk,
    #[error("matches no endpoint, because a folder's contents need a final *")]
    Folder,
}

/// The mounts that the policies of `namespace` apply to: its own, and those of its descendants.
#[derive(Clone, Copy)]
pub(crate) struct PolicyRoutes<'t> {
    pub(crate) table: &'t MountTable,
    pub(crate) namespace: &'t Namespace,
}

/// A mount in which a rule's path may match something.
pub(crate) struct ReachedMount<'t> {
    pub(crate) mount: &'t Mount,
    /// Relative to the policy's namespace.
    pub(crate) mount_path: &'t str,
    /// The rest of the rule's path.
    pub(crate) rest: RulePath<'t>,
}

impl<'t> PolicyRoutes<'t> {
    pub(crate) fn reached_mounts(
        self,
        path: RulePath<'t>,
    ) -> impl Iterator<Item = ReachedMount<'t>> {
        let head = self.namespace.full_path(path.head());
        let enclosing = self.table.route(&head).map(|(mount, _)| mount);
        let enclosing = enclosing.filter(|mount| mount.path.len() < head.len());
        let candidates = enclosing.into_iter().chain(self.table.mounts_under(&head));
        candidates.filter_map(move |mount| {
            let mount_path = self.namespace.try_local_path(&mount.path)?;
            Some(ReachedMount {
                mount,
                mount_path,
                rest: path.inside(mount_path)?,
            })
        })
    }

    /// One of each set of reached mounts in which `path` matches the same endpoints.
    pub(crate) fn distinct_mounts(
        self,
        path: RulePath<'t>,
    ) -> impl Iterator<Item = ReachedMount<'t>> {
        let mut seen = HashSet::new();
        self.reached_mounts(path).filter(move |reached| {
            let mount = reached.mount;
            let variant = (mount.is_auth(), mount.is_kv_v2(), mount.namespace.is_root());
            let is_plugin = mount.plugin().is_some();
            seen.insert((mount.kind.as_str(), is_plugin, variant, reached.rest))
        })
    }

    /// Succeeds if `path` matches an endpoint, or a mount whose endpoints this version does not know,
    /// such as that of an external plugin.
    pub(crate) fn check_path(self, path: RulePath<'t>) -> Result<(), UnmatchedPath> {
        let mut cause = UnmatchedPath::NoMount;
        for reached in self.distinct_mounts(path) {
            if reached.mount.plugin().is_some() {
                return Ok(());
            }
            let endpoints = MountEndpoints::for_mount(reached.mount);
            if endpoints.is_none_or(|table| table.rows().any(|row| reached.rest.reaches(row))) {
                return Ok(());
            }
            if reached.rest.is_folder() && reached.rest.head().starts_with("data/") {
                cause = UnmatchedPath::Folder;
            } else if reached.mount.is_kv_v2() {
                cause = UnmatchedPath::KvVersion2(reached.mount_path.to_owned());
            } else if path
                .head()
                .starts_with(reached.mount_path.trim_end_matches('/'))
            {
                cause = UnmatchedPath::NoEndpoint(reached.mount_path.to_owned());
            }
        }
        Err(cause)
    }

    /// Fails if `rule` matches no request, and that is probably a mistake.
    pub(crate) fn check_rule(
        self,
        policy: &ReviewedPolicy,
        rule: &'t ReviewedRule,
    ) -> Result<(), UnmatchedPath> {
        let path = rule.path();
        if path.has_inner_asterisk() {
            return Err(UnmatchedPath::InnerAsterisk);
        }
        let Err(cause) = self.check_path(path) else {
            return Ok(());
        };
        let is_intended = match &cause {
            // Access is often granted before the mount is enabled.
            UnmatchedPath::NoMount => !rule.blocks_requests(),
            // A policy for both versions of KV.
            UnmatchedPath::KvVersion2(mount_path) => path.inside(mount_path).is_some_and(|rest| {
                policy.has_same_effect(rule, &kv_v2_path(rule, mount_path, &rest.example()))
            }),
            // Policies for Vault commonly deny its raw storage access, which does not exist here.
            UnmatchedPath::NoEndpoint(_) => {
                rule.blocks_requests() && path.head().starts_with("sys/raw")
            }
            UnmatchedPath::InnerAsterisk | UnmatchedPath::Folder => false,
        };
        if is_intended { Ok(()) } else { Err(cause) }
    }

    /// The names of the namespace's stored policies, regardless of who may read them.
    pub(crate) async fn policy_names(self, storage: &Storage) -> Result<Vec<String>, Failure> {
        let mount_storage = self.system_storage(storage)?;
        let store = Transaction::new(&mount_storage);
        store.tree_page::<StoredPolicy>("", &Page::default()).await
    }

    /// A stored policy, and the length of its text.
    pub(crate) async fn load_policy(
        self,
        storage: &Storage,
        name: &str,
    ) -> Result<Option<(ReviewedPolicy, usize)>, Failure> {
        consume_budget().await;
        let mount_storage = self.system_storage(storage)?;
        let Some(stored) = Transaction::new(&mount_storage)
            .get::<StoredPolicy>(name)
            .await?
        else {
            return Ok(None);
        };
        let malformed = |_| Failure::Internal("a stored policy is malformed".to_owned());
        let policy = stored.parse(name).map_err(malformed)?;
        Ok(Some((policy.review(), stored.policy.len())))
    }

    fn system_storage<'s>(self, storage: &'s Storage) -> Result<MountStorage<'s>, Failure>
    where
        't: 's,
    {
        let system_mount = self.table.in_namespace(self.namespace).get("sys/");
        Ok(MountStorage::new(
            storage,
            system_mount.ok_or(Failure::NotFound)?,
        ))
    }
}

/// Where KV version 2 serves the requests for `name` that a rule for version 1 is about.
pub(crate) fn kv_v2_path(rule: &ReviewedRule, mount_path: &str, name: &str) -> String {
    if rule.capabilities == Capabilities::LIST || name.is_empty() || name.ends_with('/') {
        format!("{mount_path}metadata/{name}")
    } else {
        format!("{mount_path}data/{name}")
    }
}
