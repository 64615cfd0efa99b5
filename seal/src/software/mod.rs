//! Seal keys without an HSM: unsealed nodes have them in memory (`soft`), and on disk Shamir shares, a static key or a remote service
//! protect them (`keeper`).

pub(crate) mod break_glass;
pub(crate) mod key;
pub(crate) mod protector;
pub(crate) mod soft;
