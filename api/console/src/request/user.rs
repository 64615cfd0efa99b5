//! The logged-in user, as looked up before a page is rendered.
//!
//! Some questions are asked at once for every page: who it is, which mounts they may see (which also says whether the token is still
//! valid: it needs no right), and what they may do.

use std::collections::BTreeMap;

use axum::extract::FromRequestParts;
use http::{Uri, request::Parts};
use serde_json::{Value, json};
use tokio::join;

use super::{
    namespace::{self, api_of},
    oidc::afterwards,
    outcome::Stop,
};
use crate::{
    client::{
        api::{Asked, Method, Said, SharedApi, at},
        ask, lifecycle, replication,
        session::Session,
    },
    layout::{
        page::{self, Area},
        text::millis,
    },
};

/// What decides which areas are shown: who may do one of these sees it.
const ACCESS: [&str; 5] = [
    "sys/policies/acl/",
    "sys/auth",
    "identity/entity/id/",
    "sys/namespaces/",
    "sys/capabilities/explain",
];
const CLUSTER: [&str; 10] = [
    "sys/nodes",
    "sys/storage/raft/autopilot/state",
    "sys/sealwrap/rewrap",
    "sys/sealwrap/report",
    "sys/storage/raft/snapshot",
    "sys/storage/raft/snapshot-auto/config/",
    "sys/audit",
    "sys/leases/lookup/",
    "sys/quotas/rate-limit/",
    "sys/storage/raft/feature-level",
];
/// The paths of the disaster recovery page, which is part of the cluster area too.
pub(crate) const DISASTER_RECOVERY: [&str; 8] = [
    "sys/replication/dr/primary/enable",
    "sys/replication/dr/primary/secondary-token",
    "sys/replication/dr/primary/revoke-secondary",
    "sys/replication/dr/primary/demote",
    "sys/replication/dr/primary/disable",
    "sys/replication/dr/secondary/generate-public-key",
    "sys/replication/dr/secondary/enable",
    "sys/storage/raft/backup/status",
];
/// What decides about single buttons.
const BUTTONS: [&str; 4] = [
    "sys/mounts/",
    "sys/auth/",
    "sys/audit/",
    "sys/wrapping/wrap",
];
/// Engines that have seal wrap whatever their mount says.
const KEEP_KEYS: [&str; 6] = ["database", "identity", "pki", "ssh", "totp", "transit"];

/// Where something can be found.
#[derive(Clone, Debug)]
pub(crate) struct Mount {
    /// With a slash at the end; an auth method's without `auth/`.
    pub(crate) path: String,
    /// `kv`, `transit`, `userpass` and so on.
    pub(crate) kind: String,
    pub(crate) description: String,
    /// Version 2 of the key-value engine.
    pub(crate) has_versions: bool,
    /// Whether the HSM wraps what it stores for users.
    pub(crate) wrapped: bool,
    /// That was changed, and not all values have followed yet.
    pub(crate) converting: bool,
}

/// Who is logged in.
pub(crate) struct User {
    pub(crate) api: SharedApi,
    /// The page is about the cluster, which may have no leader: reads take what this node knows.
    stale: bool,
    pub(crate) session: Session,
    /// What was asked for.
    pub(crate) uri: Uri,
    /// As the login said; empty if the token may not look at itself.
    pub(crate) name: String,
    pub(crate) policies: Vec<String>,
    /// Milliseconds since the Unix epoch.
    pub(crate) until: u64,
    /// Secrets engines that they may see.
    pub(crate) stores: Vec<Mount>,
    /// Auth methods that they may see.
    pub(crate) methods: Vec<Mount>,
    pub(crate) rights: Rights,
    /// Whether the keys are protected by an HSM, and not by one in a configuration.
    pub(crate) has_hsm: bool,
    /// Whether they are in a namespace, or can go to one.
    pub(crate) has_namespaces: bool,
}

/// What a token may do, by path.
#[derive(Default)]
pub(crate) struct Rights(BTreeMap<String, Vec<String>>);

/// Stands for anything in a folder. For the folder itself the API reports the rule that decides about listing it.
fn child_of(path: &str) -> Option<String> {
    path.ends_with('/').then(|| format!("{path}*"))
}

impl Rights {
    /// The body of a request to `sys/capabilities-self`.
    fn question(paths: &[&str]) -> Value {
        let children = paths.iter().filter_map(|path| child_of(path));
        let all = paths.iter().map(ToString::to_string).chain(children);
        json!({ "paths": all.collect::<Vec<_>>() })
    }

    fn of(said: &Said) -> Self {
        let paths = said.data().into_iter().flatten();
        let paths = paths.map(|(path, rights)| {
            let rights = rights.as_array().into_iter().flatten();
            let rights = rights.filter_map(|right| Some(right.as_str()?.to_owned()));
            (path.clone(), rights.collect())
        });
        Self(paths.collect())
    }

    /// Whether `right` is given at `path`, which must have been asked for.
    pub(crate) fn may(&self, right: &str, path: &str) -> bool {
        let inside = child_of(path).filter(|_| right != "list");
        let inside = inside.and_then(|child| self.0.get(&child));
        let rights = inside.or_else(|| self.0.get(path)).into_iter().flatten();
        rights
            .into_iter()
            .any(|given| given == right || given == "root")
    }

    /// Whether something can be written at `path`.
    pub(crate) fn may_write(&self, path: &str) -> bool {
        self.may("update", path) || self.may("create", path)
    }

    /// Whether anything can be done at one of `paths`.
    pub(crate) fn any(&self, paths: &[&str]) -> bool {
        // A folder counts by `list` alone: everybody may write to `sys/leases/lookup`.
        let given = |path: &&str| match path.ends_with('/') {
            true => self.may("list", path),
            false => self.may("read", path) || self.may_write(path),
        };
        paths.iter().any(given)
    }
}

impl<S: Sync> FromRequestParts<S> for User {
    type Rejection = Stop;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Stop> {
        let api = api_of(parts)?;
        let back = || afterwards(&parts.uri);
        let session = Session::of(&*api, &parts.headers).ok_or_else(|| Stop::LogIn(back()))?;
        let stale = matches!(parts.uri.path(), "/ui/cluster" | "/ui/cluster/live");
        match Self::of(api.clone(), session.clone(), &parts.uri, stale).await {
            // This node may not have heard of the login yet.
            Err(Stop::LogIn(_)) if stale => Self::of(api, session, &parts.uri, false).await,
            user => user,
        }
    }
}

impl User {
    /// The same user as of now; `None`: the session is over, or nobody can say.
    pub(crate) async fn again(self) -> Option<Self> {
        if self.session.until <= self.api.now_ms() {
            return None;
        }
        Self::of(self.api, self.session, &self.uri, true).await.ok()
    }

    async fn of(api: SharedApi, session: Session, uri: &Uri, stale: bool) -> Result<Self, Stop> {
        let asks = |method, path, body| {
            let token = Some(session.token.as_str());
            api.ask(Asked {
                stale,
                ..ask::plainly(token, method, path, body)
            })
        };
        let areas =
            Rights::question(&[&ACCESS[..], &CLUSTER, &DISASTER_RECOVERY, &BUTTONS].concat());
        let (mounts, known, rights, seal, below, is_open) = join!(
            asks(Method::Get, "sys/internal/ui/mounts", None),
            asks(Method::Get, "auth/token/lookup-self", None),
            asks(Method::Post, "sys/capabilities-self", Some(&areas)),
            asks(Method::Get, "sys/seal-status", None),
            asks(Method::Get, namespace::BELOW, None),
            lifecycle::is_open(&*api, &session, stale),
        );
        // On a DR secondary, the login page leads to the replication status.
        if replication::is_disabled_on_secondary(&mounts) {
            return Err(Stop::LogIn(afterwards(uri)));
        }
        if !api.namespace().is_empty() && matches!(mounts.status, 404 | 503) {
            return Err(namespace::closed(&*api, &mounts.why()));
        }
        if mounts.status == 403 || !is_open.map_err(|said| Stop::with(page::trouble(&said)))? {
            return Err(Stop::LogIn(afterwards(uri)));
        }
        if !mounts.is_ok() {
            return Err(Stop::with(page::trouble(&mounts)));
        }
        let text = |name| known.field(name).as_str().unwrap_or_default();
        let policies = ["policies", "identity_policies"].map(|name| known.field(name).as_array());
        let policies = policies.into_iter().flatten().flatten();
        let policies = policies.filter_map(|name| Some(name.as_str()?.to_owned()));
        Ok(Self {
            name: text("display_name").to_owned(),
            policies: policies.collect(),
            until: millis(text("expire_time")).map_or(session.until, |end| end.min(session.until)),
            stores: seen(mounts.field("secret")),
            methods: seen(mounts.field("auth")),
            rights: Rights::of(&rights),
            has_hsm: at(&seal.body, "type") == "pkcs11"
                && at(&seal.body, "opens_without_hsm") != true,
            has_namespaces: below.is_ok() || !api.namespace().is_empty(),
            uri: uri.clone(),
            stale,
            api,
            session,
        })
    }
}

fn seen(mounts: &Value) -> Vec<Mount> {
    let mounts = mounts.as_object().into_iter().flatten();
    let mounts = mounts.map(|(path, mount)| {
        let text = |name| at(mount, name).as_str().unwrap_or_default().to_owned();
        Mount {
            path: path.clone(),
            kind: text("type"),
            description: text("description"),
            has_versions: at(at(mount, "options"), "version") == "2",
            wrapped: (at(mount, "seal_wrap") == true || KEEP_KEYS.contains(&text("type").as_str()))
                && text("seal_wrap_state") != "disabled",
            converting: text("seal_wrap_state") == "converting",
        }
    });
    mounts.collect()
}

impl User {
    fn token(&self) -> Option<&str> {
        Some(self.session.token.as_str())
    }

    pub(crate) async fn get(&self, path: &str) -> Said {
        self.get_with(path, &[]).await
    }

    /// As [`User::get`], never stale: for what only the leader knows.
    pub(crate) async fn get_fresh(&self, path: &str) -> Said {
        ask::ask(&*self.api, self.token(), Method::Get, path).await
    }

    /// As [`User::get`], with parameters.
    pub(crate) async fn get_with(&self, path: &str, query: &[(&str, &str)]) -> Said {
        let asked = Asked {
            query,
            stale: self.stale,
            ..ask::plainly(self.token(), Method::Get, path, None)
        };
        self.api.ask(asked).await
    }

    /// As [`User::get`]; the answer is wrapped for so many seconds.
    pub(crate) async fn get_wrapped(&self, path: &str, query: &[(&str, &str)], ttl: u64) -> Said {
        let asked = Asked {
            query,
            wrap_ttl: Some(ttl),
            ..ask::plainly(self.token(), Method::Get, path, None)
        };
        self.api.ask(asked).await
    }

    pub(crate) async fn list(&self, path: &str) -> Said {
        ask::ask(&*self.api, self.token(), Method::List, path).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Said {
        ask::ask(&*self.api, self.token(), Method::Delete, path).await
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> Said {
        ask::send(&*self.api, self.token(), Method::Post, path, Some(body)).await
    }

    pub(crate) async fn patch(&self, path: &str, body: &Value) -> Said {
        ask::send(&*self.api, self.token(), Method::Patch, path, Some(body)).await
    }

    /// What the user may do at `paths`. If they may not ask, everything is offered: the API decides.
    pub(crate) async fn rights_at(&self, paths: &[&str]) -> Rights {
        let said = self
            .post("sys/capabilities-self", &Rights::question(paths))
            .await;
        if said.is_ok() {
            return Rights::of(&said);
        }
        let all = |path: &&str| ((*path).to_owned(), vec!["root".to_owned()]);
        Rights(paths.iter().map(all).collect())
    }

    /// Whether there is something for them in an area.
    pub(crate) fn sees(&self, area: Area) -> bool {
        match area {
            Area::Secrets => true,
            Area::Access => self.rights.any(&ACCESS),
            Area::Cluster => {
                self.api.namespace().is_empty()
                    && (self.rights.any(&CLUSTER) || self.rights.any(&DISASTER_RECOVERY))
            }
        }
    }
}

/// Whether what is in a store are secrets by name.
pub(crate) fn holds_secrets(store: &Mount) -> bool {
    matches!(store.kind.as_str(), "kv" | "generic" | "cubbyhole")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{client::session::Kind, testing::Canned};

    #[tokio::test]
    async fn a_session_whose_mark_cannot_be_read_is_not_open() {
        let session = Session::new("t", Kind::Lent, 1_000).unwrap();
        for (status, is_in) in [(200, true), (404, false), (429, false), (503, false)] {
            let api = Canned::with_store().fails(Method::Get, &session.mark(), status);
            let user = User::of(Arc::new(api), session.clone(), &Uri::default(), false).await;
            assert_eq!(user.is_ok(), is_in, "{status}");
        }
    }
}
