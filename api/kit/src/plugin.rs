//! How the database engine reaches the external plugins that the server runs.

use std::sync::Arc;

use async_trait::async_trait;

use super::{Failure, ZeroizingVec};

/// The key in [`LoginGrant::internal`](super::LoginGrant::internal) under which an auth plugin's
/// data travels until its token is issued. Unlike all other such data, it may contain secrets.
pub const LOGIN_FIELD: &str = "plugin_login";

/// The database plugins in the catalog.
#[async_trait]
pub trait DatabasePlugins: Send + Sync {
    /// Returns the version of the catalog entry that `name` and `version` select, which is empty
    /// for an unversioned entry. `None` if there is no such entry, or they select a built-in plugin.
    async fn find(&self, name: &str, version: &str) -> Result<Option<String>, Failure>;

    /// Creates an instance of exactly this catalog entry, and starts its process if necessary.
    /// Only the leader can.
    async fn connect(&self, name: &str, version: &str) -> Result<Arc<dyn PluginChannel>, Failure>;

    /// Delays a leadership transfer until the result is dropped. Fails with [`Failure::NotLeader`]
    /// once a transfer has begun, so call it before the request changes anything.
    fn begin_request(&self) -> Result<Box<dyn Send + Sync>, Failure>;
}

/// The gRPC connection to one instance of a plugin. Dropping it closes the instance.
#[async_trait]
pub trait PluginChannel: Send + Sync {
    /// Calls a unary method with an encoded message, and returns the encoded reply. Fails with
    /// [`Failure::Refused`] if the plugin returns an error, and with [`Failure::Away`] if it has
    /// crashed, hangs or was stopped.
    async fn call(
        &self,
        method: &'static str,
        message: ZeroizingVec,
    ) -> Result<ZeroizingVec, Failure>;

    /// Whether the instance is gone, so that a new one must be created.
    fn is_closed(&self) -> bool;
}
