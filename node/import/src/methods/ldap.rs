//! ldap: `config`, `group/<name>` and `user/<name>`.

use serde_json::Value;
use strongroom_kit::Cx;
use strongroom_methods::import;

use super::{
    disable, optional,
    settings::{copy_flag, drop_rotation, with_token_settings},
};
use crate::{Effect, Error, error::Problem, job::Job, source::object::Object};

/// A name that never resolves (RFC 6761). The default would be a directory on the server's own machine.
const NO_DIRECTORY: &str = "ldaps://not-imported.invalid";

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let has_groups = job.each("group/", |name, json| {
        let mut group = Object::parse(json)?;
        let policies: Vec<String> = group.take("Policies")?;
        group.finish()?;
        job.run_once(async |cx: Cx<'_>| import::ldap_group(cx, name, policies))
    })?;
    let has_users = job.each("user/", |name, json| {
        let mut user = Object::parse(json)?;
        let groups: Vec<String> = user.take("Groups")?;
        let policies: Vec<String> = user.take("Policies")?;
        user.finish()?;
        job.run_once(async |cx: Cx<'_>| import::ldap_user(cx, name, groups, policies))
    })?;
    // A missing mapping may have had a policy that denies.
    if !(has_groups && has_users) {
        disable(job, "config");
    } else if optional(job, "config", |json| config(job, json))? {
        return Ok(());
    } else {
        job.note(
            Effect::Disabled,
            "login",
            "every login fails until you write the configuration",
        );
    }
    job.attempt("config", || {
        let mut closed = Object::default();
        closed.set("url", NO_DIRECTORY);
        job.write("config", &closed.finish()?)
    })?;
    Ok(())
}

fn config(job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
    let mut config = with_token_settings(job, "config", json, &[])?;
    drop_rotation(job, "config", &mut config);
    copy_flag(&mut config, "CaseSensitiveNames=case_sensitive_names", true)?;
    copy_flag(&mut config, "use_pre111_group_cn_behavior", true)?;
    if config.peek("schema").and_then(Value::as_str) == Some("racf") {
        config.ignore(&["schema"]);
        job.changed(
            "config",
            "the schema racf is not supported; logins work, but do not call config/rotate-root",
        );
    }
    config.copy(&["deny_null_bind", "groupattr", "groupfilter", "url"]);
    config.copy_set(&[
        "ClientTLSCert=client_tls_cert",
        "ClientTLSKey=client_tls_key",
        "EnableSamaccountnameLogin=enable_samaccountname_login",
        "anonymous_group_search",
        "binddn",
        "bindpass",
        "certificate",
        "connection_timeout",
        "dereference_aliases",
        "discoverdn",
        "groupdn",
        "insecure_tls",
        "max_page_size",
        "password_policy",
        "request_timeout",
        "rotation_url",
        "schema",
        "starttls",
        "tls_max_version",
        "tls_min_version",
        "upndomain",
        "use_token_groups",
        "userattr",
        "userdn",
        "userfilter",
        "username_as_alias",
    ]);
    job.write("config", &config.finish()?).map(drop)
}
