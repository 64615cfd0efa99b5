//! The directory that a request was sent to, with its role and issuer.

use strongroom_kit::{Cx, Failure};

use super::{
    problem::{Kind, Problem, Refused},
    settings::Settings,
};
use crate::settings::Cluster;

/// What stands before `acme/` in the request's path, and behind it.
pub(super) fn split(cx: Cx<'_>) -> (&str, &str) {
    let path = cx.request.path;
    // The last one: a role may have this name too.
    let at = path.rfind("acme/").unwrap_or_default();
    let (before, inside) = path.split_at_checked(at).unwrap_or_default();
    (before, inside.trim_start_matches("acme/"))
}

/// The name behind `word`, and what follows it.
fn named<'p>(path: &'p str, word: &str) -> (Option<String>, &'p str) {
    let found = path
        .strip_prefix(word)
        .and_then(|rest| rest.split_once('/'));
    found.map_or((None, path), |(name, rest)| (Some(name.to_owned()), rest))
}

/// Where a request came in.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    /// Address of `acme/`, with the slash.
    pub(super) base: String,
    /// The directory's path inside the mount, such as `roles/web/acme/`.
    pub(super) path: String,
    pub(super) issuer: Option<String>,
    pub(super) role: Option<String>,
    pub(super) settings: Settings,
}

impl Directory {
    /// 404 unless ACME is enabled.
    pub(super) async fn of(cx: Cx<'_>) -> Result<Self, Refused> {
        let settings = cx.store.get::<Settings>("").await?.unwrap_or_default();
        let cluster = cx.store.get::<Cluster>("").await?.unwrap_or_default();
        if !settings.enabled || cluster.path.is_empty() {
            return Err(Failure::NotFound.into());
        }
        let (inside, _) = split(cx);
        let (issuer, below) = named(inside, "issuer/");
        let (role, _) = named(below, "roles/");
        let directory = Self {
            base: format!("{}/{inside}acme/", cluster.path.trim_end_matches('/')),
            path: format!("{inside}acme/"),
            issuer,
            role,
            settings,
        };
        if let Some(role) = &directory.role {
            directory.check_role(role)?;
        }
        if let Some(issuer) = &directory.issuer {
            directory.check_issuer(cx, issuer).await?;
        }
        Ok(directory)
    }

    pub(super) fn check_role(&self, name: &str) -> Result<(), Problem> {
        if self.settings.allows_role(name) {
            return Ok(());
        }
        let why = "ACME is not allowed for this role: see allowed_roles";
        Err(Problem::new(Kind::Unauthorized, why))
    }

    pub(super) async fn check_issuer(&self, cx: Cx<'_>, reference: &str) -> Result<(), Refused> {
        if self.settings.allows_issuer(cx, reference).await? {
            return Ok(());
        }
        let why = "ACME is not allowed for this issuer: see allowed_issuers";
        Err(Problem::new(Kind::Unauthorized, why).into())
    }

    pub(super) fn url(&self, inside: &str) -> String {
        [self.base.as_str(), inside].concat()
    }
}

/// The id in the request's path: `order/ID/…`.
pub(super) fn id_in_path(cx: Cx<'_>) -> &str {
    let (_, inside) = split(cx);
    inside.split('/').nth(1).unwrap_or_default()
}
