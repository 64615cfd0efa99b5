//! Kubernetes roles: which service accounts can log in, and the settings of their tokens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_external::kubernetes::LabelSelector;
use strongroom_kit::{
    Cx, Data, Failure, Feature, NamePath, PartialUpdate, Response, Seconds, StoredRecord,
    case::Case as _, settings::normalize_policies, with_token_settings,
};

use crate::check;

with_token_settings! {
    /// Settings of a Kubernetes role.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct KubernetesAuthRole {
        /// Source of the entity alias name. `serviceaccount_name` uses `namespace/name`, so a
        /// service account recreated under the same name maps to the same entity.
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
        /// Kubernetes label selector in JSON or YAML. Matching namespaces are allowed in addition
        /// to `bound_service_account_namespaces`.
        pub(super) bound_service_account_namespace_selector: String,
        /// Kubernetes namespaces whose service accounts can log in. Supports `*` globs. Required
        /// unless `bound_service_account_namespace_selector` is set.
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
pub(crate) struct KubernetesAuthRoleRecord(KubernetesAuthRole);

impl StoredRecord for KubernetesAuthRoleRecord {
    const FOLDER: &str = "role";
}

impl KubernetesAuthRole {
    /// Rejects invalid settings, with Vault's error messages.
    fn validate(&self) -> Result<(), Failure> {
        let names = &self.bound_service_account_names;
        let namespaces = &self.bound_service_account_namespaces;
        let selector = &self.bound_service_account_namespace_selector;
        let mixes_wildcard = |patterns: &Vec<String>| {
            patterns.len() > 1 && patterns.iter().any(|pattern| pattern == "*")
        };

        let reason = if names.is_empty() {
            "\"bound_service_account_names\" can not be empty"
        } else if namespaces.is_empty() && selector.is_empty() {
            "\"bound_service_account_namespaces\" can not be empty if \
             \"bound_service_account_namespace_selector\" is not set"
        } else if mixes_wildcard(names) || mixes_wildcard(namespaces) {
            "can not mix \"*\" with values"
        } else if !selector.is_empty() && LabelSelector::parse(selector).is_none() {
            "invalid \"bound_service_account_namespace_selector\" configured: expected matchLabels \
             or matchExpressions in JSON or YAML, and no other key"
        } else if !["serviceaccount_uid", "serviceaccount_name"]
            .contains(&self.alias_name_source.as_str())
        {
            "invalid alias_name_source, must be one of: serviceaccount_uid, serviceaccount_name"
        } else {
            return Ok(());
        };
        Err(Failure::bad_request(reason))
    }
}

/// Finds a role by name, ignoring case.
pub(super) async fn find_role(
    cx: Cx<'_>,
    name: &str,
) -> Result<Option<KubernetesAuthRole>, Failure> {
    let role = cx
        .store
        .get::<KubernetesAuthRoleRecord>(&name.fold_case())
        .await?;
    Ok(role.map(|KubernetesAuthRoleRecord(settings)| settings))
}

pub(super) async fn read_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<KubernetesAuthRole>, Failure> {
    let role = find_role(cx, &name).await?;
    role.map(Data).ok_or(Failure::NotFound)
}

pub(super) async fn write_role(
    cx: Cx<'_>,
    change: PartialUpdate<KubernetesAuthRole>,
) -> Result<Response, Failure> {
    let old = find_role(cx, &change.name).await?;
    let mut role = change.apply_to(old)?;
    role.policies.iter_mut().for_each(normalize_policies);
    sync_deprecated_fields!(change, role:
        policies => token_policies, num_uses => token_num_uses, ttl => token_ttl,
        max_ttl => token_max_ttl, period => token_period, bound_cidrs => token_bound_cidrs);
    // `null` must not select the default, which could map later logins to other entities.
    let is_null = cx.request.fields.get("alias_name_source") == Some(&serde_json::Value::Null);
    if role.alias_name_source.is_empty() && !is_null {
        "serviceaccount_uid".clone_into(&mut role.alias_name_source);
    }
    // Normalize and validate the token settings.
    role.settle_at(cx.store.feature_level())?;
    if let Some(legacy_cidrs) = &mut role.bound_cidrs {
        legacy_cidrs.clone_from(&role.token_bound_cidrs);
    }

    check::require_period_within_mount(cx, role.token_period)?;
    role.validate()?;
    let selector = &role.bound_service_account_namespace_selector;
    Feature::LenientSyntax.require_for(
        "bound_service_account_namespace_selector",
        LabelSelector::parse(selector).is_some_and(|selector| selector.is_lenient),
        cx.store.feature_level(),
    )?;
    Feature::VaultSettings.require_for(
        "bound_service_account_namespace_selector in YAML or with null",
        !selector.is_empty() && !LabelSelector::is_parsable_at_level_1(selector),
        cx.store.feature_level(),
    )?;

    let response = check::role_written(cx, role.token_max_ttl);
    cx.store
        .put(&change.name.fold_case(), &KubernetesAuthRoleRecord(role))?;
    Ok(response)
}
