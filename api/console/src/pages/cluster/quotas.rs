//! The page of rate limit and lease count quotas.

use futures_util::future::join_all;
use maud::html;

use crate::{
    client::{api::ApiResponse, responses::cluster::Quota},
    layout::{
        page::{self, NavigationArea},
        text::{format_number, format_rounded_duration},
    },
    pages::endpoints,
    request::{page_result::PageResult, user::ConsoleUser},
};

/// The path segment, title and text for an empty table of each type of quota.
const QUOTA_TYPES: [(&str, &str, &str); 2] = [
    ("rate-limit", "Rate limit", "No rate limit quotas."),
    ("lease-count", "Lease count", "No lease count quotas."),
];

/// `/ui/cluster/quotas`
pub(crate) async fn list_quotas(user: ConsoleUser) -> PageResult {
    let mut tables = Vec::new();
    for (quota_type, title, empty_message) in QUOTA_TYPES {
        let response = user.list(&format!("sys/quotas/{quota_type}")).await;
        let names = match response.status {
            403 if !tables.is_empty() => continue,
            404 => Vec::new(),
            _ => user.require_success(response)?.keys(),
        };
        let reads = names
            .iter()
            .map(async |name| user.get(&format!("sys/quotas/{quota_type}/{name}")).await);
        let responses = join_all(reads).await;
        let quotas: Vec<Quota> = responses
            .iter()
            .map(ApiResponse::parse_data)
            .collect::<Result<_, _>>()?;
        tables.push((quota_type, title, empty_message, names, quotas));
    }

    let format_limit = |quota: &Quota| match quota.max_leases {
        Some(max_leases) => format!("{} leases", format_number(max_leases)),
        None => {
            let interval = format_rounded_duration(quota.interval.unwrap_or(1));
            format!("{} requests per {interval}", quota.rate)
        }
    };

    let capabilities = user
        .capabilities_at(&["sys/quotas/rate-limit/", "sys/quotas/lease-count/"])
        .await;
    let content = html! {
        (super::render_cluster_tabs(&user, "Quotas"))
        div.page-header { h1 { "Quotas" } }
        div.columns.equal {
            @for (quota_type, title, empty_message, names, quotas) in &tables {
                section {
                    h2 { (title) }
                    @if names.is_empty() {
                        p.gap-above { (empty_message) }
                    } @else {
                        table.gap-above {
                            (page::table_head(title, &["Quota", "Path", "Limit"]))
                            tbody {
                                @for (name, quota) in names.iter().zip(quotas) {
                                    tr {
                                        td.mono {
                                            a href=(endpoints::explorer_url(
                                                &format!("sys/quotas/{quota_type}/{name}"),
                                            )) {
                                                (name)
                                            }
                                        }
                                        td.mono {
                                            @let path = &quota.path;
                                            @if path.is_empty() { "all paths" } @else { (path) }
                                        }
                                        td { (format_limit(quota)) }
                                    }
                                }
                            }
                        }
                    }
                    @if capabilities.allows_write(&format!("sys/quotas/{quota_type}/")) {
                        p.gap-above {
                            a.button href=(endpoints::form::form_url(
                                "sys/",
                                &format!("quotas/{quota_type}/{{name}}"),
                                "post",
                            )) {
                                "New " (title.to_ascii_lowercase()) " quota"
                            }
                        }
                    }
                }
            }
        }
    };
    user.render_page("Quotas", NavigationArea::Cluster, &content)
}
