//! Types that the credential chains of all clouds share.

/// Looks up an environment variable. An empty one counts as unset.
pub type Environment<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

/// Why there are no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsError {
    /// The configuration is wrong, and an operator has to correct it.
    #[error("{0}")]
    Misconfigured(String),
    /// A credential source is temporarily unavailable.
    #[error("{0}")]
    Unavailable(String),
}
