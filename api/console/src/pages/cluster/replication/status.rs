//! Renders `dr`, the response of `sys/replication/dr/status`: a summary with the next step, the
//! peers, and the details.
//!
//! The states have Vault's names: `merkle-sync` is a full copy, and `stream-wals` is receiving
//! changes. `superseded` means that another cluster has been promoted, and `drained` that this one
//! has every write of its demoted primary.

use maud::{Markup, html};
use serde_json::Value;

use super::ADDRESS;
use crate::{
    client::{
        api::{ApiResponse, json_field, json_str, json_strings},
        replication::is_secondary,
    },
    layout::{
        page::{self, Severity},
        text::{self, with_query},
    },
};

/// The lag above which the page warns, as the alert `StrongroomReplicationLag` does.
const HIGH_LAG_MS: u64 = 30_000;

/// The severity, a heading, and what to do next.
type Verdict = (Severity, &'static str, &'static str);

/// A string field of the status; empty if there is none.
fn word<'s>(dr: &'s ApiResponse, name: &str) -> &'s str {
    dr.data_field(name).as_str().unwrap_or_default()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn list<'s>(dr: &'s ApiResponse, name: &str) -> &'s [Value] {
    dr.data_field(name)
        .as_array()
        .map_or(&[][..], Vec::as_slice)
}

fn has_disconnected(peers: &[Value]) -> bool {
    let mut peers = peers.iter();
    peers.any(|peer| json_str(peer, "connection_status") == "disconnected")
}

/// Formats a lag that is given in milliseconds.
fn lag(value: &Value) -> String {
    match number(value) {
        ms @ 0..1_000 => format!("{ms} ms"),
        ms => text::format_rounded_duration(ms / 1_000),
    }
}

/// The summary for a primary.
fn of_primary(dr: &ApiResponse) -> Verdict {
    let lacks_copy = |peer: &Value| {
        peer.get("connection_status")
            .is_some_and(|it| it == "connected")
            && peer.get("last_remote_wal").is_some_and(|it| it == 0)
    };
    if dr.data_field("fenced") == true {
        (
            Severity::Error,
            "This primary is fenced, and serves no clients.",
            "Another cluster may have taken over. `strongroom operator dr status` shows the cause \
             and the next command.",
        )
    } else if list(dr, "known_secondaries").is_empty() {
        (
            Severity::Warning,
            "This primary has no secondary.",
            "Issue an activation token, and use it on the other cluster.",
        )
    } else if has_disconnected(list(dr, "secondaries")) {
        (
            Severity::Error,
            "A secondary is not connected.",
            "Check that it is running and can reach this cluster’s cluster port. Its own console \
             shows the error.",
        )
    } else if list(dr, "secondaries").iter().any(lacks_copy) {
        (
            Severity::Warning,
            "A secondary is receiving a full copy.",
            "Wait until the copy is complete.",
        )
    } else if number(dr.data_field("lag_ms")) > HIGH_LAG_MS {
        (
            Severity::Warning,
            "A secondary is lagging.",
            "Check the network, and its disks and HSM.",
        )
    } else {
        (
            Severity::Success,
            "Every secondary is connected.",
            "No action is needed. For a planned switchover, run `strongroom operator dr \
             switchover`.",
        )
    }
}

/// The summary for a secondary.
fn of_secondary(dr: &ApiResponse) -> Verdict {
    let has_primary = !list(dr, "primaries").is_empty();
    if !has_primary && dr.data_field("superseded") == true {
        (
            Severity::Error,
            "Another cluster has been promoted.",
            "Issue an activation token on the new primary, and choose “Update primary” here.",
        )
    } else if !has_primary {
        (
            Severity::Error,
            "This secondary has no primary.",
            "Promote another secondary and then choose “Update primary” here, or promote this \
             cluster.",
        )
    } else if word(dr, "state") == "merkle-sync" {
        (
            Severity::Warning,
            "This secondary is receiving a full copy.",
            "Wait until the copy is complete.",
        )
    } else if dr.data_field("superseded") == true {
        (
            Severity::Error,
            "This secondary lacks the data of the promoted cluster.",
            "If it follows the new primary, wait until it receives changes. Otherwise, choose \
             “Update primary”.",
        )
    } else if dr.data_field("drained") == true {
        (
            Severity::Warning,
            "The primary has been demoted.",
            "Promote this cluster. If another cluster has been promoted, choose “Update primary” \
             instead.",
        )
    } else if has_disconnected(list(dr, "primaries")) {
        (
            Severity::Error,
            "The primary is not connected.",
            "Check the primary and the network to its cluster port. Promote this cluster only if \
             the primary is lost.",
        )
    } else if word(dr, "state") != "stream-wals" {
        (
            Severity::Warning,
            "This secondary is not receiving changes.",
            "It retries automatically. If that takes long, check the last error and the server \
             log.",
        )
    } else if number(dr.data_field("lag_ms")) > HIGH_LAG_MS {
        (
            Severity::Warning,
            "This secondary is lagging.",
            "Check the network, this cluster’s disks and HSM, and the clocks of both clusters.",
        )
    } else {
        (
            Severity::Success,
            "This secondary is following its primary.",
            "No action is needed.",
        )
    }
}

fn verdict(dr: &ApiResponse) -> Verdict {
    match word(dr, "mode") {
        "primary" => of_primary(dr),
        "secondary" => of_secondary(dr),
        "disabled" => (
            Severity::Warning,
            "DR replication is disabled.",
            "To keep a copy at another site, enable the cluster that has the data as the primary, \
             and a new cluster as its secondary.",
        ),
        _ => (
            Severity::Error,
            "The replication status is unknown.",
            "Unseal this node, or use another one.",
        ),
    }
}

/// The heading, what is wrong, and what to do next.
pub(super) fn summary(dr: &ApiResponse, now_ms: u64) -> Markup {
    let (mood, heading, next) = verdict(dr);
    let error = word(dr, "last_error");
    let verification_error = word(dr, "verification_error");
    html! {
        div.head {
            div { h1 { (heading) } p.soft { "Disaster recovery, " (text::render_unix_ms(now_ms)) } }
        }
        @if dr.data_field("former_primary_unconfirmed") == true {
            (page::alert(Severity::Error, &html! {
                b { "The former primary has not confirmed its demotion. " }
                "If it is running, it may still accept writes. Stop it, or keep clients away from \
                 it."
            }))
        }
        @if !error.is_empty() {
            (page::alert(Severity::Error, &html! { b { "Last error: " } (error) }))
        }
        @if !verification_error.is_empty() {
            (page::alert(Severity::Error, &html! { b { "Not verified: " } (verification_error) }))
        }
        (page::alert(mood, &page::inline_code(next)))
    }
}

/// An alert that says what a promotion would lose.
pub(super) fn loss(dr: &ApiResponse) -> Markup {
    let (mood, content) = if dr.data_field("superseded") == true {
        (
            Severity::Error,
            html! {
                "Another cluster has been promoted. This cluster may lack the writes that it has \
                 accepted since, so only a forced promotion is possible."
            },
        )
    } else if dr.data_field("promotable") != true {
        (
            Severity::Error,
            html! { "This cluster has no complete copy, so it cannot be promoted." },
        )
    } else if dr.data_field("drained") == true {
        (
            Severity::Success,
            html! {
                "This cluster has every write of the demoted primary. A promotion loses nothing."
            },
        )
    } else if list(dr, "primaries").is_empty() {
        (
            Severity::Warning,
            html! {
                "This cluster has no primary. Make sure that no other cluster has been promoted."
            },
        )
    } else {
        (
            Severity::Warning,
            html! {
                "This copy is " (lag(dr.data_field("lag_ms")))
                " behind. If the primary cannot be reached, a promotion loses its later writes."
            },
        )
    };
    page::alert(mood, &content)
}

/// Renders the mode, state and addresses of replication.
pub(super) fn facts(dr: &ApiResponse) -> Markup {
    let mode = match word(dr, "mode") {
        "primary" => "Primary",
        "secondary" => "Secondary",
        "disabled" => "Disabled",
        _ => "Unknown",
    };
    let state = match word(dr, "state") {
        "running" => "Running",
        "idle" => "Idle",
        "connecting" => "Connecting",
        "merkle-sync" => "Receiving a full copy",
        "stream-wals" => "Receiving changes",
        other => other,
    };
    let records = number(dr.data_field("synced_records"));
    let verified = word(dr, "last_verified");
    let tokens = number(dr.data_field("operation_tokens"));
    let addresses = json_strings(dr.data_field("known_primary_cluster_addrs")).join(", ");
    let optional = [
        ("Replication set", word(dr, "cluster_id")),
        ("Secondary ID", word(dr, "secondary_id")),
        ("Address for secondaries", word(dr, "primary_cluster_addr")),
        ("Addresses of the primary", addresses.as_str()),
    ];

    html! {
        section {
            h2 { "Replication" }
            dl.facts {
                dt { "Mode" } dd { (mode) }
                @if !state.is_empty() {
                    dt { "State" }
                    dd {
                        (state)
                        @if records > 0 { ": " (text::format_number(records)) " records" }
                    }
                    dt { "Epoch" } dd { (number(dr.data_field("epoch"))) }
                    dt { "Last log index" }
                    dd { (text::format_number(number(dr.data_field("last_wal")))) }
                    dt { "Data last verified" }
                    dd {
                        @if verified.is_empty() { "Unknown" } @else { (text::render_time(verified)) }
                    }
                }
                @if tokens > 0 {
                    dt { "Operation tokens" } dd { (tokens) }
                }
                @for (label, value) in optional {
                    @if !value.is_empty() { dt { (label) } dd.path { (value) } }
                }
            }
            @if is_secondary(dr) { (loss(dr)) }
        }
    }
}

/// The table of the primary and the secondaries; nothing if there are none.
pub(super) fn peers(dr: &ApiResponse, may_revoke: bool) -> Markup {
    let peers = list(dr, "primaries").iter().chain(list(dr, "secondaries"));
    let peers: Vec<_> = peers.collect();
    html! {
        @if !peers.is_empty() {
            section {
                h2 { "Peers" }
                div.scroll #peers tabindex="0" role="region" aria-label="Peer status" {
                    table.listing {
                        caption.unseen { "Status of each peer" }
                        thead {
                            tr {
                                @for title in [
                                    "Peer",
                                    "Connection",
                                    "Lag",
                                    "Replicated index",
                                    "Last heartbeat",
                                    "API address",
                                ] {
                                    th scope="col" { (title) }
                                }
                                @if may_revoke { th scope="col" { span.unseen { "Action" } } }
                            }
                        }
                        tbody { @for peer in peers { (row(peer, may_revoke)) } }
                    }
                }
            }
        }
    }
}

fn row(peer: &Value, may_revoke: bool) -> Markup {
    let id = json_str(peer, "node_id");
    let connection = json_str(peer, "connection_status");
    html! {
        tr {
            @if id.is_empty() { td { "Primary" } } @else { td.path { (id) } }
            td {
                @if connection == "connected" {
                    "Connected"
                } @else if connection == "pending" {
                    b.look { "Not activated" }
                } @else {
                    b.act { "Disconnected" }
                }
            }
            td { @if connection != "pending" { (lag(json_field(peer, "lag_ms"))) } }
            td { (text::format_number(number(json_field(peer, "last_remote_wal")))) }
            td { (text::render_time(json_str(peer, "last_heartbeat"))) }
            td.path { (json_str(peer, "api_address")) }
            @if may_revoke {
                td.num {
                    a.button.slim.danger id={ "revoke-" (id) }
                        href=(with_query(ADDRESS, &[("do", "revoke"), ("id", id)]))
                    {
                        "Revoke" span.unseen { " " (id) }
                    }
                }
            }
        }
    }
}
