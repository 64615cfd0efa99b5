//! The console: HTML pages under `/ui` for people who use and run a cluster.
//!
//! In: a browser's requests, and a [`ConsoleApi`] that executes API requests as the logged-in user.
//! Out: complete pages, and server-sent events that update parts of them ("live regions").
//!
//! Each folder uses only those after it: `pages`, `request`, `layout`, `client`.
//!
//! Invariants
//! - Everything that a page shows or changes goes through [`ConsoleApi::ask`], with the user's
//!   token if there is one, so the same policies, limits and audit records apply as for any other
//!   client. The console has no token of its own. A DR secondary has no sessions: its forms take a
//!   token for one request. This crate has no access to storage, and its only keys are those of
//!   [`ConsoleApi::cookie_key`].
//! - The token is in an encrypted cookie that no script can read ([`client::session`]). Any
//!   unsealed node can decrypt it.
//! - Only submitted forms change state, and only those of the console's own pages ([`cross_site`]).
//!   The exceptions are the two OpenID Connect redirects, which complete a login or issue an
//!   authorization code ([`oidc`]).
//! - A KV secret's values are sent to the browser only when the user requests them. Secrets in
//!   other responses are masked, but are in the page.
//! - Every page works without JavaScript. "The script" is `assets/console.js`, the only one; it
//!   makes some tasks quicker.

mod client;
mod compat;
mod layout;
mod pages;
mod request;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use axum::{
    Router, middleware,
    response::Redirect,
    routing::{get, post},
};

pub use self::{
    client::api::{ApiCall, ApiMethod, ApiResponse, ConsoleApi, SharedApi},
    layout::page::disabled_page,
};
use self::{
    layout::page,
    pages::{
        access, approvals, assets, cluster, endpoints,
        login::{handlers, logout, oidc, setup, unseal},
        namespace, secrets, tasks, wrapping,
    },
    request::{
        cross_site,
        page_frame::{APPROVALS_URL, SEAL_URL},
        warnings,
    },
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::root::*;

/// The routes of all pages. Every request needs a [`SharedApi`] among its extensions.
pub fn router() -> Router {
    Router::new()
        .route("/", get(|| async { Redirect::temporary("/ui/") }))
        .route("/ui", get(|| async { Redirect::temporary("/ui/") }))
        .route("/ui/", get(handlers::redirect_home))
        .route("/ui/setup", get(setup::show_setup).post(setup::submit_step))
        .route(
            "/ui/login",
            get(handlers::show_login).post(handlers::log_in),
        )
        .route("/ui/unseal", post(unseal::submit_unseal_key))
        .route("/ui/logout", post(logout::log_out))
        .route(
            "/ui/namespace",
            get(namespace::show_selector).post(namespace::select_namespace),
        )
        .route("/ui/secrets/", get(secrets::list_engines))
        .route(
            "/ui/secrets/{*path}",
            get(secrets::show_secret_or_folder).post(secrets::submit_secret_form),
        )
        .route(
            secrets::recover_mount::URL,
            get(secrets::recover_mount::show_form).post(secrets::recover_mount::recover),
        )
        .route("/ui/access/", get(access::redirect_to_first_tab))
        .route(
            "/ui/access/ask",
            get(access::show_capabilities_form).post(access::check_capabilities),
        )
        .route("/ui/access/methods", get(access::list_auth_methods))
        .route("/ui/access/who-can", get(access::show_who_can))
        .route("/ui/access/people", get(access::redirect_to_entities))
        .route("/ui/access/policies", get(access::policies::list_policies))
        .route(
            "/ui/access/policies/{*name}",
            get(access::policies::show_policy).post(access::policies::submit_policy),
        )
        .route(
            "/ui/enable/{what}",
            get(access::show_enable_form).post(access::enable_mount),
        )
        .route(
            "/ui/at/{*path}",
            get(endpoints::show_endpoint).post(endpoints::submit_endpoint),
        )
        .route(
            "/ui/tasks/{*path}",
            get(tasks::show_task).post(tasks::submit_task),
        )
        .route(
            APPROVALS_URL,
            get(approvals::show_inbox).post(approvals::submit_action),
        )
        .route("/ui/cluster", get(cluster::show_health))
        .route("/ui/cluster/live", get(cluster::stream_updates))
        .route(
            "/ui/cluster/audit",
            get(cluster::show_audit).post(cluster::change_audit),
        )
        .route(
            "/ui/cluster/leases",
            get(cluster::list_leases).post(cluster::revoke_leases),
        )
        .route(
            pages::owner_revocation::URL,
            get(pages::owner_revocation::show_form).post(pages::owner_revocation::revoke),
        )
        .route("/ui/cluster/quotas", get(cluster::list_quotas))
        .route("/ui/cluster/snapshot", post(cluster::download_snapshot))
        .route(
            "/ui/cluster/keys",
            get(cluster::show_keys).post(cluster::change_keys),
        )
        .route(
            "/ui/cluster/replication",
            get(cluster::replication::show_primary).post(cluster::replication::submit_primary),
        )
        .route(
            "/ui/replication",
            get(cluster::replication::show_secondary).post(cluster::replication::submit_secondary),
        )
        .route(SEAL_URL, get(cluster::show_seal).post(cluster::seal_node))
        .route("/ui/cluster/check", get(cluster::show_check))
        .route("/ui/cluster/seal-report", get(cluster::show_seal_report))
        .route("/ui/cluster/upgrade", get(cluster::show_upgrade))
        .route(
            "/ui/cluster/snapshots",
            get(cluster::show_snapshots).post(cluster::run_schedule),
        )
        .route(
            "/ui/cluster/nodes/{*name}",
            get(cluster::show_node).post(cluster::change_node),
        )
        .route("/ui/vault/auth/{*path}", get(oidc::handle_callback))
        .route("/ui/vault/{*path}", get(oidc::handle_vault_ui_url))
        .route(
            "/ui/once",
            get(wrapping::show_unwrap_form).post(wrapping::unwrap_secret),
        )
        .route(
            "/ui/wrap",
            get(wrapping::show_wrap_form).post(wrapping::wrap),
        )
        .route("/ui/assets/{name}", get(assets::serve_asset))
        .route("/ui/at/", get(endpoints::list_mounts))
        .route("/ui/at", get(|| async { Redirect::temporary("/ui/at/") }))
        .route("/ui/access", get(access::redirect_to_first_tab))
        .route("/ui/secrets", get(secrets::list_engines))
        .fallback(page::fallback)
        .layer(middleware::from_fn(warnings::show_before_redirect))
        .layer(middleware::from_fn(
            cross_site::protect_from_cross_site_requests,
        ))
}
