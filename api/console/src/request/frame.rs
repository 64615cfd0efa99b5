//! The frame of a logged-in user's pages, and the parts that depend on who it is.

use axum::response::{IntoResponse, Response};
use maud::{Markup, html};

use super::{
    namespace,
    outcome::{Outcome, Stop},
    user::{Mount, User},
};
use crate::{
    client::api::Said,
    layout::{
        page::{Area, mark, shown_status, whole},
        text::moment,
    },
};

const AREAS: [(Area, &str, &str); 3] = [
    (Area::Secrets, "Secrets", "/ui/secrets/"),
    (Area::Access, "Access", "/ui/access/"),
    (Area::Cluster, "Cluster", "/ui/cluster"),
];

/// A page for somebody who is logged in.
pub(crate) fn of(user: &User, title: &str, area: Area, content: &Markup) -> Response {
    let bar = html! {
        a.brand href="/ui/" { (mark()) "Strongroom" }
        nav.areas aria-label="Main" {
            @for (known, name, address) in AREAS {
                @if user.sees(known) {
                    a href=(address) aria-current=[(known == area).then_some("true")] { (name) }
                }
            }
            @if user.has_namespaces { a href="/ui/namespace" { (namespace::label(&*user.api)) } }
        }
        (me(user))
    };
    namespace::mark_forms(&*user.api, whole(title, &bar, content)).into_response()
}

fn me(user: &User) -> Markup {
    let name = if user.name.is_empty() {
        "Logged in"
    } else {
        &user.name
    };
    html! {
        details.me {
            summary { (name) }
            form method="post" action="/ui/logout" {
                p { "Session expires " (moment(user.until)) "." }
                @if !user.policies.is_empty() {
                    p.soft { "Policies: " (user.policies.join(", ")) }
                }
                button.button { "Log out" }
            }
        }
    }
}

/// Why something was not done, for somebody who is logged in.
pub(crate) fn refused(user: &User, said: &Said) -> Response {
    let title = match said.status {
        403 => "Permission denied",
        404 => "Not found",
        503 => "The cluster is unavailable",
        _ => "Request failed",
    };
    let content = html! {
        div.narrow {
            div.head { div { h1 { (title) } p { (said.why()) } } }
            div.actions {
                a.button href=(user.uri.path()) { "Try again" }
                a.button href="/ui/" { "Go to the home page" }
            }
        }
    };
    let area = match user.uri.path() {
        path if path.starts_with("/ui/cluster") => Area::Cluster,
        path if path.starts_with("/ui/access") => Area::Access,
        _ => Area::Secrets,
    };
    let mut response = of(user, title, area, &content);
    *response.status_mut() = shown_status(said);
    response
}

/// How a store protects what is in it.
pub(crate) fn protection(user: &User, store: &Mount) -> Markup {
    html! {
            @if store.converting { span.badge.look { "Rewrapping" } } @else { (layers(user, store.wrapped)) }
    }
}

/// One layer of encryption, or two.
pub(crate) fn layers(user: &User, wrapped: bool) -> Markup {
    html! {
        @match (wrapped, user.has_hsm) {
            (true, true) => span.badge.two-layers { "Barrier and HSM" },
            (true, false) => span.badge.sound { "Barrier and seal key" },
            (false, _) => span.badge.sound { "Barrier" },
        }
    }
}

impl User {
    /// `said`, or a page that says why it is no success.
    pub(crate) fn expect(&self, said: Said) -> Result<Said, Stop> {
        if said.is_ok() {
            Ok(said)
        } else {
            Err(self.refused(&said))
        }
    }

    /// A page that says why something was not done.
    pub(crate) fn refused(&self, said: &Said) -> Stop {
        Stop::with(refused(self, said))
    }

    /// A page of these contents.
    pub(crate) fn page(&self, title: &str, area: Area, content: &maud::Markup) -> Outcome {
        Ok(of(self, title, area, content))
    }
}
