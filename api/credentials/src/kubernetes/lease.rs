//! The objects of a lease, and their deletion.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_external::kubernetes::KubernetesApi;
use strongroom_kit::{
    Cx, Failure, Lease, fields::StringMap, lease::PROVISIONAL_LEASE_TIMEOUT, with_external_timeout,
};

use super::{
    config,
    objects::{KubernetesKind, KubernetesObjectRef},
    origin::{ImportedKubernetesOrigin, KubernetesOrigin},
};
use crate::generated_name;

/// The name of an object that the lease does not own is empty.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct KubernetesLease {
    pub(super) service_account_namespace: String,
    pub(super) cluster_role_binding: bool,
    pub(super) created_service_account: String,
    pub(super) created_role_binding: String,
    pub(super) created_role: String,
    pub(super) created_role_type: String,
    /// The objects' UIDs by kind. Provisional and imported leases have none.
    pub(super) uids: StringMap,
    /// When the creation of objects with a unique name began, in seconds since the Unix epoch. Else 0,
    /// because repeating a deletion by name could hit the objects of a later lease.
    pub(super) unique_since: u64,
    /// `None` if the lease is imported, or has no objects.
    pub(super) origin: Option<KubernetesOrigin>,
}

impl KubernetesLease {
    /// It is not renewable, because a token's expiry is fixed.
    pub(super) fn to_lease(&self, ttl: u64) -> Result<Lease, Failure> {
        Ok(Lease {
            renewable: false,
            ..Lease::new(self)?.with_ttl(ttl, ttl)
        })
    }

    /// The objects that the lease owns, in the order of their creation.
    pub(super) fn objects(&self) -> Result<Vec<KubernetesObjectRef>, Failure> {
        let role = KubernetesKind::from_role_type(&self.created_role_type)?;
        let binding = if self.cluster_role_binding {
            KubernetesKind::ClusterRoleBinding
        } else {
            KubernetesKind::RoleBinding
        };
        let objects = [
            (role, &self.created_role),
            (binding, &self.created_role_binding),
            (
                KubernetesKind::ServiceAccount,
                &self.created_service_account,
            ),
        ];
        objects
            .into_iter()
            .filter(|(_, name)| !name.is_empty())
            .map(|(kind, name)| {
                KubernetesObjectRef::new(kind, &self.service_account_namespace, name)
            })
            .collect()
    }

    pub(super) fn uid(&self, object: &KubernetesObjectRef) -> Option<&str> {
        let uid = self.uids.get(object.kind.name());
        uid.map(String::as_str).filter(|uid| !uid.is_empty())
    }

    /// Deletes the service account first, which invalidates its token. If one deletion is refused,
    /// the others still take the token's rights away. Returns whether any object existed.
    pub(super) async fn delete(
        &self,
        api: &KubernetesApi,
        objects: &[KubernetesObjectRef],
    ) -> Result<bool, Failure> {
        let mut outcome = Ok(false);
        for object in objects.iter().rev() {
            let deleted = api.delete(&object.path(), self.uid(object)).await;
            match deleted.map_err(|error| object.failure("delete", &error)) {
                Err(outage @ Failure::Away(_)) => return Err(outage),
                deleted => outcome = outcome.and_then(|existed| Ok(deleted? || existed)),
            }
        }
        outcome
    }

    /// Like [`Self::delete`], if `api` may not be the cluster of the lease.
    async fn delete_at_origin(
        &self,
        cx: Cx<'_>,
        api: &KubernetesApi,
        objects: &[KubernetesObjectRef],
    ) -> Result<(), Failure> {
        let imported: ImportedKubernetesOrigin = cx.store.get("").await?.unwrap_or_default();
        let Some(origin) = self.origin.as_ref().or(imported.origin.as_ref()) else {
            return self.delete(api, objects).await.map(drop);
        };
        let are_unique = objects
            .iter()
            .all(|object| self.uid(object).is_some() || generated_name::is_unique(&object.name));
        if !are_unique {
            origin.confirm(api).await?;
            return self.delete(api, objects).await.map(drop);
        }
        // Finding one of them proves that it is their cluster.
        if self.delete(api, objects).await? {
            return Ok(());
        }
        origin.confirm(api).await
    }
}

pub(super) async fn revoke(cx: Cx<'_>, lease: KubernetesLease) -> Result<(), Failure> {
    let objects = lease.objects()?;
    if objects.is_empty() {
        return Ok(());
    }
    let api = config::load_api(cx).await?;
    with_external_timeout(Box::pin(lease.delete_at_origin(cx, &api, &objects))).await?;
    // A deletion can overtake a creation that has timed out, so it is repeated for a while.
    if lease.uids.is_empty()
        && cx.now().abs_diff(lease.unique_since) < PROVISIONAL_LEASE_TIMEOUT.as_secs()
    {
        return Err(Failure::Refused(
            "Kubernetes may still create an object of a failed request; retry in a minute"
                .to_owned(),
        ));
    }
    Ok(())
}
