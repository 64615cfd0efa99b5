//! `seal "awskms"`: the seal key is encrypted by a key in AWS KMS.
//!
//! Source: the settings and environment variables follow Vault's seal of the same name.

use super::{
    CloudSealKey, SealSettings,
    cloud_seal::CloudSealReader,
    setting::{Setting, settings},
};
use crate::{AwsKmsKey, seal_reader::SealStanzaReader};

settings! {
    table:
    /// ID, ARN or alias (`alias/NAME`) of a symmetric KMS key
    KMS_KEY_ID = Setting::with_default_text("kms_key_id", "required").unprefixed_env(&["AWSKMS_WRAPPER_KEY_ID"]).env("AWSKMS_SEAL_KEY_ID");
    /// Region of the key
    REGION = Setting::with_default_text("region", "that of the ARN, the profile or the instance, else `us-east-1`")
        .unprefixed_env(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
    /// URL of the KMS API, such as a VPC endpoint or a FIPS endpoint
    ENDPOINT = Setting::with_default_text("endpoint", "that of the region").unprefixed_env(&["AWSKMS_ENDPOINT", "AWS_KMS_ENDPOINT"]);
    /// Access key ID, or `file://PATH` or `env://NAME`
    ACCESS_KEY = Setting::with_default_text("access_key", "the machine's credentials").unprefixed_env(&["AWS_ACCESS_KEY_ID"]);
    /// Secret access key, or `file://PATH` or `env://NAME`
    SECRET_KEY = Setting::with_default_text("secret_key", "none").unprefixed_env(&["AWS_SECRET_ACCESS_KEY"]);
    /// Session token of a temporary access key, or `file://PATH` or `env://NAME`
    SESSION_TOKEN = Setting::with_default_text("session_token", "none").unprefixed_env(&["AWS_SESSION_TOKEN"]);
    /// Shared credentials file. It is reread for every request
    SHARED_CREDS_FILENAME = Setting::with_default_text("shared_creds_filename", "`~/.aws/credentials`");
    /// Profile in the shared credentials file
    SHARED_CREDS_PROFILE = Setting::with_default_text("shared_creds_profile", "`default`");
    /// Role to assume, with the web identity token or the other credentials
    ROLE_ARN = Setting::with_default_text("role_arn", "none");
    /// Session name for the assumed role
    ROLE_SESSION_NAME = Setting::with_default_text("role_session_name", "`strongroom`");
    /// File with an OIDC token to exchange for the role. It is reread for every request
    WEB_IDENTITY_TOKEN_FILE = Setting::with_default_text("web_identity_token_file", "none");
}

const TOKEN_FILE_VARIABLE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";

pub(super) fn parse_stanza(reader: SealStanzaReader<'_>) -> Option<SealSettings> {
    let mut cloud = CloudSealReader::new(reader);
    let id = cloud.take_required_name(KMS_KEY_ID, "-_:/");
    // A seal with a `name` reads `AWS_REGION_<name>`, but still falls back to the plain
    // `AWS_REGION`. An ARN contains its own region.
    let region = cloud.take_name(REGION, "-").or_else(|| {
        if id.starts_with("arn:") {
            return None;
        }
        let environment = &cloud.reader.section.environment;
        let mut names = REGION.unprefixed_variables.iter();
        names.find_map(|name| environment.get(name))
    });
    let role_arn = configure_credentials(&mut cloud);
    let key = AwsKmsKey {
        id,
        region,
        role_arn,
    };
    cloud.finish(CloudSealKey::Aws(key), ENDPOINT, &[])
}

/// Puts the stanza's credential source first in AWS's credential provider chain. Returns the role
/// to assume with the resulting credentials.
fn configure_credentials(cloud: &mut CloudSealReader<'_>) -> Option<String> {
    let [access_key, secret_key, session_token] =
        [ACCESS_KEY, SECRET_KEY, SESSION_TOKEN].map(|setting| cloud.take_secret(setting));
    let [file, profile, role_arn, session_name, token_file] = [
        SHARED_CREDS_FILENAME,
        SHARED_CREDS_PROFILE,
        ROLE_ARN,
        ROLE_SESSION_NAME,
        WEB_IDENTITY_TOKEN_FILE,
    ]
    .map(|setting| cloud.take_string(setting));
    if access_key.is_some() != secret_key.is_some() {
        cloud.add_error("access_key and secret_key must be set together");
    }

    let has_explicit_source = access_key.is_some() || file.is_some() || profile.is_some();
    let has_token_file = token_file.is_some()
        || cloud
            .reader
            .section
            .environment
            .get(TOKEN_FILE_VARIABLE)
            .is_some();
    let is_web_identity =
        !has_explicit_source && (token_file.is_some() || (has_token_file && role_arn.is_some()));

    cloud.override_variable("AWS_ACCESS_KEY_ID", access_key);
    cloud.override_variable("AWS_SECRET_ACCESS_KEY", secret_key);
    cloud.override_variable("AWS_SESSION_TOKEN", session_token);
    cloud.override_variable("AWS_SHARED_CREDENTIALS_FILE", file);
    cloud.override_variable("AWS_PROFILE", profile);
    cloud.override_variable("AWS_ROLE_SESSION_NAME", session_name);
    cloud.override_variable(TOKEN_FILE_VARIABLE, token_file);

    // Hide the process's own credentials, which the chain would otherwise prefer.
    if has_explicit_source || is_web_identity {
        cloud.hide_variables(&["AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY", "AWS_SESSION_TOKEN"]);
    }
    if !is_web_identity {
        return role_arn;
    }

    // With web identity, the chain assumes the role itself, and must not find a profile first.
    cloud.hide_variables(&[
        "AWS_PROFILE",
        "AWS_DEFAULT_PROFILE",
        "AWS_CONFIG_FILE",
        "AWS_SHARED_CREDENTIALS_FILE",
        "HOME",
    ]);
    cloud.override_variable("AWS_ROLE_ARN", role_arn);
    None
}
