//! Roles: which IAM principals they are for, and what those get.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Change, Cx, Failure, Kept, Seconds, TokenSettings, Unsupported, made, with_token_settings,
};

use super::{
    Arn, Client, NO_EC2,
    iam::{self, LookupError},
};
use crate::{
    cloud::{self, Bounds},
    named, require,
};

/// The fields about EC2 instances.
pub(super) const UNSUPPORTED: &[Unsupported] = &[
    Unsupported::ignored("allow_instance_migration", NO_EC2),
    Unsupported::refused("bound_account_id", NO_EC2),
    Unsupported::refused("bound_ami_id", NO_EC2),
    Unsupported::refused("bound_ec2_instance_id", NO_EC2),
    Unsupported::refused("bound_iam_instance_profile_arn", NO_EC2),
    Unsupported::refused("bound_iam_role_arn", NO_EC2),
    Unsupported::refused("bound_region", NO_EC2),
    Unsupported::refused("bound_subnet_id", NO_EC2),
    Unsupported::refused("bound_vpc_id", NO_EC2),
    Unsupported::refused("disallow_reauthentication", NO_EC2),
    Unsupported::ignored("inferred_aws_region", NO_EC2),
    Unsupported::refused("inferred_entity_type", NO_EC2),
    Unsupported::refused("role_tag", NO_EC2),
];

with_token_settings! {
    /// Settings of a role.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Role {
        /// `iam`.
        auth_type: String,
        /// ARNs of IAM users and roles; `*` at the end stands for anything.
        bound_iam_principal_arn: Vec<String>,
        /// Their unique ids: found by the server.
        bound_iam_principal_id: Vec<String>,
        /// Binds the unique ids, so that a new principal of the same name is not admitted; by default it does.
        resolve_aws_unique_ids: Option<bool>,
        /// Made by the server.
        pub(super) role_id: String,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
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

/// Who has signed.
#[derive(Serialize, Deserialize)]
pub(crate) struct Principal {
    pub(super) id: String,
    /// The ARN without its path.
    pub(super) canonical: String,
    /// With it. STS does not say the path of a role.
    pub(super) full: Option<String>,
}

impl Principal {
    /// As much of the beginning of the full ARN as is known.
    fn known(&self) -> &str {
        let before_path = self.canonical.split_inclusive('/').next();
        self.full.as_deref().or(before_path).unwrap_or_default()
    }
}

impl Role {
    fn resolves(&self) -> bool {
        self.resolve_aws_unique_ids != Some(false)
    }

    /// Whether the path would decide.
    pub(super) fn needs_path(&self, who: &Principal) -> bool {
        let may_fit = |bound: &String| bound.ends_with('*') && bound.starts_with(who.known());
        who.full.is_none()
            && self.admit(who).is_err()
            && self.bound_iam_principal_arn.iter().any(may_fit)
    }
}

impl Bounds for Role {
    type Client = Principal;

    fn admit(&self, who: &Principal) -> Result<(), Failure> {
        let fits = |bound: &String| match bound.strip_suffix('*') {
            Some(start) => who.known().starts_with(start),
            None => {
                !self.resolves() && (*bound == who.canonical || Some(bound) == who.full.as_ref())
            }
        };
        let is_bound = self.bound_iam_principal_id.contains(&who.id)
            || self.bound_iam_principal_arn.iter().any(fits);
        require(
            is_bound,
            &format!(
                "IAM Principal {:?} does not belong to the role",
                who.canonical
            ),
        )
    }

    fn token(&self) -> TokenSettings {
        self.token_settings()
    }

    fn response(&self) -> Result<Map<String, Value>, Failure> {
        let defaults = json!({
            "allow_instance_migration": false,
            "bound_account_id": [],
            "bound_ami_id": [],
            "bound_ec2_instance_id": [],
            "bound_iam_instance_profile_arn": [],
            "bound_iam_role_arn": [],
            "bound_region": [],
            "bound_subnet_id": [],
            "bound_vpc_id": [],
            "disallow_reauthentication": false,
            "inferred_aws_region": "",
            "inferred_entity_type": "",
            "role_tag": "",
        });
        cloud::with_defaults(self, &defaults)
    }
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Role>) -> Result<(), Failure> {
    cloud::refuse_unknown_bounds(cx, &change)?;
    let old = named::find::<Role>(cx, &change.name).await?;
    let mut role = change.onto(old.clone())?;
    cloud::older_names!(cx, change, role: max_ttl token_max_ttl, period token_period, policies token_policies, ttl token_ttl);
    role.settle_at(cx.store.feature_level())?;
    require(
        matches!(&*role.auth_type, "" | "iam"),
        "only auth_type iam is supported",
    )?;
    require(
        !role.bound_iam_principal_arn.is_empty(),
        "at least one bound parameter should be specified on the role",
    )?;
    let resolved = old.as_ref().is_some_and(Role::resolves);
    require(
        role.resolves() || !resolved,
        "changing resolve_aws_unique_ids from true to false is not allowed",
    )?;
    role.auth_type = "iam".to_owned();
    role.resolve_aws_unique_ids = Some(role.resolves());
    (role.role_id, role.bound_iam_principal_id) = match old {
        Some(old) => (old.role_id, old.bound_iam_principal_id),
        None => (made::uuid()?, Vec::new()),
    };
    // Not at other changes, which would admit a namesake unnoticed.
    if !resolved || change.names("bound_iam_principal_arn") {
        role.bound_iam_principal_id = unique_ids(cx, &role).await?;
    }
    cx.store.put(&change.name.to_lowercase(), &role)
}

/// Checks the role's ARNs, and looks up those that it wants resolved.
async fn unique_ids(cx: Cx<'_>, role: &Role) -> Result<Vec<String>, Failure> {
    let client: Client = cx.store.get("").await?.unwrap_or_default();
    let mut ids = Vec::new();
    for bound in &role.bound_iam_principal_arn {
        if let Some((start, rest)) = bound.split_once('*') {
            require(
                rest.is_empty() && start.matches(':').count() >= 5,
                "a wildcard must stand at the end of an ARN, after its account",
            )?;
            continue;
        }
        let arn = Arn::parse(bound).filter(|_| bound.split(':').nth(2) == Some("iam"));
        let arn = arn
            .ok_or_else(|| Failure::bad("bound_iam_principal_arn must name IAM users or roles"))?;
        if role.resolves() {
            let unresolved = |error| match error {
                LookupError::Unavailable(why) => {
                    Failure::Away(format!("unable to resolve ARN to internal ID: {why}"))
                }
                LookupError::Unknown(why) | LookupError::Misconfigured(why) => {
                    Failure::BadRequest(format!(
                        "unable to resolve ARN to internal ID: {why}; resolve_aws_unique_ids=false binds by name"
                    ))
                }
            };
            let (_, id) = Box::pin(iam::look_up(cx, &client, &arn))
                .await
                .map_err(unresolved)?;
            ids.push(id);
        }
    }
    Ok(ids)
}
