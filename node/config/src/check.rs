//! From merged entries to a [`Config`]: the top level, and how the parts fit together.
//!
//! Goes on after a mistake, with a stand-in, so that all of them are found in one run.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use strongroom_base::environment::Environment;
use strongroom_core::mounts::LeaseLimits;

use super::{
    Config, Listener, LogFormat, LogLevel, Seal,
    addresses::{NodeUrl, expanded, own_address, without_path},
    entropy, kms, known, listener, log,
    report::{Origin, Report},
    seals::{self, Seals},
    section::{Located, Section},
    setting::{Setting, settings},
    storage,
    syntax::Entry,
    telemetry,
};

settings! {
    table:
    /// URL that clients use to reach this node, and that other nodes return in redirects. Can be a [template](#address-templates)
    API_ADDR = Setting::described("api_addr", "the first listener's address").env("API_ADDR");
    /// Size of the storage cache, in units of 512 bytes: Vault's default of 131072 is 64 MiB. Memory is allocated as values are read
    CACHE_SIZE = Setting::described("cache_size", "5% of the host's memory or of the cgroup limit");
    /// URL or `host:port` that other nodes use to reach this node. Can be a template
    CLUSTER_ADDR = Setting::described("cluster_addr", "`api_addr` with the port + 1").env("CLUSTER_ADDR");
    /// Name of the cluster, shown by `status`
    CLUSTER_NAME = Setting::described("cluster_name", "derived from the cluster ID").env("CLUSTER_NAME");
    /// Threads that one kind of [CPU-intensive work](../operations/production.md#cpu) can use at a time, from 1 to 1024
    CPU_POOL_THREADS = Setting::described("cpu_pool_threads", "the number of processors minus one, and at least 1");
    /// Do not lock memory. Set it only if the host has no swap, or only encrypted swap
    DISABLE_MLOCK: bool = Setting::new("disable_mlock", false).env("DISABLE_MLOCK");
    /// Allow [multi-seal](../hsm/migration.md). Each `seal` stanza then requires a `priority`, and a `name` if another has the same type.
    /// The environment variables of a named seal end with `_NAME`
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
    /// [Require](../concepts/policies.md#strict-policies) `sudo` to merge entities, and check wildcard rules over endpoints that Vault lacks. Use the same value on all nodes
    STRICT_POLICIES = Setting::described("strict_policies", "`true` from feature level 3, or after an import");
    /// File to write the process ID to at startup
    PID_FILE = Setting::described("pid_file", "none");
    /// Serve the [web console](../operations/console.md) at `/ui`
    UI: bool = Setting::new("ui", false).env("UI");
}

/// Checks everything. `None` only together with problems.
pub(super) fn check(
    entries: Vec<Entry>,
    environment: &Environment,
    report: &mut Report,
) -> Option<Config> {
    let mut top = Section::top(entries, environment);
    let (listeners, unix_listeners) = listener::check_all(&mut top, report);
    let mut advertised = storage::Advertised::default();
    let storage = storage::check(&mut top, &mut advertised, report);
    let data_dir = storage.as_ref().map(|storage| storage.path.clone());
    let seals = seals::check(&mut top, data_dir.as_deref(), report);
    let disable_sealwrap = top.take_flag(DISABLE_SEALWRAP, report);
    let strict_policies = top.take_bool(STRICT_POLICIES, report);
    refuse_ha_storage(&mut top, report);
    let all_seals = || seals.iter().flat_map(Seals::all);
    if let Some(storage) = &storage
        && all_seals().any(|seal| seal.hsm().is_some())
        && storage.temporary
    {
        report.problem(
            &Origin::Whole,
            "storage \"inmem\" cannot record rejected PINs, and a few of them lock an HSM: use storage \"raft\" with seal \"pkcs11\"",
        );
    }

    let api_addr = top.take_string(API_ADDR, report);
    let api_addr = api_addr
        .or_else(|| older_api_addr(environment))
        .or(advertised.api_addr);
    let cluster_addr = top
        .take_string(CLUSTER_ADDR, report)
        .or(advertised.cluster_addr);
    let api_url = api_url(api_addr, &listeners, report);
    let cluster_url = cluster_url(cluster_addr, api_url.as_ref(), report);

    if let Some(own) = api_url.as_ref().map(ToString::to_string)
        && all_seals().any(
            |seal| matches!(seal, Seal::Transit(seal) if seal.address == own.trim_end_matches('/')),
        )
    {
        let what =
            "seal \"transit\": address points to this node; a sealed node cannot unseal itself";
        report.problem(&Origin::Whole, what);
    }

    let cluster_name = top.take_string(CLUSTER_NAME, report).map(|name| name.value);
    let cpu_pool_threads = top
        .take_number(CPU_POOL_THREADS, 1..=1024, report)
        .and_then(|threads| usize::try_from(threads).ok());
    let cache_size = top
        .take_number(CACHE_SIZE, 0..=1 << 32, report)
        .filter(|entries| *entries > 0);
    let levels = "trace, debug, info, warn or error";
    let log_level = choice(&mut top, LOG_LEVEL, levels, LogLevel::parse, report);
    let formats = "standard or json";
    let log_format = choice(&mut top, LOG_FORMAT, formats, LogFormat::parse, report);
    let log_file = log::check(&mut top, report);
    let disable_mlock = top.take_flag(DISABLE_MLOCK, report);
    let ui = top.take_flag(UI, report);
    let has_hsm = seals.is_none() || all_seals().any(|seal| seal.hsm().is_some());
    let augments_entropy = entropy::check(&mut top, has_hsm, report);
    let lasting = storage.as_ref().filter(|storage| !storage.temporary);
    let kms_libraries = kms::check(
        &mut top,
        lasting.map(|storage| storage.path.as_path()),
        report,
    );
    let lease_limits = leases(&mut top, report);
    let telemetry = telemetry::check(&mut top, report);
    let pid_file = top
        .take_string(PID_FILE, report)
        .map(|path| PathBuf::from(path.value));
    top.finish(known::TOP, report);

    let seals = seals?;
    Some(Config {
        paths: Vec::new(),
        listeners,
        unix_listeners,
        storage: storage?,
        seal: seals.first.seal,
        seal_name: seals.first.name,
        other_seals: seals.others,
        break_glass: seals.break_glass,
        disable_sealwrap,
        strict_policies,
        api_addr: api_url?.to_string(),
        cluster_addr: cluster_url?.to_string(),
        cluster_name,
        log_level,
        cache_size,
        cpu_pool_threads,
        log_format,
        log_file,
        augments_entropy,
        kms_libraries,
        disable_mlock,
        ui,
        pid_file,
        lease_limits,
        telemetry,
    })
}

/// `API_ADDR` by its older names.
fn older_api_addr(environment: &Environment) -> Option<Located<String>> {
    let mut names = ["REDIRECT_ADDR", "ADVERTISE_ADDR"].into_iter();
    let (name, value) = names.find_map(|name| environment.find(name))?;
    Some(Located::new(value, Origin::Env(name)))
}

fn refuse_ha_storage(top: &mut Section, report: &mut Report) {
    for key in ["ha_storage", "ha_backend"] {
        for entry in top.take_all(key) {
            report.problem(
                &entry.at,
                format!(
                    "{key} is not supported: storage \"raft\" already provides high availability"
                ),
            );
        }
    }
}

/// One of the words that `wanted` lists, or the default.
fn choice<T: Copy>(
    top: &mut Section,
    setting: Setting<T>,
    wanted: &str,
    parse: fn(&str) -> Option<T>,
    report: &mut Report,
) -> T {
    let Some(found) = top.take_string(setting, report) else {
        return setting.default;
    };
    parse(&found.value).unwrap_or_else(|| {
        report.problem(&found.at, format!("{} must be {wanted}", setting.key));
        setting.default
    })
}

/// How long things are valid that are given out, where their mount does not say.
fn leases(top: &mut Section, report: &mut Report) -> LeaseLimits {
    let default = top.take_duration(DEFAULT_LEASE_TTL, report);
    let max = top.take_duration(MAX_LEASE_TTL, report);
    let nonzero = |found: &Option<Located<Duration>>| {
        found
            .as_ref()
            .map(|ttl| ttl.value)
            .filter(|ttl| !ttl.is_zero())
    };
    let longest = nonzero(&max).unwrap_or(MAX_LEASE_TTL.default);
    let usual = DEFAULT_LEASE_TTL.default.min(longest);
    let limits = LeaseLimits {
        default: nonzero(&default).unwrap_or(usual).as_secs(),
        longest: longest.as_secs(),
    };
    if nonzero(&default).is_some_and(|default| default > longest)
        && let Some(place) = default.or(max)
    {
        let hours = MAX_LEASE_TTL.default.as_secs() / 3600;
        report.problem(
            &place.at,
            format!(
                "default_lease_ttl must not be longer than max_lease_ttl ({hours}h unless set)"
            ),
        );
    }
    limits
}

/// What clients are told. Without a setting: the first listener, and this machine's address if that one is for all
/// of them.
fn api_url(
    setting: Option<Located<String>>,
    listeners: &[Listener],
    report: &mut Report,
) -> Option<NodeUrl> {
    if let Some(setting) = setting {
        let parsed = expanded(&setting.value, NodeUrl::parse);
        if let Err(why) = &parsed {
            report.problem(&setting.at, format!("api_addr {why}"));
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
        return Some(NodeUrl::of(scheme, address));
    }
    let Some(ip) = own_address() else {
        report.problem(
            &Origin::Whole,
            "api_addr must be set: the listener binds all interfaces, and this host's address cannot be determined",
        );
        return None;
    };
    let url = NodeUrl::of(scheme, SocketAddr::new(ip, address.port()));
    report.warn(
        &Origin::Whole,
        format!("api_addr is not set; advertising {url}"),
    );
    Some(url)
}

/// What other nodes are told: a URL or `host:port`; always TLS.
fn cluster_url(
    setting: Option<Located<String>>,
    api: Option<&NodeUrl>,
    report: &mut Report,
) -> Option<NodeUrl> {
    let Some(setting) = setting else {
        let default = api?.cluster_default();
        if default.is_none() {
            report.problem(
                &Origin::Whole,
                "cluster_addr must be set: api_addr uses the highest port, so no default can be derived",
            );
        }
        return default;
    };
    let parsed = expanded(&setting.value, parse_cluster_url);
    if let Err(why) = &parsed {
        report.problem(&setting.at, format!("cluster_addr {why}"));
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
        // As in Vault, scheme and path are taken and do not matter: nodes always speak TLS.
        scheme: "https".to_owned(),
        path: String::new(),
        ..url
    })
}
