//! Parses the top-level settings that apply to the requests of all listeners.

use std::time::Duration;

use strongroom_core::UnauthenticatedShareAccess;

use super::{
    LogLevel,
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
};

settings! {
    table:
    /// `max_request_duration` of the listeners that set none
    DEFAULT_MAX_REQUEST_DURATION = Setting::with_default_text("default_max_request_duration", "`90s`");
    /// Operations that key shares authorize without a token, on listeners that do not set
    /// `disable_unauthed_…`: a list of `rekey` and `generate-root`, which includes
    /// `generate-operation-token`
    UNAUTHENTICATED_ACCESS = Setting::with_default_text("enable_unauthenticated_access", "none");
    /// Add `X-Vault-Hostname` to responses
    HOSTNAME_HEADER: bool = Setting::new("enable_response_header_hostname", false);
    /// Add `X-Vault-Raft-Node-ID` to responses
    NODE_ID_HEADER: bool = Setting::new("enable_response_header_raft_node_id", false);
    /// Log level at which each completed request is logged, or `off`
    LOG_REQUESTS_LEVEL: &str = Setting::new("log_requests_level", "off");
    /// As a follower, forward requests to the leader instead of executing them
    DISABLE_STANDBY_READS: bool = Setting::new("disable_standby_reads", false);
    /// Vault's name for `disable_standby_reads`
    DISABLE_PERFORMANCE_STANDBY: bool = Setting::new("disable_performance_standby", false);
}

/// How a node treats the requests of all its listeners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestHandlingConfig {
    pub sends_hostname_header: bool,
    pub sends_node_id_header: bool,
    /// `None` if completed requests are not logged.
    pub log_level: Option<LogLevel>,
    pub disable_standby_reads: bool,
}

/// The values for listeners that do not set their own.
#[derive(Clone, Copy)]
pub(super) struct ListenerDefaults {
    pub(super) max_request_duration: Option<Duration>,
    pub(super) share_access: UnauthenticatedShareAccess,
}

pub(super) fn take_request_handling(
    top: &mut ConfigSection,
    report: &mut ConfigReport,
) -> RequestHandlingConfig {
    report.with_errors_as_warnings(|report| {
        let parse_level = |text: &str| match text.to_ascii_lowercase().as_str() {
            "" | "off" => Some(None),
            level => LogLevel::parse(level).map(Some),
        };
        let expected = "trace, debug, info, warn, error or off";
        let log_level = top.take_parsed(LOG_REQUESTS_LEVEL, expected, parse_level, report);
        let mut flag = |setting| top.take_bool_or_default(setting, report);
        RequestHandlingConfig {
            sends_hostname_header: flag(HOSTNAME_HEADER),
            sends_node_id_header: flag(NODE_ID_HEADER),
            log_level: log_level.and_then(|level| level.value),
            disable_standby_reads: [DISABLE_STANDBY_READS, DISABLE_PERFORMANCE_STANDBY]
                .map(flag)
                .contains(&true),
        }
    })
}

pub(super) fn take_listener_defaults(
    top: &mut ConfigSection,
    report: &mut ConfigReport,
) -> ListenerDefaults {
    report.with_errors_as_warnings(|report| {
        let duration = top.take_duration(DEFAULT_MAX_REQUEST_DURATION, report);
        ListenerDefaults {
            max_request_duration: duration
                .map(|duration| duration.value)
                .filter(|duration| !duration.is_zero()),
            share_access: take_share_access(top, report),
        }
    })
}

fn take_share_access(
    top: &mut ConfigSection,
    report: &mut ConfigReport,
) -> UnauthenticatedShareAccess {
    let names = top.take_list(UNAUTHENTICATED_ACCESS, report);
    let is_listed = |wanted: &str| names.iter().any(|name| name.value == wanted);
    let access = UnauthenticatedShareAccess {
        for_root_token: is_listed("generate-root"),
        for_rekey: is_listed("rekey"),
    };
    for name in &names {
        let problem = match name.value.as_str() {
            "generate-root" | "rekey" => continue,
            "generate-operation-token" if access.for_root_token => continue,
            "generate-operation-token" => "can only be allowed together with \"generate-root\"",
            _ => "is not generate-root, generate-operation-token or rekey",
        };
        let key = UNAUTHENTICATED_ACCESS.key;
        report.add_error(&name.origin, format!("{key}: {:?} {problem}", name.value));
    }
    access
}
