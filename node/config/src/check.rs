//! Builds a [`ServerConfig`] from the merged entries: parses the top-level settings and checks that
//! the stanzas are consistent.
//!
//! Parsing continues with a placeholder after an error, so that one run reports all errors.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use strongroom_base::environment::Environment;
use strongroom_core::mounts::LeaseLimits;

use super::{
    ListenerConfig, LogFormat, LogLevel, RaftStorageConfig, SealSettings, ServerConfig,
    addresses::{NodeUrl, default_route_ip, expand_and_parse, without_path},
    audit, cluster_ciphers, entropy, ignored_settings, initialize, kms, listener, log, plugins,
    report::{ConfigReport, SettingOrigin},
    requests,
    seals::{self, SealStanzas},
    section::{ConfigSection, WithOrigin},
    service_registration,
    setting::{Setting, settings},
    storage,
    syntax::ConfigEntry,
    telemetry, user_lockout,
};

settings! {
    table:
    /// URL that clients use to reach this node, and that other nodes return in redirects. Can be a
    /// [template](#address-templates)
    API_ADDR = Setting::with_default_text("api_addr", "the first listener's address").env("API_ADDR");
    /// Size of the storage cache, in units of 512 bytes: Vault's default of 131072 is 64 MiB.
    /// Memory is allocated as values are read
    CACHE_SIZE = Setting::with_default_text("cache_size", "5% of the host's memory or of the cgroup limit");
    /// URL or `host:port` that other nodes use to reach this node. Can be a template
    CLUSTER_ADDR = Setting::with_default_text("cluster_addr", "`api_addr` with the port + 1").env("CLUSTER_ADDR");
    /// Name of the cluster, shown by `status`
    CLUSTER_NAME = Setting::with_default_text("cluster_name", "derived from the cluster ID").env("CLUSTER_NAME");
    /// Threads that one kind of [CPU-intensive work](../operations/production.md#cpu) can use at a
    /// time, from 1 to 1024
    CPU_POOL_THREADS = Setting::with_default_text("cpu_pool_threads", "the number of processors; under a CPU quota, the quota minus one, and at least 1");
    /// Do not cache stored values, whatever `cache_size` says. Reads become slower. Tokens,
    /// policies, the mount table and data keys stay in memory
    DISABLE_CACHE: bool = Setting::new("disable_cache", false);
    /// Do not lock memory. Set it only if the host has no swap, or only encrypted swap
    DISABLE_MLOCK: bool = Setting::new("disable_mlock", false).env("DISABLE_MLOCK");
    /// How long a [DR primary that starts](../operations/disaster-recovery.md#a-primary-asks-before-it-serves)
    /// waits for its secondaries before it serves clients, or `unlimited`. Use the same value on
    /// all nodes
    DR_STARTUP_WAIT: Duration = Setting::new("dr_startup_wait", Duration::from_secs(30));
    /// Allow [multi-seal](../hsm/migration.md). Each `seal` stanza then requires a `priority`, and
    /// a `name` if another has the same type. The environment variables of a named seal end with
    /// `_NAME`
    ENABLE_MULTISEAL: bool = Setting::new("enable_multiseal", false);
    /// Write mount data without [seal wrap](../concepts/seals.md). Use the same value on all nodes
    DISABLE_SEALWRAP: bool = Setting::new("disable_sealwrap", false);
    /// Unseal with [break-glass shares](../hsm/migration.md), after the seal is lost
    BREAK_GLASS: bool = Setting::new("break_glass", false);
    /// Log level: `trace`, `debug`, `info`, `warn` or `error`
    LOG_LEVEL: LogLevel = Setting::new("log_level", LogLevel::Info).env("LOG_LEVEL");
    /// Log format: `standard` or `json`
    LOG_FORMAT: LogFormat = Setting::new("log_format", LogFormat::Standard).env("LOG_FORMAT");
    /// Default TTL of tokens and leases, unless the mount sets one. Use the same value on all nodes
    DEFAULT_LEASE_TTL: Duration = Setting::new("default_lease_ttl", Duration::from_secs(LeaseLimits::DEFAULT.default));
    /// Maximum TTL of tokens and leases, unless the mount sets one. Use the same value on all nodes
    MAX_LEASE_TTL: Duration = Setting::new("max_lease_ttl", Duration::from_secs(LeaseLimits::DEFAULT.longest));
    /// [Require](../concepts/policies.md#strict-policies) `sudo` to merge entities, and check
    /// wildcard rules over endpoints that Vault lacks. Use the same value on all nodes
    STRICT_POLICIES = Setting::with_default_text("strict_policies", "`true` from feature level 3, or after an import");
    /// [Discard a lease](../concepts/leases.md#failed-revocations) that still cannot be revoked
    /// this long after its end; at least `48h`. Use the same value on all nodes
    REMOVE_IRREVOCABLE_LEASE_AFTER = Setting::with_default_text("remove_irrevocable_lease_after", "never");
    /// How long a stopping node keeps serving after its health check fails, so that the
    /// [load balancer](../operations/load-balancing.md) can remove it; at most `1h`
    SHUTDOWN_DELAY = Setting::with_default_text("shutdown_delay", "`5s`, or none on a cluster's only node");
    /// File to write the process ID to at startup
    PID_FILE = Setting::with_default_text("pid_file", "none");
    /// Serve the [web console](../operations/console.md) at `/ui`
    UI: bool = Setting::new("ui", false).env("UI");
}

/// Parses and validates all settings. Returns `None` only after reporting an error. A returned
/// configuration is valid only if `report` has no errors.
pub(super) fn build_config(
    entries: Vec<ConfigEntry>,
    environment: &Environment,
    report: &mut ConfigReport,
) -> Option<ServerConfig> {
    let mut top = ConfigSection::top_level(entries, environment);
    let listener::Listeners {
        tcp: listeners,
        unix: unix_listeners,
        kmip: kmip_listeners,
    } = listener::parse_stanzas(&mut top, report);
    let mut advertised = storage::AdvertisedAddresses::default();
    let storage = storage::parse_stanza(&mut top, &mut advertised, report);
    let data_dir = storage.as_ref().map(|storage| storage.path.clone());
    let seals = seals::parse_stanzas(&mut top, data_dir.as_deref(), report);
    let disable_sealwrap = top.take_bool_or_default(DISABLE_SEALWRAP, report);
    let strict_policies = top.take_bool(STRICT_POLICIES, report);
    reject_ha_storage(&mut top, report);
    let all_seals = || seals.iter().flat_map(SealStanzas::iter);
    if let (Some(storage), Some(seals)) = (&storage, &seals) {
        reject_hsm_without_pin_guard(storage, seals, report);
    }

    let (api_url, cluster_url) = take_node_urls(&mut top, advertised, &listeners, report);
    let service_registration =
        service_registration::parse_stanza(&mut top, api_url.as_ref(), report);
    if let (Some(seals), Some(api_url)) = (&seals, &api_url) {
        reject_transit_seal_on_self(seals, api_url, report);
    }

    let cluster_name = top.take_string(CLUSTER_NAME, report).map(|name| name.value);
    let cpu_pool_threads = take_cpu_pool_threads(&mut top, report);
    let shutdown_delay = take_shutdown_delay(&mut top, report);
    let cache_size = take_cache_size(&mut top, report);
    let levels = "trace, debug, info, warn or error";
    let log_level = take_enum(&mut top, LOG_LEVEL, levels, LogLevel::parse, report);
    let formats = "standard or json";
    let log_format = take_enum(&mut top, LOG_FORMAT, formats, LogFormat::parse, report);
    let log_file = log::take_log_file_options(&mut top, report);
    let disable_mlock = top.take_bool_or_default(DISABLE_MLOCK, report);
    let dr_startup_wait = take_dr_startup_wait(&mut top, report);
    let ui = top.take_bool_or_default(UI, report);

    let has_hsm = seals.is_none() || all_seals().any(|seal| seal.hsm().is_some());
    let augments_entropy = entropy::parse_stanza(&mut top, has_hsm, report);
    let persistent_storage = storage.as_ref().filter(|storage| !storage.is_temporary);
    let kms_libraries = kms::parse_stanzas(
        &mut top,
        persistent_storage.map(|storage| storage.path.as_path()),
        report,
    );

    let lease_limits = take_lease_limits(&mut top, report);
    let telemetry = telemetry::parse_stanza(&mut top, report);
    let pid_file = top
        .take_string(PID_FILE, report)
        .map(|path| PathBuf::from(path.value));
    let remove_irrevocable_lease_after = take_lease_removal_delay(&mut top, report);
    let plugins = plugins::take_settings(&mut top, report);
    let audit = audit::parse_stanzas(&mut top, report);
    let initialize = initialize::parse_stanzas(&mut top, report);
    let user_lockout = user_lockout::parse_stanzas(&mut top, report);
    let requests = requests::take_request_handling(&mut top, report);
    let cluster_cipher_suites = cluster_ciphers::take_cipher_suites(&mut top, report);
    top.finish(ignored_settings::TOP_LEVEL, report);
    report.explain_misplaced_keys();

    let seals = seals?;
    Some(ServerConfig {
        paths: Vec::new(),
        listeners,
        unix_listeners,
        kmip_listeners,
        storage: storage?,
        seal: seals.preferred.seal,
        seal_name: seals.preferred.name,
        other_seals: seals.others,
        break_glass: seals.break_glass,
        seal_health_check: seals.health_check,
        disable_sealwrap,
        strict_policies,
        dr_startup_wait,
        api_addr: api_url?.to_string(),
        cluster_addr: cluster_url?.to_string(),
        cluster_name,
        log_level,
        cache_size,
        cpu_pool_threads,
        shutdown_delay,
        log_format,
        log_file,
        service_registration,
        augments_entropy,
        kms_libraries,
        plugins,
        disable_mlock,
        ui,
        pid_file,
        lease_limits,
        remove_irrevocable_lease_after,
        audit,
        initialize,
        user_lockout,
        requests,
        cluster_cipher_suites,
        telemetry,
    })
}

fn take_shutdown_delay(top: &mut ConfigSection, report: &mut ConfigReport) -> Option<Duration> {
    let configured = top.take_duration(SHUTDOWN_DELAY, report)?;
    if configured.value > Duration::from_secs(3600) {
        report.add_error(
            &configured.origin,
            format!("{} must be at most 1h", SHUTDOWN_DELAY.key),
        );
    }
    Some(configured.value)
}

fn take_cpu_pool_threads(top: &mut ConfigSection, report: &mut ConfigReport) -> Option<usize> {
    usize::try_from(top.take_number(CPU_POOL_THREADS, 1..=1024, report)?).ok()
}

/// The URLs that are advertised to clients and to other nodes.
fn take_node_urls(
    top: &mut ConfigSection,
    advertised: storage::AdvertisedAddresses,
    listeners: &[ListenerConfig],
    report: &mut ConfigReport,
) -> (Option<NodeUrl>, Option<NodeUrl>) {
    let api_addr = top
        .take_string(API_ADDR, report)
        .or_else(|| legacy_api_addr(&top.environment))
        .or(advertised.api_addr);
    let cluster_addr = top
        .take_string(CLUSTER_ADDR, report)
        .or(advertised.cluster_addr);
    let api_url = resolve_api_url(api_addr, listeners, report);
    let cluster_url = resolve_cluster_url(cluster_addr, api_url.as_ref(), report);
    (api_url, cluster_url)
}

/// Returns 0 for `disable_cache`. As in Vault, `cache_size = 0` selects the default.
fn take_cache_size(top: &mut ConfigSection, report: &mut ConfigReport) -> Option<u64> {
    let entries = top.take_number(CACHE_SIZE, 0..=1 << 32, report);
    if report.with_errors_as_warnings(|report| top.take_bool_or_default(DISABLE_CACHE, report)) {
        return Some(0);
    }
    entries.filter(|entries| *entries > 0)
}

fn take_lease_removal_delay(
    top: &mut ConfigSection,
    report: &mut ConfigReport,
) -> Option<Duration> {
    const MIN_DELAY: Duration = Duration::from_secs(48 * 3600);
    let parse = |text: &str| {
        crate::values::parse_duration(text).filter(|delay| delay.is_zero() || *delay >= MIN_DELAY)
    };
    let expected = "0, or a duration of at least 48h";
    let delay = report.with_errors_as_warnings(|report| {
        top.take_parsed(REMOVE_IRREVOCABLE_LEASE_AFTER, expected, parse, report)
    })?;
    (!delay.value.is_zero()).then_some(delay.value)
}

/// Returns `None` for an unlimited wait.
fn take_dr_startup_wait(top: &mut ConfigSection, report: &mut ConfigReport) -> Option<Duration> {
    let parse_wait = |text: &str| match text {
        "unlimited" => Some(None),
        text => crate::values::parse_duration(text).map(Some),
    };
    let expected = "a duration such as \"30s\", or \"unlimited\"";
    let wait = top.take_parsed(DR_STARTUP_WAIT, expected, parse_wait, report);
    wait.map_or(Some(DR_STARTUP_WAIT.default), |wait| wait.value)
}

/// Reads `api_addr` from its legacy environment variables.
fn legacy_api_addr(environment: &Environment) -> Option<WithOrigin<String>> {
    let mut names = ["REDIRECT_ADDR", "ADVERTISE_ADDR"].into_iter();
    let (name, value) = names.find_map(|name| environment.find_prefixed(name))?;
    Some(WithOrigin::new(value, SettingOrigin::Env(name)))
}

fn reject_transit_seal_on_self(seals: &SealStanzas, api_url: &NodeUrl, report: &mut ConfigReport) {
    let api_addr = api_url.to_string();
    let own_address = api_addr.trim_end_matches('/');
    let points_to_self = |seal: &SealSettings| {
        matches!(seal, SealSettings::Transit(transit)
            if transit.address == own_address)
    };
    if seals.iter().any(points_to_self) {
        let message =
            "seal \"transit\": address points to this node; a sealed node cannot unseal itself";
        report.add_error(&SettingOrigin::Unlocated, message);
    }
}

fn reject_hsm_without_pin_guard(
    storage: &RaftStorageConfig,
    seals: &SealStanzas,
    report: &mut ConfigReport,
) {
    if storage.is_temporary && seals.iter().any(|seal| seal.hsm().is_some()) {
        report.add_error(
            &SettingOrigin::Unlocated,
            "storage \"inmem\" cannot record rejected PINs, and a few of them lock an HSM: use \
             storage \"raft\" with seal \"pkcs11\"",
        );
    }
}

fn reject_ha_storage(top: &mut ConfigSection, report: &mut ConfigReport) {
    for key in ["ha_storage", "ha_backend"] {
        for entry in top.take_all(key) {
            report.add_error(
                &entry.origin,
                format!(
                    "{key} is not supported: storage \"raft\" already provides high availability"
                ),
            );
        }
    }
}

/// Parses a setting with fixed values, which `expected` lists for the error message. Falls back to
/// the default.
fn take_enum<T: Copy>(
    top: &mut ConfigSection,
    setting: Setting<T>,
    expected: &str,
    parse: fn(&str) -> Option<T>,
    report: &mut ConfigReport,
) -> T {
    let Some(text) = top.take_string(setting, report) else {
        return setting.default;
    };
    parse(&text.value).unwrap_or_else(|| {
        report.add_error(&text.origin, format!("{} must be {expected}", setting.key));
        setting.default
    })
}

/// The default and maximum TTL of tokens and leases whose mount sets none. Zero counts as unset.
fn take_lease_limits(top: &mut ConfigSection, report: &mut ConfigReport) -> LeaseLimits {
    let default = top.take_duration(DEFAULT_LEASE_TTL, report);
    let max = top.take_duration(MAX_LEASE_TTL, report);
    let nonzero = |configured: &Option<WithOrigin<Duration>>| {
        configured
            .as_ref()
            .map(|ttl| ttl.value)
            .filter(|ttl| !ttl.is_zero())
    };

    let max_ttl = nonzero(&max).unwrap_or(MAX_LEASE_TTL.default);
    let fallback_ttl = DEFAULT_LEASE_TTL.default.min(max_ttl);
    let limits = LeaseLimits {
        default: nonzero(&default).unwrap_or(fallback_ttl).as_secs(),
        longest: max_ttl.as_secs(),
    };

    if nonzero(&default).is_some_and(|default| default > max_ttl)
        && let Some(offending) = default.or(max)
    {
        let hours = MAX_LEASE_TTL.default.as_secs() / 3600;
        report.add_error(
            &offending.origin,
            format!(
                "default_lease_ttl must not be longer than max_lease_ttl ({hours}h unless set)"
            ),
        );
    }
    limits
}

/// The URL advertised to clients. It defaults to the first listener's address, or to this host's
/// address if that listener binds all interfaces.
fn resolve_api_url(
    setting: Option<WithOrigin<String>>,
    listeners: &[ListenerConfig],
    report: &mut ConfigReport,
) -> Option<NodeUrl> {
    if let Some(setting) = setting {
        let parsed = expand_and_parse(&setting.value, NodeUrl::parse);
        if let Err(reason) = &parsed {
            report.add_error(&setting.origin, format!("api_addr {reason}"));
        }
        return parsed.ok();
    }

    let first = listeners.first();
    let scheme = match first {
        Some(listener) if listener.tls.is_none() => "http",
        _ => "https",
    };
    let address = first.map_or(listener::ADDRESS.default, |listener| listener.address);
    if !address.ip().is_unspecified() {
        return Some(NodeUrl::from_socket_addr(scheme, address));
    }

    let Some(ip) = default_route_ip() else {
        report.add_error(
            &SettingOrigin::Unlocated,
            "api_addr must be set: the listener binds all interfaces, and this host's address \
             cannot be determined",
        );
        return None;
    };
    let url = NodeUrl::from_socket_addr(scheme, SocketAddr::new(ip, address.port()));
    report.add_warning(
        &SettingOrigin::Unlocated,
        format!("api_addr is not set; advertising {url}"),
    );
    Some(url)
}

/// The URL advertised to other nodes. The setting is a URL or `host:port`; the result is always
/// `https`.
fn resolve_cluster_url(
    setting: Option<WithOrigin<String>>,
    api: Option<&NodeUrl>,
    report: &mut ConfigReport,
) -> Option<NodeUrl> {
    let Some(setting) = setting else {
        let default = api?.default_cluster_url();
        if default.is_none() {
            report.add_error(
                &SettingOrigin::Unlocated,
                "cluster_addr must be set: api_addr uses the highest port, so no default can be \
                 derived",
            );
        }
        return default;
    };
    let parsed = expand_and_parse(&setting.value, parse_cluster_url);
    if let Err(reason) = &parsed {
        report.add_error(&setting.origin, format!("cluster_addr {reason}"));
    }
    parsed.ok()
}

fn parse_cluster_url(text: &str) -> Result<NodeUrl, String> {
    let text = if text.contains("://") {
        text.to_owned()
    } else {
        format!("https://{text}")
    };
    let url = NodeUrl::parse(&text)?;
    if url.scheme == "https" && !without_path(&text).ends_with(&format!(":{}", url.port)) {
        return Err("must include a port".to_owned());
    }
    Ok(NodeUrl {
        // As in Vault, the scheme and path are accepted but ignored: nodes always use TLS.
        scheme: "https".to_owned(),
        path: String::new(),
        ..url
    })
}
