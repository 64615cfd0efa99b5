//! Login checks that Vault has and version 0.2.0 lacked. They apply only to roles and
//! configurations that a later version creates or imports, so that an upgrade locks no client out.
//! The mount option `strict_logins` turns them on or off for the whole mount.
//!
//! There are two: an AppRole secret ID's `cidr_list` must still be within its role's, and a JWT
//! mount with an OIDC client accepts no JWT logins. An empty marker entry says that they apply to
//! an object: an AppRole role, or the JWT mount's `config`.
//!
//! The markers are separate storage entries, which version 0.2.0 never reads, so they are written
//! at every feature level.

use strongroom_kit::{Cx, Failure, store::empty_value};

fn marker_path(object: &str) -> String {
    ["strict/", object].concat()
}

/// Records that the checks apply to `object`, because it is new.
pub(crate) fn mark(cx: Cx<'_>, object: &str) {
    cx.store
        .write(marker_path(object), Some(empty_value()), false);
}

/// Removes the marker of an object that is deleted.
pub(crate) fn unmark(cx: Cx<'_>, object: &str) {
    cx.store.write(marker_path(object), None, false);
}

/// Whether the checks apply to logins with `object`.
pub(crate) async fn applies(cx: Cx<'_>, object: &str) -> Result<bool, Failure> {
    let options = cx.request.mount.options;
    let option = options.and_then(|options| options.get("strict_logins"));
    match option.map(String::as_str) {
        None | Some("") => cx.store.exists(&marker_path(object), false).await,
        Some(value) => Ok(value != "false"),
    }
}
