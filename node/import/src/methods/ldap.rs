//! Converts the LDAP auth method: `config`, `group/<name>` and `user/<name>`.

use serde_json::Value;
use strongroom_kit::{Cx, Feature};
use strongroom_methods::import;

use super::{
    convert_if_present,
    settings::{copy_flag_or_default, parse_with_token_settings},
    skip_records_to_block_logins,
};
use crate::{
    FindingEffect, ImportError, SourceProduct, error::ConversionError, job::MountJob,
    ldap_connection::copy_ldap_connection, root_rotation::SourceRootRotation,
    source::json_record::JsonRecord,
};

/// A URL that never resolves (RFC 6761). The default URL would reach a directory on the server's
/// own host.
const UNRESOLVABLE_URL: &str = "ldaps://not-imported.invalid";

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    keep_dn_names(job)?;
    let all_groups_imported = job.convert_each("group/", |name, json| {
        let mut group = JsonRecord::parse(json)?;
        let policies: Vec<String> = group.take("Policies")?;
        group.reject_unhandled_fields()?;
        job.run_in_engine_without_readback(async |cx: Cx<'_>| {
            import::ldap_group(cx, name, policies)
        })
    })?;
    let all_users_imported = job.convert_each("user/", |name, json| {
        let mut user = JsonRecord::parse(json)?;
        let groups: Vec<String> = user.take("Groups")?;
        let policies: Vec<String> = user.take("Policies")?;
        user.reject_unhandled_fields()?;
        job.run_in_engine_without_readback(async |cx: Cx<'_>| {
            import::ldap_user(cx, name, groups, policies)
        })
    })?;

    // A mapping that was not imported may have had a policy that denies access.
    if !(all_groups_imported && all_users_imported) {
        skip_records_to_block_logins(job, "config");
    } else if convert_if_present(job, "config", |json| convert_config(job, json))? {
        return Ok(());
    } else {
        job.add_finding(
            FindingEffect::Disabled,
            "login",
            "every login fails until you write the configuration",
        );
    }

    // The configuration is not imported. Store a placeholder with which every login fails.
    job.convert_atomically("config", || {
        let mut placeholder_config = JsonRecord::default();
        placeholder_config.set("url", UNRESOLVABLE_URL);
        job.write_endpoint("config", &placeholder_config.into_request()?)
    })?;
    Ok(())
}

/// A separate step, so that the rule also applies to a configuration that an operator repairs.
fn keep_dn_names(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let source = job.context.source;
    let json = job.source.get("config")?.unwrap_or_default();
    let is_set = JsonRecord::parse(&json)
        .is_ok_and(|config| config.peek("username_as_alias") == Some(&Value::Bool(true)));
    // That version has the fix for CVE-2025-6013.
    let uses_dn = source.product == SourceProduct::Vault && !source.is_vault_before([1, 20, 2]);
    let loss = "username_as_alias names users as typed and not after their DN: where the two \
                differ, a login gets a new entity, WITHOUT THE OLD ONE'S MFA AND POLICIES";
    if is_set && uses_dn && job.check_feature(Feature::SourceRules, "login", loss) {
        job.convert_atomically("config", || {
            job.run_in_engine(async |cx| {
                import::ldap_dn_names(cx);
                Ok(())
            })
        })?;
    }
    Ok(())
}

fn convert_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut config = parse_with_token_settings(job, "config", json, &[])?;
    let rotation = SourceRootRotation::take(&mut config)?;
    copy_flag_or_default(&mut config, "CaseSensitiveNames=case_sensitive_names", true)?;
    copy_flag_or_default(&mut config, "use_pre111_group_cn_behavior", true)?;
    if config.peek("schema").and_then(Value::as_str) == Some("racf") {
        config.ignore(&["schema"]);
        job.report_difference(
            "config",
            "the schema racf is not supported; logins work, but do not call config/rotate-root",
        );
    }

    copy_ldap_connection(&mut config);
    job.write_endpoint("config", &config.into_request()?)?;
    rotation.write(job, "config")
}
