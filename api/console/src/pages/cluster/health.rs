//! The cluster's health: a one-sentence summary, then the metrics behind it.

use std::{collections::BTreeMap, time::Duration};

use maud::{Markup, html};
use serde_json::Value;
use tokio::{join, time::timeout};

use crate::{
    client::api::{ApiResponse, json_field, json_strings},
    layout::{
        page::{self, Severity},
        text::{self, percent_encode_path, render_unix_ms},
    },
    request::{frame, outcome::EarlyResponse, user::ConsoleUser},
};

/// A disk with less free space than this is highlighted.
const LOW_DISK_SPACE_PERCENT: u64 = 15;
/// A node that lags by more log entries than this is highlighted.
const HIGH_LAG_ENTRIES: u64 = 1_000;
/// Limits queries that need the leader. It may have just failed, which is when the page is needed most.
const LEADER_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's status, as reported by the node itself and by the leader.
#[derive(Default)]
pub(super) struct NodeHealthView {
    /// The node's own report; null if it did not respond.
    pub(super) vitals: Value,
    /// Why the node did not respond.
    pub(super) error: String,
    /// The leader's autopilot state of the node; null if there is no leader, or the user may not read it.
    pub(super) autopilot_server: Value,
}

impl NodeHealthView {
    fn has_responded(&self) -> bool {
        self.vitals.is_object()
    }

    /// Whether neither the node nor the leader reports it as running. The user's policies may allow querying only one of them.
    fn is_unreachable(&self) -> bool {
        let request_failed = !self.error.is_empty() && !self.error.ends_with("403");
        !self.has_responded()
            && (request_failed || json_field(&self.autopilot_server, "healthy") != true)
    }

    fn is_unsealed(&self) -> bool {
        json_field(&self.vitals, "unsealed") == true
    }

    pub(super) fn is_leader(&self) -> bool {
        json_field(&self.vitals, "leads") == true
            || json_field(&self.autopilot_server, "status") == "leader"
    }

    pub(super) fn is_voter(&self) -> bool {
        json_field(&self.autopilot_server, "status") != "non-voter"
    }

    fn storage_damage(&self) -> Option<&str> {
        json_field(&self.vitals, "storage_damage").as_str()
    }

    fn can_auto_unseal(&self) -> bool {
        json_field(json_field(&self.vitals, "hsm"), "available") == true
    }

    pub(super) fn role_label(&self) -> &'static str {
        match (self.is_leader(), self.is_voter()) {
            _ if self.is_unreachable() => "Unreachable",
            (true, _) => "Leader",
            (false, true) => "Follower",
            (false, false) => "Non-voter",
        }
    }
}

/// Everything that the page shows.
pub(super) struct ClusterHealthView {
    pub(super) nodes: BTreeMap<String, NodeHealthView>,
    autopilot: Option<ApiResponse>,
    key_status: Option<ApiResponse>,
    cluster_name: String,
    seal_type: String,
    now_ms: u64,
}

impl ClusterHealthView {
    pub(super) async fn load(user: &ConsoleUser) -> Result<Self, EarlyResponse> {
        // These requests need no leader.
        let (leader, response, seal_status) = join!(
            user.get("sys/leader"),
            user.get("sys/nodes"),
            user.get("sys/seal-status")
        );

        let has_leader = json_field(&leader.body, "leader_address")
            .as_str()
            .is_some_and(|address| !address.is_empty());
        let (autopilot, key_status) = match has_leader {
            true => {
                let get = async |path: &'static str| {
                    timeout(LEADER_QUERY_TIMEOUT, user.get_fresh(path))
                        .await
                        .ok()?
                        .ok()
                };
                join!(
                    get("sys/storage/raft/autopilot/state"),
                    get("sys/key-status")
                )
            }
            false => (None, None),
        };

        if autopilot.is_none() {
            // A user who may read neither the nodes nor the autopilot state gets the error page.
            user.require_success(response.clone())?;
        }

        let mut nodes = BTreeMap::<String, NodeHealthView>::new();
        for (name, vitals) in response.field("nodes").as_object().into_iter().flatten() {
            let node = nodes.entry(name.clone()).or_default();
            match json_field(vitals, "error").as_str() {
                Some(error) => error.clone_into(&mut node.error),
                None => node.vitals = vitals.clone(),
            }
        }
        let servers = autopilot
            .as_ref()
            .and_then(|response| response.field("servers").as_object());
        for (name, server) in servers.into_iter().flatten() {
            nodes.entry(name.clone()).or_default().autopilot_server = server.clone();
        }

        let status_field = |name| {
            json_field(&seal_status.body, name)
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        Ok(Self {
            nodes,
            autopilot,
            key_status,
            cluster_name: status_field("cluster_name"),
            seal_type: status_field("type"),
            now_ms: user.api.now_ms(),
        })
    }

    fn node_names_where(&self, predicate: impl Fn(&NodeHealthView) -> bool) -> Vec<&str> {
        let nodes = self.nodes.iter().filter(|(_, node)| predicate(node));
        nodes.map(|(name, _)| name.as_str()).collect()
    }

    fn leader(&self) -> Option<&str> {
        self.node_names_where(NodeHealthView::is_leader)
            .first()
            .copied()
    }

    /// Whether `node` serves requests, but its auto-unseal would fail. A Shamir seal has none.
    fn would_stay_sealed(&self, node: &NodeHealthView) -> bool {
        self.seal_type != "shamir" && node.is_unsealed() && !node.can_auto_unseal()
    }

    /// The one-sentence summary of the cluster's health, and its severity.
    fn heading(&self) -> (Severity, String) {
        let unreachable_nodes = self.node_names_where(NodeHealthView::is_unreachable);
        let sealed = self.node_names_where(|node| node.has_responded() && !node.is_unsealed());
        let without_auto_unseal = self.node_names_where(|node| self.would_stay_sealed(node));
        let describe = |names: &[&str], singular: &str, plural: &str| {
            let names_text = names.join(" and ");
            format!(
                "{names_text} {}",
                if names.len() == 1 { singular } else { plural }
            )
        };

        if self.leader().is_none() {
            return (
                Severity::Error,
                "The cluster has no leader. Writes are unavailable.".to_owned(),
            );
        }
        if !unreachable_nodes.is_empty() {
            return (
                Severity::Error,
                format!(
                    "{}.",
                    describe(&unreachable_nodes, "is unreachable", "are unreachable")
                ),
            );
        }
        if !sealed.is_empty() {
            return (
                Severity::Error,
                format!("{}.", describe(&sealed, "is sealed", "are sealed")),
            );
        }
        let damaged = self.node_names_where(|node| node.storage_damage().is_some());
        if !damaged.is_empty() {
            let storage = describe(&damaged, "has damaged storage", "have damaged storage");
            return (Severity::Error, format!("{storage}."));
        }

        let all_serving = match self.nodes.len() {
            1 => "The node is serving requests.".to_owned(),
            count => format!("All {count} nodes are serving requests."),
        };
        match without_auto_unseal.len() {
            0 => (Severity::Success, all_serving),
            1 => (
                Severity::Warning,
                format!("{all_serving} One would stay sealed after a restart."),
            ),
            count => (
                Severity::Warning,
                format!("{all_serving} {count} would stay sealed after a restart."),
            ),
        }
    }

    /// Renders the live region of the page.
    pub(super) fn render(&self, user: &ConsoleUser) -> Markup {
        let (_, heading) = self.heading();
        html! {
            div.head {
                div {
                    h1 { (heading) }
                    p.soft { (self.cluster_name) ", " (render_unix_ms(self.now_ms)) }
                }
            }
            (self.render_alerts())
            section {
                h2 { "Nodes" }
                div.scroll #nodes tabindex="0" role="region" aria-label="Node status" {
                    (self.render_node_table())
                }
            }
            (self.render_upgrade())
            div.split.even { (self.render_hsm()) (self.render_encryption_at_rest(user)) }
        }
    }

    fn render_alerts(&self) -> Markup {
        let failure_tolerance = self
            .autopilot
            .as_ref()
            .and_then(|response| response.field("failure_tolerance").as_u64());
        html! {
            @for (name, node) in &self.nodes {
                @if self.would_stay_sealed(node) {
                    (page::alert(Severity::Warning, &html! {
                        b { "Do not restart " (name) "." } " It would stay sealed ("
                        (json_field(json_field(&node.vitals, "hsm"), "state")
                            .as_str()
                            .unwrap_or_default())
                        "). It keeps serving requests with the keys in memory and retries the seal."
                    }))
                }
                @if let Some(damage) = node.storage_damage() {
                    (page::alert(Severity::Error, &html! {
                        b { "The storage of " (name) " is damaged." }
                        " It is repaired automatically if another node has an intact copy: "
                        (damage)
                    }))
                }
                @for seal in json_strings(
                    json_field(json_field(&node.vitals, "hsm"), "seals_away"),
                ) {
                    (page::alert(Severity::Warning, &html! {
                        b { (name) " cannot reach the seal " (seal) "." }
                        " Values that it writes in the meantime can be decrypted only with the \
                         other seals."
                    }))
                }
                @if node.is_unreachable() && !node.error.is_empty() {
                    (page::alert(Severity::Error, &html! {
                        b { (name) " is unreachable." } " " (node.error)
                    }))
                }
            }
            @if failure_tolerance == Some(0) && self.nodes.len() > 1 {
                (page::alert(Severity::Warning, &html! {
                    b { "Failure tolerance is 0." }
                    " If another voter fails, the cluster loses quorum."
                }))
            }
        }
    }

    fn render_node_table(&self) -> Markup {
        let highest_index = self
            .nodes
            .values()
            .filter_map(|node| json_field(&node.autopilot_server, "last_index").as_u64())
            .max()
            .unwrap_or_default();
        let has_zones = self
            .nodes
            .values()
            .any(|node| json_field(&node.autopilot_server, "redundancy_zone").is_string());

        let row = |title: &str, note: &str, cell: &dyn Fn(&NodeHealthView) -> Markup| {
            html! {
                tr {
                    th scope="row" { (title) @if !note.is_empty() { " " span.soft { (note) } } }
                    @for node in self.nodes.values() { td { (cell(node)) } }
                }
            }
        };

        html! {
            table.nodes {
                caption.unseen { "Status of each node" }
                thead {
                    tr {
                        td {}
                        @for (name, node) in &self.nodes {
                            th scope="col" { b { (name) } (node.role_label()) }
                        }
                    }
                }
                tbody {
                    (row(
                        "Can auto-unseal",
                        "",
                        &|node| if self.seal_type == "shamir" {
                            html! { "No: needs unseal keys" }
                        } else {
                            render_auto_unseal(node)
                        },
                    ))
                    (row(
                        "Raft term",
                        "of the last log entry",
                        &|node| number_or_unknown(json_field(&node.autopilot_server, "last_term")),
                    ))
                    (row("Replication lag", "", &|node| render_lag(node, highest_index)))
                    (row("Requests", "last minute", &render_requests))
                    (row("Disk sync latency", "median, 99th percentile", &|node| html! {
                        (render_latency(
                            json_field(&node.vitals, "disk"),
                            "sync_ms",
                            "slow_sync_ms",
                        ))
                        (render_trend(node, "/disk/slow_sync_ms"))
                    }))
                    (row("HSM call latency", "median, 99th percentile", &|node| html! {
                        (render_latency(json_field(&node.vitals, "hsm"), "call_ms", "slow_call_ms"))
                        (render_trend(node, "/hsm/slow_call_ms"))
                    }))
                    (row("Memory", "", &|node| html! {
                        @if let Some(bytes) = json_field(&node.vitals, "memory_bytes").as_u64() {
                            (text::format_number(bytes >> 20)) " MiB"
                        }
                    }))
                    (row("Disk used", "", &render_disk_usage))
                    (row("Version", "", &|node| html! { (node_field(node, "version")) }))
                    @if has_zones {
                        (row("Zone", "", &|node| html! { (node_field(node, "redundancy_zone")) }))
                    }
                    (row("Started", "", &|node| html! {
                        (text::render_time(
                            json_field(&node.vitals, "started").as_str().unwrap_or_default(),
                        ))
                    }))
                    tr {
                        th scope="row" { "Actions" }
                        @for (name, _) in &self.nodes {
                            td {
                                a.button.slim id={ "do-" (name) }
                                    href={ "/ui/cluster/nodes/" (percent_encode_path(name)) }
                                {
                                    "Manage" span.unseen { " " (name) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    /// Renders the progress of an upgrade, if one is running.
    fn render_upgrade(&self) -> Markup {
        let info = self
            .autopilot
            .as_ref()
            .map_or(&Value::Null, |response| response.field("upgrade_info"));
        let status = json_field(info, "status").as_str().unwrap_or_default();
        let versions: std::collections::BTreeSet<&str> =
            self.nodes.values().map(upgrade_version).collect();
        let target = json_field(info, "target_version")
            .as_str()
            .unwrap_or_default();
        let is_in_progress = !target.is_empty()
            && (versions.len() > 1 || !matches!(status, "" | "idle" | "disabled"));

        html! {
            @if is_in_progress {
                section {
                    h2 { "Upgrade to " (target) }
                    p.soft {
                        @match status {
                            "await-new-voters" => {
                                "Waiting until there are as many nodes of the new version as of \
                                 the old one."
                            }
                            "await-server-removal" => {
                                "The new nodes are the voters. Stop the old nodes and remove them \
                                 from the cluster."
                            }
                            "disabled" => "Automated upgrade migration is disabled.",
                            _ => "Upgrade one node at a time, the leader last.",
                        }
                    }
                    ol.steps.after {
                        @for (name, node) in &self.nodes {
                            @let is_new = upgrade_version(node) == target;
                            li class=[is_new.then_some("done")] {
                                b { (name) }
                                @if is_new {
                                    "Upgraded"
                                } @else {
                                    "Running " (upgrade_version(node))
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn render_hsm(&self) -> Markup {
        let responding_nodes = || self.nodes.iter().filter(|(_, node)| node.has_responded());
        let hsm_field = |node: &NodeHealthView, name: &str| {
            json_field(json_field(&node.vitals, "hsm"), name).clone()
        };
        let calls: u64 = responding_nodes()
            .filter_map(|(_, node)| hsm_field(node, "calls").as_u64())
            .sum();
        let failed: u64 = responding_nodes()
            .filter_map(|(_, node)| hsm_field(node, "failed").as_u64())
            .sum();

        html! {
            section #hsm {
                h2 { "HSM" }
                dl.facts {
                    dt { "Seal" }
                    dd {
                        @match self.seal_type.as_str() {
                            "pkcs11" => "HSM (PKCS#11)",
                            "static" => b.look { "No HSM: static key in the configuration" },
                            "shamir" => "No HSM: Shamir unseal keys",
                            "transit" => "Transit engine of another cluster",
                            "awskms" => "AWS KMS",
                            "gcpckms" => "Google Cloud KMS",
                            "azurekeyvault" => "Azure Key Vault",
                            other => (other),
                        }
                    }
                    dt { "Calls" }
                    dd {
                        (text::format_number(calls)) " in the last minute"
                        @if failed > 0 { ", " b.act { (text::format_number(failed)) " failed" } }
                    }
                    @for (name, node) in responding_nodes() {
                        dt { (name) }
                        dd {
                            @if node.can_auto_unseal() {
                                "Healthy"
                            } @else if node.is_unsealed() && !self.would_stay_sealed(node) {
                                (hsm_field(node, "state").as_str().unwrap_or_default())
                            } @else {
                                b.look { (hsm_field(node, "state").as_str().unwrap_or_default()) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn render_encryption_at_rest(&self, user: &ConsoleUser) -> Markup {
        let key_field = |name: &str| {
            self.key_status
                .as_ref()
                .map_or(&Value::Null, |response| response.field(name))
        };
        let mounts = user
            .secrets_engines
            .iter()
            .filter(|mount| !matches!(mount.mount_type.as_str(), "system" | "identity"));
        html! {
            section #wrap {
                h2 { "Encryption at rest" }
                table {
                    caption.unseen { "Encryption of each secrets engine" }
                    thead {
                        tr { th scope="col" { "Secrets engine" } th scope="col" { "Protection" } }
                    }
                    tbody {
                        tr {
                            td { "Keys and root tokens" }
                            td { (frame::render_encryption_badge(user, true)) }
                        }
                        @for mount in mounts {
                            tr {
                                td.path { (mount.path) }
                                td { (frame::render_protection_badge(user, mount)) }
                            }
                        }
                    }
                }
                @if let Some(encryptions) = key_field("encryptions").as_u64() {
                    p.soft.small.after {
                        "The barrier key of term " (key_field("term")) " has encrypted "
                        (text::format_number(encryptions)) " values since "
                        (text::render_time(key_field("install_time").as_str().unwrap_or_default()))
                        "."
                    }
                }
            }
        }
    }
}

/// A string field of the node's own report, or else of the leader's.
fn node_field<'n>(node: &'n NodeHealthView, name: &str) -> &'n str {
    let reported = json_field(&node.vitals, name).as_str();
    reported
        .or_else(|| json_field(&node.autopilot_server, name).as_str())
        .unwrap_or("–")
}

/// The version that the leader uses to move votes during an upgrade.
fn upgrade_version(node: &NodeHealthView) -> &str {
    let reported = json_field(&node.autopilot_server, "upgrade_version")
        .as_str()
        .filter(|version| !version.is_empty());
    reported.unwrap_or_else(|| node_field(node, "version"))
}

fn number_or_unknown(value: &Value) -> Markup {
    html! {
        @if let Some(value) = value.as_u64() {
            (text::format_number(value))
        } @else {
            span.soft { "unknown" }
        }
    }
}

fn render_requests(node: &NodeHealthView) -> Markup {
    let errors = json_field(&node.vitals, "errors")
        .as_u64()
        .unwrap_or_default();
    html! {
        (number_or_unknown(json_field(&node.vitals, "requests")))
        @if errors > 0 { " " span.look.small { (text::format_number(errors)) " failed" } }
        (render_trend(node, "/requests"))
    }
}

/// An empty chart, in which the script plots the metric at `pointer` since the page was opened.
fn render_trend(node: &NodeHealthView, pointer: &str) -> Markup {
    let value = node
        .vitals
        .pointer(pointer)
        .and_then(Value::as_f64)
        .unwrap_or_default();
    html! {
        @if node.has_responded() {
            svg.line data-trend={ (node_field(node, "name")) (pointer) } data-value=(value)
                viewBox="0 0 100 10" preserveAspectRatio="none" aria-hidden="true"
            {
                polyline {}
            }
        }
    }
}

fn render_auto_unseal(node: &NodeHealthView) -> Markup {
    html! {
        @match (node.has_responded(), node.can_auto_unseal()) {
            (false, _) => span.soft { "unknown" },
            (true, true) => b.sound { "Yes" },
            (true, false) => b.look { "No" },
        }
    }
}

fn render_lag(node: &NodeHealthView, highest_index: u64) -> Markup {
    let entries = json_field(&node.autopilot_server, "last_index")
        .as_u64()
        .map(|index| highest_index.saturating_sub(index));
    let last_contact = json_field(&node.autopilot_server, "last_contact")
        .as_str()
        .unwrap_or_default();
    html! {
        @match entries {
            _ if node.is_leader() => span.soft { "leader" },
            None => span.soft { "unknown" },
            Some(entries) if entries > HIGH_LAG_ENTRIES => {
                b.look { (text::format_number(entries)) " entries" }
            }
            Some(0..=5) => "Up to date",
            Some(entries) => { (text::format_number(entries)) " entries" },
        }
        @if !node.is_leader() && !last_contact.is_empty() {
            " " span.soft { "last contact " (round_go_duration(last_contact)) " ago" }
        }
    }
}

/// Rounds a Go duration such as `1.234567ms` to a whole number.
fn round_go_duration(duration: &str) -> String {
    let unit = duration
        .find(|letter: char| !letter.is_ascii_digit() && letter != '.')
        .unwrap_or(duration.len());
    let (number, unit) = duration.split_at(unit);
    match (number.parse::<f64>(), unit) {
        (Ok(number), "ms" | "s" | "µs") => format!("{number:.0} {unit}"),
        _ => duration.to_owned(),
    }
}

/// Renders the median and the 99th percentile. `median` and `p99` name their fields in `metrics`.
fn render_latency(metrics: &Value, median: &str, p99: &str) -> Markup {
    let format_latency = |name| {
        json_field(metrics, name).as_f64().map(|ms| {
            if ms < 10.0 {
                format!("{ms:.1} ms")
            } else {
                format!("{ms:.0} ms")
            }
        })
    };
    html! {
        @match (format_latency(median), format_latency(p99)) {
            (Some(median), Some(p99)) => { (median) " " span.soft { (p99) } },
            _ if metrics.is_null() => span.soft { "unknown" },
            _ => span.soft { "no recent data" },
        }
    }
}

fn render_disk_usage(node: &NodeHealthView) -> Markup {
    let bytes = |name| {
        json_field(json_field(&node.vitals, "disk"), name)
            .as_u64()
            .unwrap_or_default()
    };
    let free = bytes("free_bytes");
    let size = bytes("size_bytes");
    if size == 0 {
        return html! { span.soft { "unknown" } };
    }
    let used_percent = 100 - (free.saturating_mul(100) / size).min(100);
    let class = if 100 - used_percent < LOW_DISK_SPACE_PERCENT {
        "gauge look"
    } else {
        "gauge"
    };
    html! {
        (used_percent) " % " span.soft { "of " (size >> 30) " GiB" }
        svg class=(class) viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true" {
            rect width=(used_percent) height="8" {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn health(nodes: &[(&str, bool, bool, bool, bool)]) -> ClusterHealthView {
        let nodes = nodes.iter().map(|(name, answers, serves, leads, hsm)| {
            let vitals = json!({ "unsealed": serves, "leads": leads, "hsm": { "available": hsm } });
            let node = NodeHealthView {
                vitals: if *answers { vitals } else { Value::Null },
                ..NodeHealthView::default()
            };
            ((*name).to_owned(), node)
        });
        ClusterHealthView {
            nodes: nodes.collect(),
            autopilot: None,
            key_status: None,
            cluster_name: String::new(),
            seal_type: String::new(),
            now_ms: 0,
        }
    }

    #[test]
    fn the_heading_is_the_answer() {
        let a = ("a", true, true, true, true);
        let b = ("b", true, true, false, true);
        for (nodes, want) in [
            (vec![a], "The node is serving requests."),
            (vec![a, b], "All 2 nodes are serving requests."),
            (
                vec![a, ("b", true, true, false, false)],
                "All 2 nodes are serving requests. One would stay sealed after a restart.",
            ),
            (
                vec![a, ("b", false, false, false, false)],
                "b is unreachable.",
            ),
            (vec![a, ("b", true, false, false, true)], "b is sealed."),
            (
                vec![b],
                "The cluster has no leader. Writes are unavailable.",
            ),
        ] {
            assert_eq!(health(&nodes).heading().1, want);
        }
    }

    #[test]
    fn an_unsealed_node_with_a_shamir_seal_causes_no_warning() {
        let mut health = health(&[("a", true, true, true, false)]);
        assert!(
            health
                .render_alerts()
                .into_string()
                .contains("Do not restart")
        );
        health.seal_type = "shamir".to_owned();
        assert_eq!(health.heading().1, "The node is serving requests.");
        assert_eq!(health.render_alerts().into_string(), "");
    }

    #[test]
    fn durations_are_short() {
        for (long, want) in [
            ("12.345678ms", "12 ms"),
            ("1.6s", "2 s"),
            ("1m2.5s", "1m2.5s"),
            ("0s", "0 s"),
        ] {
            assert_eq!(round_go_duration(long), want);
        }
    }
}
