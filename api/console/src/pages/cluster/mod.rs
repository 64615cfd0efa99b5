//! Pages for operators: live status of every node, actions on a node, snapshots.

mod audit;
mod backup;
mod health;
mod keys;
mod leases;
mod live;
mod node;
mod quotas;
pub(crate) mod replication;
mod seal_report;
mod snapshots;
mod upgrade;

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};

pub(crate) use self::{
    audit::{audit, change as change_audit},
    keys::{change as change_keys, keys},
    leases::{end as end_leases, leases},
    live::stream,
    node::{change as change_node, show as show_node},
    quotas::quotas,
    seal_report::seal_report,
    snapshots::{save, snapshots},
    upgrade::upgrade,
};
use crate::{
    layout::page::{self, Area},
    request::{
        outcome::Outcome,
        user::{DISASTER_RECOVERY, User},
    },
};

/// Name and address of each page, and the paths at one of which it takes a right.
#[rustfmt::skip]
const PAGES: [(&str, &str, &[&str]); 9] = [
    ("Health",       "/ui/cluster",           &["sys/nodes", "sys/storage/raft/autopilot/state"]),
    ("HSM and keys", "/ui/cluster/keys",      &["sys/sealwrap/rewrap"]),
    (seal_report::TITLE, "/ui/cluster/seal-report", &[seal_report::PATH]),
    ("Snapshots",    "/ui/cluster/snapshots", &["sys/storage/raft/snapshot", "sys/storage/raft/snapshot-auto/config/"]),
    ("Audit",        "/ui/cluster/audit",     &["sys/audit"]),
    ("Leases",       "/ui/cluster/leases",    &["sys/leases/lookup/"]),
    ("Quotas",       "/ui/cluster/quotas",    &["sys/quotas/rate-limit/"]),
    ("Upgrade",      "/ui/cluster/upgrade",   &[upgrade::PATH]),
    (replication::TITLE, replication::ADDRESS, &DISASTER_RECOVERY),
];

fn pages(user: &User) -> impl Iterator<Item = (&'static str, &'static str)> {
    let seen = PAGES
        .into_iter()
        .filter(|(_, _, paths)| user.rights.any(paths));
    seen.map(|(name, address, _)| (name, address))
}

pub(crate) fn tabs(user: &User, open: &str) -> Markup {
    let pages = pages(user).chain([("API explorer", "/ui/at/sys/")]);
    let tabs: Vec<_> = pages
        .map(|(name, address)| (name, address, name == open))
        .collect();
    page::tabs("Cluster", &tabs)
}

/// `/ui/cluster`
pub(crate) async fn cluster(user: User) -> Outcome {
    if let Some((_, first)) = pages(&user).next().filter(|(name, _)| *name != "Health") {
        return Ok(Redirect::to(first).into_response());
    }
    let health = health::Health::of(&user).await?;
    let content =
        html! { (tabs(&user, "Health")) (page::live_part("health", &health.shown(&user))) };
    user.page("Cluster", Area::Cluster, &content)
}
