//! The page of rate limit and lease count quotas.

use futures_util::future::join_all;
use maud::{Html, html};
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

/// The cells with the path and the limit of a quota of either type.
fn render_path_and_limit(response: &ApiResponse) -> Result<Html, MalformedResponse> {
    if !response.is_ok() {
        return Ok(html! { td colspan="2" { (page::read_failure("The quota", response)) } });
    }
    let leases: LeaseCountQuotaResponse = response.parse_data()?;
    let limit = if leases.max_leases > 0 {
        format!("{} leases", format_number(leases.max_leases as u64))
    } else {
        let quota: RateLimitQuotaResponse = response.parse_data()?;
        let interval = format_rounded_duration(quota.interval.or(1));
        format!("{} requests per {interval}", quota.rate)
    };
    Ok(html! {
        td.mono { @if leases.path.is_empty() { "all paths" } @else { (leases.path) } }
        td { (limit) }
    })
}

/// `/ui/cluster/quotas`
pub(crate) async fn list_quotas(user: ConsoleUser) -> PageResult {
    let mut tables = Vec::new();
    for (quota_type, title, empty_message) in QUOTA_TYPES {
        let listing = user.list(&format!("sys/quotas/{quota_type}")).await;
        if !listing.is_ok() && !listing.is_missing() && tables.is_empty() {
            return Err(user.error_page(&listing));
        }
        let names = listing.keys();
        let reads = names
            .iter()
            .map(async |name| user.get(&format!("sys/quotas/{quota_type}/{name}")).await);
        let quotas = join_all(reads).await;
        tables.push((quota_type, title, empty_message, listing, names, quotas));
    }

    let capabilities = user
        .capabilities_at(&["sys/quotas/rate-limit/", "sys/quotas/lease-count/"])
        .await;
    let content = html! {
        (super::render_cluster_tabs(&user, "Quotas"))
        div.page-header { h1 { "Quotas" } }
        div.columns.equal {
            @for (quota_type, title, empty_message, listing, names, quotas) in &tables {
                section {
                    h2 { (title) }
                    @if !listing.is_ok() && !listing.is_missing() {
                        (page::read_failure("These quotas", listing))
                    } @else if names.is_empty() {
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
                                        (render_path_and_limit(quota)?)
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
