//! Membership, autopilot, upgrades, and requests that concern every node.

pub(super) mod feature_level;
pub(super) mod membership;
pub(super) mod nodes;
pub(super) mod seal_member;
pub(super) mod status;
pub(super) mod verify;
