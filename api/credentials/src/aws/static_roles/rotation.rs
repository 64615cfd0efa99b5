//! Replaces the access keys of static roles for the [scheduler](strongroom_external::rotation).
//!
//! A rotation never deletes the key that clients are reading. If the user has two, the other goes.

use async_trait::async_trait;
use strongroom_cloud::aws::iam::IamClient;
use strongroom_external::rotation::{
    ChangeError, CredentialChange, CredentialKind, RotatedCredential, Rotator,
    StaleCredentialCheck, aws_key::AccessKeyPlan,
};
use strongroom_kit::{Cx, Failure};

use super::record::AwsStaticRole;
use crate::aws::{clients, config::AwsEngineConfig};

pub(in crate::aws) struct AwsStaticRotator;

pub(super) fn credential(name: &str) -> RotatedCredential<'_> {
    RotatedCredential::new(&AwsStaticRotator, name)
}

async fn iam_client(cx: Cx<'_>) -> Result<IamClient, Failure> {
    clients::iam(cx, &AwsEngineConfig::load(cx).await?).await
}

#[async_trait]
impl Rotator for AwsStaticRotator {
    fn kind(&self) -> CredentialKind {
        CredentialKind::StaticRole
    }

    async fn prepare(&self, cx: Cx<'_>, name: &str) -> Result<Box<dyn CredentialChange>, Failure> {
        let mut role: AwsStaticRole = cx.store.get_or_not_found(name).await?;
        let iam = iam_client(cx).await?;
        if iam.get_user(Some(&role.username)).await?.id != role.user_id {
            return Err(Failure::bad_request(
                "the IAM user has been replaced by another of the same name; create the role again",
            ));
        }
        let keys = iam.list_access_keys(&role.username).await?;
        if keys
            .iter()
            .any(|key| key.id == iam.0.credentials.access_key_id)
        {
            return Err(Failure::bad_request(
                "username is the engine's own IAM user; use config/rotate-root for it",
            ));
        }

        let mut plan = AccessKeyPlan::new(role.plan.as_ref(), &keys, &role.access_key, cx.now());
        let other = keys
            .iter()
            .filter(|key| key.id != role.access_key && !plan.obsolete.contains(&key.id))
            .min_by_key(|key| (key.is_active, key.created_at))
            .map(|key| key.id.clone());
        match (role.access_key.is_empty(), plan.has_room()) {
            (true, true) => role.unmanaged_key = other.unwrap_or_default(),
            (true, false) => {
                return Err(Failure::bad_request(
                    "the IAM user has two access keys; delete one to make room for the role's",
                ));
            }
            (false, true) => {}
            (false, false) => plan.obsolete.extend(other),
        }
        role.plan = Some(plan.clone());
        cx.store.put(name, &role)?;
        role.plan = None;
        let is_new_role = !cx
            .store
            .independent()
            .contains::<AwsStaticRole>(name)
            .await?;
        Ok(Box::new(AwsStaticKeyChange {
            iam,
            plan,
            role,
            is_new_role,
        }))
    }
}

#[async_trait]
impl StaleCredentialCheck for AwsStaticRotator {
    async fn is_stale(&self, cx: Cx<'_>, name: &str) -> Result<bool, Failure> {
        let role: AwsStaticRole = cx.store.get_or_not_found(name).await?;
        let keys = iam_client(cx)
            .await?
            .list_access_keys(&role.username)
            .await?;
        Ok(!keys.iter().any(|key| key.id == role.access_key))
    }
}

struct AwsStaticKeyChange {
    iam: IamClient,
    plan: AccessKeyPlan,
    /// The record to store afterwards. Only the holder of its lock changes it.
    role: AwsStaticRole,
    /// Whether this request creates the role.
    is_new_role: bool,
}

#[async_trait]
impl CredentialChange for AwsStaticKeyChange {
    async fn apply(&mut self, _cx: Cx<'_>) -> Result<(), ChangeError> {
        let role = &mut self.role;
        let key = self.plan.execute(&self.iam, &role.username).await?;
        role.previous_key = std::mem::replace(&mut role.access_key, key.access_key_id);
        role.secret_key = key.secret_access_key;
        Ok(())
    }

    async fn record(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        cx.store.put(name, &self.role)
    }

    async fn discard(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        if self.is_new_role {
            credential(name).forget(cx).await?;
            return self.role.remove(cx, name).await;
        }
        cx.store.put(name, &self.role)
    }
}
