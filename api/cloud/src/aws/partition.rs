//! AWS partitions: groups of regions with their own domain, accounts and IAM.
//!
//! Source: the partition and IAM endpoint data of the AWS SDKs.

/// The names and endpoints of an AWS partition.
#[derive(Debug, PartialEq, Eq)]
pub struct Partition {
    /// The name that ARNs use, such as `aws-cn`.
    pub name: &'static str,
    region_prefix: &'static str,
    pub domain: &'static str,
    /// The region of its global services.
    pub home_region: &'static str,
    iam_host: &'static str,
}

const fn partition(
    name: &'static str,
    region_prefix: &'static str,
    domain: &'static str,
    home_region: &'static str,
    iam_host: &'static str,
) -> Partition {
    Partition {
        name,
        region_prefix,
        domain,
        home_region,
        iam_host,
    }
}

pub const COMMERCIAL: &Partition = &partition("aws", "", "amazonaws.com", "us-east-1", "iam");
#[rustfmt::skip]
const PARTITIONS: [&Partition; 8] = [
    &partition("aws-cn",     "cn-",      "amazonaws.com.cn", "cn-north-1",      "iam.cn-north-1"),
    &partition("aws-eusc",   "eusc-",    "amazonaws.eu",     "eusc-de-east-1",  "iam.eusc-de-east-1"),
    &partition("aws-iso",    "us-iso-",  "c2s.ic.gov",       "us-iso-east-1",   "iam.us-iso-east-1"),
    &partition("aws-iso-b",  "us-isob-", "sc2s.sgov.gov",    "us-isob-east-1",  "iam.us-isob-east-1"),
    &partition("aws-iso-e",  "eu-isoe-", "cloud.adc-e.uk",   "eu-isoe-west-1",  "iam.eu-isoe-west-1"),
    &partition("aws-iso-f",  "us-isof-", "csp.hci.ic.gov",   "us-isof-south-1", "iam.us-isof-south-1"),
    &partition("aws-us-gov", "us-gov-",  "amazonaws.com",    "us-gov-west-1",   "iam.us-gov"),
    COMMERCIAL,
];

impl Partition {
    pub fn from_name(name: &str) -> Option<&'static Self> {
        PARTITIONS
            .into_iter()
            .find(|partition| partition.name == name)
    }

    pub fn from_region(region: &str) -> &'static Self {
        let matching = PARTITIONS
            .into_iter()
            .find(|partition| region.starts_with(partition.region_prefix));
        matching.unwrap_or(COMMERCIAL)
    }

    pub fn iam_url(&self) -> String {
        format!("https://{}.{}", self.iam_host, self.domain)
    }
}

/// The URL of a regional service, such as `ec2` or `sts`.
///
/// # Errors
/// `region` cannot be part of a host name.
pub fn endpoint(service: &str, region: &str) -> Result<String, String> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if region.is_empty() || !region.bytes().all(is_valid) {
        return Err("the region is not a name such as eu-central-1".to_owned());
    }
    let domain = Partition::from_region(region).domain;
    Ok(format!("https://{service}.{region}.{domain}"))
}

/// Whether `host`, from a login to `auth/aws`, is one of AWS's own STS endpoints. Other names in
/// AWS's domains may belong to a customer: `sts.s3-us-west-2` is a bucket. The isolated partitions
/// (`aws-iso*`) are excluded, because outside their networks their domain names need not resolve to
/// AWS.
pub fn is_sts(host: &str) -> bool {
    let labels: Vec<_> = host.splitn(3, '.').collect();
    let ["sts" | "sts-fips", region, domain] = *labels else {
        return false;
    };
    if (region, domain) == ("amazonaws", "com") {
        return host.starts_with("sts.");
    }
    // Regions look like `us-gov-west-1` or `eusc-de-east-1`.
    let (words, number) = region.rsplit_once('-').unwrap_or_default();
    let words = words.strip_prefix("eusc-").unwrap_or(words);
    domain == Partition::from_region(region).domain
        && domain.starts_with("amazonaws.")
        && words.find('-') == Some(2)
        && words
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        && number.parse::<u8>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_in_the_domain_of_their_partition() {
        for (region, url) in [
            ("eu-central-1", "https://ec2.eu-central-1.amazonaws.com"),
            (
                "cn-northwest-1",
                "https://ec2.cn-northwest-1.amazonaws.com.cn",
            ),
            ("eusc-de-east-1", "https://ec2.eusc-de-east-1.amazonaws.eu"),
            ("us-isob-east-1", "https://ec2.us-isob-east-1.sc2s.sgov.gov"),
        ] {
            assert_eq!(endpoint("ec2", region).unwrap(), url);
        }
        assert!(endpoint("ec2", "a.example/").is_err());
        let iam = Partition::from_name("aws-eusc").unwrap().iam_url();
        assert_eq!(iam, "https://iam.eusc-de-east-1.amazonaws.eu");
    }

    #[test]
    fn only_sts_hosts_are_recognized() {
        for (host, want) in [
            ("sts.amazonaws.com", true),
            ("sts-fips.us-gov-west-1.amazonaws.com", true),
            ("sts.cn-north-1.amazonaws.com.cn", true),
            ("sts.eusc-de-east-1.amazonaws.eu", true),
            ("sts.eu-west-1.amazonaws.eu", false),
            ("sts.s3-us-west-2.amazonaws.com", false),
            ("sts.eu-isoe-west-1.cloud.adc-e.uk", false),
            ("sts.eu-west-1.amazonaws.com.example", false),
            ("sts.amazonaws.com.cn", false),
        ] {
            assert_eq!(is_sts(host), want, "{host}");
        }
    }
}
