//! Confines a listener to a namespace: `chroot_namespace`.
//!
//! Invariant: the node that has the client's connection enforces it alone. The leader gets an
//! ordinary request with a namespace header, so its release and configuration do not matter.

use http::{HeaderMap, HeaderValue};
use strongroom_kit::Operation;

use super::request;
use crate::{message::error::ApiError, state::namespaces};

/// Whether a confined listener serves this node-local endpoint. Load balancers and clients need
/// these to choose a node.
pub(super) fn is_status_request(operation: Operation, path: &str) -> bool {
    operation == Operation::Read
        && matches!(
            path,
            "sys/health" | "sys/init" | "sys/leader" | "sys/seal-status"
        )
}

/// The namespace that a listener is confined to. It is never the root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChrootNamespace {
    /// With a trailing slash.
    path: String,
}

/// The value of `chroot_namespace` cannot name a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be the path of a namespace, such as \"team\" or \"team/app\"")]
#[non_exhaustive]
pub struct InvalidChrootNamespace;

impl ChrootNamespace {
    /// Parses the setting. Returns `None` for the root namespace, which confines nothing.
    ///
    /// # Errors
    /// If no namespace can have this path.
    pub fn parse(text: &str) -> Result<Option<Self>, InvalidChrootNamespace> {
        let path = request::parse_namespace(text).ok_or(InvalidChrootNamespace)?;
        Ok((!path.is_empty()).then_some(Self { path }))
    }

    /// The namespace's full path, with a trailing slash.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Replaces the client's namespace headers with one that has the full path.
    pub(super) fn confine(&self, headers: &mut HeaderMap) -> Result<(), ApiError> {
        let full_path = [self.path(), &request::namespace(headers)?].concat();
        let value = HeaderValue::try_from(full_path).map_err(|_| namespaces::not_found())?;
        headers.insert(request::NAMESPACE, value);
        Ok(())
    }
}
