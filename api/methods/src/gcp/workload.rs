//! What a verified token proves about its service account or instance.

use serde::{Deserialize, Serialize};
use strongroom_kit::fields::StringMap;

/// The verified identity of a client. Unknown fields are empty.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct GcpWorkload {
    pub(super) email: String,
    /// The unique ID of the service account. Empty unless Google has signed the token, as are all
    /// fields below.
    pub(super) account_id: String,
    pub(super) instance_id: String,
    pub(super) zone: String,
    pub(super) instance_name: String,
    pub(super) instance_created: String,
    pub(super) instance_project: String,
    pub(super) project_number: String,
    /// The instance's labels whose keys the role bound at login.
    #[serde(default, skip_serializing_if = "StringMap::is_empty")]
    pub(super) labels: StringMap,
    /// One of the role's bound groups that contained the instance at login.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) instance_group: String,
}

impl GcpWorkload {
    pub(super) fn region(&self) -> &str {
        self.zone.rsplit_once('-').unwrap_or_default().0
    }
}
