//! A former `bindpass` that the directory may still have.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Secret, StoredRecord};

use super::dn;

/// For how long after a rotation the previous `bindpass` is tried too, because a replica of the
/// directory may lag.
const PREVIOUS_PASSWORD_MS: u64 = 10 * 60 * 1000;

/// The last rotation of `bindpass`.
#[derive(Serialize, Deserialize)]
pub struct PreviousBindPassword {
    password: Option<Secret>,
    /// When it happened, in milliseconds since the Unix epoch.
    pub rotated_ms: u64,
    /// Set once an operator has overwritten the generated `bindpass`, for example by repeating the
    /// first configuration. `password` is then the generated one, and this is its account.
    overwritten_account: Option<String>,
}

impl StoredRecord for PreviousBindPassword {
    const FOLDER: &str = "previous-bindpass";
    const WRAPPED: bool = true;
}

impl PreviousBindPassword {
    /// Records that a rotation has replaced `password`.
    pub fn new(password: Option<Secret>, rotated_ms: u64) -> Self {
        Self {
            password,
            rotated_ms,
            overwritten_account: None,
        }
    }

    /// The record after an operator has overwritten the `password` of the account `name`. `None` if
    /// that was not the generated one.
    pub(super) fn overwritten(self, name: String, password: Secret) -> Option<Self> {
        self.overwritten_account.is_none().then_some(Self {
            password: Some(password),
            rotated_ms: self.rotated_ms,
            overwritten_account: Some(name),
        })
    }

    /// The password, if the account `name` may have it.
    pub(super) fn into_fallback(self, name: &str, now_ms: u64) -> Option<Secret> {
        let may_be_valid = match &self.overwritten_account {
            Some(account) => dn::comparison_key(account) == dn::comparison_key(name),
            None => now_ms.abs_diff(self.rotated_ms) < PREVIOUS_PASSWORD_MS,
        };
        if may_be_valid { self.password } else { None }
    }
}
