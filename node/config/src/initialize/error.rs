//! Why an `initialize` block cannot be used.

use std::sync::Arc;

use strongroom_kit::Failure;

use crate::{limited_file::FileError, report::SettingOrigin};

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum PlanProblem {
    #[error("{0} is required")]
    Missing(&'static str),
    #[error("unknown setting {0:?}")]
    UnknownSetting(String),
    #[error("{0:?} is defined twice")]
    Duplicate(String),
    #[error("{0} must be {1}")]
    Expected(&'static str, &'static str),
    #[error("the environment variable {0} is not set, or is empty")]
    UnsetVariable(String),
    #[error("{0} {1}")]
    File(String, Arc<FileError>),
    #[error("{0} does not exist; a request can use only the results of earlier ones")]
    NoSuchField(String),
    #[error("template: {0}")]
    Template(Failure),
    #[error("the value is known only when the requests run")]
    Deferred,
}

impl PlanProblem {
    pub(super) fn at(self, origin: &SettingOrigin) -> InvalidPlanError {
        InvalidPlanError {
            origin: origin.clone(),
            problem: self,
        }
    }
}

/// A mistake that is found when the configuration is loaded.
#[derive(Clone, Debug, thiserror::Error)]
#[error("invalid initialize block at {origin}: {problem}")]
pub struct InvalidPlanError {
    pub(super) origin: SettingOrigin,
    pub(super) problem: PlanProblem,
}

/// A request cannot be built.
#[derive(Clone, Debug, thiserror::Error)]
#[error("request {name:?}: {redacted_problem}")]
pub struct PlanEvaluationError {
    pub(super) name: String,
    pub(super) redacted_problem: String,
}
