//! The holders of recovery keys and unseal keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Who holds the shares of the recovery or unseal key, and when each share was last verified.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct KeyHoldersResponse {
    /// The number of shares.
    pub shares: u8,
    /// The number of shares required to reconstruct the key.
    pub threshold: u8,
    /// Whether the server can verify single shares of the current key.
    pub enrolled: bool,
    /// When the shares were issued. `null` if a later ceremony has enrolled them.
    pub issue_time: Option<String>,
    /// The number of shares that were verified within the last year.
    pub verified: usize,
    /// Until when a threshold of shares is at most a year past its verification or issue. `null` if
    /// the shares are not enrolled.
    pub due_time: Option<String>,
    /// Whether `due_time` has passed.
    pub overdue: bool,
    /// The shares. If a ceremony has enrolled them, only those that were presented since.
    pub holders: Vec<KeyHolderResponse>,
}

/// One share and its holder.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct KeyHolderResponse {
    /// The share's number, from 1, in the order in which the shares were issued or first presented.
    pub share: usize,
    /// The holder's name. Empty if none was given.
    pub name: String,
    /// When the share was last verified. `null` if never.
    pub verify_time: Option<String>,
    /// The display name of the token that verified it, or `ceremony`.
    pub verified_by: String,
}

/// The result of checking one share.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct VerifyKeyResponse {
    /// Whether it is a share of the current key. `null` if the server cannot tell.
    pub valid: Option<bool>,
    /// Whether the verification was stored.
    pub recorded: bool,
    /// The result in words.
    pub message: String,
    /// The holder of a valid share.
    pub holder: Option<KeyHolderResponse>,
}

impl KeyHoldersResponse {
    /// The state of the shares in words.
    #[must_use]
    pub fn summary(&self) -> String {
        if self.shares == 0 {
            return "The cluster has no key shares.".to_owned();
        }
        if !self.enrolled {
            return NOT_ENROLLED.to_owned();
        }
        let prefix = if self.overdue { "Overdue. " } else { "" };
        format!(
            "{prefix}Verified within a year: {} of {} shares. The threshold is {}.",
            self.verified, self.shares, self.threshold
        )
    }
}

/// Why single shares cannot be verified.
pub const NOT_ENROLLED: &str = "The shares are not enrolled, so the server cannot tell whether one \
    is correct. The next successful root token generation or rekey enrolls them.";
