//! Login enforcements, which select the logins that require MFA.
//!
//! A `VERSIONED` folder has a version that every change rewrites, so that its listing can be a
//! precondition of a commit.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, NamePath, StoredRecord, Transaction, random, table::is_generic_name,
};
use strongroom_responses::access::IdentityListResponse;

use super::records::MfaMethodRecord;
use crate::{
    ResolvedIdentity,
    records::{Entity, Group, find_by_id},
    responses::list_or_not_found,
};

/// The types of all auth methods that have a login endpoint. A test in `api/tests` compares this
/// list with the auth methods that can be enabled.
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

/// A login enforcement, stored under its name.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct LoginEnforcementRecord {
    pub(super) id: String,
    pub(crate) mfa_method_ids: Vec<String>,
    pub(super) auth_method_accessors: Vec<String>,
    pub(super) auth_method_types: Vec<String>,
    pub(super) identity_group_ids: Vec<String>,
    pub(super) identity_entity_ids: Vec<String>,
}

impl StoredRecord for LoginEnforcementRecord {
    const FOLDER: &str = "mfa-enforcement";
    const VERSIONED: bool = true;
}

impl LoginEnforcementRecord {
    /// Whether the enforcement applies to a login of `identity` through this mount.
    pub(crate) fn applies_to(
        &self,
        identity: &ResolvedIdentity,
        accessor: &str,
        auth_type: &str,
    ) -> bool {
        let contains = |list: &[String], value: &str| list.iter().any(|item| item == value);
        let mut groups = identity.groups.iter();
        contains(&self.auth_method_accessors, accessor)
            || contains(&self.auth_method_types, auth_type)
            || contains(&self.identity_entity_ids, &identity.entity.id)
            || groups.any(|group| contains(&self.identity_group_ids, &group.id))
    }
}

/// Loads all enforcements, with their names.
pub(crate) async fn load_enforcements(
    store: &Transaction<'_>,
) -> Result<Vec<(String, LoginEnforcementRecord)>, Failure> {
    let mut enforcements = Vec::new();
    for name in store.names::<LoginEnforcementRecord>("").await? {
        let enforcement = store.get::<LoginEnforcementRecord>(&name).await?;
        enforcements.extend(enforcement.map(|enforcement| (name, enforcement)));
    }
    Ok(enforcements)
}

/// The ID of an enforcement that uses the MFA method, if there is one.
pub(crate) async fn find_enforcement_using(
    store: &Transaction<'_>,
    method_id: &str,
) -> Result<Option<String>, Failure> {
    let mut enforcements = load_enforcements(store).await?.into_iter();
    let uses_method = |(_, enforcement): &(String, LoginEnforcementRecord)| {
        enforcement.mfa_method_ids.iter().any(|id| id == method_id)
    };
    Ok(enforcements
        .find(uses_method)
        .map(|(_, enforcement)| enforcement.id))
}

/// An MFA login enforcement.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LoginEnforcementResponse {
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

fn to_response(
    cx: Cx<'_>,
    name: &str,
    enforcement: LoginEnforcementRecord,
) -> LoginEnforcementResponse {
    LoginEnforcementResponse {
        auth_method_accessors: enforcement.auth_method_accessors,
        auth_method_types: enforcement.auth_method_types,
        id: enforcement.id,
        identity_entity_ids: enforcement.identity_entity_ids,
        identity_group_ids: enforcement.identity_group_ids,
        mfa_method_ids: enforcement.mfa_method_ids,
        name: name.to_owned(),
        namespace_id: cx.request.mounts.namespace_id().to_owned(),
        namespace_path: cx.request.mounts.namespace_path().to_owned(),
    }
}

pub(crate) async fn read_enforcement(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<LoginEnforcementResponse>, Failure> {
    let enforcement = cx.store.get_or_not_found(&name).await?;
    Ok(Data(to_response(cx, &name, enforcement)))
}

pub(crate) async fn list_enforcements(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<IdentityListResponse<LoginEnforcementResponse>>, Failure> {
    let enforcements = cx
        .store
        .records_page::<LoginEnforcementRecord>(&cx.page()?)
        .await?;
    let key_info: BTreeMap<_, _> = enforcements
        .into_iter()
        .map(|(name, enforcement)| (name.clone(), to_response(cx, &name, enforcement)))
        .collect();
    list_or_not_found(key_info.keys().cloned().collect(), key_info).map(Data)
}

/// Settings of an MFA login enforcement. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteLoginEnforcementRequest {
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

/// Creates or updates an enforcement.
pub(crate) async fn write_enforcement(
    cx: Cx<'_>,
    params: WriteLoginEnforcementRequest,
) -> Result<(), Failure> {
    let store = cx.store;
    let old = store.get::<LoginEnforcementRecord>(&params.name).await?;
    let old = old.unwrap_or_default();
    let new = LoginEnforcementRecord {
        id: match old.id.as_str() {
            "" => random::uuid()?,
            _ => old.id,
        },
        mfa_method_ids: params.mfa_method_ids.unwrap_or(old.mfa_method_ids),
        auth_method_accessors: params
            .auth_method_accessors
            .unwrap_or(old.auth_method_accessors),
        auth_method_types: params.auth_method_types.unwrap_or(old.auth_method_types),
        identity_group_ids: params.identity_group_ids.unwrap_or(old.identity_group_ids),
        identity_entity_ids: params
            .identity_entity_ids
            .unwrap_or(old.identity_entity_ids),
    };
    validate_enforcement(cx, &new).await?;
    store.put(&params.name, &new)
}

/// Rejects references to MFA methods, auth methods, groups and entities that do not exist, because
/// they would never be enforced.
async fn validate_enforcement(
    cx: Cx<'_>,
    enforcement: &LoginEnforcementRecord,
) -> Result<(), Failure> {
    let invalid = |reason| Err(Failure::bad_request(reason));
    if enforcement.mfa_method_ids.is_empty() {
        return invalid("missing method ids");
    }
    for id in &enforcement.mfa_method_ids {
        if !is_generic_name(id) || cx.store.get::<MfaMethodRecord>(id).await?.is_none() {
            return invalid("one of the provided method ids doesn't exist");
        }
    }

    let selectors = [
        &enforcement.auth_method_accessors,
        &enforcement.auth_method_types,
        &enforcement.identity_group_ids,
        &enforcement.identity_entity_ids,
    ];
    if selectors.iter().all(|list| list.is_empty()) {
        return invalid(
            "an enforcement needs auth_method_accessors, auth_method_types, identity_group_ids or \
             identity_entity_ids",
        );
    }

    let mounts = cx.request.mounts;
    let is_auth_mount = |accessor: &String| {
        let mount = mounts.by_accessor(accessor);
        mount.is_some_and(|(path, _)| path.starts_with("auth/"))
    };
    if !enforcement.auth_method_accessors.iter().all(is_auth_mount) {
        return invalid("one of the auth method accessors provided is invalid");
    }
    if enforcement
        .auth_method_types
        .iter()
        .any(|kind| !AUTH_METHOD_TYPES.contains(&kind.as_str()) && !mounts.has_auth_plugin(kind))
    {
        return invalid("one of the auth method types provided is invalid");
    }

    for id in &enforcement.identity_group_ids {
        if !is_generic_name(id) || find_by_id::<Group>(cx.store, id).await?.is_none() {
            return invalid("one of the provided group ids doesn't exist");
        }
    }
    for id in &enforcement.identity_entity_ids {
        if !is_generic_name(id) || find_by_id::<Entity>(cx.store, id).await?.is_none() {
            return invalid("one of the provided entity ids doesn't exist");
        }
    }
    Ok(())
}

pub(crate) async fn delete_enforcement(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    cx.store.remove::<LoginEnforcementRecord>(&name);
    Ok(())
}
