//! Rules that report the conditions of each node. The node has judged them, so these rules agree
//! with its status and its metrics.

use super::{
    fixes,
    nodes::{self, ReportingNode},
};
use crate::{
    operations::{
        check::{
            inspector::{Inspector, NotChecked},
            node_facts::NoFacts,
            rule::{Findings, operand},
        },
        members::nodes::NodeQueryError,
    },
    ports::{
        Condition,
        ConditionKind::{self, *},
    },
};

/// `node-warning` leaves these to other rules, so that an operator can ignore them separately.
const HAVE_OWN_RULE: [ConditionKind; 11] = [
    DiskFull,
    DiskLow,
    StorageDamaged,
    BackupUnwritable,
    StaticSeal,
    SoftwareToken,
    NoRecoveryKeys,
    CannotUnseal,
    PluginUnavailable,
    PluginsUnconfined,
    PluginsPartlyConfined,
];

/// The conditions of the selected kinds, each with its node.
fn select<'a>(
    nodes: &'a [ReportingNode<'a>],
    is_selected: impl Fn(ConditionKind) -> bool,
) -> Vec<(&'a ReportingNode<'a>, Condition)> {
    let mut selected = Vec::new();
    for node in nodes {
        let conditions = node.facts.conditions();
        let conditions = conditions.iter().filter(|it| is_selected(it.kind));
        selected.extend(conditions.map(|condition| (node, condition.clone())));
    }
    selected
}

/// Like [`nodes::load`], and also reports the conditions of the nodes that failed the request.
pub(super) async fn load_with_refusals<'a>(
    cluster: &'a Inspector<'_>,
    findings: &mut Findings,
) -> Result<Vec<ReportingNode<'a>>, NotChecked> {
    for member in cluster.members()? {
        if let Err(NoFacts::Remote(NodeQueryError::Faults(faults))) = &member.facts {
            add_warning(findings, &member.name, faults);
        }
    }
    nodes::load(cluster, findings).await
}

fn add_warning(findings: &mut Findings, node: &str, warning: &str) {
    findings.add(
        node,
        format!("The node warns: {warning}."),
        fixes::diagnose(node),
    );
}

pub(super) fn warnings(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for (node, condition) in select(nodes, |kind| !HAVE_OWN_RULE.contains(&kind)) {
        add_warning(findings, node.name, &condition.to_string());
    }
}

pub(super) fn disk_full(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for node in nodes.iter().filter(|node| node.facts.disk.size_bytes == 0) {
        findings.not_checked(&format!("{} has not measured its disk", node.name));
    }
    for (&ReportingNode { name, facts, .. }, condition) in
        select(nodes, |kind| matches!(kind, DiskFull | DiskLow))
    {
        let free = facts.disk.free_bytes >> 20;
        let (effect, remedy) = if condition.kind == DiskFull {
            let effect = "has reached its disk_reserve, so the node accepts no writes, and may stop replicating";
            (effect, ", or lower disk_reserve")
        } else {
            ("writes fail when it is full", "")
        };
        findings.add(
            name,
            format!("The data disk has {free} MiB left, and {effect}."),
            format!(
                "lvextend --resizefs --size +SIZE VOLUME  # on {name}, or free some space{remedy}"
            ),
        );
    }
}

pub(super) fn storage_damaged(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for (node, condition) in select(nodes, |kind| kind == StorageDamaged) {
        let damage = condition.detail.unwrap_or_default();
        let risk = format!("The node's copy of the data is damaged: {damage}.");
        findings.add(node.name, risk, "strongroom operator raft verify -wait");
    }
}

pub(super) fn backup_unwritable(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for node in nodes.iter().filter(|node| node.facts.conditions.is_none()) {
        findings.not_checked(&format!("{} runs a version before 0.5.0", node.name));
    }
    for (node, condition) in select(nodes, |kind| kind == BackupUnwritable) {
        let cause = condition.detail.unwrap_or_default();
        findings.add(
            node.name,
            format!(
                "A backup fails while this node is the leader, because it cannot write to {cause}."
            ),
            fixes::restart(
                node.name,
                "check the directory's mount, owner and mode, and the unit's ReadWritePaths",
            ),
        );
    }
}

pub(super) fn seal_without_hardware(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for (_, condition) in select(nodes, |kind| matches!(kind, StaticSeal | SoftwareToken)) {
        let place = match condition.detail {
            Some(token) => format!("a software token ({token})"),
            None => "the configuration".to_owned(),
        };
        findings.add(
            fixes::CLUSTER,
            format!("The seal key is in {place}, so a copy of one host reveals all data."),
            "strongroom operator unseal -migrate  # after you configure a migration to an HSM",
        );
    }
}

pub(super) fn plugin_unavailable(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for (&ReportingNode { name, .. }, condition) in select(nodes, |kind| kind == PluginUnavailable)
    {
        let cause = condition.detail.unwrap_or_default();
        // It begins with the plugin's label, `TYPE/NAME VERSION`.
        let plugin = cause.split([' ', ':']).next().unwrap_or_default();
        let (kind, plugin) = plugin.split_once('/').unwrap_or(("TYPE", "NAME"));
        let (kind, plugin) = (operand(kind), operand(plugin));
        findings.add(
            name,
            format!("A plugin's mounts fail while this node is the leader: {cause}."),
            format!(
                "strongroom plugin reload -type={kind} -plugin={plugin}  # shows why it does not \
                 start; first install the registered program on {name} if that lacks it, or \
                 correct the catalog with `strongroom plugin register` or `deregister`"
            ),
        );
    }
}

pub(super) fn plugins_unconfined(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for (node, _) in select(nodes, |kind| kind == PluginsUnconfined) {
        let risk = "Landlock is unavailable, so a plugin can read the node's configuration, PIN, keys and data.";
        let remedy =
            "enable Landlock in the kernel and allow its system calls, or remove plugin_directory";
        findings.add(node.name, risk, fixes::restart(node.name, remedy));
    }
}

pub(super) fn plugins_partly_confined(nodes: &[ReportingNode<'_>], findings: &mut Findings) {
    for (node, condition) in select(nodes, |kind| kind == PluginsPartlyConfined) {
        let risk = format!("The node notes: {condition}.");
        let fix = format!(
            "reboot  # on {}, into a newer kernel; or ignore this rule",
            node.name
        );
        findings.add(node.name, risk, fix);
    }
}
