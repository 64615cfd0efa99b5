//! rabbitmq

use crate::{Error, job::*};

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    unimplemented!()
}
