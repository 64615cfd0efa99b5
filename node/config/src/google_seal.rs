//! `seal "gcpckms"`: the seal key is encrypted by a key in Google Cloud KMS.
//!
//! Source: the settings and environment variables follow Vault's seal of the same name.

use super::{
    CloudSealKey, SealSettings,
    cloud_seal::CloudSealReader,
    setting::{Setting, settings},
};
use crate::{GoogleKmsKey, seal_reader::SealStanzaReader};

settings! {
    table:
    /// Project of the key ring
    PROJECT = Setting::with_default_text("project", "required").unprefixed_env(&["GOOGLE_PROJECT"]);
    /// Location of the key ring, such as `global` or `europe-west3`
    REGION = Setting::with_default_text("region", "required").unprefixed_env(&["GOOGLE_REGION"]);
    /// Name of the key ring
    KEY_RING = Setting::with_default_text("key_ring", "required").unprefixed_env(&["GCPCKMS_WRAPPER_KEY_RING"]).env("GCPCKMS_SEAL_KEY_RING");
    /// Name of a symmetric encryption key
    CRYPTO_KEY = Setting::with_default_text("crypto_key", "required").unprefixed_env(&["GCPCKMS_WRAPPER_CRYPTO_KEY"]).env("GCPCKMS_SEAL_CRYPTO_KEY");
    /// Path of a JSON credential file, or its content. A file is reread for every request
    CREDENTIALS = Setting::with_default_text("credentials", "the machine's credentials")
        .unprefixed_env(&["GOOGLE_CREDENTIALS", "GOOGLE_APPLICATION_CREDENTIALS"]);
    /// URL of the Cloud KMS API, such as a Private Service Connect endpoint
    ENDPOINT = Setting::with_default_text("endpoint", "`https://cloudkms.googleapis.com`");
}

pub(super) fn parse_stanza(reader: SealStanzaReader<'_>) -> Option<SealSettings> {
    let mut cloud = CloudSealReader::new(reader);
    // A domain-scoped project has the form `example.com:name`.
    let project = cloud.take_required_name(PROJECT, "-.:");
    let [region, ring, key] =
        [REGION, KEY_RING, CRYPTO_KEY].map(|setting| cloud.take_required_name(setting, "-_"));
    let credentials = cloud.reader.take_secret(CREDENTIALS);
    cloud.override_variable(
        "GOOGLE_CREDENTIALS",
        credentials.map(|configured| configured.value),
    );
    let path = format!("locations/{region}/keyRings/{ring}/cryptoKeys/{key}");
    cloud.finish(
        CloudSealKey::Google(GoogleKmsKey { project, path }),
        ENDPOINT,
        crate::ignored_settings::GOOGLE_SEAL,
    )
}
