//! Names the objects that were converted completely, but to which Strongroom gives another meaning
//! than the source did. It runs after the converters, and changes nothing.
//!
//! A check errs toward naming an object: the snapshot does not show which requests clients send, or
//! which policies a future token combines.

mod dialect;
mod engines;
mod listings;
mod methods;
mod mounts;
mod policies;
mod record_check;
mod system;
#[cfg(test)]
mod tests;

use crate::{
    ImportError,
    job::{ConversionContext, MountJob, SourceNamespace},
};

pub(crate) fn report(
    context: &ConversionContext<'_>,
    namespaces: &[SourceNamespace],
) -> Result<(), ImportError> {
    for namespace in namespaces {
        for mount in &namespace.mounts {
            let job = MountJob::new(context, namespace, mount);
            mounts::report(&job);
            for checks in [engines::CHECKS, methods::CHECKS, system::CHECKS] {
                record_check::run(&job, checks)?;
            }
            if mount.target.kind == "system" {
                policies::report(&job)?;
            }
        }
    }
    Ok(())
}
