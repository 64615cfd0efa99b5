//! Checks that a self-initialized cluster can be administered without its root token.
//!
//! An *administrator* is a login of the root namespace that may rewrite one of its own policies
//! without approval, and so can obtain every other capability. Only stored data is examined:
//! whether an external identity provider works is not known.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use strongroom_identity::{self as identity, GroupAttributes, ResolvedIdentity};
use strongroom_kit::{
    Capabilities, Failure, Operation, Request, RequestFields, Transaction, case::Case as _,
};

use crate::state::{
    core::Core,
    engine_call::server_request,
    mount_storage::MountStorage,
    mounts::{Mount, MountTable},
    namespaces::ROOT,
    policy::{Acl, clean_name},
    token::{DEFAULT_POLICY, ROOT_POLICY},
};

/// Why a cluster would have no administrator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NoAdministratorError {
    /// Nobody can log in.
    #[error(
        "nobody could administer the cluster: the root namespace has no configured auth method \
         with a user or role (an AppRole role needs a given role_id and a custom-secret-id)"
    )]
    NoLogin,
    /// Those who can log in have too few capabilities.
    #[error(
        "nobody could administer the cluster: no user, role or group gets a policy NAME with the \
         update capability on sys/policies/acl/NAME, without a control group"
    )]
    NoPolicy,
    /// Every administrator needs a second factor.
    #[error(
        "nobody could administer the cluster: every administrator needs MFA, for which nobody can \
         have enrolled; add the login enforcement later"
    )]
    MfaRequired,
    /// The stored data could not be examined.
    #[error("failed to check that the cluster has an administrator: {0}")]
    Unreadable(#[from] Failure),
}

/// Fails unless the cluster has an administrator.
pub async fn require_administrator(core: &Core) -> Result<(), NoAdministratorError> {
    let mounts = core.mount_table().await.map_err(Failure::from)?;
    let root_mounts = mounts.in_namespace(&ROOT);
    let reader = |mount| MountReader {
        core,
        mounts: &mounts,
        mount,
    };
    let identity_store = reader(&**root_mounts.get("identity/").ok_or(Failure::NotFound)?);
    let methods: Vec<&Mount> = root_mounts.iter().map(|mount| &**mount).collect();

    let mut has_login = false;
    let mut needs_mfa = false;
    for method in methods {
        if !method.is_auth() || method.tainted {
            continue;
        }
        let logins = reader(method).logins().await?;
        let identities = identity_store.identities_of(method).await?;
        for login in &logins {
            has_login = true;
            for identity in login.possible_identities(method, &identities) {
                if !can_rewrite_own_policy(core, login, &identity).await? {
                    continue;
                }
                if !identity_store.requires_mfa(&identity, method).await? {
                    return Ok(());
                }
                needs_mfa = true;
            }
        }
    }
    Err(match (has_login, needs_mfa) {
        (false, _) => NoAdministratorError::NoLogin,
        (true, false) => NoAdministratorError::NoPolicy,
        (true, true) => NoAdministratorError::MfaRequired,
    })
}

/// A user, role or group mapping of an auth method.
struct PossibleLogin {
    policies: Vec<String>,
    /// The name of its entity alias, unless that depends on who logs in.
    alias: Option<String>,
}

impl PossibleLogin {
    /// Those of `identities` that the login can have, and a new entity if it can have that.
    fn possible_identities(
        &self,
        method: &Mount,
        identities: &[ResolvedIdentity],
    ) -> Vec<ResolvedIdentity> {
        let mut possible = identities.to_vec();
        if let Some(name) = &self.alias {
            possible.retain(|identity| {
                let alias = identity.entity.aliases.get(&method.accessor);
                alias.is_some_and(|alias| alias.name.fold_case() == name.fold_case())
            });
        }
        if self.alias.is_none() || possible.is_empty() {
            possible.push(ResolvedIdentity::default());
        }
        possible.retain(|identity| !identity.entity.disabled);
        possible
    }
}

async fn can_rewrite_own_policy(
    core: &Core,
    login: &PossibleLogin,
    identity: &ResolvedIdentity,
) -> Result<bool, Failure> {
    let mut policies = Vec::new();
    for name in login.policies.iter().chain(&identity.policies) {
        // No login can have it.
        if name == ROOT_POLICY {
            return Ok(false);
        }
        policies.extend(core.read_policy(&ROOT, name).await?);
    }
    let acl = Acl::new(&policies, &identity.clone().into());
    let fields = one_field("policy", "");
    Ok(policies.iter().any(|policy| {
        ["sys/policies/acl/", "sys/policy/"]
            .into_iter()
            .any(|folder| {
                let path = [folder, policy.name()].concat();
                let granted = acl.allows(&path, Operation::Write, &fields, None);
                granted.is_some_and(|granted| granted.contains(Capabilities::UPDATE))
            })
    }))
}

fn one_field(name: &str, value: &str) -> RequestFields {
    Map::from_iter([(name.to_owned(), Value::from(value))]).into()
}

/// The strings in a list field, or in a comma-separated one.
fn strings(record: &RequestFields, field: &str) -> Vec<String> {
    match record.get(field) {
        Some(Value::Array(items)) => items
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
        Some(Value::String(text)) => text.split(',').map(str::to_owned).collect(),
        Some(_) | None => Vec::new(),
    }
}

/// The policies of a token that a login gets from these records.
fn login_policies(records: &[&RequestFields]) -> Vec<String> {
    let mut names = Vec::new();
    for record in records {
        for field in ["token_policies", "policies", "value"] {
            names.extend(
                strings(record, field)
                    .iter()
                    .map(|name| clean_name(name.trim())),
            );
        }
    }
    names.retain(|name| !name.is_empty());
    if !records
        .iter()
        .any(|record| record.get("token_no_default_policy") == Some(&Value::Bool(true)))
    {
        names.push(DEFAULT_POLICY.to_owned());
    }
    names
}

/// Reads a mount through its endpoints, because the core does not know its records.
struct MountReader<'a> {
    core: &'a Core,
    mounts: &'a MountTable,
    mount: &'a Mount,
}

impl MountReader<'_> {
    /// The response's data; empty if there is none. Nothing is committed.
    async fn call(
        &self,
        operation: Operation,
        path: &str,
        fields: &RequestFields,
    ) -> Result<RequestFields, Failure> {
        let Some(table) = self.mount.engine() else {
            return Ok(RequestFields::default());
        };
        let mount_storage = MountStorage::new(self.core.storage(), self.mount);
        let store = Transaction::new(&mount_storage);
        let mounts = self.mounts.in_namespace(&ROOT);
        let request = Request {
            operation,
            path,
            // Nothing of a new cluster has expired.
            ..server_request(self.mount, &mounts, fields, 0)
        };
        let data = match table.handle_request(&(), &store, &request).await {
            Err(Failure::NotFound) => None,
            response => response?.data,
        };
        let fields = data.and_then(|data| serde_json::from_slice::<Map<_, _>>(&data).ok());
        Ok(fields.unwrap_or_default().into())
    }

    async fn read(&self, path: &str) -> Result<RequestFields, Failure> {
        self.call(Operation::Read, path, &RequestFields::default())
            .await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let listed = self
            .call(Operation::List, folder, &RequestFields::default())
            .await?;
        Ok(strings(&listed, "keys"))
    }

    /// For an auth method.
    async fn logins(&self) -> Result<Vec<PossibleLogin>, Failure> {
        let kind = self.mount.kind.as_str();
        let (needs_config, folders): (bool, &[&str]) = match kind {
            "approle" | "aws" | "gcp" => (false, &["role/"]),
            "azure" | "jwt" | "kubernetes" | "oidc" => (true, &["role/"]),
            "cert" => (false, &["certs/"]),
            "github" => (true, &["map/teams/", "map/users/"]),
            "ldap" => (true, &["groups/", "users/"]),
            "userpass" => (false, &["users/"]),
            _ => return Ok(Vec::new()),
        };
        let storage = self.core.storage();
        let config_key = storage.stored_key(&format!("{}/config", self.mount.folder()))?;
        if needs_config && storage.mod_index(&config_key).await?.is_none() {
            return Ok(Vec::new());
        }

        let mut logins = Vec::new();
        let mut config = RequestFields::default();
        // These admit users who have no mapping.
        if matches!(kind, "github" | "ldap") {
            config = self.read("config").await?;
            logins.push(PossibleLogin {
                policies: login_policies(&[&config]),
                alias: None,
            });
        }
        for folder in folders {
            for name in self.list(folder).await? {
                let path = format!("{folder}{name}");
                let record = self.read(&path).await?;
                let alias = match kind {
                    "approle" => match self.usable_role_id(&path, &record).await? {
                        None => continue,
                        role_id => role_id,
                    },
                    "userpass" => Some(name),
                    _ => None,
                };
                logins.push(PossibleLogin {
                    policies: login_policies(&[&config, &record]),
                    alias,
                });
            }
        }
        Ok(logins)
    }

    /// The ID of an AppRole role, if the operator has supplied all that its login needs.
    async fn usable_role_id(
        &self,
        path: &str,
        role: &RequestFields,
    ) -> Result<Option<String>, Failure> {
        let supplied = self
            .core
            .self_initialization()
            .map(|supplied| supplied.to_vec());
        let supplied = supplied.unwrap_or_default();
        let stored = self.read(&format!("{path}/role-id")).await?;
        let role_id = stored
            .get("role_id")
            .and_then(Value::as_str)
            .unwrap_or_default();
        let mut has_secret_id = role.get("bind_secret_id") == Some(&Value::Bool(false));
        let lookup_path = format!("{path}/secret-id/lookup");
        for value in &supplied {
            let fields = one_field("secret_id", value.reveal());
            let found = self.call(Operation::Write, &lookup_path, &fields).await;
            has_secret_id |= found.is_ok_and(|found| found.contains_key("secret_id_accessor"));
        }
        let has_role_id = supplied.iter().any(|value| value.reveal() == role_id);
        Ok((has_role_id && has_secret_id).then(|| role_id.to_owned()))
    }

    /// For the identity store: the entities with an alias in `method`, and a member of each
    /// external group with one.
    async fn identities_of(&self, method: &Mount) -> Result<Vec<ResolvedIdentity>, Failure> {
        let mount_storage = MountStorage::new(self.core.storage(), self.mount);
        let store = Transaction::new(&mount_storage);
        let mut identities = Vec::new();
        for id in self.list("entity/id/").await? {
            let resolved = identity::effective_policies(&store, &id).await?;
            identities.extend(
                resolved.filter(|resolved| resolved.entity.aliases.contains_key(&method.accessor)),
            );
        }
        for id in self.list("group/id/").await? {
            let group = self.read(&format!("group/id/{id}")).await?;
            let accessor = group
                .get("alias")
                .and_then(|alias| alias.get("mount_accessor")?.as_str());
            if accessor == Some(method.accessor.as_str()) {
                identities.push(self.member_of(id).await?);
            }
        }
        Ok(identities)
    }

    async fn member_of(&self, group_id: String) -> Result<ResolvedIdentity, Failure> {
        let mut member = ResolvedIdentity::default();
        let mut seen = BTreeSet::new();
        let mut remaining = vec![group_id];
        while let Some(id) = remaining.pop() {
            if seen.insert(id.clone()) {
                let group = self.read(&format!("group/id/{id}")).await?;
                member.policies.extend(strings(&group, "policies"));
                remaining.extend(strings(&group, "parent_group_ids"));
                member.groups.push(GroupAttributes {
                    id,
                    ..GroupAttributes::default()
                });
            }
        }
        Ok(member)
    }

    /// For the identity store.
    async fn requires_mfa(
        &self,
        identity: &ResolvedIdentity,
        method: &Mount,
    ) -> Result<bool, Failure> {
        let mount_storage = MountStorage::new(self.core.storage(), self.mount);
        let store = Transaction::new(&mount_storage);
        let required =
            identity::required_mfa(&store, identity, &method.accessor, &method.kind).await?;
        Ok(!required.is_empty())
    }
}
