//! Imports AWS auth roles from another server.

use serde_json::{Map, Value};
use strongroom_kit::{Cx, Failure, RequestFields, Secret};

use super::{
    ec2::role_tag,
    role::{AwsAuthRole, write_role},
};

/// The properties of an imported role that a write request cannot set.
pub struct ImportedRole {
    /// The role's ID, which entity aliases may have as their name.
    pub role_id: String,
    /// The AWS unique IDs of its bound IAM principals; `None` if it matches them by ARN instead.
    pub principal_ids: Option<Vec<String>>,
    /// The HMAC key that signed its existing role tags.
    pub tag_key: Secret,
}

/// Creates a role without resolving its principals' unique IDs at AWS.
pub async fn import_role(
    cx: Cx<'_>,
    name: &str,
    fields: &RequestFields,
    imported: ImportedRole,
) -> Result<(), Failure> {
    crate::import::normalize_name(&imported.role_id)
        .map_err(|_| Failure::bad_request("invalid role_id"))?;
    let mut fields_without_resolution = Map::<String, Value>::clone(fields);
    fields_without_resolution.insert("resolve_aws_unique_ids".to_owned(), false.into());
    let request = crate::import::parse_change::<AwsAuthRole>(
        name,
        &RequestFields::from(fields_without_resolution),
    )?;
    let name = request.name.clone();
    Box::pin(write_role(cx, request)).await?;
    let mut role: AwsAuthRole = cx.store.get_or_not_found(&name).await?;
    role.role_id = imported.role_id;
    role.resolve_aws_unique_ids = Some(imported.principal_ids.is_some());
    role.bound_iam_principal_id = imported.principal_ids.unwrap_or_default();
    if !role.role_tag.is_empty() {
        role_tag::import_tag_key(cx, &role, imported.tag_key)?;
    }
    cx.store.put(&name, &role)
}
