//! The endpoint tables of a plugin's mount.
//!
//! A plugin does its own routing, so a table accepts every operation on every path. There is one
//! table for each requirement that a path can have. The core calls the plugin instead of a handler.

use std::sync::LazyLock;

use strongroom_kit::{AuthRequirement, Cx, Endpoints, Failure, delete, list, patch, read, write};

async fn refuse(_: Cx<'_>, (): ()) -> Result<(), Failure> {
    Err(Failure::bad_request(
        "this operation is not supported on the mount of an external plugin",
    ))
}

async fn refuse_check(cx: Cx<'_>, (): ()) -> Result<bool, Failure> {
    refuse(cx, ()).await.map(|()| false)
}

fn table(auth: AuthRequirement) -> Endpoints {
    const HELP: &str = "Passes the request to the plugin";
    let endpoints = [
        read("{*path}", refuse, HELP).accepts_head(),
        list("{*path}", refuse, HELP),
        write("{*path}", refuse, HELP).existence_check(refuse_check),
        patch("{*path}", refuse, HELP),
        delete("{*path}", refuse, HELP),
    ];
    // Nothing tells which requests of a plugin create a credential, so all are assumed to.
    let endpoints = endpoints.map(|endpoint| {
        let endpoint = endpoint.auth(auth).issues_credentials().not_idempotent();
        endpoint.changes_external_system().undocumented()
    });
    Endpoints::new("plugin", "An external plugin", endpoints)
}

/// The table for the paths of a plugin that have this requirement.
#[must_use]
pub fn endpoints(auth: AuthRequirement) -> &'static Endpoints {
    static ORDINARY: LazyLock<Endpoints> = LazyLock::new(|| table(AuthRequirement::Capability));
    static SUDO: LazyLock<Endpoints> = LazyLock::new(|| table(AuthRequirement::Sudo));
    static OPEN: LazyLock<Endpoints> = LazyLock::new(|| table(AuthRequirement::None));
    if auth == AuthRequirement::None {
        &OPEN
    } else if auth == AuthRequirement::Sudo {
        &SUDO
    } else {
        &ORDINARY
    }
}
