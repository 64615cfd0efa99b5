//! A profile of the shared `credentials` and `config` files, with an access key or a web identity.

use std::collections::BTreeMap;

use strongroom_kit::Secret;

use super::{AwsCredentials, CredentialsWithExpiry, read_file, web_identity};
use crate::source::{CredentialsError, Environment};

/// Settings by which a profile names an identity that is not supported here.
const UNSUPPORTED_SETTINGS: [&str; 4] = [
    "credential_process",
    "role_arn",
    "sso_session",
    "sso_start_url",
];

/// The `region` of the selected profile.
pub async fn profile_region(environment: Environment<'_>) -> Option<String> {
    let (_, profile) = load_profile(environment).await;
    Some(profile?.get("region")?.reveal().to_owned())
}

/// The name of the selected profile, and its settings if it exists.
async fn load_profile(environment: Environment<'_>) -> (String, Option<BTreeMap<String, Secret>>) {
    let selected = environment("AWS_PROFILE").or_else(|| environment("AWS_DEFAULT_PROFILE"));
    let name = selected.as_deref().unwrap_or("default");
    let mut profile = None;
    // The later file takes precedence.
    for (variable, file) in [
        ("AWS_CONFIG_FILE", "config"),
        ("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
    ] {
        let path =
            environment(variable).or_else(|| Some(format!("{}/.aws/{file}", environment("HOME")?)));
        // As in the SDKs, a file that cannot be read is skipped: a service manager such as systemd
        // may hide the home directory.
        if let Some(path) = path
            && let Ok(text) = read_file(&path).await
        {
            merge_profile_section(&text, name, &mut profile);
        }
    }
    (name.to_owned(), profile)
}

/// Loads the credentials of the selected profile. Returns `None` if it has none, or if it is the
/// default profile and does not exist.
pub(super) async fn load_credentials(
    environment: Environment<'_>,
) -> Result<Option<CredentialsWithExpiry>, CredentialsError> {
    let (name, profile) = load_profile(environment).await;
    let error =
        |reason: &str| CredentialsError::Misconfigured(format!("AWS profile {name}: {reason}"));
    let Some(profile) = profile else {
        return if name == "default" {
            Ok(None)
        } else {
            Err(error("not found in any readable profile file"))
        };
    };

    let setting = |key: &str| profile.get(key).map(|value| value.reveal().to_owned());
    if let (Some(arn), Some(token_file)) = (setting("role_arn"), setting("web_identity_token_file"))
    {
        let role = web_identity::WebIdentityRole {
            arn,
            token_file,
            session_name: setting("role_session_name"),
            region: setting("region"),
        };
        return role.assume(environment).await.map(Some);
    }

    if let Some(key) = UNSUPPORTED_SETTINGS
        .into_iter()
        .find(|key| profile.contains_key(*key))
    {
        return Err(error(&format!(
            "{key} is not supported; use an access key or web_identity_token_file"
        )));
    }

    match (
        setting("aws_access_key_id"),
        profile.get("aws_secret_access_key"),
    ) {
        (None, None) => Ok(None),
        (Some(access_key_id), Some(secret)) => Ok(Some(
            AwsCredentials {
                access_key_id,
                secret_access_key: secret.clone(),
                token: profile.get("aws_session_token").cloned(),
            }
            .into(),
        )),
        _ => Err(error(
            "aws_access_key_id and aws_secret_access_key must both be set",
        )),
    }
}

/// Adds the settings of `[name]` or `[profile name]`. `profile` stays `None` if there is no such
/// section.
fn merge_profile_section(text: &str, name: &str, profile: &mut Option<BTreeMap<String, Secret>>) {
    let mut is_in_section = false;
    for line in text
        .trim_start_matches('\u{feff}')
        .split(['\n', '\r'])
        .map(without_comment)
    {
        if let Some(section) = line
            .strip_prefix('[')
            .and_then(|line| line.strip_suffix(']'))
        {
            let section = section.trim();
            is_in_section = section.strip_prefix("profile ").unwrap_or(section).trim() == name;
        }
        if is_in_section {
            let settings = profile.get_or_insert_default();
            let (key, value) = line.split_once('=').unwrap_or_default();
            let value = value.trim().trim_matches('"');
            if !value.is_empty() {
                settings.insert(key.trim().to_ascii_lowercase(), value.to_owned().into());
            }
        }
    }
}

/// Strips a comment, which starts at the beginning of a line or after white space.
fn without_comment(line: &str) -> &str {
    let mut before = line
        .match_indices(['#', ';'])
        .filter_map(|(index, _)| line.get(..index));
    let content = before.find(|before| before.is_empty() || before.ends_with(char::is_whitespace));
    content.unwrap_or(line).trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_may_have_any_line_ends() {
        for line_end in ["\n", "\r\n", "\r"] {
            let text = ["\u{feff}# keys", "[a]", "key = 1", "[b]", "key = 2"].join(line_end);
            let mut profile = None;
            merge_profile_section(&text, "a", &mut profile);
            assert_eq!(profile.unwrap()["key"].reveal(), "1");
        }
    }
}
