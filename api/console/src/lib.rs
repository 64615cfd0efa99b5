//! The console: HTML pages under `/ui` for people who use and run a cluster.
//!
//! In: a browser's requests, and an [`Api`] that carries requests out as the person who is logged in. Out: whole pages, and events
//! for their live parts.
//!
//! Each folder uses only those after it: `pages`, `request`, `layout`, `client`.
//!
//! Invariants
//! - Everything that a page shows or changes goes through [`Api::ask`] with the user's own token: the same policies, limits and audit
//!   records as for any other client. A DR secondary has no sessions: its forms take a token for one request.
//!   This crate knows neither storage nor keys.
//! - The token is in an encrypted cookie that no script can read ([`client::session`]). Any unsealed node can open it.
//! - Only forms change something, and only forms of our own pages ([`guard`]).
//! - A value of a secret is sent when it was asked for, never before.
//! - Every page works without JavaScript; the one script that there is makes some of it quicker.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

mod client;
mod layout;
mod pages;
mod request;
#[cfg(test)]
mod testing;

use axum::{
    Router, middleware,
    response::Redirect,
    routing::{get, post},
};

pub use self::{
    client::api::{Api, Asked, Method, Said, SharedApi},
    layout::page::turned_off,
};
use self::{
    layout::page,
    pages::{
        access, assets, cluster, endpoints,
        login::{elsewhere, logout, setup, unseal, welcome},
        namespace, once, secrets, tasks,
    },
    request::guard,
};

/// All pages. Every request needs a [`SharedApi`] among its extensions.
pub fn router() -> Router {
    Router::new()
        .route("/", get(|| async { Redirect::temporary("/ui/") }))
        .route("/ui", get(|| async { Redirect::temporary("/ui/") }))
        .route("/ui/", get(welcome::start))
        .route("/ui/setup", get(setup::form).post(setup::go_on))
        .route("/ui/login", get(welcome::form).post(welcome::log_in))
        .route("/ui/unseal", post(unseal::give))
        .route("/ui/logout", post(logout::log_out))
        .route(
            "/ui/namespace",
            get(namespace::form).post(namespace::choose),
        )
        .route("/ui/secrets/", get(secrets::stores))
        .route(
            "/ui/secrets/{*path}",
            get(secrets::show).post(secrets::change),
        )
        .route("/ui/access/", get(access::start))
        .route("/ui/access/ask", get(access::ask).post(access::answer))
        .route("/ui/access/methods", get(access::methods))
        .route("/ui/access/people", get(access::people))
        .route("/ui/access/policies", get(access::policies::list))
        .route(
            "/ui/access/policies/{*name}",
            get(access::policies::show).post(access::policies::change),
        )
        .route("/ui/enable/{what}", get(access::form).post(access::enable))
        .route(
            "/ui/at/{*path}",
            get(endpoints::show).post(endpoints::change),
        )
        .route("/ui/tasks/{*path}", get(tasks::show).post(tasks::submit))
        .route("/ui/cluster", get(cluster::cluster))
        .route("/ui/cluster/live", get(cluster::stream))
        .route(
            "/ui/cluster/audit",
            get(cluster::audit).post(cluster::change_audit),
        )
        .route(
            "/ui/cluster/leases",
            get(cluster::leases).post(cluster::end_leases),
        )
        .route("/ui/cluster/quotas", get(cluster::quotas))
        .route("/ui/cluster/snapshot", post(cluster::save))
        .route(
            "/ui/cluster/keys",
            get(cluster::keys).post(cluster::change_keys),
        )
        .route(
            "/ui/cluster/replication",
            get(cluster::replication::show).post(cluster::replication::change),
        )
        .route(
            "/ui/replication",
            get(cluster::replication::show_secondary).post(cluster::replication::change_secondary),
        )
        .route("/ui/cluster/seal-report", get(cluster::seal_report))
        .route("/ui/cluster/upgrade", get(cluster::upgrade))
        .route("/ui/cluster/snapshots", get(cluster::snapshots))
        .route(
            "/ui/cluster/nodes/{name}",
            get(cluster::show_node).post(cluster::change_node),
        )
        .route("/ui/vault/auth/{*path}", get(elsewhere::back))
        .route("/ui/vault/{*path}", get(elsewhere::of_vault))
        .route("/ui/once", get(once::form).post(once::open))
        .route("/ui/wrap", get(once::draft).post(once::wrap))
        .route("/ui/assets/{name}", get(assets::file))
        .route("/ui/at/", get(endpoints::index))
        .route("/ui/at", get(|| async { Redirect::temporary("/ui/at/") }))
        .route("/ui/access", get(access::start))
        .route("/ui/secrets", get(secrets::stores))
        .fallback(page::fallback)
        .layer(middleware::from_fn(guard::check))
}
