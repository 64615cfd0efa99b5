//! The HTTP API that configures the server and manages its clients.

mod certificates;
pub(crate) mod cleanup;
mod config;
mod credentials;
mod keys;
mod roles;
mod scopes;

use strongroom_kit::Endpoint;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let tables = [
        config::endpoints(),
        scopes::endpoints(),
        roles::endpoints(),
        credentials::endpoints(),
    ];
    tables.into_iter().flatten().collect()
}
