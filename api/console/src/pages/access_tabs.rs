//! The tabs of the access area, one of which is a page of `endpoints`.

use maud::Markup;

use crate::{layout::page, request::user::User};

/// The pages of this area that there are for the user: name and address.
pub(super) fn pages(user: &User) -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = [
        (
            "Policies",
            "/ui/access/policies",
            user.rights.may("list", "sys/policies/acl/"),
        ),
        (
            "Auth methods",
            "/ui/access/methods",
            user.rights.may("read", "sys/auth"),
        ),
        (
            "Entities and groups",
            "/ui/access/people",
            user.rights.may("list", "identity/entity/id/"),
        ),
        (
            "Namespaces",
            "/ui/at/sys/namespaces/",
            user.rights.may("list", "sys/namespaces/"),
        ),
        (
            "Capabilities",
            "/ui/access/ask",
            user.rights.may_write("sys/capabilities/explain"),
        ),
    ];
    all.into_iter()
        .filter_map(|(name, address, seen)| seen.then_some((name, address)))
}

/// Its tabs, with the one that is open.
pub(super) fn tabs(user: &User, open: &str) -> Markup {
    let tabs: Vec<_> = pages(user)
        .map(|(name, address)| (name, address, name == open))
        .collect();
    page::tabs("Access", &tabs)
}
