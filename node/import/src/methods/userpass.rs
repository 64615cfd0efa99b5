//! userpass: `user/<name>`.

use strongroom_kit::{Cx, Secret, encoding};
use strongroom_methods::import;

use super::{each_named, settings::with_token_settings};
use crate::{Effect, Error, error::Problem, job::Job};

const TWINS: &[&str] = &[
    "BoundCIDRs=bound_cidrs",
    "MaxTTL=max_ttl",
    "Policies=policies",
    "TTL=ttl",
];

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    each_named(job, "user/", |name, json| {
        let mut user = with_token_settings(job, &format!("user/{name}"), json, TWINS)?;
        let hash: Secret = user.take("PasswordHash")?;
        if hash.reveal().is_empty() {
            // The first versions stored the password itself.
            user.copy_set(&["Password=password"]);
            return job
                .write_once(&format!("users/{name}"), &user.finish()?)
                .map(drop);
        }
        user.ignore(&["Password"]);
        let hash = encoding::base64(hash.reveal());
        let hash = hash.map_err(|_| Problem::new("the password hash is not base64"))?;
        let hash = Secret::from(String::from_utf8_lossy(&hash).into_owned());
        let fields = user.finish()?;
        if !job.run_once(async |cx: Cx<'_>| import::userpass_user(cx, name, &fields, hash))? {
            let reason =
                "its bcrypt hash has a cost above 16 and is never checked; set a new password";
            job.note(Effect::Disabled, &format!("user/{name}"), reason);
        }
        Ok(())
    })?;
    Ok(())
}
