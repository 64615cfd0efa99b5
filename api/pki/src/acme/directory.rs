//! The ACME directory that a request was sent to: the URL prefix of a set of ACME endpoints, which
//! may name a role and an issuer.

use strongroom_kit::{Cx, Failure};

use super::{
    problem::{AcmeError, AcmeProblem, AcmeProblemType},
    settings::AcmeConfig,
};
use crate::settings::PkiClusterConfig;

/// Splits the request path into the parts before and after `acme/`.
pub(super) fn split_request_path(cx: Cx<'_>) -> (&str, &str) {
    let path = cx.request.path;
    // Search from the end, because a role may also be named `acme`.
    let offset = path.rfind("acme/").unwrap_or_default();
    let (prefix, subpath) = path.split_at_checked(offset).unwrap_or_default();
    (prefix, subpath.trim_start_matches("acme/"))
}

/// Splits a path of the form `{prefix}{name}/{rest}` into `name` and `rest`. Any other path is
/// returned unchanged, with `None`.
fn split_named_segment<'p>(path: &'p str, prefix: &str) -> (Option<String>, &'p str) {
    let parts = path
        .strip_prefix(prefix)
        .and_then(|rest| rest.split_once('/'));
    parts.map_or((None, path), |(name, rest)| (Some(name.to_owned()), rest))
}

/// The ACME directory that a request was sent to.
#[derive(Clone, Debug)]
pub(super) struct AcmeDirectory {
    /// External URL of `acme/`, with the trailing slash.
    pub(super) base_url: String,
    /// The directory's path inside the mount, such as `roles/web/acme/`.
    pub(super) path: String,
    /// The issuer reference in the path, if any.
    pub(super) issuer: Option<String>,
    /// The role name in the path, if any.
    pub(super) role: Option<String>,
    pub(super) config: AcmeConfig,
}

impl AcmeDirectory {
    /// Finds the directory in the request path, and checks that its role and issuer are allowed.
    /// Fails with 404 unless ACME is enabled.
    pub(super) async fn from_request(cx: Cx<'_>) -> Result<Self, AcmeError> {
        let config = cx.store.get::<AcmeConfig>("").await?.unwrap_or_default();
        let cluster = cx
            .store
            .get::<PkiClusterConfig>("")
            .await?
            .unwrap_or_default();
        if !config.enabled || cluster.path.is_empty() {
            return Err(Failure::NotFound.into());
        }

        let (prefix, _) = split_request_path(cx);
        let (issuer, rest) = split_named_segment(prefix, "issuer/");
        let (role, _) = split_named_segment(rest, "roles/");
        let directory = Self {
            base_url: format!("{}/{prefix}acme/", cluster.path.trim_end_matches('/')),
            path: format!("{prefix}acme/"),
            issuer,
            role,
            config,
        };

        if let Some(role) = &directory.role {
            directory.check_role(role)?;
        }
        if let Some(issuer) = &directory.issuer {
            directory.check_issuer(cx, issuer).await?;
        }
        Ok(directory)
    }

    pub(super) fn check_role(&self, name: &str) -> Result<(), AcmeProblem> {
        if self.config.allows_role(name) {
            return Ok(());
        }
        let detail = "ACME is not allowed for this role: see allowed_roles";
        Err(AcmeProblem::new(AcmeProblemType::Unauthorized, detail))
    }

    pub(super) async fn check_issuer(&self, cx: Cx<'_>, issuer_ref: &str) -> Result<(), AcmeError> {
        if self.config.allows_issuer(cx, issuer_ref).await? {
            return Ok(());
        }
        let detail = "ACME is not allowed for this issuer: see allowed_issuers";
        Err(AcmeProblem::new(AcmeProblemType::Unauthorized, detail).into())
    }

    pub(super) fn url(&self, subpath: &str) -> String {
        [self.base_url.as_str(), subpath].concat()
    }
}

/// The ID in a request path such as `order/ID/…`.
pub(super) fn id_in_path(cx: Cx<'_>) -> &str {
    let (_, subpath) = split_request_path(cx);
    subpath.split('/').nth(1).unwrap_or_default()
}
