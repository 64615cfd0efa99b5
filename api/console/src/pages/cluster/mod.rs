//! Pages for operators: health and roles of the nodes, keys, snapshots, audit devices, leases,
//! quotas, upgrades and DR replication.

mod audit;
mod audit_heads;
mod backup;
mod backup_timeline;
mod check;
mod health;
mod key_holders;
mod keys;
mod leases;
mod live;
mod node;
mod quotas;
pub(crate) mod replication;
mod seal;
mod seal_report;
mod snapshots;
mod upgrade;

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};

pub(crate) use self::{
    audit::{change_audit, show_audit},
    check::show_check,
    keys::{change_keys, show_keys},
    leases::{list_leases, revoke_leases},
    live::stream_updates,
    node::{change_node, show_node},
    quotas::list_quotas,
    seal::{seal_node, show_seal},
    seal_report::show_seal_report,
    snapshots::{download_snapshot, run_schedule, show_snapshots},
    upgrade::show_upgrade,
};
use crate::{
    layout::page::{self, NavigationArea},
    request::{
        page_result::PageResult,
        user::{ConsoleUser, DISASTER_RECOVERY_PATHS},
    },
};

/// The name and URL of each page, and its API paths. The tab is shown to a user with a capability
/// at one of them.
#[rustfmt::skip]
const TABS: [(&str, &str, &[&str]); 10] = [
    ("Health",       "/ui/cluster",           &["sys/nodes", "sys/storage/raft/autopilot/state"]),
    (check::TITLE,   "/ui/cluster/check",     &[check::PATH]),
    ("HSM and keys", "/ui/cluster/keys",      &["sys/sealwrap/rewrap", key_holders::LIST_PATH, key_holders::VERIFY_PATH]),
    (seal_report::TITLE, "/ui/cluster/seal-report", &[seal_report::PATH]),
    ("Snapshots",    "/ui/cluster/snapshots", &["sys/storage/raft/snapshot", "sys/storage/raft/snapshot-auto/config/"]),
    ("Audit",        "/ui/cluster/audit",     &["sys/audit"]),
    ("Leases",       "/ui/cluster/leases",    &["sys/leases/lookup/"]),
    ("Quotas",       "/ui/cluster/quotas",    &["sys/quotas/rate-limit/"]),
    ("Upgrade",      "/ui/cluster/upgrade",   &[upgrade::PATH]),
    (replication::TITLE, replication::PRIMARY_PAGE_URL, &DISASTER_RECOVERY_PATHS),
];

fn visible_tabs(user: &ConsoleUser) -> impl Iterator<Item = (&'static str, &'static str)> {
    let visible = TABS
        .into_iter()
        .filter(|(name, ..)| user.api.is_in_root_namespace() || *name == "Leases")
        .filter(|(_, _, paths)| user.preloaded_capabilities.allows_any(paths));
    visible.map(|(name, url, _)| (name, url))
}

pub(crate) fn render_cluster_tabs(user: &ConsoleUser, current: &str) -> Html {
    let pages = visible_tabs(user).chain([("API explorer", "/ui/at/sys/")]);
    let tabs: Vec<_> = pages.collect();
    page::tabs("Cluster", &tabs, current)
}

/// `/ui/cluster`
pub(crate) async fn show_health(user: ConsoleUser) -> PageResult {
    if let Some((_, first_url)) = visible_tabs(&user)
        .next()
        .filter(|(name, _)| *name != "Health")
    {
        return Ok(Redirect::to(first_url).into_response());
    }
    let health = health::ClusterHealthView::load(&user).await?;
    let content = html! {
        (render_cluster_tabs(&user, "Health"))
        (page::live_region("health", &health.render(&user)))
    };
    user.render_page("Cluster", NavigationArea::Cluster, &content)
}
