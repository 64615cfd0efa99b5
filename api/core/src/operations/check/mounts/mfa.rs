//! Users whom an MFA enforcement locks out, because they have no key for its methods.

use std::collections::{BTreeMap, BTreeSet};

use strongroom_identity::{ENTITY_FOLDER, MfaConstraints, ResolvedIdentity, effective_policies};
use strongroom_kit::{Failure, Operation, Page, Transaction, case::Case as _};
use tokio::task::coop::consume_budget;

use super::objects::command;
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, field_value, quoted},
    },
    state::{mount_storage::MountStorage, mounts::Mount},
    storage::Batch,
    sys::access::mfa::collect_mfa_constraints,
};

const PAGE_SIZE: usize = 1000;

pub(super) async fn missing_enrollments(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let mut by_namespace = BTreeMap::<_, Vec<_>>::new();
    for mount in cluster.visible_mounts(findings, true)? {
        if mount.kind != "token" {
            by_namespace
                .entry(mount.namespace.full_path("identity/"))
                .or_default()
                .push(mount);
        }
    }
    for (path, auth_mounts) in by_namespace {
        let identity_mount = cluster
            .mounts()?
            .mounts
            .get(&path)
            .ok_or(Failure::NotFound)?;
        let scan = EnrollmentScan {
            cluster,
            identity_mount,
        };
        let result = scan.run(findings, auth_mounts).await;
        findings.checked(result);
    }
    Ok(())
}

/// An auth method, and what the scan has learned about its users.
struct MountUsers<'m> {
    mount: &'m Mount,
    /// The users whose entity has not been seen, if the method stores its users.
    unseen: Option<BTreeSet<String>>,
    has_entity: bool,
}

/// Examines the entities of one namespace.
struct EnrollmentScan<'c, 'i> {
    cluster: &'c Inspector<'i>,
    identity_mount: &'c Mount,
}

impl EnrollmentScan<'_, '_> {
    async fn run(
        &self,
        findings: &mut Findings,
        auth_mounts: Vec<&Mount>,
    ) -> Result<(), NotChecked> {
        let namespace = &self.identity_mount.namespace;
        if !self.has_enforcement().await? {
            return Ok(());
        }
        self.cluster
            .require(namespace, Operation::List, "identity/entity/id/")?;
        let mut by_accessor = BTreeMap::new();
        for mount in auth_mounts {
            let mut users = MountUsers {
                mount,
                unseen: None,
                has_entity: false,
            };
            if mount.kind == "userpass" {
                let path = format!("{}users", mount.local_path());
                users.unseen = Some(BTreeSet::from_iter(
                    self.cluster.list_in(namespace, &path).await?,
                ));
            }
            by_accessor.insert(mount.accessor.clone(), users);
        }

        let storage = MountStorage::new(self.cluster.sys()?.core()?.storage(), self.identity_mount);
        let mut page = Page {
            after: String::new(),
            limit: Some(PAGE_SIZE),
        };
        loop {
            // A transaction remembers its reads, so each page has its own.
            let store = Transaction::new(&storage);
            let ids = store.list_page(ENTITY_FOLDER, &page).await?;
            if ids.is_empty() {
                break;
            }
            for id in ids {
                consume_budget().await;
                if let Some(identity) = effective_policies(&store, &id).await? {
                    self.check_entity(findings, &store, &identity, &mut by_accessor)
                        .await?;
                }
                page.after = id;
            }
        }

        let store = Transaction::new(&storage);
        for users in by_accessor.values() {
            let for_everyone = self
                .constraints(&store, users.mount, &ResolvedIdentity::default())
                .await?;
            if !for_everyone.is_empty() {
                self.report_users_without_entity(findings, users);
            }
        }
        Ok(())
    }

    async fn has_enforcement(&self) -> Result<bool, NotChecked> {
        let mut namespaces = vec![&self.identity_mount.namespace];
        for ancestor in self
            .cluster
            .mounts()?
            .identity_stores_above(&self.identity_mount.namespace)
        {
            namespaces.push(&ancestor.namespace);
        }
        let mut count = 0;
        for namespace in namespaces {
            count += self
                .cluster
                .list_in(namespace, "identity/mfa/login-enforcement")
                .await?
                .len();
        }
        Ok(count > 0)
    }

    async fn constraints(
        &self,
        store: &Transaction<'_>,
        mount: &Mount,
        identity: &ResolvedIdentity,
    ) -> Result<MfaConstraints, NotChecked> {
        let state = (
            self.cluster.sys()?.core()?.storage(),
            self.cluster.mounts()?,
        );
        Ok(collect_mfa_constraints(state, mount, store, identity, &mut Batch::default()).await?)
    }

    async fn check_entity(
        &self,
        findings: &mut Findings,
        store: &Transaction<'_>,
        identity: &ResolvedIdentity,
        by_accessor: &mut BTreeMap<String, MountUsers<'_>>,
    ) -> Result<(), NotChecked> {
        let entity = &identity.entity;
        for (accessor, alias) in &entity.aliases {
            let Some(users) = by_accessor.get_mut(accessor) else {
                continue;
            };
            users.has_entity = true;
            // The alias of a deleted user remains.
            let user_exists = match &mut users.unseen {
                Some(unseen) => unseen.remove(&alias.name.fold_case()),
                None => true,
            };
            if entity.disabled || !user_exists {
                continue;
            }
            for (enforcement, methods) in self.constraints(store, users.mount, identity).await? {
                if let Some(method_id) = methods.missing_enrollment(store, &entity.id).await? {
                    let enroll = command(
                        self.identity_mount,
                        "write",
                        "mfa/method/totp/admin-generate",
                    );
                    findings.add(
                        format!("{}entity/id/{}", self.identity_mount.path, entity.id),
                        format!(
                            "The user {:?} cannot log in at {:?} without a key for the MFA \
                             enforcement {enforcement:?}.",
                            alias.name, users.mount.path
                        ),
                        format!(
                            "{enroll} method_id={} entity_id={}",
                            quoted(method_id),
                            quoted(&entity.id)
                        ),
                    );
                }
            }
        }
        Ok(())
    }

    fn report_users_without_entity(&self, findings: &mut Findings, users: &MountUsers<'_>) {
        let mount = users.mount;
        let create_entity = |name: &str| {
            let write = command(self.identity_mount, "write", "entity-alias");
            format!(
                "{write} name={} mount_accessor={}",
                field_value(name),
                quoted(&mount.accessor)
            )
        };
        for name in users.unseen.iter().flatten() {
            findings.add(
                format!("{}users/{name}", mount.path),
                "The user cannot log in, because MFA is enforced and the user has no entity to enroll.",
                create_entity(name),
            );
        }
        if !users.has_entity && users.unseen.as_ref().is_none_or(BTreeSet::is_empty) {
            findings.add(
                mount.path.clone(),
                "Nobody can log in, because MFA is enforced and no user has an entity to enroll.",
                create_entity("USER"),
            );
        }
    }
}
