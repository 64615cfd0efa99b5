//! EC2 instances: logins with an instance identity document, and a role's bounds on instances.
//!
//! Invariants
//! - A document counts only if a built-in or configured certificate verifies it, never one that came with it (`document.rs`).
//! - An instance counts only while EC2 says that it runs, and in the account that it claims (`instance.rs`).
//! - Any process on an instance can read its document, so only the first to log in can do so again (`access_list.rs`).

use std::time::Duration;

use strongroom_kit::{
    Alias, Cx, Failure, Grant, TokenSettings, addresses, case::Case as _, duration,
};

pub(super) use self::instance::{InstanceRef, verify};
use self::role_tag::RoleTag;
use super::{Identity, login_request::Login, role::Role};
use crate::{check::require, cloud, metadata::texts, policies::policies_as_text};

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

pub(super) async fn login(cx: Cx<'_>, login: &Login) -> Result<Grant, Failure> {
    let document = document::verified(cx, login).await?;
    let name = if login.role.is_empty() {
        &document.image_id
    } else {
        &login.role
    };
    let role: Role = cloud::role(cx, name).await?;
    if !addresses::admit(&role.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    let instance = InstanceRef {
        account_id: &document.account_id,
        region: &document.region,
        id: &document.instance_id,
    };
    let (token, tag) = admit(cx, &role, &instance).await?;
    let name = name.fold_case();
    let attempt = access_list::Attempt {
        role_name: &name,
        role: &role,
        document: &document,
        nonce: login.nonce.as_ref(),
        is_last: role.disallow_reauthentication || tag.disallow_reauthentication,
    };
    let generated_nonce = access_list::admit(cx, &attempt).await?;

    let identity: Identity = cx.store.get("").await?.unwrap_or_default();
    let known = texts([
        ("account_id", instance.account_id),
        ("ami_id", &document.image_id),
        ("auth_type", "ec2"),
        ("instance_id", instance.id),
        ("region", instance.region),
    ]);
    let mut metadata = cloud::chosen(known, &identity.ec2_metadata);
    let alias = Alias {
        name: match identity.ec2_alias.as_str() {
            "image_id" => document.image_id.clone(),
            "instance_id" => document.instance_id.clone(),
            _ => role.role_id.clone(),
        },
        metadata: metadata.clone(),
    };
    let tag_max_ttl = duration::go(Duration::from_secs(tag.max_ttl));
    metadata.extend(texts([("role", &name), ("role_tag_max_ttl", &tag_max_ttl)]));
    metadata.extend(generated_nonce.map(|nonce| ("nonce".to_owned(), nonce)));
    let policies = policies_as_text(&token.policies);
    let mut internal = texts([("role", &name), ("policies", &policies)]);
    internal.extend(instance.for_renewal());
    Ok(Grant {
        alias: Some(alias),
        metadata,
        token,
        internal,
        ..Grant::default()
    })
}

pub(super) async fn renew(
    cx: Cx<'_>,
    role: &Role,
    instance: &InstanceRef<'_>,
) -> Result<TokenSettings, Failure> {
    let (token, _) = admit(cx, role, instance).await?;
    access_list::extend(cx, role, instance.id).await?;
    Ok(token)
}

/// The settings of the instance's tokens, and its role tag: one that restricts nothing if the role does not use tags.
async fn admit(
    cx: Cx<'_>,
    role: &Role,
    instance: &InstanceRef<'_>,
) -> Result<(TokenSettings, RoleTag), Failure> {
    require(role.is_ec2(), "auth method ec2 not allowed for the role")?;
    let described = verify(cx, role, instance).await?;
    if role.role_tag.is_empty() {
        return Ok((role.token_settings(), RoleTag::default()));
    }
    let value = described.tags.get(&role.role_tag).ok_or_else(|| {
        Failure::BadRequest(format!(
            "missing tag with key {:?} on the instance",
            role.role_tag
        ))
    })?;
    let tag = RoleTag::verified(cx, role, value).await?;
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
