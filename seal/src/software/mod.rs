//! Seal keys without an HSM. Unsealed nodes hold them in memory (`soft`); on disk they are
//! protected by Shamir shares, a static key or a remote service (`protector`).

pub(crate) mod break_glass;
pub(crate) mod key;
pub(crate) mod protector;
pub(crate) mod soft;
