//! Roles: which credentials are generated, and with which permissions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Data, Failure, NamePath, PartialUpdate, Response, Seconds, StoredRecord, fields::StringMap,
    store::warning, table::is_generic_name,
};

use self::AwsCredentialType::{AssumedRole, FederationToken, IamUser, SessionToken};

/// The type of a role with the deprecated `policy`. The request's path selects one of the two.
const USER_OR_FEDERATION: &str = "iam_user,federation_token";
const MAX_USER_PATH_BYTES: usize = 512;
const MAX_TAGS: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AwsCredentialType {
    IamUser,
    AssumedRole,
    FederationToken,
    SessionToken,
}

/// The type and the permissions of generated credentials.
#[derive(Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AwsEngineRole {
    /// Type of the generated credentials. Required.
    #[schemars(extend("enum" = ["iam_user", "assumed_role", "federation_token", "session_token"]))]
    pub(super) credential_type: String,
    /// ARNs of the IAM roles that an `assumed_role` may assume.
    pub(super) role_arns: Option<Vec<String>>,
    /// ARNs of managed policies. They are attached to an IAM user, and limit a session.
    pub(super) policy_arns: Option<Vec<String>>,
    /// IAM policy in JSON. It is an IAM user's inline policy, and limits a session.
    pub(super) policy_document: String,
    /// Names of IAM groups. An IAM user joins them, and their policies limit a session.
    pub(super) iam_groups: Option<Vec<String>>,
    /// Tags of an IAM user.
    pub(super) iam_tags: Option<StringMap>,
    /// Tags of an assumed role's session.
    pub(super) session_tags: Option<StringMap>,
    /// External ID that the trust policy of an assumed role requires.
    pub(super) external_id: String,
    /// Default TTL of a session. 0 means 1 hour.
    pub(super) default_sts_ttl: Seconds,
    /// Maximum TTL of a session. The mount's maximum lease TTL also applies.
    pub(super) max_sts_ttl: Seconds,
    /// Path of an IAM user. Empty means `/`.
    pub(super) user_path: String,
    /// ARN of the managed policy that is an IAM user's permissions boundary.
    pub(super) permissions_boundary_arn: String,
    /// ARN or serial number of the MFA device whose code a `session_token` requires.
    pub(super) mfa_serial_number: String,
    /// Deprecated: use `policy_document`. Replaces the whole role.
    #[serde(skip_serializing_if = "String::is_empty")]
    policy: String,
    /// Deprecated: use `policy_arns` or `role_arns`. Replaces the whole role.
    #[serde(skip_serializing_if = "String::is_empty")]
    arn: String,
    /// Written with `policy` or `arn`: `creds/` issues only IAM users, and `sts/` only sessions.
    #[schemars(skip)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_legacy: bool,
}

impl StoredRecord for AwsEngineRole {
    const FOLDER: &str = "role";
}

impl AwsEngineRole {
    pub(super) async fn load(cx: Cx<'_>, name: &str) -> Result<Option<Self>, Failure> {
        check_role_name(name)?;
        cx.store.get(name).await
    }

    fn types(&self) -> Result<&'static [AwsCredentialType], Failure> {
        match self.credential_type.as_str() {
            "iam_user" => Ok(&[IamUser]),
            "assumed_role" => Ok(&[AssumedRole]),
            "federation_token" => Ok(&[FederationToken]),
            "session_token" => Ok(&[SessionToken]),
            USER_OR_FEDERATION => Ok(&[IamUser, FederationToken]),
            _ => Err(Failure::bad_request(
                "credential_type must be iam_user, assumed_role, federation_token or session_token",
            )),
        }
    }

    /// The type that a request to `path` gets.
    pub(super) fn type_for_path(&self, path: &str) -> Result<AwsCredentialType, Failure> {
        let types = self.types()?;
        if let [only] = types
            && !self.is_legacy
        {
            return Ok(*only);
        }
        let wants_user = path.starts_with("creds/");
        let matching = types.iter().find(|kind| (**kind == IamUser) == wants_user);
        let other_path = if wants_user { "sts" } else { "creds" };
        matching.copied().ok_or_else(|| {
            Failure::BadRequest(format!(
                "this legacy role issues credentials only at {other_path}/"
            ))
        })
    }

    /// Rejects a setting that the role's credentials would not be subject to.
    fn check_fields_apply(&self) -> Result<(), Failure> {
        const WITH_POLICIES: &[AwsCredentialType] = &[IamUser, AssumedRole, FederationToken];
        const SESSIONS: &[AwsCredentialType] = &[AssumedRole, FederationToken, SessionToken];
        let is_empty = |list: &Option<Vec<String>>| list.as_ref().is_none_or(Vec::is_empty);
        let types = self.types()?;
        #[rustfmt::skip]
        let fields: [(_, _, &[_]); 11] = [
            ("policy_document",          self.policy_document.is_empty(),                   WITH_POLICIES),
            ("policy_arns",              is_empty(&self.policy_arns),                       WITH_POLICIES),
            ("iam_groups",               is_empty(&self.iam_groups),                        WITH_POLICIES),
            ("default_sts_ttl",          self.default_sts_ttl.0 == 0,                       SESSIONS),
            ("max_sts_ttl",              self.max_sts_ttl.0 == 0,                           SESSIONS),
            ("role_arns",                is_empty(&self.role_arns),                         &[AssumedRole]),
            ("session_tags",             self.session_tags.iter().all(StringMap::is_empty), &[AssumedRole]),
            ("external_id",              self.external_id.is_empty(),                       &[AssumedRole]),
            ("user_path",                self.user_path.is_empty(),                         &[IamUser]),
            ("permissions_boundary_arn", self.permissions_boundary_arn.is_empty(),          &[IamUser]),
            ("mfa_serial_number",        self.mfa_serial_number.is_empty(),                 &[SessionToken]),
        ];
        for (field, is_unset, applies_to) in fields {
            if !is_unset && !types.iter().any(|kind| applies_to.contains(kind)) {
                return Err(Failure::BadRequest(format!(
                    "{field} does not apply to credential_type={}",
                    self.credential_type
                )));
            }
        }
        Ok(())
    }

    fn check_values(&self) -> Result<(), Failure> {
        if self.max_sts_ttl.0 > 0 && self.default_sts_ttl > self.max_sts_ttl {
            return Err(Failure::bad_request(
                "default_sts_ttl cannot be greater than max_sts_ttl",
            ));
        }
        let path = &self.user_path;
        let is_path = path.starts_with('/')
            && path.ends_with('/')
            && path.len() <= MAX_USER_PATH_BYTES
            && path.bytes().all(|byte| byte.is_ascii_graphic());
        if !path.is_empty() && !is_path {
            return Err(Failure::BadRequest(format!(
                "user_path must begin and end with a slash, and have at most \
                 {MAX_USER_PATH_BYTES} ASCII characters without spaces"
            )));
        }
        let boundary = &self.permissions_boundary_arn;
        if !boundary.is_empty() && iam_resource_type(boundary) != Some("policy") {
            return Err(Failure::bad_request(
                "permissions_boundary_arn is not the ARN of an IAM policy",
            ));
        }
        if self
            .iam_tags
            .iter()
            .chain(&self.session_tags)
            .any(|tags| tags.len() > MAX_TAGS)
        {
            return Err(Failure::BadRequest(format!(
                "AWS allows at most {MAX_TAGS} iam_tags or session_tags"
            )));
        }
        Ok(())
    }

    /// Converts the value of the deprecated `policy` or `arn`.
    fn from_legacy(text: String) -> Self {
        let mut role = Self {
            is_legacy: true,
            ..Self::default()
        };
        let credential_type = match iam_resource_type(&text) {
            Some("role") => {
                role.role_arns = Some(vec![text]);
                "assumed_role"
            }
            Some("policy") => {
                role.policy_arns = Some(vec![text]);
                "iam_user"
            }
            Some(_) | None => {
                role.policy_document = text;
                USER_OR_FEDERATION
            }
        };
        credential_type.clone_into(&mut role.credential_type);
        role
    }
}

/// Returns `policy` for `arn:aws:iam::123456789012:policy/name`.
fn iam_resource_type(arn: &str) -> Option<&str> {
    let parts: Vec<_> = arn.splitn(6, ':').collect();
    let ["arn", _, "iam", _, _, resource] = *parts else {
        return None;
    };
    Some(resource.split_once('/')?.0)
}

/// Removes white space, which counts toward AWS's size limits, and keeps the order of members.
fn compact_policy(document: &str) -> Result<String, Failure> {
    let mut document = document.trim_start_matches('\u{feff}').to_owned();
    serde_json::from_str::<Map<String, Value>>(&document).map_err(|error| {
        Failure::BadRequest(format!("policy_document is not a JSON object: {error}"))
    })?;
    let mut is_in_string = false;
    let mut is_escaped = false;
    document.retain(|character| {
        is_in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_in_string || !character.is_ascii_whitespace()
    });
    Ok(document)
}

/// Unlike most names, that of a role may contain `@`.
fn check_role_name(name: &str) -> Result<(), Failure> {
    if !is_generic_name(&name.replace('@', "-")) {
        return Err(Failure::unsupported_path());
    }
    Ok(())
}

/// Validates and stores a role.
pub(super) fn store(cx: Cx<'_>, name: &str, mut role: AwsEngineRole) -> Result<(), Failure> {
    check_role_name(name)?;
    role.check_fields_apply()?;
    role.check_values()?;
    if !role.policy_document.is_empty() {
        role.policy_document = compact_policy(&role.policy_document)?;
    }
    cx.store.put(name, &role)
}

pub(super) async fn write_role(
    cx: Cx<'_>,
    change: PartialUpdate<AwsEngineRole>,
) -> Result<Response, Failure> {
    let mut sent = change.apply_to(None)?;
    let legacy_field = if sent.arn.is_empty() {
        &mut sent.policy
    } else {
        &mut sent.arn
    };
    let legacy_value = std::mem::take(legacy_field);
    if !legacy_value.is_empty() {
        if sent != AwsEngineRole::default() {
            return Err(Failure::bad_request(
                "the deprecated policy or arn cannot be combined with another field",
            ));
        }
        store(cx, &change.name, AwsEngineRole::from_legacy(legacy_value))?;
        return warning("policy and arn are deprecated; set credential_type and its fields");
    }

    let mut role = change.apply_to(AwsEngineRole::load(cx, &change.name).await?)?;
    role.is_legacy = false;
    store(cx, &change.name, role)?;
    Ok(Response::default())
}

pub(super) async fn read_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<AwsEngineRole>, Failure> {
    let role = AwsEngineRole::load(cx, &name).await?;
    Ok(Data(AwsEngineRole {
        is_legacy: false,
        ..role.ok_or(Failure::NotFound)?
    }))
}

pub(super) async fn delete_role(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    check_role_name(&name)?;
    cx.store.remove::<AwsEngineRole>(&name);
    Ok(())
}
