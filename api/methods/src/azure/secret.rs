//! The mount's stored client secret.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Kept, Secret};

/// `client_secret`, and the state of its rotation.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredSecret {
    pub(super) current: Secret,
    /// Replaces `current` as soon as Entra ID accepts it.
    pub(super) next: Option<NextSecret>,
    /// Key IDs of the secrets to remove from the application once there is no `next`.
    pub(super) obsolete: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct NextSecret {
    pub(super) secret: Secret,
    /// Unix time in seconds.
    pub(super) created: u64,
}

impl Kept for StoredSecret {
    const FOLDER: &str = "client-secret";
    const WRAPPED: bool = true;
}

impl StoredSecret {
    pub(super) fn new(current: Secret) -> Self {
        Self {
            current,
            next: None,
            obsolete: Vec::new(),
        }
    }
}
