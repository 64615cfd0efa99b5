//! Asks Azure Resource Manager where a principal runs.
//!
//! Invariant: a location or a scale set is taken only from the resource that the token names. One user-assigned identity can belong to
//! many resources, and a client could name any of them (CVE-2025-3879).

use std::collections::BTreeMap;

use serde::Deserialize;
use strongroom_kit::Failure;
use url::Url;

use super::{
    Role,
    client::Service,
    login_request::LoginRequest,
    resource_id::{IDENTITY, MACHINE, ResourceId},
    role::Principal,
};
use crate::{
    check::require,
    cloud::{api::Api, within},
};

/// Values of `api-version`.
const COMPUTE_API: &str = "2023-03-01";
const IDENTITY_API: &str = "2023-01-31";
const PROVIDERS_API: &str = "2021-04-01";
/// Of the identities in one resource group.
const MAX_PAGES: usize = 50;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Resource {
    location: Option<String>,
    identity: Option<Identity>,
    properties: Option<Properties>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Identity {
    principal_id: Option<String>,
    /// By resource ID.
    user_assigned_identities: Option<BTreeMap<String, Properties>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Properties {
    /// Of a user-assigned identity.
    principal_id: Option<String>,
    /// Of a virtual machine in a flexible scale set.
    virtual_machine_scale_set: Option<Reference>,
}

#[derive(Deserialize)]
struct Reference {
    id: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Page {
    value: Vec<Resource>,
    next_link: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Provider {
    resource_types: Vec<ResourceType>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResourceType {
    resource_type: String,
    api_versions: Vec<String>,
}

impl Resource {
    /// Whether this is the user-assigned identity of `principal`.
    fn is_identity_of(&self, principal: &str) -> bool {
        let id = self
            .properties
            .as_ref()
            .and_then(|it| it.principal_id.as_deref());
        id.is_some_and(|id| id.eq_ignore_ascii_case(principal))
    }
}

/// Adds to `who` what Resource Manager confirms. `signed` is the resource ID in the token. Returns the resource ID that was confirmed.
pub(super) async fn locate<'a>(
    api: &Api<'_, Service>,
    role: &Role,
    request: &'a LoginRequest,
    signed: &'a str,
    who: &mut Principal,
) -> Result<&'a str, Failure> {
    if let Some(id) = ResourceId::parse(signed).filter(|id| !id.is(IDENTITY)) {
        role.admit_place(id.subscription, id.group)?;
        let resource = resource_of(api, &id, &who.id).await?;
        let location = resource.location.filter(|location| !location.is_empty());
        if location.is_none() && id.is_compute() {
            return Err(api.unavailable("a virtual machine or scale set has no location"));
        }
        who.location = location.unwrap_or_default();
        if id.is(MACHINE) {
            let scale_set = resource
                .properties
                .and_then(|it| it.virtual_machine_scale_set);
            let scale_set = scale_set.as_ref().and_then(|it| ResourceId::parse(&it.id));
            who.scale_set = scale_set.map(|id| id.name.to_owned()).unwrap_or_default();
        }
        return Ok(signed);
    }
    require(
        role.bound_locations.is_empty() && role.bound_scale_sets.is_empty(),
        "bound_locations and bound_scale_sets require an access token that names its resource in xms_az_rid or xms_mirid",
    )?;
    let (subscription, group) = if request.resource_id.is_empty() {
        (
            request.subscription_id.as_str(),
            group_of_identity(api, role, request, &who.id).await?,
        )
    } else {
        let id = ResourceId::parse(&request.resource_id);
        let id = id.ok_or_else(|| Failure::bad("resource_id is not an Azure resource ID"))?;
        role.admit_place(id.subscription, id.group)?;
        resource_of(api, &id, &who.id).await?;
        (id.subscription, id.group)
    };
    subscription.clone_into(&mut who.subscription);
    group.clone_into(&mut who.resource_group);
    Ok(&request.resource_id)
}

/// The resource `id`, if `principal` is one of its managed identities.
async fn resource_of(
    api: &Api<'_, Service>,
    id: &ResourceId<'_>,
    principal: &str,
) -> Result<Resource, Failure> {
    let resource = get(api, id).await?;
    let mut resource = resource.ok_or_else(|| Failure::bad("the resource does not exist"))?;
    let identity = resource.identity.take().unwrap_or_default();
    let assigned = identity.user_assigned_identities.unwrap_or_default();
    let known = assigned.values().map(|it| &it.principal_id);
    let is_known = known
        .chain([&identity.principal_id])
        .flatten()
        .any(|id| id.eq_ignore_ascii_case(principal));
    if is_known || (id.is(IDENTITY) && resource.is_identity_of(principal)) {
        return Ok(resource);
    }
    // A flexible scale set lists its identities without their principal IDs.
    for (id, properties) in &assigned {
        if let (None, Some(id)) = (&properties.principal_id, ResourceId::parse(id))
            && get(api, &id)
                .await?
                .is_some_and(|it| it.is_identity_of(principal))
        {
            return Ok(resource);
        }
    }
    Err(Failure::bad(
        "token object id does not match expected identities",
    ))
}

async fn get(api: &Api<'_, Service>, id: &ResourceId<'_>) -> Result<Option<Resource>, Failure> {
    let version = if id.is_compute() {
        COMPUTE_API.to_owned()
    } else if id.is(IDENTITY) {
        IDENTITY_API.to_owned()
    } else {
        api_version(api, id).await?
    };
    api.find(&api.url(&id.path(), &[("api-version", &version)])?, None)
        .await
}

/// The newest version of the API for this type of resource. A preview counts only if there is no other.
async fn api_version(api: &Api<'_, Service>, id: &ResourceId<'_>) -> Result<String, Failure> {
    let path = ["subscriptions", id.subscription, "providers", id.namespace];
    let url = api.url(&path, &[("api-version", PROVIDERS_API)])?;
    let provider: Provider = api.find(&url, None).await?.unwrap_or_default();
    let wanted = id.full_type();
    let types = provider.resource_types.into_iter();
    let versions = types
        .filter(|it| it.resource_type.eq_ignore_ascii_case(&wanted))
        .flat_map(|it| it.api_versions);
    let newest = versions.max_by_key(|version| (!version.contains("preview"), version.clone()));
    newest.ok_or_else(|| Failure::bad("the type of the resource does not exist"))
}

/// The resource group that holds `principal` as a user-assigned identity. For workload identity federation, where there is no resource.
async fn group_of_identity<'a>(
    api: &Api<'_, Service>,
    role: &'a Role,
    request: &'a LoginRequest,
    principal: &str,
) -> Result<&'a str, Failure> {
    let (subscription, sent) = (&request.subscription_id, &request.resource_group_name);
    require(
        !subscription.is_empty() && !sent.is_empty(),
        "subscription_id and resource_group_name are required",
    )?;
    require(
        within(&role.bound_subscription_ids, subscription),
        "subscription not authorized",
    )?;
    // In AKS, clients send the resource group of their node.
    let groups = match role.bound_resource_groups.as_slice() {
        [] => std::slice::from_ref(sent),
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
            IDENTITY,
        ];
        let url = api.url(&path, &[("api-version", IDENTITY_API)])?;
        if lists_identity(api, url, principal).await? {
            return Ok(group);
        }
    }
    Err(Failure::bad(
        "token object id does not match expected identities",
    ))
}

async fn lists_identity(
    api: &Api<'_, Service>,
    mut url: Url,
    principal: &str,
) -> Result<bool, Failure> {
    for _ in 0..MAX_PAGES {
        let page: Page = api.find(&url, None).await?.unwrap_or_default();
        if page.value.iter().any(|it| it.is_identity_of(principal)) {
            return Ok(true);
        }
        let Some(next) = page.next_link.filter(|link| !link.is_empty()) else {
            return Ok(false);
        };
        // Only its query, so that the token goes nowhere else.
        let next = Url::parse(&next).map_err(|_| api.unavailable("malformed nextLink"))?;
        url.set_query(next.query());
    }
    Err(api.unavailable("too many pages of identities"))
}
