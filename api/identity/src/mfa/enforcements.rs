//! Which logins need a second factor.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Kept, Name, Transaction, made, table::is_name};

use super::records::Method;
use crate::{
    Standing,
    records::{Entity, Group, by_id},
    views::Listed,
};

/// The auth methods that have logins. A test of the API compares this with the methods that can be enabled.
const AUTH_METHOD_TYPES: [&str; 11] = [
    "approle",
    "aws",
    "azure",
    "cert",
    "gcp",
    "github",
    "jwt",
    "kubernetes",
    "ldap",
    "oidc",
    "userpass",
];

/// An enforcement. By its name.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Enforcement {
    pub(super) id: String,
    pub(crate) mfa_method_ids: Vec<String>,
    pub(super) auth_method_accessors: Vec<String>,
    pub(super) auth_method_types: Vec<String>,
    pub(super) identity_group_ids: Vec<String>,
    pub(super) identity_entity_ids: Vec<String>,
}

impl Kept for Enforcement {
    const FOLDER: &str = "mfa-enforcement";
    const VERSIONED: bool = true;
}

impl Enforcement {
    /// Whether a login of `who` through this mount needs it.
    pub(crate) fn is_for(&self, who: &Standing, accessor: &str, kind: &str) -> bool {
        let holds = |list: &[String], wanted: &str| list.iter().any(|its| its == wanted);
        let mut groups = who.groups.iter();
        holds(&self.auth_method_accessors, accessor)
            || holds(&self.auth_method_types, kind)
            || holds(&self.identity_entity_ids, &who.entity.id)
            || groups.any(|group| holds(&self.identity_group_ids, &group.id))
    }
}

/// All there are, by name.
pub(crate) async fn all(store: &Transaction<'_>) -> Result<Vec<(String, Enforcement)>, Failure> {
    let mut enforcements = Vec::new();
    for name in store.names::<Enforcement>("").await? {
        let found = store.get::<Enforcement>(&name).await?;
        enforcements.extend(found.map(|found| (name, found)));
    }
    Ok(enforcements)
}

/// Id of an enforcement that needs a method.
pub(crate) async fn user_of(
    store: &Transaction<'_>,
    method_id: &str,
) -> Result<Option<String>, Failure> {
    let mut enforcements = all(store).await?.into_iter();
    let uses =
        |(_, its): &(String, Enforcement)| its.mfa_method_ids.iter().any(|id| id == method_id);
    Ok(enforcements.find(uses).map(|(_, its)| its.id))
}

/// An MFA login enforcement.
#[derive(Serialize, JsonSchema)]
pub(crate) struct View {
    /// Accessors of the auth mounts whose logins require MFA.
    auth_method_accessors: Vec<String>,
    /// Types of auth methods, such as `userpass` or `ldap`, whose logins require MFA.
    auth_method_types: Vec<String>,
    /// ID of the login enforcement.
    id: String,
    /// IDs of the entities whose logins require MFA.
    identity_entity_ids: Vec<String>,
    /// IDs of the groups whose members require MFA to log in.
    identity_group_ids: Vec<String>,
    /// IDs of the MFA methods that satisfy the enforcement. Any one of them is sufficient.
    mfa_method_ids: Vec<String>,
    /// Name of the login enforcement.
    name: String,
    /// ID of the namespace.
    namespace_id: String,
    /// Path of the namespace.
    namespace_path: String,
}

fn view(cx: Cx<'_>, name: &str, its: Enforcement) -> View {
    View {
        auth_method_accessors: its.auth_method_accessors,
        auth_method_types: its.auth_method_types,
        id: its.id,
        identity_entity_ids: its.identity_entity_ids,
        identity_group_ids: its.identity_group_ids,
        mfa_method_ids: its.mfa_method_ids,
        name: name.to_owned(),
        namespace_id: cx.request.mounts.namespace_id().to_owned(),
        namespace_path: cx.request.mounts.namespace_path().to_owned(),
    }
}

/// Shows one.
pub(crate) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<View>, Failure> {
    let found = cx.store.need(&name).await?;
    Ok(Data(view(cx, &name, found)))
}

/// Lists.
pub(crate) async fn names(cx: Cx<'_>, (): ()) -> Result<Data<Listed<View>>, Failure> {
    let enforcements = cx.store.records_page::<Enforcement>(&cx.page()?).await?;
    let views: BTreeMap<_, _> = enforcements
        .into_iter()
        .map(|(name, its)| (name.clone(), view(cx, &name, its)))
        .collect();
    Listed::new(views.keys().cloned().collect(), views).map(Data)
}

/// Settings of an MFA login enforcement. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// Name of the login enforcement.
    name: String,
    /// IDs of the MFA methods that satisfy the enforcement. Any one of them is sufficient.
    mfa_method_ids: Option<Vec<String>>,
    /// Accessors of the auth mounts whose logins require MFA.
    auth_method_accessors: Option<Vec<String>>,
    /// Types of auth methods, such as `userpass` or `ldap`, whose logins require MFA.
    auth_method_types: Option<Vec<String>>,
    /// IDs of the groups whose members require MFA to log in.
    identity_group_ids: Option<Vec<String>>,
    /// IDs of the entities whose logins require MFA.
    identity_entity_ids: Option<Vec<String>>,
}

/// Makes or changes one.
pub(crate) async fn change(cx: Cx<'_>, ask: Wanted) -> Result<(), Failure> {
    let store = cx.store;
    let old = store.get::<Enforcement>(&ask.name).await?;
    let old = old.unwrap_or_default();
    let new = Enforcement {
        id: match old.id.as_str() {
            "" => made::uuid()?,
            _ => old.id,
        },
        mfa_method_ids: ask.mfa_method_ids.unwrap_or(old.mfa_method_ids),
        auth_method_accessors: ask
            .auth_method_accessors
            .unwrap_or(old.auth_method_accessors),
        auth_method_types: ask.auth_method_types.unwrap_or(old.auth_method_types),
        identity_group_ids: ask.identity_group_ids.unwrap_or(old.identity_group_ids),
        identity_entity_ids: ask.identity_entity_ids.unwrap_or(old.identity_entity_ids),
    };
    check(cx, &new).await?;
    store.put(&ask.name, &new)
}

/// What does not exist would never be enforced.
async fn check(cx: Cx<'_>, new: &Enforcement) -> Result<(), Failure> {
    let refused = |why| Err(Failure::bad(why));
    if new.mfa_method_ids.is_empty() {
        return refused("missing method ids");
    }
    for id in &new.mfa_method_ids {
        if !is_name(id) || cx.store.get::<Method>(id).await?.is_none() {
            return refused("one of the provided method ids doesn't exist");
        }
    }
    let lists = [
        &new.auth_method_accessors,
        &new.auth_method_types,
        &new.identity_group_ids,
        &new.identity_entity_ids,
    ];
    if lists.iter().all(|list| list.is_empty()) {
        return refused(
            "an enforcement needs auth_method_accessors, auth_method_types, identity_group_ids or identity_entity_ids",
        );
    }
    let mounts = cx.request.mounts;
    let is_method = |accessor: &String| {
        let mount = mounts.by_accessor(accessor);
        mount.is_some_and(|(path, _)| path.starts_with("auth/"))
    };
    if !new.auth_method_accessors.iter().all(is_method) {
        return refused("one of the auth method accessors provided is invalid");
    }
    if new
        .auth_method_types
        .iter()
        .any(|kind| !AUTH_METHOD_TYPES.contains(&kind.as_str()))
    {
        return refused("one of the auth method types provided is invalid");
    }
    for id in &new.identity_group_ids {
        if !is_name(id) || by_id::<Group>(cx.store, id).await?.is_none() {
            return refused("one of the provided group ids doesn't exist");
        }
    }
    for id in &new.identity_entity_ids {
        if !is_name(id) || by_id::<Entity>(cx.store, id).await?.is_none() {
            return refused("one of the provided entity ids doesn't exist");
        }
    }
    Ok(())
}

/// Removes one.
pub(crate) async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<Enforcement>(&name);
    Ok(())
}
