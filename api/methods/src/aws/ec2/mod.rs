//! EC2 instances: logins with an instance identity document, and a role's bounds (`bound_*`
//! constraints) on instances.
//!
//! Invariants
//! - A document is accepted only if a built-in or configured certificate verifies it, never one
//!   embedded in the message (`document.rs`).
//! - A login or renewal is accepted only while EC2 reports the instance as running, in the account
//!   that it claims (`instance.rs`).
//! - Any process on an instance can read its document, so later logins must repeat the nonce of the
//!   instance's first login (`access_list.rs`). That holds until the instance's entry in the
//!   identity access list is removed or, with `allow_instance_migration`, until the instance is
//!   restarted.

use std::time::Duration;

use strongroom_kit::{
    Cx, Failure, LoginAlias, LoginGrant, TokenSettings, addresses, case::Case as _, duration,
};

pub(super) use self::instance::{InstanceRef, verify_instance};
use self::role_tag::RoleTag;
use super::{AwsIdentityConfig, login_request::AwsLoginRequest, role::AwsAuthRole};
use crate::{check::require, cloud, metadata::string_map, policies::policies_as_text};

pub(super) mod access_list;
pub(super) mod certificates;
pub(super) mod deny_list;
mod document;
mod expiration;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod instance;
mod pkcs7;
pub(super) mod role_tag;
#[cfg(test)]
mod tests;
pub(super) mod tidy;

pub(super) async fn login(cx: Cx<'_>, params: &AwsLoginRequest) -> Result<LoginGrant, Failure> {
    let document = document::verify_document(cx, params).await?;
    let role_name = if params.role.is_empty() {
        &document.image_id
    } else {
        &params.role
    };
    let role: AwsAuthRole = cloud::require_role(cx, role_name).await?;
    if !addresses::allows(&role.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }

    let instance = InstanceRef {
        account_id: &document.account_id,
        region: &document.region,
        id: &document.instance_id,
    };
    let (token, tag) = authorize_instance(cx, &role, &instance).await?;

    let role_name = role_name.fold_case();
    let attempt = access_list::Ec2LoginAttempt {
        role_name: &role_name,
        role: &role,
        document: &document,
        nonce: params.nonce.as_ref(),
        disallows_reauthentication: role.disallow_reauthentication || tag.disallow_reauthentication,
    };
    let generated_nonce = access_list::check_and_record_login(cx, &attempt).await?;

    let identity_config: AwsIdentityConfig = cx.store.get("").await?.unwrap_or_default();
    let available_metadata = string_map([
        ("account_id", instance.account_id),
        ("ami_id", &document.image_id),
        ("auth_type", "ec2"),
        ("instance_id", instance.id),
        ("region", instance.region),
    ]);
    let mut metadata = cloud::select_metadata(available_metadata, &identity_config.ec2_metadata);
    let alias = LoginAlias {
        name: match identity_config.ec2_alias.as_str() {
            "image_id" => document.image_id.clone(),
            "instance_id" => document.instance_id.clone(),
            _ => role.role_id.clone(),
        },
        metadata: metadata.clone(),
    };

    let tag_max_ttl = duration::format_go(Duration::from_secs(tag.max_ttl));
    metadata.extend(string_map([
        ("role", &role_name),
        ("role_tag_max_ttl", &tag_max_ttl),
    ]));
    metadata.extend(generated_nonce.map(|nonce| ("nonce".to_owned(), nonce)));

    let policies = policies_as_text(&token.policies);
    let mut internal = string_map([("role", &role_name), ("policies", &policies)]);
    internal.extend(instance.renewal_fields());
    Ok(LoginGrant {
        alias: Some(alias),
        metadata,
        token,
        internal,
        ..LoginGrant::default()
    })
}

pub(super) async fn renew(
    cx: Cx<'_>,
    role: &AwsAuthRole,
    instance: &InstanceRef<'_>,
) -> Result<TokenSettings, Failure> {
    let (token, _) = authorize_instance(cx, role, instance).await?;
    access_list::extend_expiry(cx, role, instance.id).await?;
    Ok(token)
}

/// Verifies the instance and returns its token settings and role tag. If the role does not use
/// tags, the tag is the default, which restricts nothing.
async fn authorize_instance(
    cx: Cx<'_>,
    role: &AwsAuthRole,
    instance: &InstanceRef<'_>,
) -> Result<(TokenSettings, RoleTag), Failure> {
    require(role.is_ec2(), "auth method ec2 not allowed for the role")?;
    let description = verify_instance(cx, role, instance).await?;
    if role.role_tag.is_empty() {
        return Ok((role.token_settings(), RoleTag::default()));
    }

    let value = description.tags.get(&role.role_tag).ok_or_else(|| {
        Failure::BadRequest(format!(
            "missing tag with key {:?} on the instance",
            role.role_tag
        ))
    })?;
    let tag = RoleTag::parse_and_verify(cx, role, value).await?;
    require(
        tag.instance_id.is_empty() || tag.instance_id == instance.id,
        "role tag is being used by an unauthorized instance",
    )?;
    require(
        !deny_list::contains(cx, value).await?,
        "role tag is deny listed",
    )?;
    Ok((tag.restrict(role.token_settings())?, tag))
}
