//! Converts the settings that the LDAP secrets engine and auth method have in common.

use crate::source::json_record::JsonRecord;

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
