//! The schema of everything that Strongroom stores or sends between nodes. `README.md` describes
//! how to change a format.
//!
//! In: the sources of a workspace, and one checked-in file for each feature level. Out: the format
//! changes that those files do not declare, or that break compatibility.
//!
//! Invariants
//! - No product code is compiled, so the sources of any commit can be read.
//! - The text that is extracted from unchanged sources never changes, because released levels are
//!   compared with it.
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "only a few of the many variants of a syntax node matter here"
)]

mod attributes;
mod check;
mod code;
mod compat;
mod features;
mod json;
mod proto;
mod schema;
mod scope;
mod sources;
mod workspace;

#[allow(deprecated)]
pub use self::compat::{Schema, Sources, Workspace};
pub use self::{
    check::{HELP, check},
    features::feature_levels,
    schema::StoredFormatSchema,
    sources::WorkspaceSources,
    workspace::ParsedWorkspace,
};

/// Extracts the schema of a workspace.
///
/// # Errors
/// A stored type uses something that the schema, or the strict decoder of records, cannot handle.
pub fn extract(workspace: &ParsedWorkspace) -> Result<StoredFormatSchema, String> {
    let mut schema = StoredFormatSchema::default();
    json::extract(workspace, &mut schema)?;
    proto::extract(workspace, &mut schema)?;
    code::extract(workspace, &mut schema);
    Ok(schema)
}
