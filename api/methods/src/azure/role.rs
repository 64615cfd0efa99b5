//! Azure roles: which principals can log in, and the settings of their tokens. A *bound* is one of
//! a role's `bound_*` constraints.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{
    Cx, Failure, PartialUpdate, Response, Seconds, StoredRecord, TokenSettings, case::Case as _,
    with_token_settings,
};
use strongroom_responses::phrases::REJECTS_EVERY_LOGIN;

use super::{
    AzureConfig,
    resource_id::{
        AzureResourceId, USER_ASSIGNED_IDENTITIES, VIRTUAL_MACHINE_SCALE_SETS, VIRTUAL_MACHINES,
    },
    secret::AzureClientSecret,
};
use crate::{
    case_insensitive,
    check::require,
    cloud::{self, CloudRole, satisfies_bound, string_claim},
};

const SCALE_SETS_UNVERIFIED_MESSAGE: &str = "until the mount has client_secret or \
    use_server_credentials, bound_scale_sets also admits any virtual machine that is named like a \
    member of the scale set; set bound_subscription_ids and bound_resource_groups too";

with_token_settings! {
    /// Settings of an Azure role. A login must satisfy every constraint that is set.
    #[derive(Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct AzureRole {
        /// IDs of groups, at least one of which the principal must belong to. Empty or `*` allows
        /// any principal.
        bound_group_ids: Vec<String>,
        /// Locations of the resources that can log in, such as `westeurope`. Requires credentials
        /// in the mount's configuration. Empty allows any.
        pub(super) bound_locations: Vec<String>,
        /// Resource groups that can log in. Empty allows any.
        pub(super) bound_resource_groups: Vec<String>,
        /// Virtual machine scale sets that can log in. Empty allows any.
        pub(super) bound_scale_sets: Vec<String>,
        /// Object IDs of the service principals that can log in. Empty or `*` allows any.
        bound_service_principal_ids: Vec<String>,
        /// Subscription IDs that can log in. Empty allows any.
        pub(super) bound_subscription_ids: Vec<String>,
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

impl StoredRecord for AzureRole {
    const FOLDER: &str = "role";
}

/// The owner of an access token, as the token and Resource Manager describe it. Unknown fields are
/// empty.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct AzurePrincipal {
    /// The object ID (`oid`).
    pub(super) id: String,
    pub(super) groups: Vec<String>,
    pub(super) subscription: String,
    pub(super) resource_group: String,
    /// The name of the virtual machine.
    pub(super) machine: String,
    pub(super) scale_set: String,
    /// Known only after a lookup at Resource Manager.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) location: String,
}

/// The resource that the token was issued to.
pub(super) fn resource_id_claim(claims: &Value) -> &str {
    match string_claim(claims, "/xms_az_rid") {
        "" => string_claim(claims, "/xms_mirid"),
        resource => resource,
    }
}

impl AzurePrincipal {
    /// The name of the principal's scale set.
    ///
    /// A token from a flexible scale set names only the virtual machine, which Azure calls
    /// `SCALESET_` plus eight hexadecimal digits. After a lookup at Resource Manager, which sets
    /// `location`, only the scale set that the lookup or the token names counts.
    pub(super) fn scale_set_name(&self) -> &str {
        match self.machine.rsplit_once('_') {
            Some((name, id))
                if self.location.is_empty()
                    && id.len() == 8
                    && id.bytes().all(|byte| byte.is_ascii_hexdigit()) =>
            {
                name
            }
            _ => &self.scale_set,
        }
    }

    pub(super) fn from_claims(claims: &Value) -> Self {
        let groups = claims
            .get("groups")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let mut principal = Self {
            id: string_claim(claims, "/oid").to_owned(),
            groups: groups
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            ..Self::default()
        };

        // The resource ID of a user-assigned identity does not say where the client runs.
        let Some(id) = AzureResourceId::parse(resource_id_claim(claims))
            .filter(|id| !id.has_type(USER_ASSIGNED_IDENTITIES))
        else {
            return principal;
        };
        if id.has_type(VIRTUAL_MACHINES) {
            principal.machine = id.name.to_owned();
        } else if id.has_type(VIRTUAL_MACHINE_SCALE_SETS) {
            principal.scale_set = id.name.to_owned();
        }
        principal.subscription = id.subscription.to_owned();
        principal.resource_group = id.resource_group.to_owned();
        principal
    }
}

fn is_unrestricted(bound: &[String]) -> bool {
    bound.is_empty() || bound == ["*"]
}

pub(super) fn locations_unverifiable_message() -> String {
    format!(
        "bound_locations cannot be checked until the mount has client_secret or \
         use_server_credentials, so this role {REJECTS_EVERY_LOGIN}"
    )
}

impl AzureRole {
    /// The warning for this role on a mount that cannot query Resource Manager.
    fn warning_without_credentials(&self) -> Option<String> {
        if !self.bound_locations.is_empty() {
            return Some(locations_unverifiable_message());
        }
        let is_confined =
            !self.bound_subscription_ids.is_empty() && !self.bound_resource_groups.is_empty();
        (!self.bound_scale_sets.is_empty() && !is_confined)
            .then(|| SCALE_SETS_UNVERIFIED_MESSAGE.to_owned())
    }

    /// Whether the role restricts where a principal runs.
    pub(super) fn has_resource_bounds(&self) -> bool {
        let bounds = [
            &self.bound_locations,
            &self.bound_resource_groups,
            &self.bound_scale_sets,
            &self.bound_subscription_ids,
        ];
        bounds.iter().any(|bound| !bound.is_empty())
    }

    pub(super) fn check_identity_bounds(&self, principal: &AzurePrincipal) -> Result<(), Failure> {
        let ids = &self.bound_service_principal_ids;
        let groups = &self.bound_group_ids;
        require(
            is_unrestricted(ids) || satisfies_bound(ids, &principal.id),
            "service principal not authorized",
        )?;
        require(
            is_unrestricted(groups)
                || principal
                    .groups
                    .iter()
                    .any(|group| satisfies_bound(groups, group)),
            "groups not authorized",
        )
    }

    pub(super) fn check_subscription_and_group(
        &self,
        subscription: &str,
        resource_group: &str,
    ) -> Result<(), Failure> {
        require(
            satisfies_bound(&self.bound_subscription_ids, subscription),
            "subscription not authorized",
        )?;
        require(
            satisfies_bound(&self.bound_resource_groups, resource_group),
            "resource group not authorized",
        )
    }
}

impl CloudRole for AzureRole {
    type Client = AzurePrincipal;

    fn check_bounds(&self, principal: &AzurePrincipal) -> Result<(), Failure> {
        self.check_identity_bounds(principal)?;
        self.check_subscription_and_group(&principal.subscription, &principal.resource_group)?;
        // Some resource providers return display names, such as `West Europe`.
        let without_spaces = |location: &String| location.replace(' ', "");
        let locations = Vec::from_iter(self.bound_locations.iter().map(without_spaces));
        require(
            satisfies_bound(&locations, &without_spaces(&principal.location)),
            "location not authorized",
        )?;
        require(
            satisfies_bound(&self.bound_scale_sets, principal.scale_set_name()),
            "scale set not authorized",
        )
    }

    fn grant_token_settings(&self) -> TokenSettings {
        self.token_settings()
    }
}

pub(super) async fn write_role(
    cx: Cx<'_>,
    change: PartialUpdate<AzureRole>,
) -> Result<Response, Failure> {
    cloud::reject_unknown_bounds(cx, &change)?;
    let mut role = change.apply_to(case_insensitive::find(cx, &change.name).await?)?;
    cloud::sync_deprecated_fields_at_feature_level!(cx, change, role:
        max_ttl => token_max_ttl, num_uses => token_num_uses, period => token_period,
        policies => token_policies, ttl => token_ttl);
    // Normalize and validate the token settings.
    role.settle_at(cx.store.feature_level())?;

    let bounds = [
        &role.bound_group_ids,
        &role.bound_locations,
        &role.bound_resource_groups,
        &role.bound_scale_sets,
        &role.bound_service_principal_ids,
        &role.bound_subscription_ids,
    ];
    require(
        !bounds.iter().all(|bound| is_unrestricted(bound)),
        // hvac's tests match this text.
        "must have at least one bound constraint when creating/updating a role",
    )?;

    cx.store.put(&change.name.fold_case(), &role)?;

    let Some(warning) = role.warning_without_credentials() else {
        return Ok(Response::default());
    };
    let config: AzureConfig = cx.store.get("").await?.unwrap_or_default();
    if config.use_server_credentials || cx.store.contains::<AzureClientSecret>("").await? {
        return Ok(Response::default());
    }
    Ok(Response::default().with_warning(warning))
}
