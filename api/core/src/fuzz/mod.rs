//! Fuzz targets for `deploy/fuzz`: valid inputs, and what must hold for any other.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

mod bodies;
mod hcl;
mod templates;

use crate::audit::{self, completeness};

/// A function that returns valid inputs, and one that checks an input and returns whether the
/// parser accepted it.
pub type FuzzTarget = (fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool);

/// Request bodies, query strings and the fields in them.
pub const BODIES: &[FuzzTarget] = bodies::TARGETS;
/// HCL and the policies written in it.
pub const HCL: &[FuzzTarget] = hcl::TARGETS;
/// Username templates and identity templates.
pub const TEMPLATES: &[FuzzTarget] = templates::TARGETS;
/// Audit filters, and collected audit logs.
pub const FILTERS: &[FuzzTarget] = &[
    (audit::fuzz::seeds, audit::fuzz::check),
    (completeness::fuzz::seeds, completeness::fuzz::check),
];

fn seeds(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

#[test]
fn every_parser_accepts_its_seeds() {
    for (parser, (seeds, check)) in [BODIES, HCL, TEMPLATES, FILTERS]
        .concat()
        .into_iter()
        .enumerate()
    {
        for (index, seed) in seeds().iter().enumerate() {
            assert!(check(seed), "parser {parser}, seed {index}");
        }
    }
}
