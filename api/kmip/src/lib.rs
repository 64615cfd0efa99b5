//! Internal: the KMIP secrets engine, a key server for databases, hypervisors and storage arrays.
//!
//! A node's listener gives each KMIP message to [`exchange`], which sends it through the request
//! pipeline to the endpoints in `protocol.rs`. One message is therefore one transaction. Messages
//! and stored objects are [generic trees](ttlv), so an attribute that the server does not interpret
//! needs no code.
//!
//! ```text
//! protocol.rs   authenticates a message's client, and executes it
//! exchange.rs   the listener's side of a message
//! management/   the HTTP API: configuration, CA, scopes, roles, client certificates
//! operations/   the batch and its operations
//! objects/      attributes, states, storage and indexes
//! message.rs    the envelope of requests and responses, and its limits
//! ttlv.rs       the codec; spec.rs has the numbers of the specification
//! ```

mod client;
mod error;
pub mod exchange;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod layout;
mod management;
mod message;
mod objects;
mod operations;
mod protocol;
mod records;
mod rsa;
pub mod spec;
#[cfg(any(test, feature = "fuzz"))]
mod testing;
#[cfg(test)]
mod tests;
pub mod ttlv;

pub use self::message::protocol_version;

use std::sync::LazyLock;

use strongroom_kit::Endpoints;

use self::{layout::KEY_FOLDER, management::cleanup};

static TABLE: LazyLock<Endpoints> = LazyLock::new(|| {
    let rows = management::endpoints()
        .into_iter()
        .chain(protocol::endpoints());
    Endpoints::new(
        "kmip",
        "Serves keys to databases and storage systems over KMIP",
        rows,
    )
    .with_periodic_task(cleanup::INTERVAL, management::run_periodically)
    .with_unmount_warning(
        KEY_FOLDER,
        "the keys of these KMIP scopes are deleted, so whatever they have encrypted is unreadable",
    )
});

/// The endpoints of a mount of type `kmip`.
#[must_use]
pub fn table() -> &'static Endpoints {
    &TABLE
}
