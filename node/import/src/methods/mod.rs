//! methods

use crate::{Error, job::*};

pub(crate) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    unimplemented!()
}
