//! Recognizes the cluster of a lease. Any other cluster would report that its objects are gone.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_external::kubernetes::{KubernetesApi, KubernetesApiError};
use strongroom_kit::{Failure, StoredRecord, crypto::Sha256};

use super::objects::api_failure;

/// Cannot be deleted, so its UID identifies a cluster.
pub(super) const SYSTEM_NAMESPACE: &str = "kube-system";

/// The cluster in which a lease's objects were created.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct KubernetesOrigin {
    host: String,
    /// Tells clusters with the same internal address apart. Empty if it is unknown.
    ca_sha256: String,
    /// A namespace that the engine could read, if any.
    namespace: String,
    namespace_uid: String,
}

/// The cluster of imported leases, which name none themselves.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ImportedKubernetesOrigin {
    /// `None` while the configuration is the imported one.
    pub(super) origin: Option<KubernetesOrigin>,
}

impl StoredRecord for ImportedKubernetesOrigin {
    const FOLDER: &str = "imported-origin";
}

impl KubernetesOrigin {
    pub(super) fn new(host: &str, ca_pem: &str) -> Self {
        Self {
            host: host.trim_end_matches('/').to_owned(),
            ca_sha256: match ca_pem.trim() {
                "" => String::new(),
                pem => hex::encode(Sha256::digest(pem.as_bytes())),
            },
            ..Self::default()
        }
    }

    /// Identifies the cluster by the first of `namespaces` that the engine may read.
    pub(super) async fn identify(
        api: &KubernetesApi,
        namespaces: &[&str],
    ) -> Result<Self, Failure> {
        let mut origin = Self::new(&api.host, &api.trust.ca_pem);
        for &namespace in namespaces {
            if let Some(uid) = namespace_uid(api, namespace).await? {
                namespace.clone_into(&mut origin.namespace);
                origin.namespace_uid = uid;
                break;
            }
        }
        Ok(origin)
    }

    /// Fails unless `api` belongs to this cluster.
    pub(super) async fn confirm(&self, api: &KubernetesApi) -> Result<(), Failure> {
        let uid = match self.namespace.as_str() {
            "" => None,
            namespace => namespace_uid(api, namespace).await?,
        };
        let current = Self::new(&api.host, &api.trust.ca_pem);
        let is_same = match uid {
            Some(uid) if uid == self.namespace_uid => true,
            Some(_) if self.namespace == SYSTEM_NAMESPACE => false,
            // Any other namespace may have been deleted, or created again.
            Some(_) | None => {
                self.host == current.host
                    && (self.ca_sha256.is_empty() || self.ca_sha256 == current.ca_sha256)
            }
        };
        if is_same {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "the lease is from the cluster at {:?}, and config may now name another cluster; \
             restore config, or delete the lease's objects there and force the revocation",
            self.host
        )))
    }
}

async fn namespace_uid(api: &KubernetesApi, namespace: &str) -> Result<Option<String>, Failure> {
    match api.metadata(namespace).await {
        Ok(metadata) => Ok(Some(metadata.uid).filter(|uid| !uid.is_empty())),
        Err(KubernetesApiError::Status(403 | 404, _)) => Ok(None),
        Err(error) => Err(api_failure("identify the cluster", &error)),
    }
}
