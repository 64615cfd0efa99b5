//! Confines a listener to a namespace: `chroot_namespace`.

use super::request;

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
}
