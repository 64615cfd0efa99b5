//! Rules about audit devices. Each node is asked, because stanzas and failures are its own.

use strongroom_kit::Operation;

use super::{
    fixes::{self, CLUSTER},
    nodes,
};
use crate::{
    audit::AuditDeviceHealth,
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, operand},
    },
    state::namespaces::ROOT,
};

const ENABLE: &str = "strongroom audit enable -path=NAME file file_path=FILE";

type NodeDevices<'a> = (&'a str, &'a [AuditDeviceHealth]);

pub(super) async fn load<'a>(
    cluster: &'a Inspector<'_>,
    findings: &mut Findings,
) -> Result<Vec<NodeDevices<'a>>, NotChecked> {
    cluster.require(&ROOT, Operation::Read, "sys/audit")?;
    let mut reported = Vec::new();
    for node in nodes::load(cluster, findings).await? {
        match &node.facts.audit_devices {
            Some(devices) => reported.push((node.name, devices.as_slice())),
            None => findings.not_checked(&format!("{} did not report its devices", node.name)),
        }
    }
    Ok(reported)
}

/// The number of records that every request is sure to get.
fn copies(devices: &[AuditDeviceHealth]) -> usize {
    let mut recording = devices.iter().filter(|device| !device.discards);
    let complete = recording
        .clone()
        .filter(|device| !device.filtered && !device.fallback)
        .count();
    complete.max(recording.any(|device| device.fallback).into())
}

fn nodes_with_copies(nodes: &[NodeDevices<'_>], count: usize) -> Option<String> {
    let matching = nodes.iter().filter(|(_, devices)| copies(devices) == count);
    let names: Vec<_> = matching.map(|(name, _)| *name).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

pub(super) fn missing(nodes: &[NodeDevices<'_>], findings: &mut Findings) {
    if let Some(names) = nodes_with_copies(nodes, 0) {
        let risk = format!(
            "No audit device on {names} records every request, so access can go unnoticed."
        );
        findings.add(CLUSTER, risk, ENABLE);
    }
}

pub(super) fn single_device(nodes: &[NodeDevices<'_>], findings: &mut Findings) {
    if let Some(names) = nodes_with_copies(nodes, 1) {
        let risk = format!(
            "Only one audit device on {names} records every request, so its failure is an outage."
        );
        findings.add(
            CLUSTER,
            risk,
            format!("{ENABLE}  # on another disk, or use syslog"),
        );
    }
}

pub(super) fn failing(nodes: &[NodeDevices<'_>], findings: &mut Findings) {
    for &(name, devices) in nodes {
        for device in devices.iter().filter(|device| device.failing) {
            findings.add(
                &device.path,
                format!("The audit device fails on {name}, so its log is missing records."),
                fixes::reload(name, "repair the destination that the server log names"),
            );
        }
    }
}

pub(super) fn unsafe_options(nodes: &[NodeDevices<'_>], findings: &mut Findings) {
    for &(name, devices) in nodes {
        for device in devices {
            let risk = if device.discards {
                "The audit device discards records, so requests succeed although no log has them."
            } else if device.log_raw {
                "The audit device has log_raw, so its log holds tokens and secrets in plaintext."
            } else {
                continue;
            };
            let fix = if device.declared {
                fixes::reload(name, "correct the audit stanza")
            } else {
                format!(
                    "strongroom audit disable {}  # after you enable a replacement",
                    operand(&device.path)
                )
            };
            findings.add(&device.path, risk, fix);
        }
    }
}
