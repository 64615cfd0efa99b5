//! The cluster's health: a one-sentence summary, then the metrics behind it.

use std::{collections::BTreeMap, time::Duration};

use maud::{Markup, html};
use serde_json::Value;
use tokio::{join, time::timeout};

use crate::{
    client::api::{Said, at, texts},
    layout::{
        page::{self, Mood},
        text::{self, encoded, moment},
    },
    request::{frame, outcome::Stop, user::User},
};

/// A disk with less room left than this part, per cent, is shown as one to look at.
const LITTLE_ROOM: u64 = 15;
/// A node that is so many entries behind is shown as one to look at.
const FAR_BEHIND: u64 = 1_000;
/// For what only the leader knows: it may have just died, and the page is needed most then.
const PATIENCE: Duration = Duration::from_secs(3);

/// A node, by what it says itself and by what the leader says of it.
#[derive(Default)]
pub(super) struct Node {
    /// `null` if it has not answered.
    pub(super) vitals: Value,
    /// Why not.
    pub(super) error: String,
    /// `null` if nobody leads, or the user may not know.
    pub(super) server: Value,
}

impl Node {
    fn answers(&self) -> bool {
        self.vitals.is_object()
    }

    /// Neither it nor the leader says that it is there. The user may be allowed to ask only one of them.
    fn is_silent(&self) -> bool {
        let was_asked = !self.error.is_empty() && !self.error.ends_with("403");
        !self.answers() && (was_asked || at(&self.server, "healthy") != true)
    }

    fn serves(&self) -> bool {
        at(&self.vitals, "unsealed") == true
    }

    pub(super) fn leads(&self) -> bool {
        at(&self.vitals, "leads") == true || at(&self.server, "status") == "leader"
    }

    pub(super) fn votes(&self) -> bool {
        at(&self.server, "status") != "non-voter"
    }

    fn damage(&self) -> Option<&str> {
        at(&self.vitals, "storage_damage").as_str()
    }

    fn could_unseal(&self) -> bool {
        at(at(&self.vitals, "hsm"), "available") == true
    }

    pub(super) fn part(&self) -> &'static str {
        match (self.leads(), self.votes()) {
            _ if self.is_silent() => "Unreachable",
            (true, _) => "Leader",
            (false, true) => "Follower",
            (false, false) => "Non-voter",
        }
    }
}

/// Everything that the page shows.
pub(super) struct Health {
    pub(super) nodes: BTreeMap<String, Node>,
    autopilot: Option<Said>,
    key: Option<Said>,
    cluster: String,
    seal: String,
    now_ms: u64,
}

impl Health {
    pub(super) async fn of(user: &User) -> Result<Self, Stop> {
        // Neither needs a leader.
        let (leader, said, status) = join!(
            user.get("sys/leader"),
            user.get("sys/nodes"),
            user.get("sys/seal-status")
        );
        let has_leader = at(&leader.body, "leader_address")
            .as_str()
            .is_some_and(|address| !address.is_empty());
        let (autopilot, key) = match has_leader {
            true => {
                let get = async |path: &'static str| {
                    timeout(PATIENCE, user.get_fresh(path)).await.ok()?.ok()
                };
                join!(
                    get("sys/storage/raft/autopilot/state"),
                    get("sys/key-status")
                )
            }
            false => (None, None),
        };
        if autopilot.is_none() {
            // Who may see neither sees nothing here.
            user.expect(said.clone())?;
        }
        let mut nodes = BTreeMap::<String, Node>::new();
        for (name, vitals) in said.field("nodes").as_object().into_iter().flatten() {
            let node = nodes.entry(name.clone()).or_default();
            match at(vitals, "error").as_str() {
                Some(error) => error.clone_into(&mut node.error),
                None => node.vitals = vitals.clone(),
            }
        }
        let servers = autopilot
            .as_ref()
            .and_then(|said| said.field("servers").as_object());
        for (name, server) in servers.into_iter().flatten() {
            nodes.entry(name.clone()).or_default().server = server.clone();
        }
        let text = |name| {
            at(&status.body, name)
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        Ok(Self {
            nodes,
            autopilot,
            key,
            cluster: text("cluster_name"),
            seal: text("type"),
            now_ms: user.api.now_ms(),
        })
    }

    fn named(&self, which: impl Fn(&Node) -> bool) -> Vec<&str> {
        let nodes = self.nodes.iter().filter(|(_, node)| which(node));
        nodes.map(|(name, _)| name.as_str()).collect()
    }

    fn leader(&self) -> Option<&str> {
        self.named(Node::leads).first().copied()
    }

    /// Whether `node` serves requests, but its auto-unseal would fail. A Shamir seal has none.
    fn is_stranded(&self, node: &Node) -> bool {
        self.seal != "shamir" && node.serves() && !node.could_unseal()
    }

    /// The answer to "how is it?", and its mood.
    fn heading(&self) -> (Mood, String) {
        let silent = self.named(Node::is_silent);
        let sealed = self.named(|node| node.answers() && !node.serves());
        let stranded = self.named(|node| self.is_stranded(node));
        let are = |names: &[&str], one: &str, many: &str| {
            let names_text = names.join(" and ");
            format!("{names_text} {}", if names.len() == 1 { one } else { many })
        };
        if self.leader().is_none() {
            return (
                Mood::Act,
                "The cluster has no leader. Writes are unavailable.".to_owned(),
            );
        }
        if !silent.is_empty() {
            return (
                Mood::Act,
                format!("{}.", are(&silent, "is unreachable", "are unreachable")),
            );
        }
        if !sealed.is_empty() {
            return (
                Mood::Act,
                format!("{}.", are(&sealed, "is sealed", "are sealed")),
            );
        }
        let damaged = self.named(|node| node.damage().is_some());
        if !damaged.is_empty() {
            let storage = are(&damaged, "has damaged storage", "have damaged storage");
            return (Mood::Act, format!("{storage}."));
        }
        let all = match self.nodes.len() {
            1 => "The node is serving requests.".to_owned(),
            count => format!("All {count} nodes are serving requests."),
        };
        match stranded.len() {
            0 => (Mood::Sound, all),
            1 => (
                Mood::Look,
                format!("{all} One would stay sealed after a restart."),
            ),
            count => (
                Mood::Look,
                format!("{all} {count} would stay sealed after a restart."),
            ),
        }
    }

    /// What is inside the live part of the page.
    pub(super) fn shown(&self, user: &User) -> Markup {
        let (_, heading) = self.heading();
        html! {
            div.head {
                div {
                    h1 { (heading) }
                    p.soft { (self.cluster) ", " (moment(self.now_ms)) }
                }
            }
            (self.alerts())
            section {
                h2 { "Nodes" }
                div.scroll #nodes tabindex="0" role="region" aria-label="Node status" { (self.table()) }
            }
            (self.upgrade())
            div.split.even { (self.hsm()) (self.layers(user)) }
        }
    }

    fn alerts(&self) -> Markup {
        let tolerance = self
            .autopilot
            .as_ref()
            .and_then(|said| said.field("failure_tolerance").as_u64());
        html! {
            @for (name, node) in &self.nodes {
                @if self.is_stranded(node) {
                    (page::alert(Mood::Look, &html! {
                        b { "Do not restart " (name) "." } " It would stay sealed ("
                        (at(at(&node.vitals, "hsm"), "state").as_str().unwrap_or_default()) "). It keeps serving requests with the keys in memory and retries the seal."
                    }))
                }
                @if let Some(damage) = node.damage() {
                    (page::alert(Mood::Act, &html! { b { "The storage of " (name) " is damaged." } " It is repaired automatically if another node has an intact copy: " (damage) }))
                }
                @for seal in texts(at(at(&node.vitals, "hsm"), "seals_away")) {
                    (page::alert(Mood::Look, &html! { b { (name) " cannot reach the seal " (seal) "." } " Values that it writes in the meantime can be decrypted only with the other seals." }))
                }
                @if node.is_silent() && !node.error.is_empty() { (page::alert(Mood::Act, &html! { b { (name) " is unreachable." } " " (node.error) })) }
            }
            @if tolerance == Some(0) && self.nodes.len() > 1 {
                (page::alert(Mood::Look, &html! { b { "Failure tolerance is 0." } " If another voter fails, the cluster loses quorum." }))
            }
        }
    }

    fn table(&self) -> Markup {
        let newest = self
            .nodes
            .values()
            .filter_map(|node| at(&node.server, "last_index").as_u64())
            .max()
            .unwrap_or_default();
        let has_zones = self
            .nodes
            .values()
            .any(|node| at(&node.server, "redundancy_zone").is_string());
        let row = |title: &str, note: &str, cell: &dyn Fn(&Node) -> Markup| {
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
                thead { tr { td {} @for (name, node) in &self.nodes { th scope="col" { b { (name) } (node.part()) } } } }
                tbody {
                    (row("Can auto-unseal", "", &|node| if self.seal == "shamir" { html! { "No: needs unseal keys" } } else { unseals(node) }))
                    (row("Raft term", "of the last log entry", &|node| number_or_unknown(at(&node.server, "last_term"))))
                    (row("Replication lag", "", &|node| behind(node, newest)))
                    (row("Requests", "last minute", &requests))
                    (row("Disk sync latency", "median, 99th percentile", &|node| html! { (times(at(&node.vitals, "disk"), "sync_ms", "slow_sync_ms")) (trend(node, "/disk/slow_sync_ms")) }))
                    (row("HSM call latency", "median, 99th percentile", &|node| html! { (times(at(&node.vitals, "hsm"), "call_ms", "slow_call_ms")) (trend(node, "/hsm/slow_call_ms")) }))
                    (row("Memory", "", &|node| html! { @if let Some(bytes) = at(&node.vitals, "memory_bytes").as_u64() { (text::number(bytes >> 20)) " MiB" } }))
                    (row("Disk used", "", &disk))
                    (row("Version", "", &|node| html! { (word(node, "version")) }))
                    @if has_zones { (row("Zone", "", &|node| html! { (word(node, "redundancy_zone")) })) }
                    (row("Started", "", &|node| html! { (text::time(at(&node.vitals, "started").as_str().unwrap_or_default())) }))
                    tr {
                        th scope="row" { "Actions" }
                        @for (name, _) in &self.nodes { td { a.button.slim id={ "do-" (name) } href={ "/ui/cluster/nodes/" (encoded(name)) } { "Manage" span.unseen { " " (name) } } } }
                    }
                }
            }
        }
    }

    /// A change of version that is in progress.
    fn upgrade(&self) -> Markup {
        let info = self
            .autopilot
            .as_ref()
            .map_or(&Value::Null, |said| said.field("upgrade_info"));
        let status = at(info, "status").as_str().unwrap_or_default();
        let versions: std::collections::BTreeSet<&str> =
            self.nodes.values().map(upgrade_version).collect();
        let target = at(info, "target_version").as_str().unwrap_or_default();
        let is_in_progress = !target.is_empty()
            && (versions.len() > 1 || !matches!(status, "" | "idle" | "disabled"));
        html! {
            @if is_in_progress {
                section {
                    h2 { "Upgrade to " (target) }
                    p.soft { @match status {
                        "await-new-voters" => "Waiting until there are as many nodes of the new version as of the old one.",
                        "await-server-removal" => "The new nodes are the voters. Stop the old nodes and remove them from the cluster.",
                        "disabled" => "Automated upgrade migration is disabled.",
                        _ => "Upgrade one node at a time, the leader last.",
                    } }
                    ol.steps.after {
                        @for (name, node) in &self.nodes {
                            @let is_new = upgrade_version(node) == target;
                            li class=[is_new.then_some("done")] { b { (name) } @if is_new { "Upgraded" } @else { "Running " (upgrade_version(node)) } }
                        }
                    }
                }
            }
        }
    }

    fn hsm(&self) -> Markup {
        let heard = || self.nodes.iter().filter(|(_, node)| node.answers());
        let hsm = |node: &Node, name: &str| at(at(&node.vitals, "hsm"), name).clone();
        let calls: u64 = heard()
            .filter_map(|(_, node)| hsm(node, "calls").as_u64())
            .sum();
        let failed: u64 = heard()
            .filter_map(|(_, node)| hsm(node, "failed").as_u64())
            .sum();
        html! {
            section #hsm {
                h2 { "HSM" }
                dl.facts {
                    dt { "Seal" } dd { @match self.seal.as_str() { "pkcs11" => "HSM (PKCS#11)", "static" => b.look { "No HSM: static key in the configuration" }, "shamir" => "No HSM: Shamir unseal keys", "transit" => "Transit engine of another cluster", "awskms" => "AWS KMS", "gcpckms" => "Google Cloud KMS", "azurekeyvault" => "Azure Key Vault", other => (other) } }
                    dt { "Calls" } dd { (text::number(calls)) " in the last minute" @if failed > 0 { ", " b.act { (text::number(failed)) " failed" } } }
                    @for (name, node) in heard() { dt { (name) } dd {
                        @if node.could_unseal() { "Healthy" }
                        @else if node.serves() && !self.is_stranded(node) { (hsm(node, "state").as_str().unwrap_or_default()) }
                        @else { b.look { (hsm(node, "state").as_str().unwrap_or_default()) } }
                        } }
                }
            }
        }
    }

    fn layers(&self, user: &User) -> Markup {
        let key = |name: &str| {
            self.key
                .as_ref()
                .map_or(&Value::Null, |said| said.field(name))
        };
        let stores = user
            .stores
            .iter()
            .filter(|store| !matches!(store.kind.as_str(), "system" | "identity"));
        html! {
            section #wrap {
                h2 { "Encryption at rest" }
                table {
                    caption.unseen { "Encryption of each secrets engine" }
                    thead { tr { th scope="col" { "Secrets engine" } th scope="col" { "Protection" } } }
                    tbody {
                        tr { td { "Keys and root tokens" } td { (frame::layers(user, true)) } }
                        @for store in stores { tr { td.path { (store.path) } td { (frame::protection(user, store)) } } }
                    }
                }
                @if let Some(encryptions) = key("encryptions").as_u64() {
                    p.soft.small.after { "The barrier key of term " (key("term")) " has encrypted " (text::number(encryptions)) " values since " (text::time(key("install_time").as_str().unwrap_or_default())) "." }
                }
            }
        }
    }
}

/// What node or leader say of a node.
fn word<'n>(node: &'n Node, name: &str) -> &'n str {
    let own = at(&node.vitals, name).as_str();
    own.or_else(|| at(&node.server, name).as_str())
        .unwrap_or("–")
}

/// The version by which the leader moves votes.
fn upgrade_version(node: &Node) -> &str {
    let said = at(&node.server, "upgrade_version")
        .as_str()
        .filter(|version| !version.is_empty());
    said.unwrap_or_else(|| word(node, "version"))
}

fn number_or_unknown(value: &Value) -> Markup {
    html! { @if let Some(value) = value.as_u64() { (text::number(value)) } @else { span.soft { "unknown" } } }
}

fn requests(node: &Node) -> Markup {
    let errors = at(&node.vitals, "errors").as_u64().unwrap_or_default();
    html! {
        (number_or_unknown(at(&node.vitals, "requests")))
        @if errors > 0 { " " span.look.small { (text::number(errors)) " failed" } }
        (trend(node, "/requests"))
    }
}

/// Where the script draws how one of the vitals has gone since the page was opened.
fn trend(node: &Node, pointer: &str) -> Markup {
    let value = node
        .vitals
        .pointer(pointer)
        .and_then(Value::as_f64)
        .unwrap_or_default();
    html! {
        @if node.answers() {
            svg.line data-trend={ (word(node, "name")) (pointer) } data-value=(value) viewBox="0 0 100 10" preserveAspectRatio="none" aria-hidden="true" { polyline {} }
        }
    }
}

fn unseals(node: &Node) -> Markup {
    html! {
        @match (node.answers(), node.could_unseal()) {
            (false, _) => span.soft { "unknown" },
            (true, true) => b.sound { "Yes" },
            (true, false) => b.look { "No" },
        }
    }
}

fn behind(node: &Node, newest: u64) -> Markup {
    let entries = at(&node.server, "last_index")
        .as_u64()
        .map(|index| newest.saturating_sub(index));
    let contact = at(&node.server, "last_contact")
        .as_str()
        .unwrap_or_default();
    html! {
        @match entries {
            _ if node.leads() => span.soft { "leader" },
            None => span.soft { "unknown" },
            Some(entries) if entries > FAR_BEHIND => b.look { (text::number(entries)) " entries" },
            Some(0..=5) => "Up to date",
            Some(entries) => { (text::number(entries)) " entries" },
        }
        @if !node.leads() && !contact.is_empty() { " " span.soft { "last contact " (shortened(contact)) " ago" } }
    }
}

/// Go's `1.234567ms` without digits that nobody reads.
fn shortened(duration: &str) -> String {
    let unit = duration
        .find(|letter: char| !letter.is_ascii_digit() && letter != '.')
        .unwrap_or(duration.len());
    let (number, unit) = duration.split_at(unit);
    match (number.parse::<f64>(), unit) {
        (Ok(number), "ms" | "s" | "µs") => format!("{number:.0} {unit}"),
        _ => duration.to_owned(),
    }
}

/// What is usual, and what is slow.
fn times(of: &Value, usual: &str, slow: &str) -> Markup {
    let time = |name| {
        at(of, name).as_f64().map(|ms| {
            if ms < 10.0 {
                format!("{ms:.1} ms")
            } else {
                format!("{ms:.0} ms")
            }
        })
    };
    html! {
        @match (time(usual), time(slow)) {
            (Some(usual), Some(slow)) => { (usual) " " span.soft { (slow) } },
            _ if of.is_null() => span.soft { "unknown" },
            _ => span.soft { "no recent data" },
        }
    }
}

fn disk(node: &Node) -> Markup {
    let bytes = |name| {
        at(at(&node.vitals, "disk"), name)
            .as_u64()
            .unwrap_or_default()
    };
    let (free, size) = (bytes("free_bytes"), bytes("size_bytes"));
    if size == 0 {
        return html! { span.soft { "unknown" } };
    }
    let used = 100 - (free.saturating_mul(100) / size).min(100);
    let class = if 100 - used < LITTLE_ROOM {
        "gauge look"
    } else {
        "gauge"
    };
    html! {
        (used) " % " span.soft { "of " (size >> 30) " GiB" }
        svg class=(class) viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true" { rect width=(used) height="8" {} }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn health(nodes: &[(&str, bool, bool, bool, bool)]) -> Health {
        let nodes = nodes.iter().map(|(name, answers, serves, leads, hsm)| {
            let vitals = json!({ "unsealed": serves, "leads": leads, "hsm": { "available": hsm } });
            let node = Node {
                vitals: if *answers { vitals } else { Value::Null },
                ..Node::default()
            };
            ((*name).to_owned(), node)
        });
        Health {
            nodes: nodes.collect(),
            autopilot: None,
            key: None,
            cluster: String::new(),
            seal: String::new(),
            now_ms: 0,
        }
    }

    #[test]
    fn the_heading_is_the_answer() {
        let (a, b) = (
            ("a", true, true, true, true),
            ("b", true, true, false, true),
        );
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
        assert!(health.alerts().into_string().contains("Do not restart"));
        health.seal = "shamir".to_owned();
        assert_eq!(health.heading().1, "The node is serving requests.");
        assert_eq!(health.alerts().into_string(), "");
    }

    #[test]
    fn durations_are_short() {
        for (long, want) in [
            ("12.345678ms", "12 ms"),
            ("1.6s", "2 s"),
            ("1m2.5s", "1m2.5s"),
            ("0s", "0 s"),
        ] {
            assert_eq!(shortened(long), want);
        }
    }
}
