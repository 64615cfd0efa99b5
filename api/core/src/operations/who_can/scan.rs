//! What the steps of the scan of one namespace share.

use std::collections::{BTreeMap, HashSet};

use serde::Deserialize;
use strongroom_kit::{Failure, Operation, Transaction};
use strongroom_responses::who_can::{AccessCondition, AccessHolderKind};
use tokio::task::yield_now;

use super::{findings::Findings, policies::Policies};
use crate::{
    operations::check::inspector::{Inspector, NotChecked},
    state::{
        mount_storage::MountStorage, mounts::Mount, namespaces::Namespace, policy::AccessDecision,
    },
};

pub(super) struct Scan<'s> {
    pub(super) inspector: &'s Inspector<'s>,
    pub(super) namespace: &'s Namespace,
    pub(super) policies: Policies<'s>,
    pub(super) mfa: &'s MfaSelectors,
    pub(super) findings: &'s mut Findings,
}

impl<'s> Scan<'s> {
    /// Reports a holder who has access, or from whom it is taken away.
    pub(super) fn report(
        &mut self,
        kind: AccessHolderKind,
        name: &str,
        mut decision: AccessDecision,
    ) -> Result<(), NotChecked> {
        if !decision.is_granted {
            if decision.entry.reason.is_empty() {
                return Ok(());
            }
            // Passing MFA would not lift the denial.
            decision.entry.conditions.remove(&AccessCondition::Mfa);
        }
        let own = &self.inspector.sys()?.namespace;
        decision.entry.kind = kind;
        decision.entry.name = name.to_owned();
        decision.entry.namespace = own.local_path(self.namespace.path()).to_owned();
        self.findings.add(decision)
    }

    pub(super) async fn add_policies(&mut self) -> Result<(), NotChecked> {
        for name in self.policies.relevant_names() {
            yield_now().await;
            let set = self.policies.named(std::slice::from_ref(&name));
            let decision = self.policies.decide(&set);
            self.report(AccessHolderKind::Policy, &name, decision)?;
        }
        let partial = self.policies.partial_names();
        if !partial.is_empty() {
            self.findings.note(format!(
                "These policies grant a part of what is required, so whoever gets several can have \
                 access: {}.",
                partial.join(", ")
            ));
        }
        Ok(())
    }

    /// Records an error in this folder of the namespace as not checked.
    pub(super) fn checked<T>(&mut self, folder: &str, result: Result<T, NotChecked>) -> Option<T> {
        let folder = self.namespace.full_path(folder);
        self.findings.checked(&folder, result)
    }

    pub(super) fn has_failure_in(&self, folder: &str) -> bool {
        let folder = self.namespace.full_path(folder);
        self.findings.has_failure_in(&folder)
    }

    pub(super) fn identity_storage(&self) -> Result<MountStorage<'s>, NotChecked> {
        let mounts = self.inspector.mounts()?.in_namespace(self.namespace);
        let mount = mounts.get("identity/").ok_or(Failure::NotFound)?;
        let storage = self.inspector.sys()?.core()?.storage();
        Ok(MountStorage::new(storage, mount))
    }

    /// The IDs in the identity store's `stored_folder`, if the caller may list the API's `folder`.
    pub(super) async fn list_identities(
        &mut self,
        store: &Transaction<'_>,
        folder: &str,
        stored_folder: &str,
    ) -> Vec<String> {
        let ids = match self
            .inspector
            .require(self.namespace, Operation::List, folder)
        {
            Ok(()) => store.list(stored_folder).await.map_err(NotChecked::from),
            Err(reason) => Err(reason),
        };
        self.checked(folder, ids).unwrap_or_default()
    }

    /// Whether the caller may read `id` in `folder`. If not, it is recorded as not checked.
    pub(super) fn may_read(&mut self, folder: &str, id: &str) -> bool {
        let path = format!("{folder}{id}");
        let access = self
            .inspector
            .require(self.namespace, Operation::Read, &path);
        self.checked(folder, access).is_some()
    }
}

/// The mount accessors, auth method types, and entity and group IDs whose logins require MFA.
#[derive(Default)]
pub(super) struct MfaSelectors(HashSet<String>);

#[derive(Default, Deserialize)]
#[serde(default)]
struct MfaEnforcements {
    key_info: BTreeMap<String, MfaEnforcement>,
}

#[derive(Deserialize)]
struct MfaEnforcement {
    auth_method_accessors: Vec<String>,
    auth_method_types: Vec<String>,
    identity_entity_ids: Vec<String>,
    identity_group_ids: Vec<String>,
}

impl MfaSelectors {
    /// Adds the login enforcements of `namespace`, which also apply to its descendants.
    pub(super) async fn add_enforcements(
        &mut self,
        inspector: &Inspector<'_>,
        namespace: &Namespace,
    ) -> Result<(), NotChecked> {
        let path = "identity/mfa/login-enforcement";
        let listing = inspector.query::<MfaEnforcements>(namespace, Operation::List, path, &[]);
        for enforcement in listing.await?.unwrap_or_default().key_info.into_values() {
            self.0.extend(enforcement.auth_method_accessors);
            self.0.extend(enforcement.auth_method_types);
            self.0.extend(enforcement.identity_entity_ids);
            self.0.extend(enforcement.identity_group_ids);
        }
        Ok(())
    }

    pub(super) fn selects_mount(&self, mount: &Mount) -> bool {
        self.0.contains(&mount.accessor) || self.0.contains(mount.type_name())
    }

    pub(super) fn selects_id(&self, id: &str) -> bool {
        self.0.contains(id)
    }
}
