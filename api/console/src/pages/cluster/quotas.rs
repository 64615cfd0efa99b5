//! The page of rate limit and lease count quotas.

use futures_util::future::join_all;
use maud::html;
use strongroom_responses::quotas::{LeaseCountQuotaResponse, RateLimitQuotaResponse};

use crate::{
    client::api::{ApiResponse, MalformedResponse},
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

/// The path of a quota of either type, and its limit as text.
fn parse_path_and_limit(response: &ApiResponse) -> Result<(String, String), MalformedResponse> {
    let quota: LeaseCountQuotaResponse = response.parse_data()?;
    if quota.max_leases > 0 {
        let max_leases = format_number(quota.max_leases as u64);
        return Ok((quota.path, format!("{max_leases} leases")));
    }
    let quota: RateLimitQuotaResponse = response.parse_data()?;
    let interval = format_rounded_duration(quota.interval.or(1));
    Ok((
        quota.path,
        format!("{} requests per {interval}", quota.rate),
    ))
}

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
        let quotas: Vec<_> = responses
            .iter()
            .map(parse_path_and_limit)
            .collect::<Result<_, _>>()?;
        tables.push((quota_type, title, empty_message, names, quotas));
    }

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
                                @for (name, (path, limit)) in names.iter().zip(quotas) {
                                    tr {
                                        td.mono {
                                            a href=(endpoints::explorer_url(
                                                &format!("sys/quotas/{quota_type}/{name}"),
                                            )) {
                                                (name)
                                            }
                                        }
                                        td.mono {
                                            @if path.is_empty() { "all paths" } @else { (path) }
                                        }
                                        td { (limit) }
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
