//! Converts the userpass auth method: `user/<name>`.

use strongroom_kit::{Cx, Secret, encoding};
use strongroom_methods::import;

use super::{convert_each_lowercase_name, settings::parse_with_token_settings};
use crate::{FindingEffect, ImportError, error::ConversionError, job::MountJob};

const DEPRECATED_TOKEN_FIELDS: &[&str] = &[
    "BoundCIDRs=bound_cidrs",
    "MaxTTL=max_ttl",
    "Policies=policies",
    "TTL=ttl",
];

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    convert_each_lowercase_name(job, "user/", |name, json| {
        let mut user =
            parse_with_token_settings(job, &format!("user/{name}"), json, DEPRECATED_TOKEN_FIELDS)?;
        let hash: Secret = user.take("PasswordHash")?;
        if hash.reveal().is_empty() {
            // The first versions stored the password in plaintext.
            user.copy_nonzero(&["Password=password"]);
            return job
                .write_endpoint_without_readback(&format!("users/{name}"), &user.into_request()?)
                .map(drop);
        }

        user.ignore(&["Password"]);
        let hash = encoding::base64(hash.reveal());
        let hash = hash.map_err(|_| ConversionError::skipped("the password hash is not base64"))?;
        let hash = Secret::from(String::from_utf8_lossy(&hash).into_owned());
        let fields = user.into_request()?;
        let is_hash_usable = job.run_in_engine_without_readback(async |cx: Cx<'_>| {
            import::userpass_user(cx, name, &fields, hash)
        })?;
        if !is_hash_usable {
            let reason =
                "its bcrypt hash has a cost above 16 and is never checked; set a new password";
            job.add_finding(FindingEffect::Disabled, &format!("user/{name}"), reason);
        }
        Ok(())
    })?;
    Ok(())
}
