//! Why an attempt at self-initialization is discarded.

use std::{error::Error, io};

use http::{StatusCode, header::InvalidHeaderValue};
use strongroom_base::errors::format_chain;
use strongroom_config::PlanEvaluationError;
use strongroom_core::ports::InitError;

use crate::{
    keys::bundle::{BundleError, OpenKeyringError},
    lifecycle::stage::{ClusterPortError, FatalError},
};

#[derive(Debug, thiserror::Error)]
pub(super) enum SelfInitError {
    #[error("request {name:?}")]
    Request {
        name: String,
        source: SelfInitRequestError,
    },
    #[error(transparent)]
    Evaluation(#[from] PlanEvaluationError),
    #[error("revoking the root token")]
    Revocation(#[source] SelfInitRequestError),
    #[error(transparent)]
    NoAdministrator(Box<dyn Error + Send + Sync>),
    #[error("another node has just generated the seal key; join its cluster")]
    ForeignSealKey,
    #[error("the client has disconnected")]
    ClientDisconnected,
    #[error("the node is stopping")]
    Stopped,
    #[error("the new cluster did not start to serve")]
    NotServing,
    #[error("writing to the data directory")]
    Marker(#[from] io::Error),
    #[error(transparent)]
    Init(#[from] InitError),
    #[error(transparent)]
    Bundle(#[from] BundleError),
    #[error(transparent)]
    Keyring(#[from] OpenKeyringError),
    #[error(transparent)]
    ClusterPort(ClusterPortError),
    #[error(transparent)]
    Node(FatalError),
}

impl SelfInitError {
    /// For clients without a token. An endpoint's error may quote a value of the request.
    pub(super) fn public_message(&self) -> String {
        if matches!(self, Self::Request { .. }) {
            format!("{self}: the server's log has the cause")
        } else {
            format_chain(self)
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SelfInitRequestError {
    #[error("status {}: {message}", status.as_u16())]
    Refused { status: StatusCode, message: String },
    #[error("reading the response")]
    Body(#[source] Box<dyn Error + Send + Sync>),
    #[error("the response did not end in time")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("the root token")]
    Token(#[from] InvalidHeaderValue),
}
