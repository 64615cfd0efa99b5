//! The secrets engines of the catalog, and those that tests add.

use std::{collections::BTreeMap, sync::OnceLock};

use strongroom_kit::Endpoints;

use super::catalog::catalog;

/// An engine by its type.
type EngineLookup = fn(&str) -> Option<&'static Endpoints>;

static TEST_ENGINES: OnceLock<EngineLookup> = OnceLock::new();

/// Adds engines for tests, once in a process. No server calls it.
pub fn add_for_tests(engines: EngineLookup) {
    let _ = TEST_ENGINES.set(engines);
}

/// The table for a mount of type `kind` with these options; `None` if there is no such engine.
pub(crate) fn endpoints_for(
    kind: &str,
    options: Option<&BTreeMap<String, String>>,
) -> Option<&'static Endpoints> {
    catalog()
        .engine(kind, options)
        .or_else(|| TEST_ENGINES.get()?(kind))
}
