//! The `initialize` blocks: the requests with which a new cluster sets itself up.
//!
//! Invariants
//! - An invalid block prevents only self-initialization, not the start of a node.
//! - Variables and files are read only when a request is evaluated.
//! - An error names blocks, settings, variables and files, and never contains their values.
//!
//! Source: the blocks are OpenBao's.

mod error;
mod http_request;
mod plan;
mod redaction;
mod run;
mod sources;
mod template;
#[cfg(test)]
mod tests;
mod value_type;

pub(crate) use self::plan::parse_stanzas;
pub use self::{
    error::{InvalidPlanError, PlanEvaluationError},
    plan::InitializePlan,
    run::{PlanRun, PlannedRequest},
};
