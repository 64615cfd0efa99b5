//! The error of a step in a replacement.

use http::StatusCode;

use crate::api::CliRequestError;

/// Why a step was not completed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Request(#[from] CliRequestError),
    #[error(transparent)]
    Response(#[from] serde_json::Error),
    /// The cluster is not in the state that the step requires.
    #[error("{0}")]
    NotReady(String),
    #[error("permission denied: the token needs the {capability} capability on {path}")]
    MissingCapability {
        capability: &'static str,
        path: String,
    },
    #[error(
        "{node} cannot run these plugins: {plugins}. \"operator check\" gives the cause; if they \
         are not in use, deregister them or pass -skip-check=plugins"
    )]
    LacksPlugins { node: String, plugins: String },
}

impl StepError {
    /// Whether waiting cannot help.
    pub(super) fn is_final(&self) -> bool {
        match self {
            Self::MissingCapability { .. }
            | Self::LacksPlugins { .. }
            | Self::Request(CliRequestError::Held(_)) => true,
            Self::Request(error) => error.status() == Some(StatusCode::FORBIDDEN),
            Self::Response(_) | Self::NotReady(_) => false,
        }
    }
}
