//! Asks EC2 about an instance, and compares it with a role's bounds.

use strongroom_cloud::aws::{partition, xml};
use strongroom_kit::{Cx, Failure, fields::Texts, table::is_name};

use crate::{
    aws::{
        account::{Account, Api, LookupError},
        iam,
        role::Role,
    },
    check::require,
    metadata::texts,
};

/// Of a response, in bytes. An instance can have hundreds of addresses.
const MAX_RESPONSE: usize = 1 << 20;

/// Identifies an instance.
pub(in crate::aws) struct InstanceRef<'a> {
    pub(in crate::aws) account_id: &'a str,
    pub(in crate::aws) region: &'a str,
    pub(in crate::aws) id: &'a str,
}

impl InstanceRef<'_> {
    /// Its fields of `AwsRenewal`.
    pub(in crate::aws) fn for_renewal(&self) -> Texts {
        texts([
            ("account_id", self.account_id),
            ("instance_id", self.id),
            ("region", self.region),
        ])
    }
}

/// What EC2 says of an instance. What it omits is empty.
pub(in crate::aws) struct Instance {
    id: String,
    owner_id: String,
    state: String,
    image_id: String,
    subnet_id: String,
    vpc_id: String,
    profile_arn: String,
    pub(super) tags: Texts,
}

impl Instance {
    /// `None` unless the response to `DescribeInstances` has exactly one instance.
    pub(super) fn parse(response: &[u8]) -> Option<Self> {
        let document = xml::parse(response)?;
        let path = ["DescribeInstancesResponse", "reservationSet", "item"];
        let reservation = xml::element(document.root(), &path)?;
        let instance = xml::element(reservation, &["instancesSet", "item"])?;
        let field = |path: &[&str]| xml::text_at(instance, path).unwrap_or_default();
        let tags = xml::element(instance, &["tagSet"]);
        let tags = tags.iter().flat_map(roxmltree::Node::children);
        Some(Self {
            id: field(&["instanceId"]),
            owner_id: xml::text_at(reservation, &["ownerId"])?,
            state: field(&["instanceState", "name"]),
            image_id: field(&["imageId"]),
            subnet_id: field(&["subnetId"]),
            vpc_id: field(&["vpcId"]),
            profile_arn: field(&["iamInstanceProfile", "arn"]),
            tags: tags
                .filter_map(|tag| xml::text_at(tag, &["key"]).zip(xml::text_at(tag, &["value"])))
                .collect(),
        })
    }
}

async fn describe(
    cx: Cx<'_>,
    account: &Account,
    wanted: &InstanceRef<'_>,
) -> Result<Instance, LookupError> {
    let regional = partition::endpoint("ec2", wanted.region).map_err(LookupError::Unknown)?;
    let api = Api {
        service: "ec2",
        version: "2016-11-15",
        region: wanted.region,
        url: account.client.endpoint.clone().unwrap_or(regional),
        max_size: MAX_RESPONSE,
    };
    let parameters = [("InstanceId.1", wanted.id)];
    let response = account
        .call(cx, &api, "DescribeInstances", &parameters)
        .await?;
    let unknown = |why: &str| LookupError::Unknown(why.to_owned());
    let Some(instance) = Instance::parse(&response).filter(|found| found.id == wanted.id) else {
        let is_from_ec2 = xml::parse(&response).is_some_and(|document| {
            xml::element(document.root(), &["DescribeInstancesResponse"]).is_some()
        });
        let why = "ec2:DescribeInstances failed: the response cannot be parsed";
        return Err(if is_from_ec2 {
            unknown("EC2 does not list the instance")
        } else {
            LookupError::Unavailable(why.to_owned())
        });
    };
    if instance.owner_id != wanted.account_id {
        return Err(LookupError::other_account());
    }
    if instance.state != "running" {
        return Err(unknown("instance is not in 'running' state"));
    }
    Ok(instance)
}

fn check(field: &str, bound: &[String], value: &str) -> Result<(), Failure> {
    // Only at the end: elsewhere `*` is a valid character of an ARN's path.
    let fits = |one: &String| match one.strip_suffix('*') {
        Some(start) if field.ends_with("_arn") => value.starts_with(start),
        _ => one == value,
    };
    require(
        bound.is_empty() || (!value.is_empty() && bound.iter().any(fits)),
        &format!("Error validating instance: {value:?} does not satisfy the role's {field}"),
    )
}

/// Describes the instance, if it is running and within the role's bounds.
pub(in crate::aws) async fn verify(
    cx: Cx<'_>,
    role: &Role,
    wanted: &InstanceRef<'_>,
) -> Result<Instance, Failure> {
    require(
        wanted.id.starts_with("i-") && is_name(wanted.id),
        "the client is not an EC2 instance",
    )?;
    // First what needs no call: every customer of AWS has a validly signed document.
    check(
        "bound_account_id",
        &role.bound_account_id,
        wanted.account_id,
    )?;
    check("bound_region", &role.bound_region, wanted.region)?;
    check(
        "bound_ec2_instance_id",
        &role.bound_ec2_instance_id,
        wanted.id,
    )?;

    let failed = |what: &str, error: LookupError| {
        if !matches!(error, LookupError::Unknown(_)) {
            tracing::warn!(%error, "failed to verify an EC2 instance");
        }
        error.for_login(what)
    };
    let account = Account::load(cx, wanted.account_id).await?;
    let instance = describe(cx, &account, wanted).await;
    let instance = instance.map_err(|error| failed("failed to verify instance ID", error))?;
    check("bound_ami_id", &role.bound_ami_id, &instance.image_id)?;
    check(
        "bound_subnet_id",
        &role.bound_subnet_id,
        &instance.subnet_id,
    )?;
    check("bound_vpc_id", &role.bound_vpc_id, &instance.vpc_id)?;
    let (profiles, profile) = (&role.bound_iam_instance_profile_arn, &instance.profile_arn);
    check("bound_iam_instance_profile_arn", profiles, profile)?;
    let iam_role = if role.bound_iam_role_arn.is_empty() || profile.is_empty() {
        String::new()
    } else {
        let found = iam::role_of_profile(cx, &account, profile).await;
        found.map_err(|error| failed("failed to look up the instance's IAM role", error))?
    };
    check("bound_iam_role_arn", &role.bound_iam_role_arn, &iam_role)?;
    Ok(instance)
}
