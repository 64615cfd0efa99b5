//! The stored TOTP methods, each entity's key, and its recent attempts.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Secret, StoredRecord};

use crate::totp::TotpParameters;

/// A method. By its id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MfaMethodRecord {
    pub(crate) id: String,
    /// Can be empty.
    pub(crate) name: String,
    pub(super) issuer: String,
    pub(crate) manner: TotpParameters,
    /// Bytes of new keys.
    pub(super) key_size: i64,
    /// Pixels of a side of the QR code; 0: none.
    pub(super) qr_size: i64,
    /// Wrong codes after which somebody has to wait.
    pub(crate) max_validation_attempts: u32,
}

impl StoredRecord for MfaMethodRecord {
    const FOLDER: &str = "mfa-method";
}

/// The key of somebody's app, in base32.
#[derive(Serialize, Deserialize)]
pub(crate) struct MfaSecretRecord {
    pub(crate) key: Secret,
    /// The settings of an imported enrollment, which replace those of the method.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) manner: Option<TotpParameters>,
}

impl StoredRecord for MfaSecretRecord {
    const FOLDER: &str = "mfa-key";
    const WRAPPED: bool = true;
}

/// Where the key of an entity's app is, and what is known of its use.
pub(crate) fn secret_record_name(method_id: &str, entity_id: &str) -> String {
    [method_id, "/", entity_id].concat()
}

/// What is known of the use of somebody's key.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct MfaUsageRecord {
    /// Periods of which the code was used, as long as one of them could be used again.
    pub(super) steps: Vec<u64>,
    /// Wrong codes since the last right one.
    pub(super) failed: u32,
    /// When that was, seconds since the Unix epoch.
    pub(super) failed_at: u64,
}

impl StoredRecord for MfaUsageRecord {
    const FOLDER: &str = "mfa-uses";
}
