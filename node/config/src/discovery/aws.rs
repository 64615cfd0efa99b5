//! Lists the running EC2 instances that have a tag.
//!
//! Credentials come from the setting, or else from the host's [`AwsCredentials`]. The region comes
//! from the setting, `AWS_REGION`, the instance metadata or `AWS_DEFAULT_REGION`.

use std::{collections::BTreeSet, net::IpAddr};

use roxmltree::{Document, Node};
use strongroom_base::{clock, environment::Environment};
use strongroom_cloud::aws::xml::is_shallow;
use strongroom_cloud::aws::{
    credentials::{AwsCredentials, instance_region},
    partition as aws_partition,
    sigv4::RETRY,
};
use url::form_urlencoded::Serializer;

use super::{AutoJoinArguments, MAX_RESPONSE_BYTES, error::QueryError};

/// `provider=aws`.
pub struct Ec2Discovery {
    tag_key: String,
    tag_value: String,
    /// The XML element of an instance that contains the address.
    address_element: &'static str,
    region: Option<String>,
    endpoint: Option<String>,
    credentials: Option<AwsCredentials>,
}

impl Ec2Discovery {
    pub(super) fn parse(arguments: &mut AutoJoinArguments) -> Result<Self, String> {
        let access_key = (
            arguments.take_optional("access_key_id"),
            arguments.take_secret("secret_access_key"),
            arguments.take_secret("session_token"),
        );
        Ok(Self {
            tag_key: arguments.take_required("tag_key")?,
            tag_value: arguments.take_required("tag_value")?,
            address_element: match arguments.take_optional("addr_type").as_deref() {
                None | Some("private_v4") => "privateIpAddress",
                Some("public_v4") => "ipAddress",
                Some("public_v6") => "ipv6Address",
                Some(_) => {
                    return Err("addr_type must be private_v4, public_v4 or public_v6".to_owned());
                }
            },
            region: arguments.take_optional("region"),
            endpoint: arguments.take_optional("endpoint"),
            credentials: match access_key {
                (None, None, None) => None,
                (Some(access_key_id), Some(secret_access_key), token) => Some(AwsCredentials {
                    access_key_id,
                    secret_access_key,
                    token,
                }),
                _ => {
                    return Err(
                        "access_key_id and secret_access_key must be set together".to_owned()
                    );
                }
            },
        })
    }

    pub(super) async fn addresses(
        &self,
        environment: &Environment,
    ) -> Result<BTreeSet<IpAddr>, QueryError> {
        let variable = |name: &str| environment.get(name);
        let region = match self.region.clone().or_else(|| variable("AWS_REGION")) {
            Some(region) => region,
            None => instance_region(&variable).await.or_else(|error| {
                variable("AWS_DEFAULT_REGION").ok_or(QueryError::NoRegion(error))
            })?,
        };
        let default_endpoint =
            aws_partition::endpoint("ec2", &region).map_err(QueryError::Misconfigured)?;
        let credentials = match self.credentials.clone() {
            Some(credentials) => credentials,
            None => AwsCredentials::from_host(&variable).await?,
        };

        let signer = credentials.signer(&region, "ec2");
        let url = self.endpoint.as_ref().unwrap_or(&default_endpoint);
        let response = signer
            .post_retrying(
                url,
                self.request_body(),
                clock::now_ms() / 1000,
                MAX_RESPONSE_BYTES,
                RETRY,
            )
            .await?;

        if !response.is_success() {
            return Err(QueryError::Response(format!(
                "EC2 returned {}; check that the credentials are valid and allow \
                 ec2:DescribeInstances",
                response.status
            )));
        }
        parse_addresses(&response.body, self.address_element).ok_or_else(|| {
            QueryError::Response("the response is not a list of instances".to_owned())
        })
    }

    /// Omits `MaxResults`, so that the response is not paginated.
    fn request_body(&self) -> String {
        Serializer::new(String::new())
            .append_pair("Action", "DescribeInstances")
            .append_pair("Version", "2016-11-15")
            .append_pair("Filter.1.Name", &format!("tag:{}", self.tag_key))
            .append_pair("Filter.1.Value.1", &self.tag_value)
            .append_pair("Filter.2.Name", "instance-state-name")
            .append_pair("Filter.2.Value.1", "running")
            .finish()
    }
}

/// Collects `address_element` of every instance that has one.
fn parse_addresses(body: &[u8], address_element: &str) -> Option<BTreeSet<IpAddr>> {
    let body = str::from_utf8(body).ok().filter(|xml| is_shallow(xml))?;
    let document = Document::parse(body).ok()?;
    let root = document.root_element();
    let mut nodes = vec![root];
    for name in [
        "reservationSet",
        "item",
        "instancesSet",
        "item",
        address_element,
    ] {
        nodes = nodes
            .iter()
            .flat_map(Node::children)
            .filter(|node| node.tag_name().name() == name)
            .collect();
    }
    if root.tag_name().name() != "DescribeInstancesResponse" {
        return None;
    }
    let addresses = nodes.iter().filter_map(|node| node.text()?.parse().ok());
    Some(addresses.collect())
}
