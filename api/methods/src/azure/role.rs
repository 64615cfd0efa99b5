//! Roles: which principals they are for, and what those get.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{
    Answer, Change, Cx, Failure, Kept, Seconds, TokenSettings, case::Case as _, with_token_settings,
};

use super::{
    Settings,
    resource_id::{IDENTITY, MACHINE, ResourceId, SCALE_SET},
    secret::StoredSecret,
};
use crate::{
    check::require,
    cloud::{self, Bounds, claim, within},
    named,
};

pub(super) const NO_LOCATIONS: &str = "bound_locations cannot be checked until the mount has client_secret or use_server_credentials, so this role rejects every login";

with_token_settings! {
    /// Settings of an Azure role. A login must satisfy every constraint that is set.
    #[derive(Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Role {
        /// IDs of groups, at least one of which the principal must belong to. Empty or `*` allows any principal.
        bound_group_ids: Vec<String>,
        /// Locations of the resources that can log in, such as `westeurope`. Requires credentials in the mount's configuration. Empty allows any.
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

impl Kept for Role {
    const FOLDER: &str = "role";
}

/// What a token and Resource Manager say of the token's owner; empty: not known.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Principal {
    pub(super) id: String,
    pub(super) groups: Vec<String>,
    pub(super) subscription: String,
    pub(super) resource_group: String,
    pub(super) machine: String,
    pub(super) scale_set: String,
    /// Known only after a lookup.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) location: String,
}

/// The resource that the token was issued to.
pub(super) fn resource_id(claims: &Value) -> &str {
    match claim(claims, "/xms_az_rid") {
        "" => claim(claims, "/xms_mirid"),
        resource => resource,
    }
}

impl Principal {
    /// A token of a flexible scale set names only the virtual machine, which Azure calls `SCALESET_` and eight hexadecimal digits.
    /// After a lookup, its name does not count.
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

    pub(super) fn of(claims: &Value) -> Self {
        let groups = claims
            .get("groups")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let mut principal = Self {
            id: claim(claims, "/oid").to_owned(),
            groups: groups
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            ..Self::default()
        };
        // Where a user-assigned identity is defined does not say where it is used.
        let Some(id) = ResourceId::parse(resource_id(claims)).filter(|id| !id.is(IDENTITY)) else {
            return principal;
        };
        if id.is(MACHINE) {
            principal.machine = id.name.to_owned();
        } else if id.is(SCALE_SET) {
            principal.scale_set = id.name.to_owned();
        }
        principal.subscription = id.subscription.to_owned();
        principal.resource_group = id.group.to_owned();
        principal
    }
}

fn is_open(bound: &[String]) -> bool {
    bound.is_empty() || bound == ["*"]
}

impl Role {
    /// Whether it restricts where a principal runs.
    pub(super) fn has_resource_bounds(&self) -> bool {
        let bounds = [
            &self.bound_locations,
            &self.bound_resource_groups,
            &self.bound_scale_sets,
            &self.bound_subscription_ids,
        ];
        bounds.iter().any(|bound| !bound.is_empty())
    }

    pub(super) fn admit_identity(&self, who: &Principal) -> Result<(), Failure> {
        let (ids, groups) = (&self.bound_service_principal_ids, &self.bound_group_ids);
        require(
            is_open(ids) || within(ids, &who.id),
            "service principal not authorized",
        )?;
        require(
            is_open(groups) || who.groups.iter().any(|group| within(groups, group)),
            "groups not authorized",
        )
    }

    pub(super) fn admit_place(
        &self,
        subscription: &str,
        resource_group: &str,
    ) -> Result<(), Failure> {
        require(
            within(&self.bound_subscription_ids, subscription),
            "subscription not authorized",
        )?;
        require(
            within(&self.bound_resource_groups, resource_group),
            "resource group not authorized",
        )
    }
}

impl Bounds for Role {
    type Client = Principal;

    fn admit(&self, who: &Principal) -> Result<(), Failure> {
        self.admit_identity(who)?;
        self.admit_place(&who.subscription, &who.resource_group)?;
        // Some resource providers return display names, such as `West Europe`.
        let compact = |location: &String| location.replace(' ', "");
        let locations = Vec::from_iter(self.bound_locations.iter().map(compact));
        require(
            within(&locations, &compact(&who.location)),
            "location not authorized",
        )?;
        require(
            within(&self.bound_scale_sets, who.scale_set_name()),
            "scale set not authorized",
        )
    }

    fn token(&self) -> TokenSettings {
        self.token_settings()
    }
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Role>) -> Result<Answer, Failure> {
    cloud::refuse_unknown_bounds(cx, &change)?;
    let mut role = change.onto(named::find(cx, &change.name).await?)?;
    cloud::older_names!(cx, change, role: max_ttl token_max_ttl, num_uses token_num_uses, period token_period, policies token_policies, ttl token_ttl);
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
        !bounds.iter().all(|bound| is_open(bound)),
        // hvac's tests match this text.
        "must have at least one bound constraint when creating/updating a role",
    )?;
    cx.store.put(&change.name.fold_case(), &role)?;
    let response = Answer::default();
    if role.bound_locations.is_empty() || cx.store.contains::<StoredSecret>("").await? {
        return Ok(response);
    }
    let settings: Settings = cx.store.get("").await?.unwrap_or_default();
    Ok(if settings.use_server_credentials {
        response
    } else {
        response.warn(NO_LOCATIONS)
    })
}
