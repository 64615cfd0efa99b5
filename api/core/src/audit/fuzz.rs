//! Fuzz target for filters.

use super::filter::{AuditFilter, FilterInput};

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let filters = [
        r#"mount_type == kv and path contains "app/" or operation != read"#,
        r#"not (namespace == "" or ("mount_point"==`kv/` and path not contains ä))"#,
    ];
    filters.map(Vec::from).into()
}

/// Asserts that a filter and its negation never agree. Returns whether `input` is a valid filter.
pub(crate) fn check(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else {
        return false;
    };
    let Ok(filter) = AuditFilter::parse(text) else {
        return false;
    };
    let record = FilterInput {
        mount_point: "kv/",
        mount_type: "kv",
        namespace: "",
        operation: "read",
        path: "kv/app/ä",
    };
    // The negation may be too long or too deep.
    if let Ok(negation) = AuditFilter::parse(&format!("not ({text})")) {
        for filter_input in [record, FilterInput::default()] {
            assert_ne!(
                filter.matches(&filter_input),
                negation.matches(&filter_input)
            );
        }
    }
    true
}
