//! The settings of `listener "kmip"`. Its TLS settings are those of its mount.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use super::{
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Address to listen on for KMIP clients; `:5696` listens on all interfaces. Can be a
    /// [template](#address-templates)
    ADDRESS: SocketAddr = Setting::new("address", SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5696));
    /// Path of the KMIP secrets engine, including its namespace, such as `team/kmip`
    MOUNT: &str = Setting::new("mount", "kmip");
    /// Time after which a connection without messages is closed. Some clients never reconnect
    IDLE_TIMEOUT: Duration = Setting::new("idle_timeout", Duration::from_secs(24 * 3600));
    /// Maximum number of open connections. When it is reached, a client certificate keeps at most
    /// half of those that other certificates leave
    MAX_CONNECTIONS: usize = Setting::new("max_connections", 2048);
}

pub(super) fn take_mount(section: &mut ConfigSection, report: &mut ConfigReport) -> String {
    let expected = "the path of a mount, such as \"kmip\" or \"team/kmip\"";
    let mount = section.take_parsed(MOUNT, expected, parse_mount, report);
    mount.map_or_else(|| MOUNT.default.to_owned(), |mount| mount.value)
}

fn parse_mount(text: &str) -> Option<String> {
    let path = text.trim().trim_matches('/');
    let is_valid =
        |segment: &str| !matches!(segment, "" | "." | "..") && !segment.contains(char::is_control);
    path.split('/').all(is_valid).then(|| path.to_owned())
}

pub(super) fn take_max_connections(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> usize {
    let configured = section.take_number(MAX_CONNECTIONS, 1..=65_536, report);
    let configured = configured.and_then(|number| usize::try_from(number).ok());
    configured.unwrap_or(MAX_CONNECTIONS.default)
}
