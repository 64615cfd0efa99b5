//! Snapshots: save one now, and those that are taken by themselves.

use axum::response::IntoResponse as _;
use futures_util::future::join_all;
use http::header::CONTENT_DISPOSITION;
use maud::html;
use serde_json::Value;

use crate::{
    client::api::{Asked, Method, Said},
    layout::{page::Area, text},
    pages::endpoints,
    request::{outcome::Outcome, user::User},
};

const SCHEDULES: &str = "sys/storage/raft/snapshot-auto";

pub(crate) async fn snapshots(user: User) -> Outcome {
    let names = user.list(&format!("{SCHEDULES}/config")).await;
    let is_hidden = names.status == 403;
    let names = if names.status == 404 || is_hidden {
        Vec::new()
    } else {
        user.expect(names)?.keys()
    };
    let asked = names.iter().map(async |name| {
        let (config, status) = (
            format!("{SCHEDULES}/config/{name}"),
            format!("{SCHEDULES}/status/{name}"),
        );
        tokio::join!(user.get(&config), user.get(&status))
    });
    let known: Vec<(Said, Said)> = join_all(asked).await;
    let word = |value: &Value| {
        if value.is_null() {
            String::new()
        } else {
            text::value(value)
        }
    };
    let content = html! {
        (super::tabs(&user, "Snapshots"))
        div.split {
            div {
                h1 { "Snapshots" }
                @if is_hidden { p.after { "Your policies do not allow listing snapshot schedules." } }
                @else if names.is_empty() { p.after { "No automated snapshots are configured." } }
                @else {
                    table.after {
                        caption.unseen { "Schedules" }
                        thead { tr { th scope="col" { "Schedule" } th scope="col" { "Interval" } th scope="col" { "Last snapshot" } th scope="col" { "Status" } } }
                        tbody {
                            @for (name, (config, status)) in names.iter().zip(&known) {
                                @let errors = status.field("consecutive_errors").as_u64().unwrap_or_default();
                                tr {
                                    td.path { a href=(endpoints::address(&format!("{SCHEDULES}/config/{name}"))) { (name) } }
                                    td { (config.field("interval").as_u64().map_or_else(|| word(config.field("interval")), text::seconds)) }
                                    td { (text::time(&word(status.field("last_snapshot_end")))) }
                                    td { @if errors > 0 { b.act { (text::count(usize::try_from(errors).unwrap_or(usize::MAX), "failure", "failures")) " in a row" } " " (word(status.field("last_snapshot_error"))) } @else if word(status.field("last_snapshot_url")).is_empty() { span.soft { "No snapshot yet" } } @else { "Healthy" } }
                                }
                            }
                        }
                    }
                }
                @if user.rights.may_write(&format!("{SCHEDULES}/config/")) { p.after { a.button href=(endpoints::form::address("sys/", "storage/raft/snapshot-auto/config/{name}", "post")) { "New schedule" } } }
            }
            section {
                h2 { "Manual snapshot" }
                p { "Downloads all current data, encrypted as it is on disk. Restoring it requires the seal key or the unseal keys, so back those up separately." }
                @if user.rights.may("read", "sys/storage/raft/snapshot") {
                    form.after method="post" action="/ui/cluster/snapshot" { button.button.main { "Download snapshot" } }
                }
                p.hint.after { "To restore a snapshot, run " code { "strongroom operator raft snapshot restore" } ". With " code { "-verify-only" } ", every node checks that it can decrypt the snapshot’s keys, and nothing is changed." }
            }
        }
    };
    user.page("Snapshots", Area::Cluster, &content)
}

/// The file. By a form only: no link from elsewhere may put all data into somebody's downloads.
pub(crate) async fn save(user: User) -> Outcome {
    let asked = Asked {
        namespace: "",
        method: Method::Get,
        path: "sys/storage/raft/snapshot",
        query: &[],
        token: Some(&user.session.token),
        body: None,
        wrap_ttl: None,
        stale: false,
    };
    let file = user
        .api
        .download(asked)
        .await
        .map_err(|said| user.refused(&said))?;
    let name = format!(
        "attachment; filename=strongroom-{}.snap",
        user.api.now_ms() / 1000
    );
    Ok(([(CONTENT_DISPOSITION, name)], file).into_response())
}
