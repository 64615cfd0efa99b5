//! What the credential chains of all clouds share.

/// Looks up an environment variable. An empty one counts as unset.
pub type Environment<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

/// Why there are no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsError {
    /// An operator has to change something.
    #[error("{0}")]
    Misconfigured(String),
    /// A source has an outage.
    #[error("{0}")]
    Unavailable(String),
}
