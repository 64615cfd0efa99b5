//! Converts the settings that secrets engines and auth methods have in common.

use crate::{
    job::MountJob,
    source::json_record::{JsonRecord, is_zero},
};

/// Drops the schedule on which Vault Enterprise rotates the mount's own credentials.
pub(crate) fn drop_rotation_settings(
    job: &MountJob<'_, '_>,
    subject: &str,
    config: &mut JsonRecord,
) {
    let schedule = ["rotation_period", "rotation_policy", "rotation_schedule"];
    let mut values = schedule.iter().filter_map(|name| config.peek(name));
    if values.any(|value| !is_zero(value)) {
        job.report_difference(
            subject,
            "the mount's credentials are not rotated automatically; schedule their rotation \
             yourself",
        );
    }
    config.ignore(&schedule);
    // `identity_token_ttl` has no effect without `identity_token_audience`, and a configuration
    // with that field is not imported.
    config.ignore(&[
        "disable_automated_rotation",
        "identity_token_ttl",
        "rotation_window",
    ]);
}

/// Moves the settings of an LDAP client to the request.
pub(crate) fn copy_ldap_connection(config: &mut JsonRecord) {
    config.copy(&["deny_null_bind", "groupattr", "groupfilter", "url"]);
    config.copy_nonzero(&[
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
}
