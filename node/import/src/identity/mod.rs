//! identity

use crate::{Error, job::*};

pub(crate) fn convert(job: &Job<'_, '_>, namespaces: &[SourceNamespace]) -> Result<(), Error> {
    unimplemented!()
}
