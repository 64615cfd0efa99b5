//! The policies that the auth methods of one namespace give to tokens, read through their
//! endpoints.
//!
//! A *login* is a role, a user or a mapping, with all policies that its tokens get. It is *personal*
//! if it belongs to one entity alias, and *shared* if any alias of its mount might use it.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, de::DeserializeOwned};
use strongroom_identity::AliasAttributes;
use strongroom_kit::{Operation, case::Case as _};
use strongroom_responses::who_can::{
    AccessCondition,
    AccessHolderKind::{self, AuthMethod, GroupMapping, Role, User},
};
use tokio::task::coop::consume_budget;

use super::{policies::PolicySet, scan::Scan};
use crate::{
    operations::check::inspector::NotChecked,
    state::{mounts::Mount, policy::AccessDecision, token::issue::normalize_policies},
    sys::TokenRole,
};

/// The maximum number of logins that an entity's entry names.
pub(super) const MAX_NAMED_LOGINS: usize = 10;

/// The logins of one auth mount.
pub(super) struct MountLogins<'m> {
    pub(super) mount: &'m Mount,
    /// By name. They are reported after the entities, which can change their result.
    pub(super) personal: BTreeMap<String, PersonalLogin>,
    /// The paths of the first few logins that have each set of policies.
    pub(super) shared: BTreeMap<PolicySet, Vec<String>>,
    /// The token roles that are not listed yet, and can issue tokens for entities. Each has its path.
    pub(super) alias_roles: Vec<(String, TokenRole)>,
}

pub(super) struct PersonalLogin {
    pub(super) kind: AccessHolderKind,
    pub(super) path: String,
    pub(super) policies: PolicySet,
    /// The decision together with its entity, if it has one.
    pub(super) with_entity: Option<AccessDecision>,
}

/// The fields of any role, user, mapping or configuration that determine a token's policies.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LoginSettings {
    token_policies: Option<Vec<String>>,
    token_no_default_policy: bool,
    /// Of an LDAP mapping. Elsewhere it is an older name of `token_policies`.
    policies: Option<Vec<String>>,
    /// Of an LDAP user, separated by commas.
    groups: String,
    /// The policies of a GitHub mapping, separated by commas.
    value: String,
    /// Set if the tag of an EC2 instance can select among the role's policies.
    role_tag: String,
}

impl LoginSettings {
    fn token_policies(&self) -> Vec<String> {
        let policies = self.token_policies.as_deref().unwrap_or_default();
        normalize_policies(policies, !self.token_no_default_policy)
    }

    fn mapped_policies(&self) -> Vec<String> {
        let listed = self.policies.iter().flatten().map(String::as_str);
        let names = listed.chain(self.value.split(','));
        names.map(str::to_owned).collect()
    }
}

/// Reports the shared logins, and returns all logins by the accessor of their mount.
pub(super) async fn read_auth_methods<'s>(
    scan: &mut Scan<'s>,
) -> Result<HashMap<String, MountLogins<'s>>, NotChecked> {
    let (inspector, namespace) = (scan.inspector, scan.namespace);
    let mut methods = HashMap::new();
    let access = inspector.require(namespace, Operation::Read, "sys/auth");
    if scan.checked("sys/auth", access).is_none() {
        return Ok(methods);
    }
    let mounts = inspector.mounts()?.in_namespace(namespace).iter();
    let mounts: Vec<_> = mounts.filter(|it| it.is_auth() && !it.tainted).collect();
    for mount in mounts {
        let mut logins = MountLogins {
            mount,
            personal: BTreeMap::new(),
            shared: BTreeMap::new(),
            alias_roles: Vec::new(),
        };
        let outcome = logins.read(scan).await;
        scan.checked(mount.local_path(), outcome);
        methods.insert(mount.accessor.clone(), logins);
    }
    Ok(methods)
}

impl MountLogins<'_> {
    /// The name of the alias's personal login, if it has one.
    pub(super) fn personal_name(&self, alias: &AliasAttributes) -> Option<String> {
        let name = match self.mount.kind.as_str() {
            // The alias's name is the role ID, which a reader of the role does not learn.
            "approle" => alias.metadata.get("role_name")?,
            _ => &alias.name,
        };
        let mut forms = [name.clone(), name.fold_case()].into_iter();
        forms.find(|form| self.personal.contains_key(form))
    }

    /// Adds the conditions that apply to every login of the mount.
    pub(super) fn add_conditions(&self, scan: &Scan<'_>, decision: &mut AccessDecision) {
        if scan.mfa.selects_mount(self.mount) {
            decision.entry.conditions.insert(AccessCondition::Mfa);
        }
    }

    async fn read(&mut self, scan: &mut Scan<'_>) -> Result<(), NotChecked> {
        match self.mount.kind.as_str() {
            "token" => self.read_token_roles(scan).await,
            "userpass" => self.read_roles(scan, User, "users").await,
            "cert" => self.read_roles(scan, Role, "certs").await,
            "approle" | "aws" | "azure" | "gcp" | "jwt" | "kubernetes" | "oidc" => {
                self.read_roles(scan, Role, "role").await
            }
            "ldap" => self.read_mappings(scan, "groups", "users").await,
            "github" => self.read_mappings(scan, "map/teams", "map/users").await,
            _ => Err(NotChecked::Other(format!(
                "the auth method {} is a plugin or of an unknown type, so its roles cannot be \
                 examined",
                scan.inspector.sys()?.namespace.local_path(&self.mount.path)
            ))),
        }
    }

    async fn read_token_roles(&mut self, scan: &mut Scan<'_>) -> Result<(), NotChecked> {
        let level = scan.inspector.sys()?.core()?.storage().feature_level();
        let relevant_names = scan.policies.relevant_names();
        for name in self.list(scan, "roles").await? {
            let Some((path, role)) = self.get::<TokenRole>(scan, "roles", &name).await else {
                continue;
            };
            let mut assignable = Vec::new();
            for policy in &relevant_names {
                consume_budget().await;
                if role.can_assign(policy, level) {
                    assignable.push(policy.clone());
                }
            }
            let policies = scan.policies.named(&assignable);
            let decision = scan.policies.decide_with_choice(&policies).await;
            let is_granted = decision.is_granted;
            scan.report(AccessHolderKind::TokenRole, &path, decision)?;
            if !is_granted && role.has_entity_aliases() {
                self.alias_roles.push((path, role));
            }
        }
        Ok(())
    }

    async fn read_roles(
        &mut self,
        scan: &mut Scan<'_>,
        kind: AccessHolderKind,
        folder: &str,
    ) -> Result<(), NotChecked> {
        for name in self.list(scan, folder).await? {
            let Some((path, role)) = self.get::<LoginSettings>(scan, folder, &name).await else {
                continue;
            };
            let policies = scan.policies.named(&role.token_policies());
            if kind == User || self.mount.kind == "approle" {
                self.add_personal(kind, name, path, policies);
                continue;
            }
            let decision = match role.role_tag.as_str() {
                "" => scan.policies.decide(&policies),
                _ => scan.policies.decide_with_choice(&policies).await,
            };
            self.add_shared(scan, kind, path, policies, decision)?;
        }
        Ok(())
    }

    /// For LDAP and GitHub, whose tokens get the policies of the configuration, of the user's
    /// mapping, and of the mappings of the user's groups.
    async fn read_mappings(
        &mut self,
        scan: &mut Scan<'_>,
        groups_folder: &str,
        users_folder: &str,
    ) -> Result<(), NotChecked> {
        let mount_path = self.mount.local_path();
        let config_path = format!("{mount_path}config");
        let config = scan
            .inspector
            .read_in::<LoginSettings>(scan.namespace, &config_path);
        let Some(config) = config.await? else {
            return Ok(());
        };
        let mut common = scan.policies.named(&config.token_policies());
        if self.mount.kind == "github" {
            for folder in [groups_folder, users_folder] {
                if let Some((_, all)) = self.get::<LoginSettings>(scan, folder, "default").await {
                    common.add(&scan.policies.named(&all.mapped_policies()));
                }
            }
            common.is_partial |= scan.has_failure_in(mount_path);
        }
        let decision = scan.policies.decide(&common);
        self.add_shared(
            scan,
            AuthMethod,
            mount_path.to_owned(),
            common.clone(),
            decision,
        )?;

        let mut groups = HashMap::new();
        for name in self.list(scan, groups_folder).await? {
            if let Some((path, group)) = self.get::<LoginSettings>(scan, groups_folder, &name).await
            {
                let mut policies = scan.policies.named(&group.mapped_policies());
                policies.add(&common);
                let mut decision = scan.policies.decide(&policies);
                decision
                    .entry
                    .conditions
                    .insert(AccessCondition::ExternalGroup);
                groups.insert(name, policies.clone());
                self.add_shared(scan, GroupMapping, path, policies, decision)?;
            }
        }
        let lacks_groups = scan.has_failure_in(mount_path);
        for name in self.list(scan, users_folder).await? {
            if let Some((path, user)) = self.get::<LoginSettings>(scan, users_folder, &name).await {
                let mut policies = scan.policies.named(&user.mapped_policies());
                policies.add(&common);
                for group in user.groups.split_terminator(',').map(str::trim) {
                    match groups.get(group).or_else(|| groups.get(&group.fold_case())) {
                        Some(mapped) => policies.add(mapped),
                        None => policies.is_partial |= lacks_groups,
                    }
                }
                self.add_personal(User, name, path, policies);
            }
        }
        Ok(())
    }

    async fn list(&self, scan: &mut Scan<'_>, folder: &str) -> Result<Vec<String>, NotChecked> {
        let path = format!("{}{folder}", self.mount.local_path());
        scan.inspector.list_in(scan.namespace, &path).await
    }

    /// An object and its path. One that cannot be read is recorded as not checked.
    async fn get<T: DeserializeOwned>(
        &self,
        scan: &mut Scan<'_>,
        folder: &str,
        name: &str,
    ) -> Option<(String, T)> {
        let path = format!("{}{folder}/{name}", self.mount.local_path());
        let object = scan.inspector.read_in(scan.namespace, &path).await;
        Some((path, scan.checked(self.mount.local_path(), object)??))
    }

    fn add_personal(
        &mut self,
        kind: AccessHolderKind,
        name: String,
        path: String,
        policies: PolicySet,
    ) {
        let login = PersonalLogin {
            kind,
            path,
            policies,
            with_entity: None,
        };
        self.personal.insert(name, login);
    }

    fn add_shared(
        &mut self,
        scan: &mut Scan<'_>,
        kind: AccessHolderKind,
        path: String,
        policies: PolicySet,
        mut decision: AccessDecision,
    ) -> Result<(), NotChecked> {
        self.add_conditions(scan, &mut decision);
        scan.report(kind, &path, decision)?;
        let paths = self.shared.entry(policies).or_default();
        if paths.len() < MAX_NAMED_LOGINS {
            paths.push(path);
        }
        Ok(())
    }
}
