//! Queries Azure Resource Manager (ARM) for the resource in which a principal runs.
//!
//! Invariant: a location or a scale set is taken only from the resource that the token names. One
//! user-assigned identity can belong to many resources, and a client could name any of them
//! (CVE-2025-3879).

use std::collections::BTreeMap;

use serde::Deserialize;
use strongroom_kit::Failure;
use url::Url;

use super::{
    AzureRole,
    client::AzureApiClient,
    login_request::AzureLoginRequest,
    resource_id::{AzureResourceId, USER_ASSIGNED_IDENTITIES, VIRTUAL_MACHINES},
    role::AzurePrincipal,
};
use crate::{
    check::require,
    cloud::{api::CloudJsonApi, satisfies_bound},
};

/// Values of `api-version`.
const COMPUTE_API_VERSION: &str = "2023-03-01";
const IDENTITY_API_VERSION: &str = "2023-01-31";
const PROVIDERS_API_VERSION: &str = "2021-04-01";
/// Maximum number of pages that are read when listing the identities of one resource group.
const MAX_PAGES: usize = 50;

#[derive(Default, Deserialize)]
#[serde(default)]
struct ArmResource {
    location: Option<String>,
    identity: Option<ArmIdentity>,
    properties: Option<ArmProperties>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ArmIdentity {
    principal_id: Option<String>,
    /// Keyed by resource ID.
    user_assigned_identities: Option<BTreeMap<String, ArmProperties>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ArmProperties {
    /// Set for a user-assigned identity.
    principal_id: Option<String>,
    /// Set for a virtual machine in a flexible scale set.
    virtual_machine_scale_set: Option<ArmResourceReference>,
}

#[derive(Deserialize)]
struct ArmResourceReference {
    id: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ArmResourcePage {
    value: Vec<ArmResource>,
    next_link: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ArmProvider {
    resource_types: Vec<ArmResourceType>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ArmResourceType {
    resource_type: String,
    api_versions: Vec<String>,
}

impl ArmResource {
    /// Whether this resource is the user-assigned identity with this principal ID.
    fn is_identity_of(&self, principal_id: &str) -> bool {
        let id = self
            .properties
            .as_ref()
            .and_then(|properties| properties.principal_id.as_deref());
        id.is_some_and(|id| id.eq_ignore_ascii_case(principal_id))
    }
}

/// Fills in the fields of `principal` that Resource Manager confirms, and returns the confirmed
/// resource ID. `token_resource_id` is the resource ID in the access token.
pub(super) async fn confirm_principal_resource<'a>(
    api: &CloudJsonApi<'_, AzureApiClient>,
    role: &AzureRole,
    request: &'a AzureLoginRequest,
    token_resource_id: &'a str,
    principal: &mut AzurePrincipal,
) -> Result<&'a str, Failure> {
    if let Some(id) = AzureResourceId::parse(token_resource_id)
        .filter(|id| !id.has_type(USER_ASSIGNED_IDENTITIES))
    {
        role.check_subscription_and_group(id.subscription, id.resource_group)?;
        let resource = fetch_resource_with_identity(api, &id, &principal.id).await?;
        let location = resource.location.filter(|location| !location.is_empty());
        if location.is_none() && id.is_compute() {
            return Err(api.unavailable("a virtual machine or scale set has no location"));
        }
        principal.location = location.unwrap_or_default();
        if id.has_type(VIRTUAL_MACHINES) {
            let scale_set = resource
                .properties
                .and_then(|value| value.virtual_machine_scale_set);
            let scale_set = scale_set
                .as_ref()
                .and_then(|value| AzureResourceId::parse(&value.id));
            principal.scale_set = scale_set.map(|id| id.name.to_owned()).unwrap_or_default();
        }
        return Ok(token_resource_id);
    }

    // The token names no resource, or only a user-assigned identity, so Resource Manager must
    // confirm the resource or resource group that the request names.
    require(
        role.bound_locations.is_empty() && role.bound_scale_sets.is_empty(),
        "bound_locations and bound_scale_sets require an access token that names its resource in \
         xms_az_rid or xms_mirid",
    )?;
    let (subscription, group) = if request.resource_id.is_empty() {
        (
            request.subscription_id.as_str(),
            find_identity_resource_group(api, role, request, &principal.id).await?,
        )
    } else {
        let id = AzureResourceId::parse(&request.resource_id);
        let id =
            id.ok_or_else(|| Failure::bad_request("resource_id is not an Azure resource ID"))?;
        role.check_subscription_and_group(id.subscription, id.resource_group)?;
        fetch_resource_with_identity(api, &id, &principal.id).await?;
        (id.subscription, id.resource_group)
    };

    subscription.clone_into(&mut principal.subscription);
    group.clone_into(&mut principal.resource_group);
    Ok(&request.resource_id)
}

/// Fetches the resource `id`, and fails unless `principal_id` is one of its managed identities.
async fn fetch_resource_with_identity(
    api: &CloudJsonApi<'_, AzureApiClient>,
    id: &AzureResourceId<'_>,
    principal_id: &str,
) -> Result<ArmResource, Failure> {
    let resource = fetch_resource(api, id).await?;
    let mut resource =
        resource.ok_or_else(|| Failure::bad_request("the resource does not exist"))?;

    let identity = resource.identity.take().unwrap_or_default();
    let assigned = identity.user_assigned_identities.unwrap_or_default();
    let assigned_principal_ids = assigned.values().map(|candidate| &candidate.principal_id);
    let is_assigned = assigned_principal_ids
        .chain([&identity.principal_id])
        .flatten()
        .any(|id| id.eq_ignore_ascii_case(principal_id));
    if is_assigned
        || (id.has_type(USER_ASSIGNED_IDENTITIES) && resource.is_identity_of(principal_id))
    {
        return Ok(resource);
    }

    // A flexible scale set lists its identities without their principal IDs.
    for (id, properties) in &assigned {
        if let (None, Some(id)) = (&properties.principal_id, AzureResourceId::parse(id))
            && fetch_resource(api, &id)
                .await?
                .is_some_and(|candidate| candidate.is_identity_of(principal_id))
        {
            return Ok(resource);
        }
    }
    Err(Failure::bad_request(
        "token object id does not match expected identities",
    ))
}

async fn fetch_resource(
    api: &CloudJsonApi<'_, AzureApiClient>,
    id: &AzureResourceId<'_>,
) -> Result<Option<ArmResource>, Failure> {
    let version = if id.is_compute() {
        COMPUTE_API_VERSION.to_owned()
    } else if id.has_type(USER_ASSIGNED_IDENTITIES) {
        IDENTITY_API_VERSION.to_owned()
    } else {
        newest_api_version(api, id).await?
    };
    api.fetch_json(
        &api.url(&id.path_segments(), &[("api-version", &version)])?,
        None,
    )
    .await
}

/// The newest API version for this type of resource. A preview version is used only if there is no
/// other.
async fn newest_api_version(
    api: &CloudJsonApi<'_, AzureApiClient>,
    id: &AzureResourceId<'_>,
) -> Result<String, Failure> {
    let path = ["subscriptions", id.subscription, "providers", id.namespace];
    let url = api.url(&path, &[("api-version", PROVIDERS_API_VERSION)])?;
    let provider: ArmProvider = api.fetch_json(&url, None).await?.unwrap_or_default();
    let full_type = id.full_type();
    let types = provider.resource_types.into_iter();
    let versions = types
        .filter(|resource_type| resource_type.resource_type.eq_ignore_ascii_case(&full_type))
        .flat_map(|resource_type| resource_type.api_versions);
    let newest = versions.max_by_key(|version| (!version.contains("preview"), version.clone()));
    newest.ok_or_else(|| Failure::bad_request("the type of the resource does not exist"))
}

/// Finds the resource group that holds `principal_id` as a user-assigned identity. Used for
/// workload identity federation, where there is no resource.
async fn find_identity_resource_group<'a>(
    api: &CloudJsonApi<'_, AzureApiClient>,
    role: &'a AzureRole,
    request: &'a AzureLoginRequest,
    principal_id: &str,
) -> Result<&'a str, Failure> {
    let subscription = &request.subscription_id;
    let claimed_group = &request.resource_group_name;
    require(
        !subscription.is_empty() && !claimed_group.is_empty(),
        "subscription_id and resource_group_name are required",
    )?;
    require(
        satisfies_bound(&role.bound_subscription_ids, subscription),
        "subscription not authorized",
    )?;

    // In Azure Kubernetes Service, clients send the resource group of their Kubernetes node, which
    // need not hold the identity. So the role's groups are searched, if it has any.
    let groups = match role.bound_resource_groups.as_slice() {
        [] => std::slice::from_ref(claimed_group),
        bound => bound,
    };
    for group in groups {
        let path = [
            "subscriptions",
            subscription,
            "resourceGroups",
            group,
            "providers",
            "Microsoft.ManagedIdentity",
            USER_ASSIGNED_IDENTITIES,
        ];
        let url = api.url(&path, &[("api-version", IDENTITY_API_VERSION)])?;
        if listing_contains_identity(api, url, principal_id).await? {
            return Ok(group);
        }
    }
    Err(Failure::bad_request(
        "token object id does not match expected identities",
    ))
}

async fn listing_contains_identity(
    api: &CloudJsonApi<'_, AzureApiClient>,
    mut url: Url,
    principal_id: &str,
) -> Result<bool, Failure> {
    for _ in 0..MAX_PAGES {
        let page: ArmResourcePage = api.fetch_json(&url, None).await?.unwrap_or_default();
        if page
            .value
            .iter()
            .any(|resource| resource.is_identity_of(principal_id))
        {
            return Ok(true);
        }

        let Some(next) = page.next_link.filter(|link| !link.is_empty()) else {
            return Ok(false);
        };
        // Use only the link's query, so that the access token is never sent to another host or
        // path.
        let next = Url::parse(&next).map_err(|_| api.unavailable("malformed nextLink"))?;
        url.set_query(next.query());
    }
    Err(api.unavailable("too many pages of identities"))
}
