//! Renders `dr`, the response of `sys/replication/dr/status`: a summary with the next step, the
//! peers, and the details.
//!
//! The states have Vault's names: `merkle-sync` is a full copy, and `stream-wals` is receiving
//! changes. `superseded` means that another cluster has been promoted, and `drained` that this one
//! has every write of its demoted primary.

use maud::{Html, html};
use strongroom_responses::replication::{DrConnection, DrMode, DrPeer, DrState, DrStatus};

use super::PRIMARY_PAGE_URL;
use crate::layout::{
    page::{self, Severity},
    text::{self, with_query},
};

/// The heading on a node that cannot read the status, such as a sealed one.
pub(super) const UNKNOWN_TITLE: &str = "The replication status is unknown";
/// The lag above which the page warns, as the alert `StrongroomReplicationLag` does.
const HIGH_LAG_MS: u64 = 30_000;

/// What the top of the page says about replication.
struct DrAssessment {
    severity: Severity,
    heading: &'static str,
    next_step: &'static str,
}

fn has_disconnected(peers: &[DrPeer]) -> bool {
    let mut peers = peers.iter();
    peers.any(|peer| peer.connection_status == DrConnection::Disconnected)
}

fn format_lag(lag_ms: u64) -> String {
    match lag_ms {
        ms @ 0..1_000 => format!("{ms} ms"),
        ms => text::format_rounded_duration(ms / 1_000),
    }
}

fn assess_primary(dr: &DrStatus) -> DrAssessment {
    let lacks_copy = |peer: &DrPeer| {
        peer.connection_status == DrConnection::Connected && peer.last_remote_wal == 0
    };
    if dr.fenced {
        DrAssessment {
            severity: Severity::Error,
            heading: "This primary is fenced, and serves no clients.",
            next_step: "Another cluster may have taken over. `strongroom operator dr status` \
                shows the cause and the next command.",
        }
    } else if dr.known_secondaries.is_empty() {
        DrAssessment {
            severity: Severity::Warning,
            heading: "This primary has no secondary.",
            next_step: "Issue an activation token, and use it on the other cluster.",
        }
    } else if has_disconnected(&dr.secondaries) {
        DrAssessment {
            severity: Severity::Error,
            heading: "A secondary is not connected.",
            next_step: "Check that it is running and can reach this cluster’s cluster port. Its \
                own console shows the error.",
        }
    } else if dr.secondaries.iter().any(lacks_copy) {
        DrAssessment {
            severity: Severity::Warning,
            heading: "A secondary is receiving a full copy.",
            next_step: "Wait until the copy is complete.",
        }
    } else if dr.lag_ms > HIGH_LAG_MS {
        DrAssessment {
            severity: Severity::Warning,
            heading: "A secondary is lagging.",
            next_step: "Check the network, and its disks and HSM.",
        }
    } else {
        DrAssessment {
            severity: Severity::Success,
            heading: "Every secondary is connected.",
            next_step: "No action is needed. For a planned switchover, run `strongroom operator \
                dr switchover`.",
        }
    }
}

fn assess_secondary(dr: &DrStatus) -> DrAssessment {
    let has_primary = !dr.primaries.is_empty();
    if !has_primary && dr.superseded {
        DrAssessment {
            severity: Severity::Error,
            heading: "Another cluster has been promoted.",
            next_step: "Issue an activation token on the new primary, and choose “Update primary” \
                here.",
        }
    } else if !has_primary {
        DrAssessment {
            severity: Severity::Error,
            heading: "This secondary has no primary.",
            next_step: "Promote another secondary and then choose “Update primary” here, or \
                promote this cluster.",
        }
    } else if dr.state == DrState::MerkleSync {
        DrAssessment {
            severity: Severity::Warning,
            heading: "This secondary is receiving a full copy.",
            next_step: "Wait until the copy is complete.",
        }
    } else if dr.superseded {
        DrAssessment {
            severity: Severity::Error,
            heading: "This secondary lacks the data of the promoted cluster.",
            next_step: "If it follows the new primary, wait until it receives changes. Otherwise, \
                choose “Update primary”.",
        }
    } else if dr.drained {
        DrAssessment {
            severity: Severity::Warning,
            heading: "The primary has been demoted.",
            next_step: "Promote this cluster. If another cluster has been promoted, choose \
                “Update primary” instead.",
        }
    } else if has_disconnected(&dr.primaries) {
        DrAssessment {
            severity: Severity::Error,
            heading: "The primary is not connected.",
            next_step: "Check the primary and the network to its cluster port. Promote this \
                cluster only if the primary is lost.",
        }
    } else if dr.state != DrState::StreamWals {
        DrAssessment {
            severity: Severity::Warning,
            heading: "This secondary is not receiving changes.",
            next_step: "It retries automatically. If that takes long, check the last error and \
                the server log.",
        }
    } else if dr.lag_ms > HIGH_LAG_MS {
        DrAssessment {
            severity: Severity::Warning,
            heading: "This secondary is lagging.",
            next_step: "Check the network, this cluster’s disks and HSM, and the clocks of both \
                clusters.",
        }
    } else {
        DrAssessment {
            severity: Severity::Success,
            heading: "This secondary is following its primary.",
            next_step: "No action is needed.",
        }
    }
}

fn assess(dr: &DrStatus) -> DrAssessment {
    match dr.mode {
        DrMode::Primary => assess_primary(dr),
        DrMode::Secondary => assess_secondary(dr),
        DrMode::Disabled => DrAssessment {
            severity: Severity::Warning,
            heading: "DR replication is disabled.",
            next_step: "To keep a copy at another site, enable the cluster that has the data as \
                the primary, and a new cluster as its secondary.",
        },
    }
}

/// The heading, what is wrong, and what to do next.
pub(super) fn render_summary(dr: &DrStatus, now_ms: u64) -> Html {
    let assessment = assess(dr);
    let error = &dr.last_error;
    let verification_error = &dr.verification_error;
    html! {
        div.page-header {
            div {
                h1 { (assessment.heading) }
                p.muted { "Disaster recovery, " (text::render_unix_ms(now_ms)) }
            }
        }
        @if dr.former_primary_unconfirmed {
            (page::alert(Severity::Error, &html! {
                b { "The former primary has not confirmed its demotion. " }
                "If it is running, it may still accept writes. Stop it, or keep clients away from \
                 it."
            }))
        }
        @if dr.lacks_audit_device || dr.secondaries.iter().any(|it| it.lacks_audit_device) {
            (page::alert(Severity::Error, &html! {
                b {
                    @if dr.lacks_audit_device { "This cluster" } @else { "A secondary" }
                    " has no audit device. "
                }
                "Add an audit stanza to each of its nodes, and send SIGHUP."
            }))
        }
        @if !error.is_empty() {
            (page::alert(Severity::Error, &html! { b { "Last error: " } (error) }))
        }
        @if !verification_error.is_empty() {
            (page::alert(Severity::Error, &html! { b { "Not verified: " } (verification_error) }))
        }
        (page::alert(assessment.severity, &page::inline_code(assessment.next_step)))
    }
}

/// An alert that says what a promotion would lose.
pub(super) fn render_promotion_loss(dr: &DrStatus) -> Html {
    let (severity, content) = if dr.superseded {
        (
            Severity::Error,
            html! {
                "Another cluster has been promoted. This cluster may lack the writes that it has \
                 accepted since, so only a forced promotion is possible."
            },
        )
    } else if !dr.promotable {
        (
            Severity::Error,
            html! { "This cluster cannot be promoted: it has no complete copy, or cannot use its seal." },
        )
    } else if dr.drained {
        (
            Severity::Success,
            html! {
                "This cluster has every write of the demoted primary. A promotion loses nothing."
            },
        )
    } else if dr.primaries.is_empty() {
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
                "This copy is " (format_lag(dr.lag_ms))
                " behind. If the primary cannot be reached, a promotion loses its later writes."
            },
        )
    };
    page::alert(severity, &content)
}

/// Renders the mode, state and addresses of replication.
pub(super) fn render_details(dr: &DrStatus) -> Html {
    let mode = match dr.mode {
        DrMode::Primary => "Primary",
        DrMode::Secondary => "Secondary",
        DrMode::Disabled => "Disabled",
    };
    let state = match dr.state {
        DrState::Running => "Running",
        DrState::Idle => "Idle",
        DrState::Connecting => "Connecting",
        DrState::MerkleSync => "Receiving a full copy",
        DrState::StreamWals => "Receiving changes",
    };
    let records = dr.synced_records;
    let verified = &dr.last_verified;
    let tokens = dr.operation_tokens;
    let addresses = dr.known_primary_cluster_addrs.join(", ");
    let optional = [
        ("Replication set", &dr.cluster_id),
        ("Secondary ID", &dr.secondary_id),
        ("Address for secondaries", &dr.primary_cluster_addr),
        ("Addresses of the primary", &addresses),
    ];

    html! {
        section {
            h2 { "Replication" }
            dl.properties {
                dt { "Mode" } dd { (mode) }
                @if dr.mode != DrMode::Disabled {
                    dt { "State" }
                    dd {
                        (state)
                        @if records > 0 { ": " (text::format_number(records)) " records" }
                    }
                    dt { "Epoch" } dd { (dr.epoch) }
                    dt { "Last log index" }
                    dd { (text::format_number(dr.last_wal)) }
                    dt { "Data last verified" }
                    dd {
                        @if verified.is_empty() { "Unknown" } @else { (text::render_time(verified)) }
                    }
                }
                @if tokens > 0 {
                    dt { "Operation tokens" } dd { (tokens) }
                }
                @for (label, value) in optional {
                    @if !value.is_empty() { dt { (label) } dd.mono { (value) } }
                }
            }
            @if dr.mode == DrMode::Secondary { (render_promotion_loss(dr)) }
        }
    }
}

/// What the user can do in each row of the table of peers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerAction {
    None,
    Revoke,
}

/// The table of the primary and the secondaries; nothing if there are none.
pub(super) fn render_peers(dr: &DrStatus, action: PeerAction) -> Html {
    let peers = dr.primaries.iter().chain(&dr.secondaries);
    let peers: Vec<_> = peers.collect();

    html! {
        @if !peers.is_empty() {
            section {
                h2 { "Peers" }
                div.scroll #peers tabindex="0" role="region" aria-label="Peer status" {
                    table.listing {
                        caption.sr-only { "Status of each peer" }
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
                                @if action != PeerAction::None {
                                    th scope="col" { span.sr-only { "Action" } }
                                }
                            }
                        }
                        tbody { @for peer in peers { (render_peer_row(peer, action)) } }
                    }
                }
            }
        }
    }
}

fn render_peer_row(peer: &DrPeer, action: PeerAction) -> Html {
    let id = peer.node_id.as_str();
    let connection = peer.connection_status;

    html! {
        tr {
            @if id.is_empty() { td { "Primary" } } @else { td.mono { (id) } }
            td {
                @if connection == DrConnection::Connected {
                    "Connected"
                } @else if connection == DrConnection::Pending {
                    b.warning { "Not activated" }
                } @else {
                    b.error { "Disconnected" }
                }
            }
            td { @if connection != DrConnection::Pending { (format_lag(peer.lag_ms)) } }
            td { (text::format_number(peer.last_remote_wal)) }
            td { (text::render_time(&peer.last_heartbeat)) }
            td.mono { (peer.api_address) }
            @if action == PeerAction::Revoke {
                td.numeric {
                    a.button.compact.danger id={ "revoke-" (id) }
                        href=(with_query(PRIMARY_PAGE_URL, &[("do", "revoke"), ("id", id)]))
                    {
                        "Revoke" span.sr-only { " " (id) }
                    }
                }
            }
        }
    }
}
