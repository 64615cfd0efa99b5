//! Role tags: values for an EC2 tag that narrow a role for some instances.
//!
//! Format: `v1:NONCE:r=ROLE:d=BOOL:m=BOOL[:p=POLICIES][:i=INSTANCE][:t=SECONDS]:HMAC`, where `d` is
//! `disallow_reauthentication`, `m` is `allow_instance_migration` and `t` is `max_ttl`. The HMAC
//! also covers the role's ID, so a tag becomes invalid when its role is deleted. Base64 is
//! URL-safe, because a tag appears in the deny list's paths. A tag that Vault issued before an
//! import is verified with the HMAC key that was imported with its role.

use aws_lc_rs::{constant_time::verify_slices_are_equal, hmac};
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Failure, Response, Seconds, Secret, StoredRecord, TokenSettings, case::Case as _, fields,
    random, settings::normalize_policies,
};

use crate::{aws::role::AwsAuthRole, check::require, cloud};

/// EC2's limit for the value of a tag.
const MAX_TAG_VALUE_LENGTH: usize = 255;

/// Signs the role tags of a mount. Generated with the first tag.
#[derive(Serialize, Deserialize)]
struct RoleTagKey {
    key: Secret,
}

impl StoredRecord for RoleTagKey {
    const FOLDER: &str = "role-tag-key";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

impl RoleTagKey {
    fn sign(&self, role: &AwsAuthRole, text: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.key.reveal().as_bytes());
        let message = format!("{}:{text}", role.role_id);
        BASE64_URL_SAFE.encode(hmac::sign(&key, message.as_bytes()))
    }
}

/// The HMAC key that signed a role's tags before the role was imported. Stored under the role's ID.
#[derive(Serialize, Deserialize)]
struct ImportedTagKey {
    key: Secret,
}

impl StoredRecord for ImportedTagKey {
    const FOLDER: &str = "imported-role-tag-key";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

pub(in crate::aws) fn import_tag_key(
    cx: Cx<'_>,
    role: &AwsAuthRole,
    key: Secret,
) -> Result<(), Failure> {
    require(!key.reveal().is_empty(), "the role has no HMAC key")?;
    cx.store.put(&role.role_id, &ImportedTagKey { key })
}

/// Whether the role's imported key has signed `text`.
async fn is_signed_by_imported_key(
    cx: Cx<'_>,
    role: &AwsAuthRole,
    text: &str,
    signature: &str,
) -> Result<bool, Failure> {
    let imported: Option<ImportedTagKey> = cx.store.get(&role.role_id).await?;
    Ok(imported.is_some_and(|imported| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, imported.key.reveal().as_bytes());
        // Compared as text, because another encoding of the same signature would bypass the deny
        // list.
        let expected = BASE64_STANDARD.encode(hmac::sign(&key, text.as_bytes()));
        verify_slices_are_equal(expected.as_bytes(), signature.as_bytes()).is_ok()
    }))
}

/// The restrictions in a role tag. An empty or zero field restricts nothing.
#[derive(Default)]
pub(super) struct RoleTag {
    pub(super) role: String,
    pub(super) disallow_reauthentication: bool,
    pub(super) instance_id: String,
    pub(super) max_ttl: u64,
    policies: Vec<String>,
}

impl RoleTag {
    /// Parses a tag without verifying its HMAC.
    pub(super) fn parse(value: &str) -> Option<Self> {
        let (signed, _hmac) = value.strip_prefix("v1:")?.rsplit_once(':')?;
        let mut tag = Self::default();
        for item in signed.split(':').skip(1) {
            match item.split_once('=')? {
                ("r", role) => role.clone_into(&mut tag.role),
                ("d", flag) => tag.disallow_reauthentication = flag.parse().ok()?,
                // As in Vault, only the role's setting allows migration.
                ("m", _) => {}
                ("p", names) => tag.policies = names.split(',').map(str::to_owned).collect(),
                ("i", id) => id.clone_into(&mut tag.instance_id),
                ("t", seconds) => tag.max_ttl = seconds.parse().ok()?,
                _ => return None,
            }
        }
        Some(tag)
    }

    /// Parses a tag after verifying that it was signed for `role`, by the mount's key or the role's
    /// imported key.
    pub(super) async fn parse_and_verify(
        cx: Cx<'_>,
        role: &AwsAuthRole,
        value: &str,
    ) -> Result<Self, Failure> {
        let key: Option<RoleTagKey> = cx.store.get("").await?;
        let (signed, hmac) = value.rsplit_once(':').unwrap_or_default();
        let is_signed_by_mount_key = key.is_some_and(|key| {
            verify_slices_are_equal(key.sign(role, signed).as_bytes(), hmac.as_bytes()).is_ok()
        });
        let is_authentic =
            is_signed_by_mount_key || is_signed_by_imported_key(cx, role, signed, hmac).await?;
        let tag = if is_authentic {
            Self::parse(value)
        } else {
            None
        };
        tag.ok_or_else(|| {
            Failure::bad_request(
                "role tag signature verification failed: the tag was not created for this role",
            )
        })
    }

    /// The role's token settings, narrowed by the tag.
    pub(super) fn restrict(&self, mut token: TokenSettings) -> Result<TokenSettings, Failure> {
        if !self.policies.is_empty() {
            normalize_policies(&mut token.policies);
            let is_allowed = |name: &String| name == "default" || token.policies.contains(name);
            require(
                self.policies.iter().all(is_allowed),
                "the role tag has a policy that the role lacks",
            )?;
            token.policies.retain(|name| self.policies.contains(name));
        }
        if self.max_ttl > 0 {
            let limit = Seconds(self.max_ttl);
            token.max_ttl = Seconds(token.max_ttl.or(limit.0)).min(limit);
            token.ttl = token.ttl.min(limit);
            token.period = token.period.min(limit);
        }
        Ok(token)
    }
}

/// Restrictions of a new role tag.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(in crate::aws) struct CreateRoleTagRequest {
    /// Name of the role.
    name: String,
    /// Recorded in the tag. Only the role's `allow_instance_migration` lets a restarted instance
    /// log in with a new nonce.
    allow_instance_migration: bool,
    /// Allows each instance with this tag only one login, until its entry in the identity access
    /// list is deleted.
    disallow_reauthentication: bool,
    /// ID of the only instance that can use the tag. Empty allows any instance that the role
    /// admits.
    instance_id: String,
    /// Maximum lifetime of issued tokens, if it is less than the role's. 0 uses the role's.
    max_ttl: Seconds,
    /// Policies of issued tokens, which must be among the role's. If omitted, tokens get all of the
    /// role's; if empty, only `default`.
    #[serde(deserialize_with = "fields::ignore_null")]
    policies: Option<Vec<String>>,
}

/// The EC2 tag to set on instances.
#[derive(Serialize, JsonSchema)]
pub(in crate::aws) struct RoleTagResponse {
    /// Key of the EC2 tag: the role's `role_tag`.
    tag_key: String,
    /// Value of the EC2 tag.
    tag_value: String,
}

impl CreateRoleTagRequest {
    /// The tag without its HMAC.
    fn unsigned_tag(&self) -> Result<String, Failure> {
        let mut items = vec![
            "v1".to_owned(),
            BASE64_URL_SAFE.encode(&*random::bytes(8)?),
            format!("r={}", self.name.fold_case()),
            format!("d={}", self.disallow_reauthentication),
            format!("m={}", self.allow_instance_migration),
        ];
        if let Some(mut policies) = self.policies.clone() {
            normalize_policies(&mut policies);
            if policies.is_empty() {
                policies.push("default".to_owned());
            }
            items.push(format!("p={}", policies.join(",")));
        }
        if !self.instance_id.is_empty() {
            items.push(format!("i={}", self.instance_id.fold_case()));
        }
        if self.max_ttl.0 > 0 {
            items.push(format!("t={}", self.max_ttl.0));
        }

        require(
            !items.iter().any(|item| item.contains(':')),
            "policies and instance_id of a role tag cannot contain a colon",
        )?;
        Ok(items.join(":"))
    }
}

pub(in crate::aws) async fn create_role_tag(
    cx: Cx<'_>,
    request: CreateRoleTagRequest,
) -> Result<Response, Failure> {
    let role: AwsAuthRole = cloud::require_role(cx, &request.name).await?;
    require(
        !role.role_tag.is_empty(),
        "tag creation is not enabled for this role",
    )?;
    require(
        !(request.allow_instance_migration && request.disallow_reauthentication),
        "cannot set both disallow_reauthentication and allow_instance_migration",
    )?;

    let key = if let Some(key) = cx.store.get::<RoleTagKey>("").await? {
        key
    } else {
        let key = random::base62(43)?.into();
        let key = RoleTagKey { key };
        cx.store.put("", &key)?;
        key
    };

    let text = request.unsigned_tag()?;
    let tag_value = format!("{text}:{}", key.sign(&role, &text));
    require(
        tag_value.len() <= MAX_TAG_VALUE_LENGTH,
        &format!("the role tag exceeds EC2's limit of {MAX_TAG_VALUE_LENGTH} characters"),
    )?;

    let tag = RoleTag::parse_and_verify(cx, &role, &tag_value).await?;
    let warnings = [
        (
            tag.restrict(role.token_settings()).is_err(),
            "The tag has policies that the role does not have. Logins with it fail until the role \
             has them.",
        ),
        (
            request.allow_instance_migration && !role.allow_instance_migration,
            "allow_instance_migration has no effect, because the role does not allow migration.",
        ),
        (
            tag.max_ttl > role.token_max_ttl.or(cx.request.mount.max_lease_ttl),
            "max_ttl is greater than the maximum of the role or mount, and is capped at login.",
        ),
    ];

    let response = Response::from_data(&RoleTagResponse {
        tag_key: role.role_tag,
        tag_value,
    })?;
    let warnings = warnings.into_iter().filter(|(applies, _)| *applies);
    Ok(warnings
        .map(|(_, text)| text)
        .fold(response, Response::with_warning))
}
