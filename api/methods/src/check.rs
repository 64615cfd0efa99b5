//! Refuses a request that does not meet a condition.

use strongroom_kit::Failure;

/// A 400 that says `otherwise`, unless it holds.
pub(crate) fn require(holds: bool, otherwise: &str) -> Result<(), Failure> {
    if holds {
        Ok(())
    } else {
        Err(Failure::bad(otherwise))
    }
}
