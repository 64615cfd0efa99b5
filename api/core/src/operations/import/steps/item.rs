//! The items that `strongroom operator import` sends: records in this version's own formats, not
//! yet encrypted.

use std::fmt;

use serde::{Deserialize, Serialize};
use strongroom_kit::{Secret, ZeroizingVec};

use super::credentials::ImportedCredential;
use crate::state::mounts::Mount;

/// One step of an import. A mount comes before everything that refers to it, and a namespace's
/// `sys/` before its other mounts.
#[derive(Debug, Serialize, Deserialize)]
pub enum ImportItem {
    /// A mount with its UUID and accessor. In the root namespace, a built-in one replaces the
    /// cluster's.
    Mount(Box<Mount>),
    /// A write or deletion of one entry in a mount's storage.
    Row(ImportedRow),
    /// A token, or something that belongs to one. Its stored name depends on the cluster's keys.
    Credential(Box<ImportedCredential>),
    /// An audit device.
    AuditDevice(Box<AuditDevice>),
    /// A request header that audit devices record.
    AuditedHeader {
        /// Its name.
        name: String,
        /// Whether its value is recorded as an HMAC.
        hmac: bool,
    },
}

/// One entry of a mount's storage: a path and its value. A later item for the same path replaces
/// it.
#[derive(Serialize, Deserialize)]
pub struct ImportedRow {
    /// The mount's UUID.
    pub mount: String,
    /// The path inside the mount's storage.
    pub path: String,
    /// The value, or `None` to delete the entry.
    #[serde(with = "optional_base64")]
    pub value: Option<ZeroizingVec>,
    /// Whether it is seal-wrapped, in a mount that has seal wrap.
    pub wrapped: bool,
}

impl fmt::Debug for ImportedRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a row of mount {}", self.mount)
    }
}

/// An audit device of the source cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct AuditDevice {
    /// Its name, with a trailing slash.
    pub path: String,
    /// The JSON body of the request that would enable it.
    pub request: Secret,
    /// The key of its HMACs.
    pub salt: Secret,
}

mod optional_base64 {
    use base64::{Engine as _, engine::general_purpose::STANDARD};
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer, de::Error as _};
    use strongroom_kit::{Secret, ZeroizingVec, encoding};

    pub(super) fn serialize<S: Serializer>(
        value: &Option<ZeroizingVec>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let encode = |bytes: &ZeroizingVec| Secret::from(STANDARD.encode(&**bytes));
        value.as_ref().map(encode).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<ZeroizingVec>, D::Error> {
        let text = Option::<Secret>::deserialize(deserializer)?;
        let bytes = text.map(|text| encoding::base64(text.reveal())).transpose();
        bytes.map_err(|_| D::Error::custom("a value is not base64"))
    }
}
