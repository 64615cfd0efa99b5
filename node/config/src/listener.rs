//! Parses `listener "tcp"`, and the settings that the other types of listeners share with it.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use http::HeaderName;
use ipnet::IpNet;
use strongroom_core::{ForwardedFor, UnauthenticatedShareAccess};

use super::{
    HttpTimeouts, KmipListenerConfig, ListenerConfig, ProxyProtocolPolicy, UnixListenerConfig,
    addresses::{expand_and_parse, parse_bind_address},
    ignored_settings, kmip_listener, listener_api, listener_tls,
    report::{ConfigReport, SettingOrigin},
    requests::{ListenerDefaults, take_listener_defaults},
    section::{ConfigSection, LabelledBlock},
    setting::{Setting, settings},
    unix_listener,
    values::parse_signed,
};

settings! {
    table:
    /// Address to listen on for clients; `:8200` listens on all interfaces. Can be a
    /// [template](#address-templates)
    ADDRESS: SocketAddr = Setting::new("address", SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8200));
    /// Address to listen on for other nodes. Can be a template
    CLUSTER_ADDRESS = Setting::with_default_text("cluster_address", "`address` with the port + 1");
    /// Maximum size of a request body, in bytes; a negative value selects 1 GiB
    MAX_REQUEST_SIZE: usize = Setting::new("max_request_size", 32 << 20);
    /// Request timeout, including any wait for a leader
    MAX_REQUEST_DURATION: Duration = Setting::new("max_request_duration", Duration::from_secs(90));
    /// Timeout for reading a request's headers, from their first byte. A new connection must begin
    /// to send within the same time
    HTTP_READ_HEADER_TIMEOUT: Duration = Setting::new("http_read_header_timeout", Duration::from_secs(10));
    /// Timeout for reading a request's body, from the end of its headers. Snapshots are exempt
    HTTP_READ_TIMEOUT = Setting::with_default_text("http_read_timeout", "none");
    /// Time from a request's headers after which it is aborted without a response. Snapshots and
    /// `sys/monitor` are exempt. Prefer `max_request_duration`, which returns an error
    HTTP_WRITE_TIMEOUT = Setting::with_default_text("http_write_timeout", "none");
    /// Time after which a connection without requests is closed. Keep it above the [load
    /// balancer's](../operations/load-balancing.md#idle-connections)
    HTTP_IDLE_TIMEOUT: Duration = Setting::new("http_idle_timeout", Duration::from_secs(300));
    /// Require a valid token, in addition to the key shares, to [generate a root
    /// token](../operations/recovery-keys.md)
    DISABLE_UNAUTHED_GENERATE_ROOT_ENDPOINTS =
        Setting::with_default_text("disable_unauthed_generate_root_endpoints", "`false` on a loopback address, else `true`");
    /// `true` has the effect of the setting above
    DISALLOW_UNAUTHED_GENERATE_ROOT_ENDPOINTS: bool = Setting::new("disallow_unauthed_generate_root_endpoints", false);
    /// Require a valid token, in addition to the key shares, to [replace the
    /// shares](../operations/recovery-keys.md)
    DISABLE_UNAUTHED_REKEY_ENDPOINTS = Setting::with_default_text("disable_unauthed_rekey_endpoints", "`false` on a loopback address, else `true`");
    /// Respond with 404 to `sys/replication/status` and `sys/replication/*/status`, which need no
    /// token and name the other site's addresses. `operator dr` needs them
    DISABLE_REPLICATION_STATUS_ENDPOINTS: bool = Setting::new("disable_replication_status_endpoints", false);
    /// Addresses and CIDR blocks of the load balancers whose `X-Forwarded-For` header is trusted,
    /// as a list or a comma-separated string. Enables the header
    X_FORWARDED_FOR_AUTHORIZED_ADDRS = Setting::with_default_text("x_forwarded_for_authorized_addrs", "none");
    /// Number of addresses to skip from the end of `X-Forwarded-For`, for chained load balancers
    X_FORWARDED_FOR_HOP_SKIPS: usize = Setting::new("x_forwarded_for_hop_skips", 0);
    /// Return 400 for an `X-Forwarded-For` header from an unauthorized address, instead of ignoring
    /// the header
    X_FORWARDED_FOR_REJECT_NOT_AUTHORIZED: bool = Setting::new("x_forwarded_for_reject_not_authorized", false);
    /// Return 400 for requests without `X-Forwarded-For`, including health checks
    X_FORWARDED_FOR_REJECT_NOT_PRESENT: bool = Setting::new("x_forwarded_for_reject_not_present", false);
    /// Header in which the authorized load balancers forward client certificates. They must strip
    /// it from client requests
    X_FORWARDED_FOR_CLIENT_CERT_HEADER = Setting::with_default_text("x_forwarded_for_client_cert_header", "none");
    /// No effect: the header's encoding is detected automatically
    X_FORWARDED_FOR_CLIENT_CERT_HEADER_DECODERS = Setting::with_default_text("x_forwarded_for_client_cert_header_decoders", "none");
    /// Enable the PROXY protocol, version 1 or 2. `use_always` trusts every source.
    /// `allow_authorized` trusts only `proxy_protocol_authorized_addrs`, and `deny_unauthorized`
    /// also rejects connections from other sources. A connection without a PROXY header is treated
    /// as direct
    PROXY_PROTOCOL_BEHAVIOR = Setting::with_default_text("proxy_protocol_behavior", "none");
    /// Addresses and CIDR blocks that are trusted to send PROXY headers. Required unless the
    /// behavior is `use_always`
    PROXY_PROTOCOL_AUTHORIZED_ADDRS = Setting::with_default_text("proxy_protocol_authorized_addrs", "none");
}

/// Maximum number of chained load balancers.
const MAX_HOP_SKIPS: u64 = 100;

/// The listeners of each type.
pub(super) struct Listeners {
    pub(super) tcp: Vec<ListenerConfig>,
    pub(super) unix: Vec<UnixListenerConfig>,
    pub(super) kmip: Vec<KmipListenerConfig>,
}

/// Parses all listeners. It is an error to configure none for the API, or to use an address twice.
pub(super) fn parse_stanzas(top: &mut ConfigSection, report: &mut ConfigReport) -> Listeners {
    let defaults = take_listener_defaults(top, report);
    let blocks = top.take_labelled("listener", report).into_iter();
    let (kmip_blocks, blocks): (Vec<_>, Vec<_>) = blocks.partition(|block| block.label == "kmip");
    if blocks.is_empty() {
        report.add_error(
            &SettingOrigin::Unlocated,
            "no listener \"tcp\" is configured",
        );
    }

    let mut listeners: Vec<ListenerConfig> = Vec::new();
    let mut unix_listeners: Vec<UnixListenerConfig> = Vec::new();
    for block in blocks {
        let origin = block.origin.clone();
        if block.label == "unix" {
            let unix = parse_unix_listener(top, block, defaults, report);
            let path = &unix.socket.path;
            if unix_listeners
                .iter()
                .any(|earlier| earlier.socket.path == *path)
            {
                report.add_error(
                    &origin,
                    format!("{} is used by more than one listener", path.display()),
                );
            }
            unix_listeners.push(unix);
            continue;
        }

        let Some(listener) = parse_tcp_listener(top, block, defaults, report) else {
            continue;
        };
        for earlier in &listeners {
            if earlier.address == listener.address {
                report.add_error(
                    &origin,
                    format!("{} is used by more than one listener", listener.address),
                );
            }
        }
        listeners.push(listener);
    }

    for listener in &listeners {
        if listeners
            .iter()
            .any(|other| other.address == listener.cluster_address)
        {
            report.add_error(
                &SettingOrigin::Unlocated,
                format!(
                    "{} is used as both address and cluster_address",
                    listener.cluster_address
                ),
            );
        }
    }
    if listeners.is_empty() && !unix_listeners.is_empty() && report.errors.is_empty() {
        let message = "without a listener \"tcp\" no other node can reach this one";
        report.add_warning(&SettingOrigin::Unlocated, message);
    }
    let sockets = unix_listeners.iter().map(|listener| &listener.http);
    let is_confined = |listener: &ListenerConfig| {
        listener.api_options.chroot_namespace.is_some() || listener.api_options.metrics_only
    };
    if report.errors.is_empty() && listeners.iter().chain(sockets).all(is_confined) {
        let message = "every listener has chroot_namespace or metrics_only, so none serves \
            init, unseal, join or the other endpoints of the root namespace";
        report.add_warning(&SettingOrigin::Unlocated, message);
    }
    Listeners {
        kmip: parse_kmip_listeners(top, kmip_blocks, &listeners, report),
        tcp: listeners,
        unix: unix_listeners,
    }
}

fn parse_kmip_listeners(
    top: &ConfigSection,
    blocks: Vec<LabelledBlock>,
    tcp_listeners: &[ListenerConfig],
    report: &mut ConfigReport,
) -> Vec<KmipListenerConfig> {
    let mut used: Vec<_> = tcp_listeners
        .iter()
        .flat_map(|listener| [listener.address, listener.cluster_address])
        .collect();
    let mut listeners = Vec::new();
    for block in blocks {
        let origin = block.origin.clone();
        let mut section = top.subsection("listener \"kmip\"", block.origin, block.entries);
        let address = take_address(&mut section, kmip_listener::ADDRESS, report);
        let idle_timeout = take_timeout(&mut section, kmip_listener::IDLE_TIMEOUT, report);
        let mount = kmip_listener::take_mount(&mut section, report);
        let max_connections = kmip_listener::take_max_connections(&mut section, report);
        let proxy_protocol = take_proxy_protocol(&mut section, report);
        section.finish(&[], report);

        let Some(address) = address else {
            continue;
        };
        if used.contains(&address) {
            let message = format!("{address} is used by more than one listener");
            report.add_error(&origin, message);
        }
        used.push(address);
        listeners.push(KmipListenerConfig {
            address,
            mount,
            idle_timeout: idle_timeout.unwrap_or(kmip_listener::IDLE_TIMEOUT.default),
            max_connections,
            proxy_protocol,
        });
    }
    listeners
}

fn parse_unix_listener(
    top: &ConfigSection,
    block: LabelledBlock,
    defaults: ListenerDefaults,
    report: &mut ConfigReport,
) -> UnixListenerConfig {
    let mut section = top.subsection("listener \"unix\"", block.origin, block.entries);
    let socket = unix_listener::take_socket_file(&mut section, report);
    listener_tls::take_without_tls(&mut section, report);
    for entry in section.take_all(CLUSTER_ADDRESS.key) {
        let message = "cluster_address has no effect: a Unix socket has no cluster port";
        report.add_warning(&entry.origin, format!("{}: {message}", section.title));
    }

    let address = SocketAddr::new(UnixListenerConfig::CLIENT_IP, 0);
    let http = parse_http_settings(section, address, Reachability::LocalOnly, defaults, report);
    UnixListenerConfig { socket, http }
}

fn parse_tcp_listener(
    top: &ConfigSection,
    block: LabelledBlock,
    defaults: ListenerDefaults,
    report: &mut ConfigReport,
) -> Option<ListenerConfig> {
    if block.label != "tcp" {
        report.add_error(
            &block.origin,
            format!(
                "listener {:?} is not supported; use listener \"tcp\", \"unix\" or \"kmip\"",
                block.label
            ),
        );
        return None;
    }

    let mut section = top.subsection("listener \"tcp\"", block.origin, block.entries);
    let address = take_address(&mut section, ADDRESS, report);
    let configured_cluster_address = take_bind_address(&mut section, CLUSTER_ADDRESS, report);
    let tls = listener_tls::take_tls(&mut section, report);
    let origin = section.origin.clone();
    let listen_address = address.unwrap_or(ADDRESS.default);
    let reachability = if listen_address.ip().is_loopback() {
        Reachability::LocalOnly
    } else {
        Reachability::Network
    };
    let listener = parse_http_settings(section, listen_address, reachability, defaults, report);

    let address = address?;
    let cluster_address = match configured_cluster_address {
        SettingState::Value(cluster) => cluster,
        SettingState::Absent => default_cluster_address(address, &origin, report)?,
        SettingState::Invalid => return None,
    };
    Some(ListenerConfig {
        cluster_address,
        tls: tls?,
        ..listener
    })
}

/// From where clients can connect to a listener.
#[derive(Clone, Copy, PartialEq)]
enum Reachability {
    /// A Unix socket or a loopback address.
    LocalOnly,
    Network,
}

/// Parses the remaining settings of `section` into a listener at `address`. The result has no TLS,
/// and `address` as its cluster address; a TCP listener replaces both.
fn parse_http_settings(
    mut section: ConfigSection,
    address: SocketAddr,
    reachability: Reachability,
    defaults: ListenerDefaults,
    report: &mut ConfigReport,
) -> ListenerConfig {
    let max_request_size = take_max_request_size(&mut section, report);
    let json_limits = super::json_limits::take_json_limits(&mut section, report);
    let max_request_duration = take_timeout(&mut section, MAX_REQUEST_DURATION, report)
        .or(defaults.max_request_duration)
        .unwrap_or(MAX_REQUEST_DURATION.default);
    let timeouts = HttpTimeouts {
        read_header: take_timeout(&mut section, HTTP_READ_HEADER_TIMEOUT, report)
            .unwrap_or(HTTP_READ_HEADER_TIMEOUT.default),
        idle: take_timeout(&mut section, HTTP_IDLE_TIMEOUT, report)
            .unwrap_or(HTTP_IDLE_TIMEOUT.default),
        read: take_timeout(&mut section, HTTP_READ_TIMEOUT, report),
        write: take_timeout(&mut section, HTTP_WRITE_TIMEOUT, report),
    };

    let forwarded_for = take_forwarded_for(&mut section, report);
    let proxy_protocol = take_proxy_protocol(&mut section, report);
    let mut api_options = listener_api::take_api_options(&mut section, report);
    let metrics_access =
        super::telemetry::take_metrics_access(&mut section, &mut api_options, report);
    let [mut root_requires_token, rekey_requires_token] = [
        DISABLE_UNAUTHED_GENERATE_ROOT_ENDPOINTS,
        DISABLE_UNAUTHED_REKEY_ENDPOINTS,
    ]
    .map(|setting| section.take_bool(setting, report));
    if section.take_bool_or_default(DISALLOW_UNAUTHED_GENERATE_ROOT_ENDPOINTS, report) {
        root_requires_token = Some(true);
    }
    let hides_replication_status = section.take_bool(DISABLE_REPLICATION_STATUS_ENDPOINTS, report);
    section.finish(ignored_settings::LISTENER, report);

    // By default, key shares are accepted without a token only if all clients are on this host,
    // which rules out a load balancer. Unauthenticated clients could otherwise start or cancel a
    // rekey or a root token generation.
    let is_behind_load_balancer =
        proxy_protocol.is_some() || !forwarded_for.authorized_addrs.is_empty();
    let has_only_local_clients =
        reachability == Reachability::LocalOnly && !is_behind_load_balancer;
    let accepts_shares = |requires_token: Option<bool>, is_enabled: bool| {
        requires_token.map_or(has_only_local_clients || is_enabled, |required| !required)
    };
    let for_root_token = accepts_shares(root_requires_token, defaults.share_access.for_root_token);
    let for_rekey = accepts_shares(rekey_requires_token, defaults.share_access.for_rekey);

    ListenerConfig {
        address,
        cluster_address: address,
        tls: None,
        max_request_size,
        json_limits,
        max_request_duration,
        timeouts,
        metrics_access,
        hides_replication_status: hides_replication_status.unwrap_or_default(),
        unauthenticated_share_access: UnauthenticatedShareAccess {
            for_root_token,
            for_rekey,
        },
        forwarded_for,
        proxy_protocol,
        api_options,
    }
}

/// As in Vault, zero counts as unset.
fn take_timeout(
    section: &mut ConfigSection,
    setting: Setting<impl Copy>,
    report: &mut ConfigReport,
) -> Option<Duration> {
    let configured = section.take_duration(setting, report)?;
    (!configured.value.is_zero()).then_some(configured.value)
}

/// The result of parsing an optional setting. `Invalid` means that an error was reported.
enum SettingState<T> {
    Absent,
    Invalid,
    Value(T),
}

fn take_bind_address(
    section: &mut ConfigSection,
    setting: Setting<impl Copy>,
    report: &mut ConfigReport,
) -> SettingState<SocketAddr> {
    let key = setting.key;
    let Some(text) = section.take_string(setting, report) else {
        return SettingState::Absent;
    };
    match expand_and_parse(&text.value, parse_bind_address) {
        Ok(address) => SettingState::Value(address),
        Err(reason) => {
            report.add_error(&text.origin, format!("{}: {key} {reason}", section.title));
            SettingState::Invalid
        }
    }
}

/// Takes a listener's `address`, or returns its default. `None` means that an error was reported.
fn take_address(
    section: &mut ConfigSection,
    setting: Setting<SocketAddr>,
    report: &mut ConfigReport,
) -> Option<SocketAddr> {
    match take_bind_address(section, setting, report) {
        SettingState::Value(address) => Some(address),
        SettingState::Absent => Some(setting.default),
        SettingState::Invalid => None,
    }
}

fn default_cluster_address(
    address: SocketAddr,
    origin: &SettingOrigin,
    report: &mut ConfigReport,
) -> Option<SocketAddr> {
    let port = address.port().checked_add(1);
    if port.is_none() {
        report.add_error(
            origin,
            "listener \"tcp\": cluster_address must be set: address uses the highest port, so no \
             default can be derived",
        );
    }
    Some(SocketAddr::new(address.ip(), port?))
}

/// As in Vault, zero selects the default and a negative number removes the limit (`None`).
fn take_max_request_size(section: &mut ConfigSection, report: &mut ConfigReport) -> Option<usize> {
    let Some(text) = section.take_string(MAX_REQUEST_SIZE, report) else {
        return Some(MAX_REQUEST_SIZE.default);
    };
    match parse_signed(&text.value) {
        Some(0) => Some(MAX_REQUEST_SIZE.default),
        Some(size) if size < 0 => None,
        Some(size) => Some(usize::try_from(size).unwrap_or(usize::MAX)),
        None => {
            report.add_error(
                &text.origin,
                format!(
                    "{}: max_request_size must be a number of bytes",
                    section.title
                ),
            );
            Some(MAX_REQUEST_SIZE.default)
        }
    }
}

/// Takes a list of addresses and CIDR blocks, such as `10.0.0.1` or `10.0.0.0/8`.
fn take_networks(
    section: &mut ConfigSection,
    setting: Setting,
    report: &mut ConfigReport,
) -> Vec<IpNet> {
    let mut networks = Vec::new();
    for text in section.take_list(setting, report) {
        match parse_network(&text.value) {
            Some(network) => networks.push(network),
            None => report.add_error(
                &text.origin,
                format!(
                    "{}: {}: {:?} is not an IP address or a CIDR block such as 10.0.0.0/8",
                    section.title, setting.key, text.value
                ),
            ),
        }
    }
    networks
}

/// As in Vault, a port is accepted and ignored. `@` matches the clients of a Unix socket.
fn parse_network(text: &str) -> Option<IpNet> {
    if text == "@" {
        return Some(UnixListenerConfig::CLIENT_IP.into());
    }
    let bracketed = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    strongroom_kit::addresses::parse_cidr(bracketed.unwrap_or(text))
        .or_else(|| Some(text.parse::<SocketAddr>().ok()?.ip().into()))
}

/// The header in which load balancers forward client certificates. The encoding is detected
/// automatically, so the decoders are only validated.
fn take_client_cert_header(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> Option<HeaderName> {
    let setting = X_FORWARDED_FOR_CLIENT_CERT_HEADER_DECODERS;
    if let Some(decoders) = section.take_string(setting, report) {
        let mut names = decoders.value.split(',').map(str::trim);
        if !names.all(|name| ["", "BASE64", "DER", "URL"].contains(&name)) {
            let message = format!(
                "{}: {}: expected BASE64, DER, URL",
                section.title, setting.key
            );
            report.add_error(&decoders.origin, message);
        }
    }

    let name = section.take_string(X_FORWARDED_FOR_CLIENT_CERT_HEADER, report)?;
    let header = HeaderName::from_bytes(name.value.as_bytes());
    if header.is_err() {
        let message = format!(
            "{}: x_forwarded_for_client_cert_header is not a valid header name",
            section.title
        );
        report.add_error(&name.origin, message);
    }
    header.ok()
}

/// Takes the `x_forwarded_for_*` settings. As in Vault's code, but contrary to its documentation,
/// no request is rejected unless that is configured.
fn take_forwarded_for(section: &mut ConfigSection, report: &mut ConfigReport) -> ForwardedFor {
    let settings = ForwardedFor {
        authorized_addrs: take_networks(section, X_FORWARDED_FOR_AUTHORIZED_ADDRS, report),
        hop_skips: section
            .take_number(X_FORWARDED_FOR_HOP_SKIPS, 0..=MAX_HOP_SKIPS, report)
            .and_then(|skips| usize::try_from(skips).ok())
            .unwrap_or(X_FORWARDED_FOR_HOP_SKIPS.default),
        reject_not_authorized: section
            .take_bool_or_default(X_FORWARDED_FOR_REJECT_NOT_AUTHORIZED, report),
        reject_not_present: section
            .take_bool_or_default(X_FORWARDED_FOR_REJECT_NOT_PRESENT, report),
        client_cert_header: take_client_cert_header(section, report),
    };
    if settings.authorized_addrs.is_empty() && settings != ForwardedFor::default() {
        report.add_warning(
            &section.origin,
            format!(
                "{}: x_forwarded_for_* has no effect without x_forwarded_for_authorized_addrs",
                section.title
            ),
        );
    }
    settings
}

/// Takes the `proxy_protocol_*` settings. Returns `None` if the PROXY protocol is disabled.
fn take_proxy_protocol(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> Option<ProxyProtocolPolicy> {
    let addresses = take_networks(section, PROXY_PROTOCOL_AUTHORIZED_ADDRS, report);
    let Some(behavior) = section.take_string(PROXY_PROTOCOL_BEHAVIOR, report) else {
        if !addresses.is_empty() {
            report.add_warning(
                &section.origin,
                format!(
                    "{}: proxy_protocol_authorized_addrs has no effect without \
                     proxy_protocol_behavior",
                    section.title
                ),
            );
        }
        return None;
    };

    let deny_unauthorized = match behavior.value.as_str() {
        "use_always" => return Some(ProxyProtocolPolicy::UseAlways),
        "allow_authorized" => false,
        "deny_unauthorized" => true,
        _ => {
            report.add_error(
                &behavior.origin,
                format!(
                    "{}: proxy_protocol_behavior must be use_always, allow_authorized or \
                     deny_unauthorized",
                    section.title
                ),
            );
            return None;
        }
    };

    if addresses.is_empty() {
        report.add_error(
            &behavior.origin,
            format!(
                "{}: proxy_protocol_behavior = {:?} needs proxy_protocol_authorized_addrs",
                section.title, behavior.value
            ),
        );
    }
    Some(ProxyProtocolPolicy::Authorized {
        addresses,
        deny_unauthorized,
    })
}
