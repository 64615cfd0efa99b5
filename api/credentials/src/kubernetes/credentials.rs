//! `creds/NAME`: creates a lease's objects, and a token.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_external::kubernetes::{KubernetesApi, KubernetesApiError, KubernetesObject};
use strongroom_kit::{Cx, Failure, Response, Seconds, Secret, with_external_timeout};

use super::{
    config,
    lease::KubernetesLease,
    manifests,
    objects::{KubernetesKind, KubernetesObjectRef, api_failure, check_name},
    origin::{KubernetesOrigin, SYSTEM_NAMESPACE},
    roles::KubernetesRole,
};

/// Kubernetes issues no token for fewer seconds.
const MIN_TTL: u64 = 600;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct KubernetesCredentialsRequest {
    /// Name of the role.
    name: String,
    /// Kubernetes namespace of the service account. Required, unless the role allows only one.
    kubernetes_namespace: String,
    /// Grants the rights in the whole cluster, instead of only in the namespace. Requires a role
    /// whose `kubernetes_role_type` is `ClusterRole`.
    cluster_role_binding: bool,
    /// TTL of the token: at least 10 minutes. 0 uses the role's `token_default_ttl`.
    ttl: Seconds,
    /// Audiences of the token. Empty uses the role's `token_default_audiences`.
    audiences: Vec<String>,
}

/// A Kubernetes service account token.
#[derive(Serialize, JsonSchema)]
pub(super) struct KubernetesCredentialsResponse {
    /// Name of the service account.
    service_account_name: String,
    /// Kubernetes namespace of the service account.
    service_account_namespace: String,
    /// Bearer token for the Kubernetes API.
    service_account_token: Secret,
}

/// A `TokenRequest`, as Kubernetes has granted it.
#[derive(Deserialize)]
struct GrantedTokenRequest {
    #[serde(default)]
    spec: TokenRequestSpec,
    status: TokenRequestStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TokenRequestSpec {
    expiration_seconds: Option<u64>,
}

#[derive(Deserialize)]
struct TokenRequestStatus {
    token: Secret,
}

pub(super) async fn issue(
    cx: Cx<'_>,
    request: KubernetesCredentialsRequest,
) -> Result<Response, Failure> {
    let role_name = request.name.to_ascii_lowercase();
    let role = cx.store.get::<KubernetesRole>(&role_name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {role_name}")))?;
    if request.cluster_role_binding
        && role.kubernetes_role_type != KubernetesKind::ClusterRole.name()
    {
        return Err(Failure::bad_request(
            "cluster_role_binding requires a role with kubernetes_role_type=ClusterRole",
        ));
    }
    let requested_ttl = request.ttl.or(role.token_default_ttl.0);
    let ttl = cx.lease_ttl(requested_ttl, role.token_max_ttl.0)?;
    if ttl < MIN_TTL {
        return Err(Failure::BadRequest(format!(
            "the ttl would be {ttl}s, but Kubernetes requires at least 10 minutes"
        )));
    }

    let api = config::load_api(cx).await?;
    let namespace = allowed_namespace(&api, &role, &request.kubernetes_namespace).await?;
    let mut lease = KubernetesLease {
        service_account_namespace: namespace.clone(),
        cluster_role_binding: request.cluster_role_binding,
        created_role_type: role.kubernetes_role_type.clone(),
        ..KubernetesLease::default()
    };
    let mut name = role.service_account_name.clone();
    if name.is_empty() {
        name = role.generate_name(cx, &role_name)?;
        lease.created_service_account.clone_from(&name);
        lease.created_role_binding.clone_from(&name);
    }
    if !role.generated_role_rules.is_empty() {
        lease.created_role.clone_from(&name);
    }
    let account = KubernetesObjectRef::new(KubernetesKind::ServiceAccount, &namespace, &name)?;
    let audiences = match &role.token_default_audiences {
        Some(defaults) if request.audiences.is_empty() => defaults,
        Some(_) | None => &request.audiences,
    };

    let mut issuance = KubernetesIssuance {
        api,
        role: &role,
        lease,
    };
    let granted =
        with_external_timeout(Box::pin(issuance.run(cx, &account, ttl, audiences))).await?;
    // A cluster can have a maximum of its own.
    let granted_ttl = granted.spec.expiration_seconds.unwrap_or(ttl).clamp(1, ttl);
    let mut response = Response::from_data(&KubernetesCredentialsResponse {
        service_account_name: name,
        service_account_namespace: namespace,
        service_account_token: granted.status.token,
    })?;
    if granted_ttl < ttl {
        response =
            response.with_warning(format!("Kubernetes has capped the ttl at {granted_ttl}s"));
    } else if ttl < requested_ttl {
        response = response.with_warning(format!(
            "the ttl is capped at {ttl}s by token_max_ttl or the mount's maximum"
        ));
    }
    Ok(response.with_lease(issuance.lease.to_lease(granted_ttl)?))
}

/// Returns the `requested` namespace, or the role's only one, if the role allows it.
async fn allowed_namespace(
    api: &KubernetesApi,
    role: &KubernetesRole,
    requested: &str,
) -> Result<String, Failure> {
    let selector = role.selector()?;
    if requested.is_empty() {
        return match role.namespaces() {
            [only] if only != "*" && selector.is_none() => Ok(only.clone()),
            _ => Err(Failure::bad_request(
                "kubernetes_namespace is required, because the role allows several",
            )),
        };
    }
    check_name("kubernetes_namespace", requested)?;
    if role
        .namespaces()
        .iter()
        .any(|name| name == "*" || name == requested)
    {
        return Ok(requested.to_owned());
    }
    if let Some(selector) = selector {
        match api.metadata(requested).await {
            Ok(metadata) if selector.matches(&metadata.labels) => return Ok(requested.to_owned()),
            Err(error) if !error.is_not_found() => {
                return Err(api_failure("read the labels of the namespace", &error));
            }
            Ok(_) | Err(_) => {}
        }
    }
    Err(Failure::BadRequest(format!(
        "the role does not allow the kubernetes_namespace {requested:?}"
    )))
}

/// The changes that one request makes in Kubernetes.
struct KubernetesIssuance<'a> {
    api: KubernetesApi,
    role: &'a KubernetesRole,
    lease: KubernetesLease,
}

impl KubernetesIssuance<'_> {
    async fn run(
        &mut self,
        cx: Cx<'_>,
        account: &KubernetesObjectRef,
        ttl: u64,
        audiences: &[String],
    ) -> Result<GrantedTokenRequest, Failure> {
        let objects = self.lease.objects()?;
        if !objects.is_empty() {
            let namespaces = [
                SYSTEM_NAMESPACE,
                self.lease.service_account_namespace.as_str(),
            ];
            self.lease.origin = Some(KubernetesOrigin::identify(&self.api, &namespaces).await?);
        }
        if self.role.name_template.is_empty() {
            self.lease.unique_since = cx.now();
        } else {
            self.require_free_names(&objects).await?;
        }
        // Also without objects: a deposed leader or an exhausted lease quota then creates no token.
        cx.store
            .commit_provisional_lease(&self.lease.to_lease(ttl)?)
            .await?;

        let mut created = Vec::new();
        for object in objects {
            let manifest = manifests::build(self.role, &self.lease, &object)?;
            match self.api.create(&object.collection_path, &manifest).await {
                Ok(KubernetesObject { metadata }) => {
                    self.lease
                        .uids
                        .insert(object.kind.name().to_owned(), metadata.uid);
                    created.push(object);
                }
                Err(error) => {
                    self.roll_back(cx, &created, &error).await?;
                    return Err(object.failure("create", &error));
                }
            }
        }

        let request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": { "audiences": audiences, "expirationSeconds": ttl },
        });
        let granted = self
            .api
            .create(&(account.path() + "/token"), &request)
            .await;
        if let Err(error) = &granted {
            self.roll_back(cx, &created, error).await?;
        }
        granted.map_err(|error| account.failure("create a token for", &error))
    }

    /// A provisional lease deletes by name, so it must not name someone else's object. Unlike a
    /// read, a dry run needs no further permission.
    async fn require_free_names(&self, objects: &[KubernetesObjectRef]) -> Result<(), Failure> {
        for object in objects {
            let manifest = manifests::build(self.role, &self.lease, object)?;
            let path = format!("{}?dryRun=All", object.collection_path);
            let Err(error) = self.api.create::<KubernetesObject>(&path, &manifest).await else {
                continue;
            };
            // Without the `bind` permission, a binding is refused while its role does not exist.
            if !error.is_not_found() {
                return Err(object.failure("create", &error));
            }
        }
        Ok(())
    }

    /// After a rejection, exactly the `created` objects exist. After any other error, the
    /// provisional lease deletes all that may exist.
    async fn roll_back(
        &self,
        cx: Cx<'_>,
        created: &[KubernetesObjectRef],
        error: &KubernetesApiError,
    ) -> Result<(), Failure> {
        if !error.is_rejection() {
            return Ok(());
        }
        if error.is_name_taken() {
            // The lease would delete the other object, so it ends even if ours have to remain.
            cx.store.discard_provisional_lease().await?;
            return self.lease.delete(&self.api, created).await.map(drop);
        }
        if self.lease.delete(&self.api, created).await.is_ok() {
            cx.store.discard_provisional_lease().await?;
        }
        Ok(())
    }
}
