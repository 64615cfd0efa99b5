//! Decides whether two names in a cloud key service may refer to the same key. When in doubt, they
//! count as the same.
//!
//! | Service | A stanza names | A record names |
//! |---|---|---|
//! | AWS | a key ID, an alias, or the ARN of either | `arn:aws:kms:REGION:ACCOUNT:key/ID` |
//! | Google | `projects/P/locations/L/keyRings/R/cryptoKeys/K` | that, and `/cryptoKeyVersions/N` |
//! | Azure | `https://VAULT/keys/K` | that, and `/VERSION` |

use crate::config::{KeyProtectorKind, SealKey};

/// Returns the cloud service that `part` was created with, even if `part` is only an intent or has
/// since been wrapped by another seal key.
pub(super) fn service_of_part(part: &SealKey) -> Option<KeyProtectorKind> {
    if let Some(kind) = part
        .protector_kind()
        .filter(|kind| *kind != KeyProtectorKind::SealKey)
    {
        return Some(kind).filter(|kind| kind.is_cloud());
    }
    let label = part.label.as_str();
    let is_aws = label.starts_with("arn:") && label.contains(":kms:");
    let is_google = label.starts_with("projects/") && label.contains("/cryptoKeys/");
    let is_azure = label.starts_with("https://") && label.contains("/keys/");
    let mut clouds = KeyProtectorKind::CLOUDS.into_iter();
    match part.seal.as_str() {
        "static" | "transit" => None,
        _ if is_aws => Some(KeyProtectorKind::AwsKms),
        _ if is_google => Some(KeyProtectorKind::GcpCkms),
        _ if is_azure => Some(KeyProtectorKind::AzureKeyVault),
        name => clouds.find(|cloud| cloud.seal_type() == name),
    }
}

/// Whether two recorded names may refer to the same key.
pub(super) fn is_same_key(cloud: KeyProtectorKind, left: &str, right: &str) -> bool {
    if cloud == KeyProtectorKind::GcpCkms {
        let (left_project, left) = split_project(left);
        let (right_project, right) = split_project(right);
        // A project can be named by its ID or by its number, and the two cannot be compared.
        let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        return left == right
            && (left_project == right_project
                || is_number(left_project) != is_number(right_project));
    }
    // Replicas of an AWS multi-Region key share its ID, and an Azure key that is restored into
    // another vault keeps its versions.
    last_segment(left) == last_segment(right)
}

/// Whether encrypting with the `configured` name may use the `recorded` key.
pub(super) fn may_resolve_to(cloud: KeyProtectorKind, configured: &str, recorded: &str) -> bool {
    if cloud == KeyProtectorKind::AwsKms {
        return configured.contains("alias/") || is_same_key(cloud, configured, recorded);
    }
    let separator = if cloud == KeyProtectorKind::GcpCkms {
        "/cryptoKeyVersions/"
    } else {
        "/"
    };
    let key = recorded.rsplit_once(separator).unwrap_or_default().0;
    is_same_key(cloud, configured, key)
}

fn split_project(name: &str) -> (&str, &str) {
    let rest = name.strip_prefix("projects/");
    let parts = rest.and_then(|rest| rest.split_once('/'));
    parts.unwrap_or(("", name))
}

fn last_segment(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARN: &str = "arn:aws:kms:eu-west-1:111122223333:key/mrk-12";
    const AZURE: &str = "https://a.vault.azure.net/keys/k/0f";

    fn google(project: &str, rest: &str) -> String {
        format!("projects/{project}/locations/global/keyRings/r/cryptoKeys/{rest}")
    }

    #[test]
    fn other_spellings_of_a_key_are_that_key() {
        let aws = |other: &str| is_same_key(KeyProtectorKind::AwsKms, ARN, other);
        assert!(aws(&ARN.replace("eu-west-1", "us-east-2")) && !aws(&ARN.replace("-12", "-13")));
        let azure = |other: &str| is_same_key(KeyProtectorKind::AzureKeyVault, AZURE, other);
        assert!(azure(&AZURE.replace("//a", "//b")) && !azure(&AZURE.replace("0f", "1f")));
        let first = google("bank", "k/cryptoKeyVersions/1");
        for (project, rest, expected) in [
            ("4711", "k/cryptoKeyVersions/1", true),
            ("other", "k/cryptoKeyVersions/1", false),
            ("bank", "k/cryptoKeyVersions/2", false),
            ("bank", "l/cryptoKeyVersions/1", false),
        ] {
            let other = google(project, rest);
            assert_eq!(
                is_same_key(KeyProtectorKind::GcpCkms, &first, &other),
                expected
            );
        }
    }

    #[test]
    fn a_stanza_may_mean_any_version_and_an_alias_any_key() {
        for (name, expected) in [("alias/a", true), ("mrk-12", true), ("mrk-13", false)] {
            assert_eq!(
                may_resolve_to(KeyProtectorKind::AwsKms, name, ARN),
                expected
            );
        }
        let version = google("bank", "k/cryptoKeyVersions/7");
        for (key, expected) in [("k", true), ("l", false)] {
            let azure = format!("https://a.vault.azure.net/keys/{key}");
            assert_eq!(
                may_resolve_to(KeyProtectorKind::AzureKeyVault, &azure, AZURE),
                expected
            );
            assert_eq!(
                may_resolve_to(KeyProtectorKind::GcpCkms, &google("bank", key), &version),
                expected
            );
        }
    }
}
