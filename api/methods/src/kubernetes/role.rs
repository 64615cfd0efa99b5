//! Roles: which service accounts they are for, and what those get.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Change, Cx, Data, Failure, Feature, Kept, Name, Seconds, case::Case as _, duration,
    settings::normalize_policies, with_token_settings,
};

use super::selector::Selector;

with_token_settings! {
    /// Settings of a Kubernetes role.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Settings {
        /// Source of the entity alias name. `serviceaccount_name` uses `namespace/name`, so a service account recreated under the same name
        /// maps to the same entity.
        #[schemars(extend("enum" = ["serviceaccount_uid", "serviceaccount_name"], "default" = "serviceaccount_uid"))]
        pub(super) alias_name_source: String,
        /// Audience (`aud`) that the JWT must have. Empty accepts any audience.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub(super) audience: String,
        /// Older name of `token_bound_cidrs`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_cidrs: Option<Vec<String>>,
        /// Names of the service accounts that can log in. Supports `*` globs. Required.
        pub(super) bound_service_account_names: Vec<String>,
        /// Kubernetes label selector in JSON or YAML. Matching namespaces are allowed in addition to `bound_service_account_namespaces`.
        pub(super) bound_service_account_namespace_selector: String,
        /// Kubernetes namespaces whose service accounts can log in. Supports `*` globs. Required unless
        /// `bound_service_account_namespace_selector` is set.
        pub(super) bound_service_account_namespaces: Vec<String>,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// Older name of `token_num_uses`.
        #[serde(skip_serializing_if = "Option::is_none")]
        num_uses: Option<u64>,
        /// Older name of `token_period`.
        #[serde(skip_serializing_if = "Option::is_none")]
        period: Option<Seconds>,
        /// Older name of `token_policies`.
        #[serde(skip_serializing_if = "Option::is_none")]
        policies: Option<Vec<String>>,
        /// Older name of `token_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<Seconds>,
    }
}

/// A role as it is stored.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Role(Settings);

impl Kept for Role {
    const FOLDER: &str = "role";
}

impl Settings {
    /// Finds what cannot be, in Vault's words.
    fn check(&self) -> Result<(), Failure> {
        let (names, namespaces) = (
            &self.bound_service_account_names,
            &self.bound_service_account_namespaces,
        );
        let selector = &self.bound_service_account_namespace_selector;
        let is_mixed = |all: &Vec<String>| all.len() > 1 && all.iter().any(|one| one == "*");
        let why = if names.is_empty() {
            "\"bound_service_account_names\" can not be empty"
        } else if namespaces.is_empty() && selector.is_empty() {
            "\"bound_service_account_namespaces\" can not be empty if \"bound_service_account_namespace_selector\" is not set"
        } else if is_mixed(names) || is_mixed(namespaces) {
            "can not mix \"*\" with values"
        } else if !selector.is_empty() && Selector::parse(selector).is_none() {
            "invalid \"bound_service_account_namespace_selector\" configured: expected matchLabels or matchExpressions in JSON or YAML, and no other key"
        } else if !["serviceaccount_uid", "serviceaccount_name"]
            .contains(&self.alias_name_source.as_str())
        {
            "invalid alias_name_source, must be one of: serviceaccount_uid, serviceaccount_name"
        } else {
            return Ok(());
        };
        Err(Failure::bad(why))
    }
}

/// The role of this name, in whatever case it is written.
pub(super) async fn find(cx: Cx<'_>, name: &str) -> Result<Option<Settings>, Failure> {
    let role = cx.store.get::<Role>(&name.fold_case()).await?;
    Ok(role.map(|Role(settings)| settings))
}

pub(super) async fn exists(cx: Cx<'_>, Name { name }: Name) -> Result<bool, Failure> {
    Ok(find(cx, &name).await?.is_some())
}

pub(super) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Settings>, Failure> {
    let role = find(cx, &name).await?;
    role.map(Data).ok_or(Failure::NotFound)
}

pub(super) async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<Role>(&name.fold_case());
    Ok(())
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let old = find(cx, &change.name).await?;
    let mut role = change.onto(old)?;
    role.policies.iter_mut().for_each(normalize_policies);
    renamed!(change, role: policies token_policies, num_uses token_num_uses, ttl token_ttl, max_ttl token_max_ttl,
        period token_period, bound_cidrs token_bound_cidrs);
    // `null` must not map later logins to other entities.
    let is_null = cx.request.fields.get("alias_name_source") == Some(&serde_json::Value::Null);
    if role.alias_name_source.is_empty() && !is_null {
        "serviceaccount_uid".clone_into(&mut role.alias_name_source);
    }
    role.settle_at(cx.store.feature_level())?;
    if let Some(older) = &mut role.bound_cidrs {
        older.clone_from(&role.token_bound_cidrs);
    }
    let longest = cx.request.mount.max_lease_ttl;
    if role.token_period.0 > longest {
        let go = |seconds| duration::go(Duration::from_secs(seconds));
        return Err(Failure::BadRequest(format!(
            "the token period ({:?}) exceeds the mount's maximum TTL ({:?})",
            go(role.token_period.0),
            go(longest)
        )));
    }
    role.check()?;
    let selector = &role.bound_service_account_namespace_selector;
    Feature::VaultSettings.require_for(
        "bound_service_account_namespace_selector in YAML or with null",
        !selector.is_empty() && !Selector::is_strict_json(selector),
        cx.store.feature_level(),
    )?;
    let mut answer = Answer::default();
    if role.token_max_ttl.0 > longest {
        answer = answer
            .warn("token_max_ttl exceeds the mount's maximum TTL, which limits the tokens instead");
    }
    cx.store.put(&change.name.fold_case(), &Role(role))?;
    Ok(answer)
}
