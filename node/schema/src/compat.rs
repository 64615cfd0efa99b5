//! Deprecated names of 0.2.0.

#[deprecated(since = "0.3.0", note = "use `StoredFormatSchema`")]
#[doc(hidden)]
pub type Schema = crate::schema::StoredFormatSchema;

#[deprecated(since = "0.3.0", note = "use `WorkspaceSources`")]
#[doc(hidden)]
pub type Sources = crate::sources::WorkspaceSources;

#[deprecated(since = "0.3.0", note = "use `ParsedWorkspace`")]
#[doc(hidden)]
pub type Workspace = crate::workspace::ParsedWorkspace;
