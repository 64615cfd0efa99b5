//! The page of snapshots: manual download, and the schedules of automated snapshots.

use axum::response::{IntoResponse as _, Redirect};
use futures_util::future::join_all;
use http::header::CONTENT_DISPOSITION;
use maud::{Html, html};
use serde_json::json;
use strongroom_responses::recovery::{SnapshotScheduleResponse, SnapshotScheduleStatusResponse};

use super::backup;
use crate::{
    client::api::{ApiCall, ApiMethod, ApiResponse, MalformedResponse},
    layout::{
        page::{self, NavigationArea},
        text,
    },
    pages::endpoints,
    request::{form::FormBody, page_result::PageResult, user::ConsoleUser},
};

const AUTO_SNAPSHOT_PATH: &str = "sys/storage/raft/snapshot-auto";

pub(crate) async fn show_snapshots(user: ConsoleUser) -> PageResult {
    let names = user.list(&format!("{AUTO_SNAPSHOT_PATH}/config")).await;
    let is_forbidden = names.status == 403;
    let names = if names.status == 404 || is_forbidden {
        Vec::new()
    } else {
        user.require_success(names)?.keys()
    };

    let reads = names.iter().map(async |name| {
        let config = format!("{AUTO_SNAPSHOT_PATH}/config/{name}");
        let status = format!("{AUTO_SNAPSHOT_PATH}/status/{name}");
        tokio::join!(user.get(&config), user.get(&status))
    });
    let schedules: Vec<(ApiResponse, ApiResponse)> = join_all(reads).await;

    let backup_status = user.get_without_offer(backup::STATUS_PATH, &[]).await;
    let content = html! {
        (super::render_cluster_tabs(&user, "Snapshots"))
        div.columns {
            div {
                h1 { "Snapshots" }
                @if is_forbidden {
                    p.gap-above { "Your policies do not allow listing snapshot schedules." }
                } @else if names.is_empty() {
                    p.gap-above { "No automated snapshots are configured." }
                } @else {
                    table.gap-above {
                        (page::table_head(
                            "Schedules",
                            &["Schedule", "Interval", "Last snapshot", "Status"],
                        ))
                        tbody {
                            @for (name, (config, status)) in names.iter().zip(&schedules) {
                                (render_schedule_row(name, config, status)?)
                            }
                        }
                    }
                }
                @if user.preloaded_capabilities.allows_write(&format!("{AUTO_SNAPSHOT_PATH}/config/")) {
                    p.gap-above {
                        a.button href=(endpoints::form::form_url(
                            "sys/",
                            "storage/raft/snapshot-auto/config/{name}",
                            "post",
                        )) {
                            "New schedule"
                        }
                    }
                }
            }
            section {
                h2 { "Manual snapshot" }
                p {
                    "Downloads all current data, encrypted as it is on disk. Restoring it requires \
                     the seal key or the unseal keys, so back those up separately."
                }
                @if user.preloaded_capabilities.allows("read", "sys/storage/raft/snapshot") {
                    form.gap-above method="post" action="/ui/cluster/snapshot" {
                        button.button.primary { "Download snapshot" }
                    }
                }
                p.hint.gap-above {
                    "To restore a snapshot, run "
                    code { "strongroom operator raft snapshot restore" } ". With "
                    code { "-verify-only" }
                    ", every node checks that it can decrypt the snapshot’s keys, and nothing is \
                     changed."
                }
            }
        }
        (backup::render_section(&backup_status, user.api.now_ms()))
    };
    user.render_page("Snapshots", NavigationArea::Cluster, &content)
}

fn render_schedule_row(
    name: &str,
    config_response: &ApiResponse,
    status_response: &ApiResponse,
) -> Result<Html, MalformedResponse> {
    let schedule: SnapshotScheduleResponse = config_response.parse_data()?;
    let status: SnapshotScheduleStatusResponse = status_response.parse_data()?;
    let url = endpoints::explorer_url(&format!("{AUTO_SNAPSHOT_PATH}/config/{name}"));
    let interval = schedule.interval.map(text::format_rounded_duration);
    let errors = status.consecutive_errors as usize;
    let last_end = status.last_snapshot_end.as_deref().unwrap_or_default();

    Ok(html! {
        tr {
            td.mono {
                a href=(url) { (name) }
                @if !status.paused {
                    form method="post" action="/ui/cluster/snapshots" {
                        button.button.compact name="schedule" value=(name) { "Take snapshot now" }
                    }
                }
            }
            td { (interval.unwrap_or_default()) (page::read_failure("The schedule", config_response)) }
            td { (text::render_time(last_end)) }
            td {
                @if !status_response.is_ok() && !status_response.is_missing() {
                    (page::read_failure("The status", status_response))
                } @else if status.paused {
                    (backup::render_paused())
                } @else if errors > 0 {
                    b.error { (text::pluralize(errors, "failure", "failures")) " in a row" }
                    " " span.message { (status.last_snapshot_error) }
                } @else if status.last_snapshot_url.is_empty() {
                    span.muted { "No snapshot yet" }
                } @else if !status.waits_for.is_empty() {
                    b.warning { "Waiting:" } " " span.message { (status.waits_for) }
                } @else if status.healthy == Some(true) {
                    "Healthy"
                } @else {
                    span.muted { "Not checked" }
                }
            }
        }
    })
}

/// Makes a schedule save a snapshot now.
pub(crate) async fn run_schedule(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    let path = format!("{AUTO_SNAPSHOT_PATH}/run/{}", form.get("schedule"));
    user.require_success(user.post(&path, &json!({})).await)?;
    Ok(Redirect::to("/ui/cluster/snapshots").into_response())
}

/// Streams a snapshot. It is a POST, so that a link on another site cannot put all data into a
/// user's downloads.
pub(crate) async fn download_snapshot(user: ConsoleUser) -> PageResult {
    let request = ApiCall {
        namespace: "",
        method: ApiMethod::Get,
        path: "sys/storage/raft/snapshot",
        query: &[],
        token: Some(&user.session.token),
        body: None,
        wrap_ttl: None,
        stale: false,
    };
    let file = user
        .api
        .download(request)
        .await
        .map_err(|response| user.error_page(&response))?;
    let disposition = format!(
        "attachment; filename=strongroom-{}.snap",
        user.api.now_ms() / 1000
    );
    Ok(([(CONTENT_DISPOSITION, disposition)], file).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paused_or_unchecked_schedule_is_not_shown_as_healthy() {
        for (paused, healthy, want) in [
            (false, Some(true), "Healthy"),
            (false, None, "Not checked"),
            (true, None, "Paused."),
        ] {
            let status = SnapshotScheduleStatusResponse {
                paused,
                healthy,
                last_snapshot_url: "file:///backups/a.snap".to_owned(),
                ..SnapshotScheduleStatusResponse::default()
            };
            let [config, status] = [json!({}), json!(status)].map(|data| ApiResponse {
                status: 200,
                body: json!({ "data": data }),
            });
            let row = render_schedule_row("daily", &config, &status)
                .unwrap()
                .into_string();
            assert!(row.contains(want), "{row}");
        }
    }
}
