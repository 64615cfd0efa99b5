//! Rules about each node's host and configuration.

use std::{
    collections::BTreeMap,
    future::{Ready, ready},
};

use strongroom_kit::time;

use super::fixes;
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        node_facts::NodeFacts,
        rule::Findings,
    },
    ports::HostFacts,
};

/// The same as in `operator diagnose`.
const MAX_CLOCK_SKEW_MS: u64 = 5000;
/// The same as in the alert `StrongroomCertificateExpiresSoon`.
const MIN_CERTIFICATE_VALIDITY_MS: u64 = 14 * 86_400_000;

pub(super) struct ReportingNode<'a> {
    pub(super) name: &'a str,
    pub(super) facts: &'a NodeFacts,
    pub(super) clock_skew_ms: u64,
}

pub(super) struct ReportingHost<'a> {
    pub(super) name: &'a str,
    pub(super) facts: &'a HostFacts,
    pub(super) now_ms: u64,
}

pub(super) fn load<'a>(
    cluster: &'a Inspector<'_>,
    findings: &mut Findings,
) -> Ready<Result<Vec<ReportingNode<'a>>, NotChecked>> {
    ready(cluster.members().map(|members| {
        let mut nodes = Vec::new();
        for member in members {
            let (name, clock_skew_ms) = (member.name.as_str(), member.clock_skew_ms);
            match &member.facts {
                Ok(facts) => nodes.push(ReportingNode {
                    name,
                    facts,
                    clock_skew_ms,
                }),
                Err(error) => findings.not_checked(&format!("{name} did not report: {error}")),
            }
        }
        nodes
    }))
}

pub(super) async fn load_hosts<'a>(
    cluster: &'a Inspector<'_>,
    findings: &mut Findings,
) -> Result<Vec<ReportingHost<'a>>, NotChecked> {
    let mut hosts = Vec::new();
    let now_ms = cluster.now_ms();
    for ReportingNode { name, facts, .. } in load(cluster, findings).await? {
        match &facts.host {
            Some(facts) => hosts.push(ReportingHost {
                name,
                facts,
                now_ms,
            }),
            None => findings.not_checked(&format!("{name} did not report its configuration")),
        }
    }
    Ok(hosts)
}

pub(super) fn clocks_differ(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for node in nodes
        .iter()
        .filter(|node| node.clock_skew_ms > MAX_CLOCK_SKEW_MS)
    {
        let seconds = node.clock_skew_ms / 1000;
        findings.add(
            node.name,
            format!("The clock differs from the leader's by {seconds} seconds, so tokens expire at the wrong time."),
            "timedatectl set-ntp true  # on every node",
        );
    }
}

/// A setting that only some versions report is compared among those.
pub(super) fn settings_differ(hosts: &[ReportingHost<'_>], findings: &mut Findings) {
    let mut settings = BTreeMap::<&str, BTreeMap<String, Vec<&str>>>::new();
    for host in hosts {
        for (setting, value) in &host.facts.settings {
            let values = settings.entry(setting).or_default();
            values.entry(value.to_string()).or_default().push(host.name);
        }
    }
    settings.retain(|_, values| values.len() > 1);
    for (setting, values) in settings {
        let groups = values
            .iter()
            .map(|(value, nodes)| format!("{value} on {}", nodes.join(", ")));
        let groups = groups.collect::<Vec<_>>().join("; ");
        findings.add(
            setting,
            format!("The setting differs ({groups}), so behavior depends on which node serves."),
            fixes::restart("each differing node in turn", "correct its configuration"),
        );
    }
}

pub(super) fn memory_swappable(hosts: &[ReportingHost<'_>], findings: &mut Findings) {
    for &ReportingHost { name, facts, .. } in hosts {
        match facts.may_swap {
            Some(true) => findings.add(
                name,
                "Memory is not locked and the host has swap, so keys can reach the disk.",
                format!("swapoff --all  # on {name}; also remove swap from /etc/fstab"),
            ),
            Some(false) => {}
            None => findings.not_checked(&format!("{name} cannot tell whether it has swap")),
        }
    }
}

pub(super) fn tls_disabled(hosts: &[ReportingHost<'_>], findings: &mut Findings) {
    for &ReportingHost { name, facts, .. } in hosts {
        for address in &facts.cleartext_listeners {
            findings.add(
                name,
                format!(
                    "The listener {address} sends tokens and secrets over the network unencrypted."
                ),
                fixes::restart(
                    name,
                    "replace tls_disable with tls_cert_file and tls_key_file",
                ),
            );
        }
    }
}

pub(super) fn tls_expiring(hosts: &[ReportingHost<'_>], findings: &mut Findings) {
    for &ReportingHost {
        name,
        facts,
        now_ms,
    } in hosts
    {
        for (file, expiry_ms) in &facts.certificate_expiry_ms {
            match *expiry_ms {
                Some(ms) if ms.saturating_sub(now_ms) >= MIN_CERTIFICATE_VALIDITY_MS => {}
                Some(ms) => findings.add(
                    name,
                    format!(
                        "Connections that rely on a certificate in {file} fail after {}.",
                        time::rfc3339(ms)
                    ),
                    fixes::reload(name, "renew the certificate"),
                ),
                None => findings.not_checked(&format!("{name} cannot read the expiry in {file}")),
            }
        }
    }
}

pub(super) fn tls_files_invalid(hosts: &[ReportingHost<'_>], findings: &mut Findings) {
    for &ReportingHost { name, facts, .. } in hosts {
        for error in &facts.tls_errors {
            let risk = format!("The node could not restart with its TLS files: {error}.");
            findings.add(name, risk, fixes::reload(name, "repair the file"));
        }
    }
}
