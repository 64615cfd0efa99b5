//! system

use crate::{Error, job::*};

/// Reads the namespaces (parents first) and their mount tables, and sends the mounts.
pub(crate) fn mounts(
    context: &Context<'_>,
    seal_wrap: bool,
) -> Result<Vec<SourceNamespace>, Error> {
    unimplemented!()
}

/// Converts what a namespace keeps under `sys/`, but tokens and leases.
pub(crate) fn settings(job: &Job<'_, '_>, namespaces: &[SourceNamespace]) -> Result<(), Error> {
    unimplemented!()
}
