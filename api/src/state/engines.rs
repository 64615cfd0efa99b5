//! All secrets engines there are: most are in one crate, those with drivers of their own in others.

use std::{collections::BTreeMap, sync::OnceLock};

use strongroom_kit::Endpoints;

/// An engine by its type.
type Engines = fn(&str) -> Option<&'static Endpoints>;

static MORE: OnceLock<Engines> = OnceLock::new();

/// Adds engines for tests, once in a process. No server calls it.
pub fn add_for_tests(engines: Engines) {
    let _ = MORE.set(engines);
}

/// The table for a mount of type `kind` with these options; `None` if there is no such engine.
pub(crate) fn table(
    kind: &str,
    options: Option<&BTreeMap<String, String>>,
) -> Option<&'static Endpoints> {
    strongroom_engines::table(kind, options)
        .or_else(|| strongroom_database::table(kind))
        .or_else(|| MORE.get()?(kind))
}

/// Every engine, under the name by which operators enable it.
pub(crate) fn kinds() -> Vec<(&'static str, &'static Endpoints)> {
    let mut kinds = strongroom_engines::kinds().to_vec();
    kinds.extend(strongroom_database::table("database").map(|table| ("database", table)));
    kinds
}
