//! Quotas: how many requests and how many leases there may be, and where.

use futures_util::future::join_all;
use maud::html;
use serde_json::Value;

use crate::{
    client::api::Said,
    layout::{
        page::Area,
        text::{number, seconds},
    },
    pages::endpoints,
    request::{outcome::Outcome, user::User},
};

const KINDS: [(&str, &str, &str); 2] = [
    ("rate-limit", "Rate limit", "No rate limit quotas."),
    ("lease-count", "Lease count", "No lease count quotas."),
];

/// `/ui/cluster/quotas`
pub(crate) async fn quotas(user: User) -> Outcome {
    let mut tables = Vec::new();
    for (kind, title, none) in KINDS {
        let said = user.list(&format!("sys/quotas/{kind}")).await;
        let names = match said.status {
            403 if !tables.is_empty() => continue,
            404 => Vec::new(),
            _ => user.expect(said)?.keys(),
        };
        let asked = names
            .iter()
            .map(async |name| user.get(&format!("sys/quotas/{kind}/{name}")).await);
        let known: Vec<Said> = join_all(asked).await;
        tables.push((kind, title, none, names, known));
    }
    let most = |said: &Said| {
        let whole = |value: &Value| value.as_u64().map(number);
        let leases = whole(said.field("max_leases")).map(|most| format!("{most} leases"));
        leases.unwrap_or_else(|| {
            let every = said.field("interval").as_u64().unwrap_or(1);
            format!(
                "{} requests per {}",
                said.field("rate").as_f64().unwrap_or_default(),
                seconds(every)
            )
        })
    };
    let rights = user
        .rights_at(&["sys/quotas/rate-limit/", "sys/quotas/lease-count/"])
        .await;
    let content = html! {
        (super::tabs(&user, "Quotas"))
        div.head { h1 { "Quotas" } }
        div.split.even {
            @for (kind, title, none, names, known) in &tables {
                section {
                    h2 { (title) }
                    @if names.is_empty() { p.after { (none) } } @else {
                        table.after {
                            caption.unseen { (title) }
                            thead { tr { th scope="col" { "Quota" } th scope="col" { "Path" } th scope="col" { "Limit" } } }
                            tbody {
                                @for (name, said) in names.iter().zip(known) {
                                    tr {
                                        td.path { a href=(endpoints::address(&format!("sys/quotas/{kind}/{name}"))) { (name) } }
                                        td.path { @let path = said.field("path").as_str().unwrap_or_default(); @if path.is_empty() { "all paths" } @else { (path) } }
                                        td { (most(said)) }
                                    }
                                }
                            }
                        }
                    }
                    @if rights.may_write(&format!("sys/quotas/{kind}/")) { p.after { a.button href=(endpoints::form::address("sys/", &format!("quotas/{kind}/{{name}}"), "post")) { "New " (title.to_ascii_lowercase()) " quota" } } }
                }
            }
        }
    };
    user.page("Quotas", Area::Cluster, &content)
}
