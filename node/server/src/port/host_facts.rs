//! What `operator check` needs to know about this node's configuration and host.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use strongroom_config::{ListenerConfig, SealSettings, ServerConfig, TlsClientAuth, TlsVersion};
use strongroom_core::{
    MetricsAccess,
    ports::{
        ConditionKind::{NoRecoveryKeys, SoftwareToken, StaticSeal},
        HostFacts,
    },
};

use crate::{net::tls_expiry, shared::SharedNodeState};

/// Reads files, and so may block.
pub(super) fn collect(shared: &SharedNodeState) -> HostFacts {
    let config = &shared.config;
    let mut facts = HostFacts::default();
    facts.settings = common_settings(config);
    facts.may_swap = if config.disable_mlock {
        has_swap()
    } else {
        Some(false)
    };
    for listener in &config.listeners {
        if listener.tls.is_none() && !listener.address.ip().to_canonical().is_loopback() {
            facts.cleartext_listeners.push(listener.address.to_string());
        }
    }
    for tls in shared.listener_tls.get().into_iter().flatten() {
        facts.certificate_expiry_ms.extend(tls.expiry_by_file());
        facts
            .tls_errors
            .extend(tls.test_files().err().map(|error| error.to_string()));
    }
    let seals = shared.seals.borrow().clone();
    for seal in seals.iter() {
        if let SealSettings::Kmip(kmip) = seal
            && let Some((file, _)) = &kmip.tls.client_identity
        {
            let chain = kmip.tls.client_chain().unwrap_or_default();
            let expiry_ms = tls_expiry::earliest_ms(&chain);
            facts
                .certificate_expiry_ms
                .insert(format!("{file:?}"), expiry_ms);
        }
    }
    // For a leader of version 0.4.0, which has rules of its own for the conditions left out here,
    // or would report them under a rule that an operator cannot ignore separately.
    for condition in shared.conditions().iter() {
        facts.has_static_seal |= condition.kind == StaticSeal;
        if !matches!(condition.kind, StaticSeal | SoftwareToken | NoRecoveryKeys) {
            facts.warnings.push(condition.message.clone());
        }
    }
    facts
}

fn has_swap() -> Option<bool> {
    let meminfo = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("SwapTotal:"))?;
    Some(total.split_whitespace().next()? != "0")
}

/// The settings that should be equal on all nodes. Nodes of different versions compare these
/// values, so their format must not change.
#[rustfmt::skip]
fn common_settings(config: &ServerConfig) -> BTreeMap<String, Value> {
    let of_listeners = |limit: fn(&ListenerConfig) -> usize| {
        json!(config.all_listeners().map(limit).collect::<BTreeSet<_>>())
    };
    // Only whether they are used, because addresses and file names can differ between hosts.
    let on_any_listener = |is_set: fn(&ListenerConfig) -> bool| json!(config.all_listeners().any(is_set));
    let tls = || config.listeners.iter().filter_map(|listener| listener.tls.as_ref());
    let libraries: BTreeSet<_> = config.kms_libraries.iter().map(|library| &library.name).collect();
    let settings = [
        ("default_lease_ttl",              json!(config.lease_limits.default)),
        ("max_lease_ttl",                  json!(config.lease_limits.longest)),
        ("remove_irrevocable_lease_after", json!(config.remove_irrevocable_lease_after.map(|time| time.as_secs()))),
        ("dr_startup_wait",                json!(config.dr_startup_wait.map(|time| time.as_secs()))),
        ("disable_sealwrap",               json!(config.disable_sealwrap)),
        ("strict_policies",                json!(config.strict_policies)),
        ("ui",                             json!(config.ui)),
        ("entropy",                        json!(config.augments_entropy)),
        ("kms_library",                    json!(libraries)),
        ("user_lockout",                   json!(config.user_lockout.by_type)),
        ("VAULT_DISABLE_USER_LOCKOUT",     json!(config.user_lockout.disable_override)),
        ("max_entry_size",                 json!(config.storage.max_entry_size)),
        ("performance_multiplier",         json!(config.storage.performance_multiplier)),
        ("max_request_size",               of_listeners(|it| it.max_request_size.unwrap_or(usize::MAX))),
        ("max_json_depth",                 of_listeners(|it| it.json_limits.max_json_depth)),
        ("max_json_string_value_length",   of_listeners(|it| it.json_limits.max_json_string_value_length)),
        ("max_json_object_entry_count",    of_listeners(|it| it.json_limits.max_json_object_entry_count)),
        ("max_json_array_element_count",   of_listeners(|it| it.json_limits.max_json_array_element_count)),
        ("max_json_token",                 of_listeners(|it| it.json_limits.max_json_token)),
        ("max_request_json_strings",       of_listeners(|it| it.json_limits.max_request_json_strings)),
        ("max_request_json_memory",        of_listeners(|it| it.json_limits.max_request_json_memory)),
        ("chroot_namespace",                   on_any_listener(|it| it.api_options.chroot_namespace.is_some())),
        ("proxy_protocol_behavior",            on_any_listener(|it| it.proxy_protocol.is_some())),
        ("unauthenticated_metrics_access",     on_any_listener(|it| it.metrics_access == MetricsAccess::Everybody)),
        ("x_forwarded_for_authorized_addrs",   on_any_listener(|it| !it.forwarded_for.authorized_addrs.is_empty())),
        ("x_forwarded_for_client_cert_header", on_any_listener(|it| it.forwarded_for.client_cert_header.is_some())),
        ("tls_disable_client_certs",           json!(tls().any(|it| it.client_auth == TlsClientAuth::Off))),
        ("tls_require_and_verify_client_cert", json!(tls().any(|it| matches!(it.client_auth, TlsClientAuth::Required { .. })))),
        ("tls_min_version",                    json!(if tls().any(|it| it.min_version == TlsVersion::Tls12) { "tls12" } else { "tls13" })),
    ];
    settings.map(|(name, value)| (name.to_owned(), value)).into()
}
