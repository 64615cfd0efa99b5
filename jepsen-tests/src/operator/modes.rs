//! Seal wrap modes, and the requests that change them.

use serde_json::{Value, json};

pub(super) const MODES: [&str; 3] = ["envelope", "direct", "direct-uncached"];

/// The path and body of each request that sets `mode`, as the cluster's default and on each
/// seal-wrapped mount. The mount `wrapped` is omitted because it follows the default.
pub(super) fn requests(mode: &str) -> Vec<(String, Value)> {
    let default = (
        "sys/sealwrap/config".to_owned(),
        json!({ "default_mode": mode }),
    );
    let tune = |mount| {
        (
            format!("sys/mounts/{mount}/tune"),
            json!({ "seal_wrap_mode": mode }),
        )
    };
    vec![default, tune("direct"), tune("uncached"), tune("transit")]
}
