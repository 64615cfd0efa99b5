//! Why discovery found no addresses.

use std::io;

use strongroom_cloud::{aws::sigv4::SigV4Error, source::CredentialsError};
use strongroom_kit::remote::OutboundError;

/// A failed query of an `auto_join` provider. The reason is its source.
#[derive(Debug, thiserror::Error)]
#[error("auto_join {provider}")]
pub struct DiscoveryError {
    pub(super) provider: String,
    pub(super) source: QueryError,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    /// An operator must correct the setting or the environment.
    #[error("{0}")]
    Misconfigured(String),
    /// The provider responded with an error, or with something other than a list.
    #[error("{0}")]
    Response(String),
    #[error("the request timed out")]
    Timeout,
    /// A DNS name cannot be resolved, or a file cannot be read.
    #[error("{name}")]
    Io { name: String, source: io::Error },
    #[error("no region is set, and {0}")]
    NoRegion(#[source] CredentialsError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Ec2(#[from] SigV4Error),
    #[error(transparent)]
    Kubernetes(#[from] OutboundError),
}
