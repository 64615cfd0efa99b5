//! Seal wrap modes: the requests that change them, and leaving direct mode when a change of seals waits for that.

use serde_json::{Value, json};

use super::site::Site;

pub(super) const MODES: [&str; 3] = ["envelope", "direct", "direct-uncached"];

/// Path and body of each request that sets `mode`: as the cluster's default, and for each seal-wrapped mount but `wrapped`, which follows it.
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

/// Does what `waits_for` asks of an operator. The caller polls, so a request that fails is sent again.
pub(super) fn leave_direct_mode_if_asked(site: &Site) {
    let status = site.get(1, "sys/sealwrap/rewrap").unwrap_or_default();
    let waits_for = status["data"]["waits_for"].as_str().unwrap_or_default();
    if !waits_for.contains("direct seal wrap") {
        return;
    }
    for (path, body) in requests("envelope") {
        let settings = site.get(1, &path).unwrap_or_default();
        let mut fields = body.as_object().unwrap().iter();
        if fields.any(|(name, value)| settings["data"][name] != *value) {
            println!("    {path}: envelope, for the change of seals");
            site.call(1, "POST", &path, Some(&body));
        }
    }
}
