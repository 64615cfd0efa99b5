//! Refuses a request that does not meet a condition.

use strongroom_kit::Failure;

/// A 400 that says `otherwise`, unless it holds.
pub(crate) fn require(condition: bool, message: &str) -> Result<(), Failure> {
    if condition {
        Ok(())
    } else {
        Err(Failure::bad_request(message))
    }
}
