//! Describes an instance through the EC2 API, and checks it against a role's bounds: its `bound_*`
//! constraints.

use strongroom_cloud::aws::{partition, query::AwsQueryApi, xml};
use strongroom_kit::{Cx, Failure, fields::StringMap, table::is_generic_name};

use crate::{
    aws::{
        account::{AwsAccount, AwsLookupError},
        iam,
        role::AwsAuthRole,
    },
    check::require,
    metadata::string_map,
};

/// Larger than the usual limit, because an instance can have hundreds of addresses.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Identifies an instance.
pub(in crate::aws) struct InstanceRef<'a> {
    pub(in crate::aws) account_id: &'a str,
    pub(in crate::aws) region: &'a str,
    pub(in crate::aws) id: &'a str,
}

impl InstanceRef<'_> {
    /// The fields of `AwsRenewalData` that identify the instance.
    pub(in crate::aws) fn renewal_fields(&self) -> StringMap {
        string_map([
            ("account_id", self.account_id),
            ("instance_id", self.id),
            ("region", self.region),
        ])
    }
}

/// An instance as `DescribeInstances` reports it. Omitted fields are empty.
pub(in crate::aws) struct Ec2Instance {
    id: String,
    owner_id: String,
    state: String,
    image_id: String,
    subnet_id: String,
    vpc_id: String,
    profile_arn: String,
    pub(super) tags: StringMap,
}

impl Ec2Instance {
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

async fn describe_instance(
    cx: Cx<'_>,
    account: &AwsAccount,
    target: &InstanceRef<'_>,
) -> Result<Ec2Instance, AwsLookupError> {
    let regional_endpoint =
        partition::endpoint("ec2", target.region).map_err(AwsLookupError::NotFound)?;
    let api = AwsQueryApi {
        service: "ec2",
        version: "2016-11-15",
        region: target.region.to_owned(),
        url: account.config.endpoint.clone().unwrap_or(regional_endpoint),
        max_response_bytes: MAX_RESPONSE_BYTES,
    };
    let parameters = [("InstanceId.1", target.id)];
    let response = account
        .call(cx, &api, "DescribeInstances", &parameters)
        .await?;

    let not_found = |reason: &str| AwsLookupError::NotFound(reason.to_owned());
    let Some(instance) = Ec2Instance::parse(&response).filter(|instance| instance.id == target.id)
    else {
        let is_from_ec2 = xml::parse(&response).is_some_and(|document| {
            xml::element(document.root(), &["DescribeInstancesResponse"]).is_some()
        });
        let reason = "ec2:DescribeInstances failed: the response cannot be parsed";
        return Err(if is_from_ec2 {
            not_found("EC2 does not list the instance")
        } else {
            AwsLookupError::Unavailable(reason.to_owned())
        });
    };

    if instance.owner_id != target.account_id {
        return Err(AwsLookupError::other_account());
    }
    if instance.state != "running" {
        return Err(not_found("instance is not in 'running' state"));
    }
    Ok(instance)
}

fn check_instance_bound(
    field: &str,
    allowed_values: &[String],
    value: &str,
) -> Result<(), Failure> {
    // `*` is a wildcard only at the end: elsewhere it is a valid character of an ARN's path.
    let is_match = |pattern: &String| match pattern.strip_suffix('*') {
        Some(prefix) if field.ends_with("_arn") => value.starts_with(prefix),
        _ => pattern == value,
    };
    require(
        allowed_values.is_empty() || (!value.is_empty() && allowed_values.iter().any(is_match)),
        &format!("Error validating instance: {value:?} does not satisfy the role's {field}"),
    )
}

/// Checks that the instance is running and within the role's bounds, and returns its description.
pub(in crate::aws) async fn verify_instance(
    cx: Cx<'_>,
    role: &AwsAuthRole,
    target: &InstanceRef<'_>,
) -> Result<Ec2Instance, Failure> {
    require(
        target.id.starts_with("i-") && is_generic_name(target.id),
        "the client is not an EC2 instance",
    )?;

    // Check the bounds that need no API call first: any AWS customer can present a validly signed
    // document.
    check_instance_bound(
        "bound_account_id",
        &role.bound_account_id,
        target.account_id,
    )?;
    check_instance_bound("bound_region", &role.bound_region, target.region)?;
    check_instance_bound(
        "bound_ec2_instance_id",
        &role.bound_ec2_instance_id,
        target.id,
    )?;

    let failed = |context: &str, error: AwsLookupError| {
        if !matches!(error, AwsLookupError::NotFound(_)) {
            tracing::warn!(%error, "failed to verify an EC2 instance");
        }
        error.into_login_failure(context)
    };
    let account = AwsAccount::load(cx, target.account_id).await?;
    let instance = describe_instance(cx, &account, target).await;
    let instance = instance.map_err(|error| failed("failed to verify instance ID", error))?;

    check_instance_bound("bound_ami_id", &role.bound_ami_id, &instance.image_id)?;
    check_instance_bound(
        "bound_subnet_id",
        &role.bound_subnet_id,
        &instance.subnet_id,
    )?;
    check_instance_bound("bound_vpc_id", &role.bound_vpc_id, &instance.vpc_id)?;
    let profiles = &role.bound_iam_instance_profile_arn;
    let profile = &instance.profile_arn;
    check_instance_bound("bound_iam_instance_profile_arn", profiles, profile)?;

    let iam_role = if role.bound_iam_role_arn.is_empty() || profile.is_empty() {
        String::new()
    } else {
        let result = iam::instance_profile_role_arn(cx, &account, profile).await;
        result.map_err(|error| failed("failed to look up the instance's IAM role", error))?
    };
    check_instance_bound("bound_iam_role_arn", &role.bound_iam_role_arn, &iam_role)?;
    Ok(instance)
}
