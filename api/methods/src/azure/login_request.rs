//! The request fields of an Azure login.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::Secret;

/// Credentials for an Azure login. The role's constraints are checked against the access token, and
/// against Azure Resource Manager if the mount has credentials. A request field that neither source
/// confirms is ignored with a warning.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AzureLoginRequest {
    /// Name of the role to log in with.
    pub(super) role: String,
    /// An access token issued by Entra ID.
    pub(super) jwt: Secret,
    /// Resource group of the client. Required if the role has resource constraints and neither the
    /// access token nor `resource_id` names a resource.
    pub(super) resource_group_name: String,
    /// Resource ID of the client. If the access token names no resource, the token's principal must
    /// be a managed identity of this resource.
    pub(super) resource_id: String,
    /// Subscription ID of the client. Required if the role has resource constraints and neither the
    /// access token nor `resource_id` names a resource.
    pub(super) subscription_id: String,
    /// Name of the client's virtual machine. Ignored if `vmss_name` is set or the access token does
    /// not confirm it.
    pub(super) vm_name: String,
    /// Name of the client's virtual machine scale set. Ignored with a warning unless the access
    /// token confirms it.
    pub(super) vmss_name: String,
}
