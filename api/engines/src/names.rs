//! Checks the names in request paths.

use strongroom_kit::{Failure, table::is_generic_name};

/// Checks a name that may also contain `@`, like Vault's "generic name with at" path pattern.
pub(crate) fn check_name_allowing_at_sign(name: &str) -> Result<(), Failure> {
    if is_generic_name(&name.replace('@', "-")) {
        Ok(())
    } else {
        Err(Failure::unsupported_path())
    }
}
