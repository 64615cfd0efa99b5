//! Rejects a request that does not meet a condition.

use strongroom_kit::Failure;

/// Fails with status 400 and `message` unless `condition` holds.
pub(crate) fn require(condition: bool, message: &str) -> Result<(), Failure> {
    if condition {
        Ok(())
    } else {
        Err(Failure::bad_request(message))
    }
}
