//! The secrets engines of the catalog, and those that tests add.

use std::{collections::BTreeMap, sync::OnceLock};

use strongroom_kit::Endpoints;

use super::catalog::catalog;

/// Finds an engine by its mount type.
type EngineLookup = fn(&str) -> Option<&'static Endpoints>;

static TEST_ENGINES: OnceLock<EngineLookup> = OnceLock::new();

/// Registers extra engines for tests. Only the first call in a process has an effect, and the
/// server never calls it.
pub fn add_for_tests(engines: EngineLookup) {
    let _ = TEST_ENGINES.set(engines);
}

/// The endpoints for a mount of type `kind` with these options, or `None` if there is no such
/// engine.
pub(crate) fn endpoints_for(
    kind: &str,
    options: Option<&BTreeMap<String, String>>,
) -> Option<&'static Endpoints> {
    catalog()
        .engine(kind, options)
        .or_else(|| TEST_ENGINES.get()?(kind))
}
