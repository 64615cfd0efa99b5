//! The frame of a logged-in user's pages, and the components that depend on the user.

use axum::response::{IntoResponse, Response};
use maud::{Html, html};

use super::{
    namespace,
    page_result::{EarlyResponse, PageResult},
    user::{ConsoleUser, VisibleMount},
};
use crate::{
    client::{api::ApiResponse, controlled_call::CONTROLLED_CALL_INPUT},
    layout::{
        page::{NavigationArea, Severity, alert, error_status, html_document, logo},
        text::render_unix_ms,
    },
};

/// The inbox of control groups, and the target of its forms.
pub(crate) const APPROVALS_URL: &str = "/ui/approvals";
/// The page that seals a named node.
pub(crate) const SEAL_URL: &str = "/ui/cluster/seal";

/// An area, with its name and URL.
type NavigationEntry = (NavigationArea, &'static str, &'static str);

const AREAS: [NavigationEntry; 4] = [
    (NavigationArea::Secrets, "Secrets", "/ui/secrets/"),
    (NavigationArea::Access, "Access", "/ui/access/"),
    (NavigationArea::Cluster, "Cluster", "/ui/cluster"),
    (NavigationArea::Approvals, "Approvals", APPROVALS_URL),
];

fn navigation_entry(user: &ConsoleUser, entry: NavigationEntry) -> NavigationEntry {
    if entry.0 == NavigationArea::Cluster && !user.api.is_in_root_namespace() {
        return (NavigationArea::Cluster, "Leases", "/ui/cluster/leases");
    }
    entry
}

/// Renders a page with the navigation and the user's menu.
pub(crate) fn render(
    user: &ConsoleUser,
    title: &str,
    area: NavigationArea,
    content: &Html,
) -> Response {
    let top_bar = html! {
        a.brand href="/ui/" { (logo()) "Strongroom" }
        nav.main-nav aria-label="Main" {
            @for (nav_area, name, url) in AREAS.map(|entry| navigation_entry(user, entry)) {
                @if user.can_see_area(nav_area) {
                    a href=(url) aria-current=[(nav_area == area).then_some("true")] { (name) }
                }
            }
            @if user.has_namespaces { a href="/ui/namespace" { (namespace::label(&*user.api)) } }
        }
        (render_user_menu(user))
    };
    let failed_read = user.failed_read.lock().take();
    let content = html! {
        @if let Some((path, reason)) = failed_read {
            (alert(Severity::Warning, &html! {
                b { "This page is incomplete. " }
                "Reading " span.mono { (path) } " failed: " (reason)
            }))
        }
        (render_approval_offer(user))
        (content)
    };
    namespace::add_namespace_to_forms(&*user.api, html_document(title, &top_bar, &content))
        .into_response()
}

/// The button that requests approval, if a control group has refused a call of this page.
fn render_approval_offer(user: &ConsoleUser) -> Html {
    let Some(call) = user.controlled_call.lock().take() else {
        return html! {};
    };
    html! {
        form.approval-offer method="post" action=(APPROVALS_URL) {
            p role="status" {
                b { (call.operation_label()) " " span.mono { (call.path) } " requires approval." }
                @if call.is_read() {
                    " This page does not show its data."
                } @else {
                    " The request was not executed. You can request approval of what you submitted."
                }
            }
            input type="hidden" name=(CONTROLLED_CALL_INPUT)
                value=[call.encrypt(&*user.api, &user.session)];
            button.button name="do" value="request" { "Request approval" }
        }
    }
}

fn render_user_menu(user: &ConsoleUser) -> Html {
    let name = if user.display_name.is_empty() {
        "Logged in"
    } else {
        &user.display_name
    };
    html! {
        details.user-menu {
            summary { (name) }
            form method="post" action="/ui/logout" {
                p { "Session expires " (render_unix_ms(user.expires_at_ms)) "." }
                @if !user.policies.is_empty() {
                    p.muted { "Policies: " (user.policies.join(", ")) }
                }
                p.gap-above { a href="/ui/tasks/identity/account" { "Your account" } }
                button.button { "Log out" }
            }
        }
    }
}

/// Renders the error of a failed API request for a logged-in user.
pub(crate) fn render_error_page(user: &ConsoleUser, api_response: &ApiResponse) -> Response {
    *user.failed_read.lock() = None;
    let title = match api_response.status {
        403 if api_response.needs_approval() => "Approval required",
        403 => "Permission denied",
        404 => "Not found",
        503 => "The cluster is unavailable",
        _ => "Request failed",
    };
    let content = html! {
        div.narrow {
            div.page-header { div { h1 { (title) } p { (api_response.error_message()) } } }
            div.actions {
                a.button href=(user.uri.path()) { "Try again" }
                a.button href="/ui/" { "Go to the home page" }
            }
        }
    };

    let area = match user.uri.path() {
        path if path.starts_with("/ui/cluster") => NavigationArea::Cluster,
        path if path.starts_with("/ui/access") => NavigationArea::Access,
        APPROVALS_URL => NavigationArea::Approvals,
        _ => NavigationArea::Secrets,
    };
    let mut response = render(user, title, area, &content);
    *response.status_mut() = error_status(api_response);
    response
}

/// A badge that shows how a mount's data is encrypted, or that it is being rewrapped.
pub(crate) fn render_protection_badge(user: &ConsoleUser, mount: &VisibleMount) -> Html {
    html! {
        @if mount.is_converting_seal_wrap {
            span.badge.warning { "Rewrapping" }
        } @else if mount.is_seal_wrapped {
            (render_seal_wrap_badge(user))
        } @else {
            span.badge.success { "Barrier" }
        }
    }
}

/// A badge that shows the layers of encryption of seal-wrapped data.
pub(crate) fn render_seal_wrap_badge(user: &ConsoleUser) -> Html {
    html! {
        @if user.has_hsm {
            span.badge.seal-wrapped { "Barrier and HSM" }
        } @else {
            span.badge.success { "Barrier and seal key" }
        }
    }
}

impl ConsoleUser {
    /// Returns `response` if it is a success, and its error page otherwise.
    pub(crate) fn require_success(
        &self,
        response: ApiResponse,
    ) -> Result<ApiResponse, EarlyResponse> {
        if response.is_ok() {
            Ok(response)
        } else {
            Err(self.error_page(&response))
        }
    }

    /// The error page for a failed API request.
    pub(crate) fn error_page(&self, api_response: &ApiResponse) -> EarlyResponse {
        EarlyResponse::new(render_error_page(self, api_response))
    }

    /// Renders `content` in the user's frame.
    pub(crate) fn render_page(
        &self,
        title: &str,
        area: NavigationArea,
        content: &maud::Html,
    ) -> PageResult {
        Ok(render(self, title, area, content))
    }
}
