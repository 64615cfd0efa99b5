//! Checks the names in request paths.

use strongroom_kit::{Failure, table::is_generic_name};

/// For names in paths that may hold an `@` too: Vault's "generic name with at".
pub(crate) fn check_name_with_at(name: &str) -> Result<(), Failure> {
    if is_generic_name(&name.replace('@', "-")) {
        Ok(())
    } else {
        Err(Failure::unsupported_path())
    }
}
