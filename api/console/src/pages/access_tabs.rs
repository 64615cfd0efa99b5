//! The tabs of the access area. They are not in `access`, because task pages show them too.

use maud::Html;

use crate::{layout::page, request::user::ConsoleUser};

/// The name and URL of each tab that the user's capabilities allow.
pub(super) fn visible_tabs(
    user: &ConsoleUser,
) -> impl Iterator<Item = (&'static str, &'static str)> {
    let tabs = [
        (
            "Policies",
            "/ui/access/policies",
            user.preloaded_capabilities
                .allows("list", "sys/policies/acl/"),
        ),
        (
            "Auth methods",
            "/ui/access/methods",
            user.preloaded_capabilities.allows("read", "sys/auth"),
        ),
        (
            "Entities",
            "/ui/tasks/identity/entities",
            user.preloaded_capabilities
                .allows("list", "identity/entity/id/"),
        ),
        (
            "Groups",
            "/ui/tasks/identity/groups",
            user.preloaded_capabilities
                .allows("list", "identity/group/id/"),
        ),
        (
            "MFA",
            "/ui/tasks/identity/mfa",
            user.preloaded_capabilities
                .allows("list", "identity/mfa/method/totp/"),
        ),
        (
            "Namespaces",
            "/ui/tasks/sys/namespaces",
            user.preloaded_capabilities
                .allows("list", "sys/namespaces/"),
        ),
        (
            "Capabilities",
            "/ui/access/ask",
            user.preloaded_capabilities
                .allows_write("sys/capabilities/explain"),
        ),
        (
            "Who can",
            "/ui/access/who-can",
            user.preloaded_capabilities
                .allows("read", "sys/policies/who-can"),
        ),
    ];

    tabs.into_iter()
        .filter_map(|(name, url, is_visible)| is_visible.then_some((name, url)))
}

/// Renders the tabs, with `current` selected.
pub(super) fn render_access_tabs(user: &ConsoleUser, current: &str) -> Html {
    let tabs: Vec<_> = visible_tabs(user).collect();
    page::tabs("Access", &tabs, current)
}
