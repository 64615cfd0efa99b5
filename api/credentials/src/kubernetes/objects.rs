//! The kinds, names and paths of the objects that the engine creates.

use strongroom_external::kubernetes::KubernetesApiError;
use strongroom_kit::Failure;

pub(super) const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
const MAX_NAME_BYTES: usize = 253;
/// How much of an error from Kubernetes is passed on.
const MAX_MESSAGE_CHARS: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KubernetesKind {
    Role,
    ClusterRole,
    RoleBinding,
    ClusterRoleBinding,
    ServiceAccount,
}

impl KubernetesKind {
    /// Parses a `kubernetes_role_type`.
    pub(super) fn from_role_type(text: &str) -> Result<Self, Failure> {
        match text.to_ascii_lowercase().as_str() {
            "" | "role" => Ok(Self::Role),
            "clusterrole" => Ok(Self::ClusterRole),
            _ => Err(Failure::bad_request(
                "kubernetes_role_type must be Role or ClusterRole",
            )),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Role => "Role",
            Self::ClusterRole => "ClusterRole",
            Self::RoleBinding => "RoleBinding",
            Self::ClusterRoleBinding => "ClusterRoleBinding",
            Self::ServiceAccount => "ServiceAccount",
        }
    }

    pub(super) fn api_version(self) -> String {
        if self == Self::ServiceAccount {
            "v1".to_owned()
        } else {
            format!("{RBAC_GROUP}/v1")
        }
    }

    fn collection_path(self, namespace: &str) -> String {
        let plural = self.name().to_ascii_lowercase() + "s";
        match self {
            Self::ServiceAccount => format!("/api/v1/namespaces/{namespace}/{plural}"),
            Self::Role | Self::RoleBinding => {
                format!("/apis/{RBAC_GROUP}/v1/namespaces/{namespace}/{plural}")
            }
            Self::ClusterRole | Self::ClusterRoleBinding => {
                format!("/apis/{RBAC_GROUP}/v1/{plural}")
            }
        }
    }
}

/// Names one object, in a way that is safe in a URL.
pub(super) struct KubernetesObjectRef {
    pub(super) kind: KubernetesKind,
    pub(super) name: String,
    pub(super) collection_path: String,
}

impl KubernetesObjectRef {
    pub(super) fn new(kind: KubernetesKind, namespace: &str, name: &str) -> Result<Self, Failure> {
        check_name("the namespace", namespace)?;
        check_name("the name", name)?;
        Ok(Self {
            kind,
            name: name.to_owned(),
            collection_path: kind.collection_path(namespace),
        })
    }

    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.collection_path, self.name)
    }

    /// `action` is a verb, such as `delete`.
    pub(super) fn failure(&self, action: &str, error: &KubernetesApiError) -> Failure {
        api_failure(
            &format!("{action} the {} {:?}", self.kind.name(), self.name),
            error,
        )
    }
}

/// Requires a DNS subdomain, as Kubernetes does for service accounts.
pub(super) fn check_name(subject: &str, name: &str) -> Result<(), Failure> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    if name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "{subject} {name:?} is not valid in Kubernetes: use up to {MAX_NAME_BYTES} lowercase \
         letters and digits, with '-' or '.' between them"
    )))
}

/// `action` completes "failed to".
pub(super) fn api_failure(action: &str, error: &KubernetesApiError) -> Failure {
    let mut message = format!("failed to {action}: {error}");
    let KubernetesApiError::Status(code, status) = error else {
        return Failure::Away(message);
    };
    if !status.message.is_empty() {
        message.push_str(": ");
        message.extend(status.message.chars().take(MAX_MESSAGE_CHARS));
    }
    match code {
        // These fail all other calls too.
        401 | 429 | 502..=504 => Failure::Away(message),
        _ => Failure::Refused(message),
    }
}
