//! The stored TOTP methods, and each entity's TOTP secret, used codes and failed attempts.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Secret, StoredRecord};

use crate::totp::TotpParameters;

/// A TOTP method, stored under its ID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MfaMethodRecord {
    pub(crate) id: String,
    /// Empty if the method has no name.
    pub(crate) name: String,
    pub(super) issuer: String,
    /// The TOTP parameters: algorithm, digits, period and skew.
    #[serde(rename = "manner")]
    pub(crate) parameters: TotpParameters,
    /// The size of new secrets, in bytes.
    pub(super) key_size: i64,
    /// The width and height of the QR code in pixels, or 0 for no QR code.
    pub(super) qr_size: i64,
    /// The number of invalid codes after which an entity is locked out.
    pub(crate) max_validation_attempts: u32,
}

impl StoredRecord for MfaMethodRecord {
    const FOLDER: &str = "mfa-method";
}

/// An entity's TOTP secret for one method.
#[derive(Serialize, Deserialize)]
pub(crate) struct MfaSecretRecord {
    /// The secret, in base32.
    pub(crate) key: Secret,
    /// The TOTP parameters of an imported enrollment, which replace those of the method.
    #[serde(rename = "manner", default, skip_serializing_if = "Option::is_none")]
    pub(crate) parameters: Option<TotpParameters>,
}

impl StoredRecord for MfaSecretRecord {
    const FOLDER: &str = "mfa-key";
    const WRAPPED: bool = true;
}

/// The name of an entity's [`MfaSecretRecord`] and [`MfaUsageRecord`] for a method.
pub(crate) fn secret_record_name(method_id: &str, entity_id: &str) -> String {
    [method_id, "/", entity_id].concat()
}

/// The recent use of an entity's secret, for replay protection and lockout.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct MfaUsageRecord {
    /// The time steps whose code was used. Each is kept for as long as its code would be valid.
    #[serde(rename = "steps")]
    pub(super) used_time_steps: Vec<u64>,
    /// The number of invalid codes since the last valid one. It restarts when the lockout time has
    /// passed since `failed_at`.
    #[serde(rename = "failed")]
    pub(super) failure_count: u32,
    /// The time of the last invalid code, in seconds since the Unix epoch.
    pub(super) failed_at: u64,
}

impl StoredRecord for MfaUsageRecord {
    const FOLDER: &str = "mfa-uses";
}
