//! The stored user and keys of a static role. The scheduler stores its period.

use serde::{Deserialize, Serialize};
use strongroom_external::rotation::aws_key::AccessKeyPlan;
use strongroom_kit::{Cx, Failure, Secret, StoredRecord};

use crate::aws::origin::AwsOrigin;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AwsStaticRole {
    pub(super) username: String,
    /// IAM's unique ID, which a new user of the same name does not have.
    pub(super) user_id: String,
    /// `None` for an imported role.
    pub(super) origin: Option<AwsOrigin>,
    /// Empty until the first rotation has finished.
    pub(super) access_key: String,
    pub(super) secret_key: Secret,
    /// The ID of the key before it, which works until the next rotation.
    pub(super) previous_key: String,
    /// The ID of a key that the user had before the role. The second rotation deletes it.
    pub(super) unmanaged_key: String,
    /// The plan of an unfinished rotation.
    pub(super) plan: Option<AccessKeyPlan>,
}

impl StoredRecord for AwsStaticRole {
    const FOLDER: &str = "static-role";
    const WRAPPED: bool = true;
}

/// The role that manages an IAM user. Two roles would delete each other's keys.
#[derive(Serialize, Deserialize)]
struct IamUserClaim {
    role: String,
}

impl StoredRecord for IamUserClaim {
    const FOLDER: &str = "managed-user";
}

impl AwsStaticRole {
    /// The name of the role that has claimed this role's user.
    pub(super) async fn claimed_by(&self, cx: Cx<'_>) -> Result<Option<String>, Failure> {
        let claim = cx
            .store
            .get::<IamUserClaim>(&hex::encode(&self.user_id))
            .await?;
        Ok(claim.map(|claim| claim.role))
    }

    pub(super) fn store_new(&self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        let claim = IamUserClaim {
            role: name.to_owned(),
        };
        cx.store.put(&hex::encode(&self.user_id), &claim)?;
        cx.store.put(name, self)
    }

    pub(super) async fn remove(&self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        if self.claimed_by(cx).await?.as_deref() == Some(name) {
            cx.store.remove::<IamUserClaim>(&hex::encode(&self.user_id));
        }
        cx.store.remove::<Self>(name);
        Ok(())
    }
}
