//! Imports the settings of `sys/`, with the validation of the API but without a cluster.
//!
//! An `AuditDeviceRecord` is a device's stored configuration, not a record of the audit log.

use std::{collections::BTreeMap, sync::LazyLock};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use strongroom_kit::{Endpoints, Failure, RequestFields, Secret, Transaction};

use super::AuditDevice;
pub use crate::sys::access::web::ALWAYS_ALLOWED as STANDARD_CORS_HEADERS;
use crate::{
    audit::{self, AuditDeviceRecord},
    state::{
        mounts::{Mount, MountTable},
        quotas::Quotas,
    },
    sys::access::{policies, quotas, web},
};

/// How many audit devices a cluster can have.
pub const MAX_AUDIT_DEVICES: usize = audit::MAX_DEVICES;
/// How many request headers a cluster can audit.
pub const MAX_AUDITED_HEADERS: usize = audit::MAX_HEADERS;

/// Policies, password policies, CORS and UI headers.
pub(super) static ENDPOINTS: LazyLock<Endpoints> = LazyLock::new(|| {
    let parts = [policies::endpoints(), web::endpoints()];
    Endpoints::new("system", "Imported settings", parts.into_iter().flatten())
});

/// Collects all quotas, which are stored as one value. Its methods take the fields of the requests
/// to `sys/quotas`, with the exact JSON types: a number in a string is not converted.
pub struct QuotaSet {
    quotas: Quotas,
    mounts: MountTable,
}

impl QuotaSet {
    /// Creates an empty set for a cluster with these mounts.
    pub fn new<'m>(mounts: impl Iterator<Item = &'m Mount>) -> Self {
        Self {
            quotas: Quotas::default(),
            mounts: MountTable::from_mounts(mounts.cloned()),
        }
    }

    /// Sets the global configuration.
    pub fn configure(&mut self, fields: &RequestFields) -> Result<(), Failure> {
        self.quotas.config = decode(fields)?;
        Ok(())
    }

    /// Adds a rate limit quota.
    pub fn add_rate_limit(&mut self, fields: &RequestFields) -> Result<(), Failure> {
        quotas::add_rate_limit(&mut self.quotas, &self.mounts, decode(fields)?)
    }

    /// Adds a lease count quota.
    pub fn add_lease_count(&mut self, fields: &RequestFields) -> Result<(), Failure> {
        quotas::add_lease_count(&mut self.quotas, &self.mounts, decode(fields)?)
    }

    /// Writes the quotas to `transaction`, which must belong to the root namespace's `sys/`.
    pub fn save(&self, transaction: &Transaction<'_>) -> Result<(), Failure> {
        self.quotas.require_level(transaction.feature_level())?;
        transaction.put("", &self.quotas)
    }
}

fn decode<T: DeserializeOwned>(fields: &Map<String, Value>) -> Result<T, Failure> {
    serde_json::from_value(Value::Object(fields.clone()))
        .map_err(|_| Failure::bad_request("a field has an unexpected type"))
}

/// Builds the item for an audit device. Also returns the reason why the server will not enable it,
/// if its type or an option is not supported. Its target is not opened.
pub fn audit_device(
    path: &str,
    kind: String,
    description: String,
    local: bool,
    options: BTreeMap<String, String>,
    salt: Secret,
) -> (AuditDevice, Option<String>) {
    let device = AuditDeviceRecord {
        kind,
        description,
        local,
        options,
        salt,
    };
    let refusal = device.validate().err();
    let request = json!({
        "type": device.kind,
        "description": device.description,
        "local": device.local,
        "options": device.options,
    });
    let item = AuditDevice {
        path: format!("{}/", path.trim_matches('/')),
        request: request.to_string().into(),
        salt: device.salt,
    };
    (item, refusal)
}
