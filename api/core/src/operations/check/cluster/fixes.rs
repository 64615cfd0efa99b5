//! What the findings of several rules have in common.

/// The subject of a finding that is not about one node or path.
pub(super) const CLUSTER: &str = "cluster";

pub(super) fn diagnose(node: &str) -> String {
    format!("strongroom operator diagnose -config=/etc/strongroom/strongroom.hcl  # on {node}")
}

pub(super) fn reload(node: &str, preparation: &str) -> String {
    format!("systemctl reload strongroom  # on {node}, after you {preparation}")
}

pub(super) fn restart(node: &str, preparation: &str) -> String {
    format!("systemctl restart strongroom  # on {node}, after you {preparation}")
}
