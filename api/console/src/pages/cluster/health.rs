//! The cluster's health: a one-sentence summary, then the metrics behind it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use maud::{Html, ToHtml, html};
use strongroom_responses::{
    cluster::{
        AutopilotServerResponse, AutopilotStateResponse, AutopilotUpgradeResponse, LeaderStatus,
    },
    conditions::{ConditionKind, ConditionSeverity, Conditions},
    keys::KeyStatusResponse,
    nodes::{
        DiskVitals, HsmVitals, NODE_IS_SEALED, NodeHealthResponse, NodeVitals, NodesHealthResponse,
    },
    seal::SealStatus,
};
use tokio::{join, time::timeout};

use crate::{
    client::known_error::KnownApiError,
    layout::{
        page::{self, Severity},
        text::{self, percent_encode_path, render_unix_ms},
    },
    request::{page_frame, page_result::EarlyResponse, user::ConsoleUser},
};

/// A disk with less free space than this is highlighted.
const LOW_DISK_SPACE_PERCENT: u64 = 15;
/// A node that lags by more log entries than this is highlighted.
const HIGH_LAG_ENTRIES: u64 = 1_000;
/// A longer node ID, such as a generated one, is set in a smaller font.
const LONG_NAME_BYTES: usize = 12;
/// The timeout of requests that need the leader. The leader may have just failed, which is when the
/// page is needed most.
const LEADER_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's status, as reported by the node itself and by the leader.
#[derive(Default)]
pub(super) struct NodeHealthView {
    has_responded: bool,
    /// The node's own health report; empty if it did not respond.
    vitals: NodeVitals,
    storage_damage: Option<String>,
    conditions: Conditions,
    api_addr: Option<String>,
    /// Why the node did not respond.
    error: String,
    /// The node's entry in the leader's autopilot state; empty if there is no leader, or the user
    /// may not read that state.
    autopilot_server: AutopilotServerResponse,
}

impl NodeHealthView {
    /// Whether the request for the node's report failed. If the user may not read that report, the
    /// leader's autopilot state decides.
    fn is_unreachable(&self) -> bool {
        let is_denied =
            KnownApiError::from_message(&self.error) == Some(KnownApiError::NodeReportDenied);
        let request_failed = !self.error.is_empty() && !is_denied;
        !self.is_sealed()
            && !self.has_responded
            && (request_failed || !self.autopilot_server.healthy)
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.error == NODE_IS_SEALED || (self.has_responded && !self.vitals.unsealed)
    }

    pub(super) fn is_leader(&self) -> bool {
        self.vitals.leads || self.autopilot_server.status == "leader"
    }

    /// Also true if the autopilot state is not known.
    pub(super) fn is_voter(&self) -> bool {
        self.autopilot_server.status != "non-voter"
    }

    /// The host and port of the node's API address or, if it has not reported that, the host of its
    /// cluster address.
    fn host(&self) -> &str {
        match &self.api_addr {
            Some(url) => url.split('/').nth(2).unwrap_or(url),
            None => self
                .autopilot_server
                .address
                .rsplit_once(':')
                .map_or("", |(host, _)| host),
        }
    }

    /// The version in the node's own report, or else in the leader's.
    fn version(&self) -> &str {
        let reported = self.has_responded.then_some(self.vitals.version.as_str());
        reported
            .or(self.autopilot_server.version.as_deref())
            .unwrap_or("–")
    }

    /// The version by which autopilot promotes and demotes nodes during an upgrade.
    fn upgrade_version(&self) -> &str {
        match self.autopilot_server.upgrade_version.as_str() {
            "" => self.version(),
            version => version,
        }
    }

    pub(super) fn role_label(&self) -> &'static str {
        match (self.is_leader(), self.is_voter()) {
            _ if self.is_sealed() => "Sealed",
            _ if self.is_unreachable() => "Unreachable",
            (true, _) => "Leader",
            (false, true) => "Follower",
            (false, false) => "Non-voter",
        }
    }
}

/// Everything that the page shows.
#[derive(Default)]
pub(super) struct ClusterHealthView {
    pub(super) nodes: BTreeMap<String, NodeHealthView>,
    /// Says which reads have failed.
    omissions: Html,
    failure_tolerance: Option<usize>,
    upgrade: AutopilotUpgradeResponse,
    key_status: Option<KeyStatusResponse>,
    cluster_name: String,
    pub(super) seal_type: String,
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

        let has_leader = !leader
            .parse_body::<LeaderStatus>()?
            .leader_address
            .is_empty();
        let (autopilot, key_status) = match has_leader {
            true => {
                let get = async |path: &'static str| {
                    let response = timeout(LEADER_QUERY_TIMEOUT, user.get_never_stale(path));
                    response.await.ok()
                };
                join!(
                    get("sys/storage/raft/autopilot/state"),
                    get("sys/key-status")
                )
            }
            false => (None, None),
        };

        let omissions = html! {
            @for (subject, read) in [
                ("The leader's address", Some(&leader)),
                ("The nodes' reports", Some(&response)),
                ("The seal status", Some(&seal_status)),
                ("The autopilot state", autopilot.as_ref()),
                ("The key status", key_status.as_ref()),
            ] {
                @if let Some(read) = read {
                    (page::read_failure(subject, read))
                } @else if has_leader {
                    p.message { b.warning { (subject) " was not returned in time." } }
                }
            }
        };
        let [autopilot, key_status] = [autopilot, key_status].map(|read| read?.ok());
        if autopilot.is_none() {
            // A user who may read neither the nodes nor the autopilot state gets the error page.
            user.require_success(response.clone())?;
        }

        let autopilot = autopilot.map(|response| response.parse_data::<AutopilotStateResponse>());
        let autopilot = autopilot.transpose()?.unwrap_or_default();
        let mut nodes = BTreeMap::<String, NodeHealthView>::new();
        for (name, health) in response.parse_data::<NodesHealthResponse>()?.nodes {
            let node = nodes.entry(name).or_default();
            match health {
                NodeHealthResponse::Report(report) => {
                    node.has_responded = true;
                    node.vitals = report.vitals;
                    node.storage_damage = report.storage_damage;
                    node.conditions = report.conditions.unwrap_or_default();
                    node.api_addr = report.api_addr;
                }
                NodeHealthResponse::Unreachable(unreachable) => node.error = unreachable.error,
                NodeHealthResponse::Relayed(_) => {}
            }
        }
        for (name, server) in autopilot.servers {
            if server.node_status != "left" || nodes.contains_key(&name) {
                nodes.entry(name).or_default().autopilot_server = server;
            }
        }

        let seal_status: SealStatus = seal_status.parse_body()?;
        Ok(Self {
            nodes,
            omissions,
            failure_tolerance: autopilot.failure_tolerance,
            upgrade: autopilot.upgrade_info,
            key_status: key_status
                .map(|response| response.parse_data())
                .transpose()?,
            cluster_name: seal_status.cluster_name.unwrap_or_default(),
            seal_type: seal_status.seal_type,
            now_ms: user.api.now_ms(),
        })
    }

    fn node_names_where(&self, predicate: impl Fn(&NodeHealthView) -> bool) -> Vec<&str> {
        let nodes = self.nodes.iter().filter(|(_, node)| predicate(node));
        nodes.map(|(name, _)| name.as_str()).collect()
    }

    /// The nodes whose most urgent condition has `severity`.
    fn node_names_with(&self, severity: ConditionSeverity) -> Vec<&str> {
        self.node_names_where(|node| node.conditions.severity() == Some(severity))
    }

    /// Whether the other voters that are serving are a majority; `None` if the voters are not known.
    pub(super) fn keeps_quorum_without(&self, name: &str) -> Option<bool> {
        if self.nodes.get(name)?.autopilot_server.status.is_empty() {
            return None;
        }
        let voters = self.node_names_where(NodeHealthView::is_voter);
        let mut serving = self.node_names_where(|node| {
            node.is_voter() && !node.is_sealed() && !node.is_unreachable()
        });
        serving.retain(|other| *other != name);
        Some(serving.len() > voters.len() / 2)
    }

    fn leader(&self) -> Option<&str> {
        self.node_names_where(NodeHealthView::is_leader)
            .first()
            .copied()
    }

    /// Whether `node` is unsealed, but could not auto-unseal after a restart. False with a Shamir
    /// seal, which never auto-unseals.
    fn would_stay_sealed(&self, node: &NodeHealthView) -> bool {
        self.seal_type != "shamir" && node.vitals.unsealed && !node.vitals.hsm.available
    }

    /// The one-sentence summary of the cluster's health, and its severity.
    fn summary(&self) -> (Severity, String) {
        let unreachable_nodes = self.node_names_where(NodeHealthView::is_unreachable);
        let sealed = self.node_names_where(NodeHealthView::is_sealed);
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
        let damaged = self.node_names_where(|node| node.storage_damage.is_some());
        if !damaged.is_empty() {
            let storage = describe(&damaged, "has damaged storage", "have damaged storage");
            return (Severity::Error, format!("{storage}."));
        }
        let impaired = self.node_names_with(ConditionSeverity::Error);
        if !impaired.is_empty() {
            let fault = describe(&impaired, "has a serious fault", "have serious faults");
            return (Severity::Error, format!("{fault}."));
        }

        let all_serving = match self.nodes.len() {
            1 => "The node is serving requests.".to_owned(),
            count => format!("All {count} nodes are serving requests."),
        };
        let faulty = self.node_names_with(ConditionSeverity::Warning);
        match without_auto_unseal.len() {
            0 if faulty.is_empty() => (Severity::Success, all_serving),
            0 => {
                let attention = describe(&faulty, "needs attention", "need attention");
                (Severity::Warning, format!("{all_serving} {attention}."))
            }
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

    /// Renders the part of the page that server-sent events update.
    pub(super) fn render(&self, user: &ConsoleUser) -> Html {
        let (_, heading) = self.summary();
        html! {
            div.page-header {
                div {
                    h1 { (heading) }
                    p.muted { (self.cluster_name) ", " (render_unix_ms(self.now_ms)) }
                }
            }
            (self.render_alerts())
            (self.render_conditions())
            (self.omissions)
            section {
                h2 { "Nodes" }
                div.scroll #nodes tabindex="0" role="region" aria-label="Node status" {
                    (self.render_node_table())
                }
            }
            (self.render_upgrade())
            div.columns.equal { (self.render_hsm()) (self.render_encryption_at_rest(user)) }
        }
    }

    /// One alert for each condition, the most urgent first, with all nodes that have it.
    fn render_conditions(&self) -> Html {
        let mut groups = BTreeMap::<_, Vec<&str>>::new();
        for (name, node) in &self.nodes {
            for condition in node.conditions.iter() {
                // These two have alerts of their own, which nodes of every version can cause.
                if !matches!(
                    condition.kind,
                    ConditionKind::StorageDamaged | ConditionKind::CannotUnseal
                ) {
                    let key = (condition.severity, condition.to_string());
                    groups.entry(key).or_default().push(name);
                }
            }
        }
        html! {
            @for ((severity, text), names) in groups.iter().rev() {
                @let is_error = *severity == ConditionSeverity::Error;
                (page::alert(if is_error { Severity::Error } else { Severity::Warning }, &html! {
                    b { (names.join(", ")) ":" } " " (text) "."
                }))
            }
        }
    }

    fn render_alerts(&self) -> Html {
        html! {
            @for (name, node) in &self.nodes {
                @if self.would_stay_sealed(node) {
                    (page::alert(Severity::Warning, &html! {
                        b { "Do not restart " (name) "." } " It would stay sealed ("
                        (node.vitals.hsm.state)
                        "). It keeps serving requests with the keys in memory and retries the seal."
                    }))
                }
                @if let Some(damage) = &node.storage_damage {
                    (page::alert(Severity::Error, &html! {
                        b { "The storage of " (name) " is damaged." }
                        " It is repaired automatically if another node has an intact copy: "
                        (damage)
                    }))
                }
                @for seal in &node.vitals.hsm.seals_away {
                    (page::alert(Severity::Warning, &html! {
                        b { (name) " cannot reach the seal " (seal) "." }
                        " Values that it writes in the meantime can be decrypted only with the \
                         other seals."
                    }))
                }
                @if node.is_unreachable() && !node.error.is_empty() {
                    (page::alert(Severity::Error, &html! {
                        b { (name) " is unreachable." } " It may be stopped, cut off or sealed: "
                        (node.error)
                    }))
                } @else if !node.is_sealed() && !node.error.is_empty() {
                    p.message { b.warning { "The report of " (name) " could not be read. " } (node.error) }
                }
            }
            @if self.failure_tolerance == Some(0) && self.nodes.len() > 1 {
                (page::alert(Severity::Warning, &html! {
                    b { "Failure tolerance is 0." }
                    " If another voter fails, the cluster loses quorum."
                }))
            }
        }
    }

    fn render_node_table(&self) -> Html {
        let highest_index = self
            .nodes
            .values()
            .filter_map(|node| node.autopilot_server.last_index)
            .max()
            .unwrap_or_default();
        let has_zones = self
            .nodes
            .values()
            .any(|node| node.autopilot_server.redundancy_zone.is_some());

        let row = |title: &str, note: &str, cell: &dyn Fn(&NodeHealthView) -> Html| {
            html! {
                tr {
                    th scope="row" { (title) @if !note.is_empty() { " " span.muted { (note) } } }
                    @for node in self.nodes.values() { td { (cell(node)) } }
                }
            }
        };

        html! {
            table.nodes {
                caption.sr-only { "Status of each node" }
                thead {
                    tr {
                        td {}
                        @for (name, node) in &self.nodes {
                            th scope="col" {
                                b class=[(name.len() > LONG_NAME_BYTES).then_some("long")] { (name) }
                                (node.role_label())
                                span.host { (node.host()) }
                            }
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
                        &|node| number_or_unknown(node.autopilot_server.last_term),
                    ))
                    (row("Replication lag", "", &|node| render_lag(node, highest_index)))
                    (row("Requests", "last minute", &render_requests))
                    (row("Disk sync latency", "median, 99th percentile", &|node| html! {
                        @let DiskVitals { sync_ms, slow_sync_ms, .. } = node.vitals.disk;
                        (render_latency(node, sync_ms, slow_sync_ms))
                        (render_trend_chart(node, "/disk/slow_sync_ms", slow_sync_ms))
                    }))
                    (row("HSM call latency", "median, 99th percentile", &|node| html! {
                        @let HsmVitals { call_ms, slow_call_ms, .. } = node.vitals.hsm;
                        (render_latency(node, call_ms, slow_call_ms))
                        (render_trend_chart(node, "/hsm/slow_call_ms", slow_call_ms))
                    }))
                    (row("Memory", "", &|node| html! {
                        @if node.has_responded {
                            (text::format_number(node.vitals.memory_bytes >> 20)) " MiB"
                        }
                    }))
                    (row("Disk used", "", &render_disk_usage))
                    (row("Version", "", &|node| html! { (node.version()) }))
                    @if has_zones {
                        (row("Zone", "", &|node| html! {
                            (node.autopilot_server.redundancy_zone.as_deref().unwrap_or("–"))
                        }))
                    }
                    (row("Started", "", &|node| text::render_time(&node.vitals.started)))
                    tr {
                        th scope="row" { "Actions" }
                        @for (name, _) in &self.nodes {
                            td {
                                a.button.compact id={ "do-" (name) }
                                    href={ "/ui/cluster/nodes/" (percent_encode_path(name)) }
                                {
                                    "Manage" span.sr-only { " " (name) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    /// Renders the progress of an upgrade, if one is running.
    fn render_upgrade(&self) -> Html {
        let status = self.upgrade.status.as_str();
        let target = self.upgrade.target_version.as_str();
        let versions: BTreeSet<&str> = self
            .nodes
            .values()
            .map(NodeHealthView::upgrade_version)
            .collect();
        let is_in_progress = !target.is_empty()
            && (versions.len() > 1 || !matches!(status, "" | "idle" | "disabled"));

        html! {
            @if is_in_progress {
                section {
                    h2 { "Upgrade to " (target) }
                    p.muted {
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
                    ol.steps.gap-above {
                        @for (name, node) in &self.nodes {
                            @let is_upgraded = node.upgrade_version() == target;
                            li class=[is_upgraded.then_some("done")] {
                                b { (name) }
                                @if is_upgraded {
                                    "Upgraded"
                                } @else {
                                    "Running " (node.upgrade_version())
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn render_hsm(&self) -> Html {
        let responding_nodes = self.nodes.iter().filter(|(_, node)| node.has_responded);
        let calls: u64 = self.nodes.values().map(|node| node.vitals.hsm.calls).sum();
        let failed: u64 = self.nodes.values().map(|node| node.vitals.hsm.failed).sum();

        html! {
            section #hsm {
                h2 { "HSM" }
                dl.properties {
                    dt { "Seal" }
                    dd {
                        @match self.seal_type.as_str() {
                            "pkcs11" => "HSM (PKCS#11)",
                            "static" => b.warning { "No HSM: static key in the configuration" },
                            "shamir" => "No HSM: Shamir unseal keys",
                            "transit" => "Transit engine of another cluster",
                            "awskms" => "AWS KMS",
                            "gcpckms" => "Google Cloud KMS",
                            "azurekeyvault" => "Azure Key Vault",
                            "kmip" => "KMIP server",
                            other => (other),
                        }
                    }
                    dt { "Calls" }
                    dd {
                        (text::format_number(calls)) " in the last minute"
                        @if failed > 0 { ", " b.error { (text::format_number(failed)) " failed" } }
                    }
                    @for (name, node) in responding_nodes {
                        dt { (name) }
                        dd {
                            @if node.vitals.hsm.available {
                                "Healthy"
                            } @else if node.vitals.unsealed && !self.would_stay_sealed(node) {
                                (node.vitals.hsm.state)
                            } @else {
                                b.warning { (node.vitals.hsm.state) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn render_encryption_at_rest(&self, user: &ConsoleUser) -> Html {
        let mounts = user
            .secrets_engines
            .iter()
            .filter(|mount| !matches!(mount.mount_type.as_str(), "system" | "identity"));

        html! {
            section #wrap {
                h2 { "Encryption at rest" }
                table {
                    (page::table_head(
                        "Encryption of each secrets engine",
                        &["Secrets engine", "Protection"],
                    ))
                    tbody {
                        tr {
                            td { "Keys and root tokens" }
                            td { (page_frame::render_seal_wrap_badge(user)) }
                        }
                        @for mount in mounts {
                            tr {
                                td.mono { (mount.path) }
                                td { (page_frame::render_protection_badge(user, mount)) }
                            }
                        }
                    }
                }
                @if let Some(key) = &self.key_status {
                    p.muted.small.gap-above {
                        "The barrier key of term " (key.term) " has encrypted "
                        (text::format_number(key.encryptions)) " values since "
                        (text::render_time(&key.install_time)) "."
                    }
                }
            }
        }
    }
}

fn number_or_unknown(value: Option<u64>) -> Html {
    html! {
        @if let Some(value) = value {
            (text::format_number(value))
        } @else {
            span.muted { "unknown" }
        }
    }
}

fn render_requests(node: &NodeHealthView) -> Html {
    let requests = node.has_responded.then_some(node.vitals.requests);
    let errors = node.vitals.errors;
    html! {
        (number_or_unknown(requests))
        @if errors > 0 { " " span.warning.small { (text::format_number(errors)) " failed" } }
        (render_trend_chart(node, "/requests", requests))
    }
}

/// An empty chart, in which `console.js` plots the values of `metric` since the page was opened.
fn render_trend_chart(
    node: &NodeHealthView,
    metric: &str,
    value: Option<impl ToHtml + Default>,
) -> Html {
    let name = &node.vitals.name;
    html! {
        @if node.has_responded {
            svg.sparkline data-trend={ (name) (metric) } data-value=(value.unwrap_or_default())
                viewBox="0 0 100 10" preserveAspectRatio="none" aria-hidden="true"
            {
                polyline {}
            }
        }
    }
}

fn render_auto_unseal(node: &NodeHealthView) -> Html {
    html! {
        @match (node.has_responded, node.vitals.hsm.available) {
            (false, _) => span.muted { "unknown" },
            (true, true) => b.success { "Yes" },
            (true, false) => b.warning { "No" },
        }
    }
}

fn render_lag(node: &NodeHealthView, highest_index: u64) -> Html {
    let entries = node
        .autopilot_server
        .last_index
        .map(|index| highest_index.saturating_sub(index));
    let last_contact = &node.autopilot_server.last_contact;
    html! {
        @match entries {
            _ if node.is_leader() => span.muted { "leader" },
            None => span.muted { "unknown" },
            Some(entries) if entries > HIGH_LAG_ENTRIES => {
                b.warning { (text::format_number(entries)) " entries" }
            }
            Some(0..=5) => "Up to date",
            Some(entries) => { (text::format_number(entries)) " entries" },
        }
        @if !node.is_leader() && !last_contact.is_empty() {
            " " span.muted { "last contact " (round_go_duration(last_contact)) " ago" }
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

/// Renders the median and the 99th percentile of one of the node's latencies.
fn render_latency(node: &NodeHealthView, median_ms: Option<f64>, p99_ms: Option<f64>) -> Html {
    let format_latency = |ms: f64| {
        if ms < 10.0 {
            format!("{ms:.1} ms")
        } else {
            format!("{ms:.0} ms")
        }
    };
    html! {
        @match (median_ms.map(format_latency), p99_ms.map(format_latency)) {
            (Some(median), Some(p99)) => { (median) " " span.muted { (p99) } },
            _ if !node.has_responded => span.muted { "unknown" },
            _ => span.muted { "no recent data" },
        }
    }
}

fn render_disk_usage(node: &NodeHealthView) -> Html {
    let free = node.vitals.disk.free_bytes;
    let size = node.vitals.disk.size_bytes;
    if size == 0 {
        return html! { span.muted { "unknown" } };
    }
    let used_percent = 100 - (free.saturating_mul(100) / size).min(100);
    let class = if 100 - used_percent < LOW_DISK_SPACE_PERCENT {
        "gauge warning"
    } else {
        "gauge"
    };
    html! {
        (used_percent) " % " span.muted { "of " (size >> 30) " GiB" }
        svg class=(class) viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true" {
            rect width=(used_percent) height="8" {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(nodes: &[(&str, bool, bool, bool, bool)]) -> ClusterHealthView {
        let nodes = nodes
            .iter()
            .map(|(name, has_responded, is_unsealed, leads, hsm)| {
                let mut node = NodeHealthView {
                    has_responded: *has_responded,
                    ..NodeHealthView::default()
                };
                node.vitals.unsealed = *is_unsealed;
                node.vitals.leads = *leads;
                node.vitals.hsm.available = *hsm;
                ((*name).to_owned(), node)
            });
        ClusterHealthView {
            nodes: nodes.collect(),
            ..ClusterHealthView::default()
        }
    }

    #[test]
    fn the_heading_summarizes_the_health() {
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
            assert_eq!(health(&nodes).summary().1, want);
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
        assert_eq!(health.summary().1, "The node is serving requests.");
        assert_eq!(health.render_alerts().into_string(), "");
    }

    #[test]
    fn only_serving_voters_count_toward_the_quorum() {
        let mut health =
            health(&["a", "b", "c", "d"].map(|name| (name, true, true, name == "a", true)));
        assert_eq!(health.keeps_quorum_without("a"), None);
        for (node, status) in
            health
                .nodes
                .values_mut()
                .zip(["leader", "voter", "voter", "non-voter"])
        {
            node.autopilot_server.status = status.to_owned();
        }
        assert_eq!(health.keeps_quorum_without("a"), Some(true));
        let sealed = health.nodes.get_mut("b").unwrap();
        sealed.has_responded = false;
        sealed.error = NODE_IS_SEALED.to_owned();
        assert_eq!(health.summary().1, "b is sealed.");
        assert_eq!(health.keeps_quorum_without("a"), Some(false));
        assert_eq!(health.keeps_quorum_without("d"), Some(true));
    }

    #[test]
    fn go_durations_with_one_unit_are_rounded() {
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
