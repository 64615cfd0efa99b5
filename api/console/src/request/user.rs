//! The logged-in user, as looked up before a page is rendered.
//!
//! Every page that needs a login starts with concurrent requests for the user's token, capabilities
//! and visible mounts, the seal status, the child namespaces, and whether the session is open. The
//! request for mounts needs no capability, so it also shows whether the token is still valid.

use std::{collections::BTreeMap, iter::zip};

use axum::extract::FromRequestParts;
use http::{Uri, request::Parts};
use parking_lot::Mutex;
use serde_json::{Value, json};
use strongroom_responses::access::{MountResponse, TokenLookupResponse, UiMountsResponse};
use strongroom_responses::seal::SealStatus;
use tokio::join;

use super::{
    namespace::{self, namespaced_api},
    oidc::return_url_after_login,
    page_result::EarlyResponse,
};
use crate::{
    client::{
        api::{ApiCall, ApiMethod, ApiResponse, SharedApi},
        calls,
        controlled_call::ControlledCall,
        replication,
        session::ConsoleSession,
        session_lifecycle::{self, ReadFreshness},
    },
    layout::{
        page::{self, NavigationArea},
        text::parse_unix_ms,
    },
};

/// The access area is shown to a user with a capability at one of these paths.
const ACCESS_AREA_PATHS: [&str; 8] = [
    "sys/policies/acl/",
    "sys/auth",
    "identity/entity/id/",
    "identity/group/id/",
    "identity/mfa/method/totp/",
    "sys/namespaces/",
    "sys/capabilities/explain",
    "sys/policies/who-can",
];
/// The cluster area is shown to a user with a capability at one of these paths.
const CLUSTER_AREA_PATHS: [&str; 13] = [
    "sys/check",
    "sys/key-holders",
    "sys/key-holders/verify",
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
pub(crate) const DISASTER_RECOVERY_PATHS: [&str; 8] = [
    "sys/replication/dr/primary/enable",
    "sys/replication/dr/primary/secondary-token",
    "sys/replication/dr/primary/revoke-secondary",
    "sys/replication/dr/primary/demote",
    "sys/replication/dr/primary/disable",
    "sys/replication/dr/secondary/generate-public-key",
    "sys/replication/dr/secondary/enable",
    "sys/storage/raft/backup/status",
];
pub(crate) const RECOVER_MOUNT_PATH: &str = "sys/storage/raft/snapshot-recover-mount";
/// The paths whose capabilities decide whether individual buttons are shown.
const BUTTON_PATHS: [&str; 5] = [
    RECOVER_MOUNT_PATH,
    "sys/mounts/",
    "sys/auth/",
    "sys/audit/",
    "sys/wrapping/wrap",
];
/// The [`VisibleMount::mount_type`] of every external plugin, so that none gets the pages of a
/// built-in engine with the same name.
pub(crate) const PLUGIN_TYPE: &str = "plugin";
/// Mount types that use seal wrap without the mount's `seal_wrap` setting. It should match
/// `Mount::wants_seal_wrap` in the core.
const TYPES_SEAL_WRAPPED_BY_DEFAULT: [&str; 13] = [
    "aws",
    "database",
    "identity",
    "kmip",
    "kubernetes",
    "ldap",
    "openldap",
    "pki",
    PLUGIN_TYPE,
    "rabbitmq",
    "ssh",
    "totp",
    "transit",
];

/// The parameters of a request's query.
type Query<'a> = &'a [(&'a str, &'a str)];

/// A mount that the user may see.
#[derive(Clone, Debug)]
pub(crate) struct VisibleMount {
    /// Ends with a slash. An auth method's does not begin with `auth/`.
    pub(crate) path: String,
    /// `kv`, `transit`, `userpass` and so on, or [`PLUGIN_TYPE`]. It selects the pages.
    pub(crate) mount_type: String,
    /// The type as the API reports it, which for a plugin is its name.
    pub(crate) type_name: String,
    pub(crate) description: String,
    pub(crate) accessor: String,
    /// Whether it is a KV version 2 mount.
    pub(crate) is_versioned: bool,
    /// Whether the mount writes its data with seal wrap.
    pub(crate) is_seal_wrapped: bool,
    /// Whether the seal wrap setting was changed and some values are not converted yet.
    pub(crate) is_converting_seal_wrap: bool,
}

/// The logged-in user of a request.
pub(crate) struct ConsoleUser {
    pub(crate) api: SharedApi,
    /// Whether reads may use this node's local state. Set for pages that must work without a
    /// leader.
    allow_stale: bool,
    pub(crate) session: ConsoleSession,
    /// The URI of the request.
    pub(crate) uri: Uri,
    /// The token's display name; empty if the token may not look itself up.
    pub(crate) display_name: String,
    /// Empty if the token has no entity, or may not look itself up.
    pub(crate) entity_id: String,
    pub(crate) policies: Vec<String>,
    /// When the session or its token expires, in milliseconds since the Unix epoch.
    pub(crate) expires_at_ms: u64,
    /// The secrets engines that the user may see.
    pub(crate) secrets_engines: Vec<VisibleMount>,
    /// The auth methods that the user may see.
    pub(crate) auth_methods: Vec<VisibleMount>,
    /// The capabilities at the paths of this file's constants. For other paths, use
    /// [`ConsoleUser::capabilities_at`].
    pub(crate) preloaded_capabilities: PathCapabilities,
    /// Whether the seal is a PKCS#11 HSM, and the data cannot be decrypted without it.
    pub(crate) has_hsm: bool,
    /// Whether the user is in a namespace, or can enter one.
    pub(crate) has_namespaces: bool,
    /// The call whose approval the page offers to request.
    pub(super) controlled_call: Mutex<Option<ControlledCall>>,
    /// The path and the error of the page's first read that the cluster was too busy or unable to
    /// serve. The frame shows it, so that no page presents a failed read as an absence of data.
    pub(super) failed_read: Mutex<Option<(String, String)>>,
}

/// A token's capabilities, by path.
#[derive(Default)]
pub(crate) struct PathCapabilities(BTreeMap<String, Vec<String>>);

/// `folder/*`, which stands for any entry of a folder; `None` if `path` is no folder. For the
/// folder's own path, the API reports only the capabilities of the rule that governs listing it.
fn entry_wildcard(path: &str) -> Option<String> {
    path.ends_with('/').then(|| format!("{path}*"))
}

impl PathCapabilities {
    /// The body of a request to `sys/capabilities-self`.
    fn request_body(paths: &[&str]) -> Value {
        let children = paths.iter().filter_map(|path| entry_wildcard(path));
        let all_paths = paths.iter().map(ToString::to_string).chain(children);
        json!({ "paths": all_paths.collect::<Vec<_>>() })
    }

    /// Whether `capability` is granted at `path`, which must have been in the request. For a
    /// folder, any capability but `list` refers to its entries.
    pub(crate) fn allows(&self, capability: &str, path: &str) -> bool {
        let child_rule = match capability {
            "list" => None,
            _ => entry_wildcard(path).and_then(|child| self.0.get(&child)),
        };
        child_rule
            .or_else(|| self.0.get(path))
            .into_iter()
            .flatten()
            .any(|granted| granted == capability || granted == "root")
    }

    /// Whether `create` or `update` is granted at `path`.
    pub(crate) fn allows_write(&self, path: &str) -> bool {
        self.allows("update", path) || self.allows("create", path)
    }

    /// Whether the user may list, read or write at least one of `paths`.
    pub(crate) fn allows_any(&self, paths: &[&str]) -> bool {
        // For a folder only `list` counts, because every token may write to `sys/leases/lookup`.
        let is_allowed = |path: &&str| match path.ends_with('/') {
            true => self.allows("list", path),
            false => self.allows("read", path) || self.allows_write(path),
        };
        paths.iter().any(is_allowed)
    }
}

impl<S: Sync> FromRequestParts<S> for ConsoleUser {
    type Rejection = EarlyResponse;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, EarlyResponse> {
        let api = namespaced_api(parts)?;
        let return_url = || return_url_after_login(&parts.uri);
        let session = ConsoleSession::from_headers(&*api, &parts.headers)
            .ok_or_else(|| EarlyResponse::RedirectToLogin(return_url()))?;
        let freshness = match parts.uri.path() {
            "/ui/cluster" | "/ui/cluster/live" => ReadFreshness::AllowStale,
            _ => ReadFreshness::Confirmed,
        };
        match Self::load(api.clone(), session.clone(), &parts.uri, freshness).await {
            // This node may not have applied the login yet.
            Err(EarlyResponse::RedirectToLogin(_)) if freshness == ReadFreshness::AllowStale => {
                Self::load(api, session, &parts.uri, ReadFreshness::Confirmed).await
            }
            user => user,
        }
    }
}

impl ConsoleUser {
    /// Loads the user again; `None` if the session has ended or cannot be checked.
    pub(crate) async fn refresh(self) -> Option<Self> {
        if self.session.expires_at_ms <= self.api.now_ms() {
            return None;
        }
        Self::load(self.api, self.session, &self.uri, ReadFreshness::AllowStale)
            .await
            .ok()
    }

    async fn load(
        api: SharedApi,
        session: ConsoleSession,
        uri: &Uri,
        freshness: ReadFreshness,
    ) -> Result<Self, EarlyResponse> {
        let allow_stale = freshness == ReadFreshness::AllowStale;
        let send = |method, path, body| {
            let token = Some(session.token.as_str());
            api.ask(ApiCall {
                stale: allow_stale,
                ..calls::new_request(token, method, path, body)
            })
        };
        let capabilities_body = PathCapabilities::request_body(
            &[
                &ACCESS_AREA_PATHS[..],
                &CLUSTER_AREA_PATHS,
                &DISASTER_RECOVERY_PATHS,
                &BUTTON_PATHS,
            ]
            .concat(),
        );
        let (mounts, token_lookup, capabilities, seal_status, child_namespaces, is_open) = join!(
            send(ApiMethod::Get, "sys/internal/ui/mounts", None),
            send(ApiMethod::Get, "auth/token/lookup-self", None),
            send(
                ApiMethod::Post,
                "sys/capabilities-self",
                Some(&capabilities_body)
            ),
            send(ApiMethod::Get, "sys/seal-status", None),
            send(ApiMethod::Get, namespace::CHILD_NAMESPACES_PATH, None),
            session_lifecycle::is_open(&*api, &session, freshness),
        );

        // On a DR secondary, the login page leads to the replication status.
        if replication::is_disabled_on_secondary(&mounts) {
            return Err(EarlyResponse::RedirectToLogin(return_url_after_login(uri)));
        }
        if !api.namespace().is_empty() && matches!(mounts.status, 404 | 503) {
            return Err(namespace::namespace_error_page(
                &*api,
                &mounts.error_message(),
            ));
        }
        if mounts.status == 403
            || !is_open.map_err(|response| EarlyResponse::new(page::unavailable_page(&response)))?
        {
            return Err(EarlyResponse::RedirectToLogin(return_url_after_login(uri)));
        }
        if !mounts.is_ok() {
            return Err(EarlyResponse::new(page::unavailable_page(&mounts)));
        }

        let paths = [
            "auth/token/lookup-self",
            "sys/capabilities-self",
            "sys/seal-status",
        ];
        let failed_read = zip(paths, [&token_lookup, &capabilities, &seal_status])
            .find(|(_, response)| response.is_unavailable() && !allow_stale)
            .map(|(path, response)| (path.to_owned(), response.error_message()));
        let mounts: UiMountsResponse<MountResponse> = mounts.parse_data()?;
        let token: TokenLookupResponse = token_lookup.parse_data()?;
        let seal_status: SealStatus = seal_status.parse_body()?;
        Ok(Self {
            display_name: token.display_name,
            entity_id: token.entity_id,
            policies: [token.policies, token.identity_policies].concat(),
            expires_at_ms: token
                .expire_time
                .as_deref()
                .and_then(parse_unix_ms)
                .map_or(session.expires_at_ms, |token_expires_at_ms| {
                    token_expires_at_ms.min(session.expires_at_ms)
                }),
            secrets_engines: visible_mounts(mounts.secret),
            auth_methods: visible_mounts(mounts.auth),
            preloaded_capabilities: PathCapabilities(capabilities.parse_data()?),
            has_hsm: seal_status.seal_type == "pkcs11" && !seal_status.opens_without_hsm,
            has_namespaces: child_namespaces.is_ok() || !api.namespace().is_empty(),
            controlled_call: Mutex::default(),
            failed_read: Mutex::new(failed_read),
            uri: uri.clone(),
            allow_stale,
            api,
            session,
        })
    }
}

/// The [`VisibleMount::mount_type`] of `mount`.
pub(crate) fn page_type(mount: &MountResponse) -> &str {
    if mount.is_external_plugin() {
        PLUGIN_TYPE
    } else {
        &mount.r#type
    }
}

fn visible_mounts(mounts: BTreeMap<String, MountResponse>) -> Vec<VisibleMount> {
    let mounts = mounts.into_iter().map(|(path, mount)| VisibleMount {
        path,
        is_versioned: mount
            .options
            .as_ref()
            .and_then(|options| options.get("version"))
            .is_some_and(|version| version == "2"),
        is_seal_wrapped: (mount.seal_wrap
            || TYPES_SEAL_WRAPPED_BY_DEFAULT.contains(&page_type(&mount)))
            && mount.seal_wrap_state.as_deref() != Some("disabled"),
        is_converting_seal_wrap: mount.seal_wrap_state.as_deref() == Some("converting"),
        mount_type: page_type(&mount).to_owned(),
        type_name: mount.r#type,
        description: mount.description,
        accessor: mount.accessor,
    });
    mounts.collect()
}

impl ConsoleUser {
    /// A request with the user's token.
    fn request<'a>(&'a self, method: ApiMethod, path: &'a str, query: Query<'a>) -> ApiCall<'a> {
        let request = calls::new_request(Some(self.session.token.as_str()), method, path, None);
        ApiCall { query, ..request }
    }

    /// Sends `request`, and notes it if it is a read that fails. A page that works without a leader
    /// expects such failures, and explains them itself.
    async fn ask(&self, request: &ApiCall<'_>) -> ApiResponse {
        let response = self.api.ask(ApiCall { ..*request }).await;
        let is_read = matches!(request.method, ApiMethod::Get | ApiMethod::List);
        if is_read && response.is_unavailable() && !self.allow_stale {
            let failure = (request.path.to_owned(), response.error_message());
            self.failed_read.lock().get_or_insert(failure);
        }
        response
    }

    /// Sends `request`. If it needs approval, the page offers to request that. Of several such
    /// calls, it offers the first write, or else the last read.
    pub(crate) async fn send(&self, request: ApiCall<'_>) -> ApiResponse {
        let response = self.ask(&request).await;
        if response.needs_approval() {
            let mut offered = self.controlled_call.lock();
            if offered.as_ref().is_none_or(ControlledCall::is_read) {
                *offered = Some(ControlledCall::new(&request));
            }
        }
        response
    }

    /// Reads details that a page can do without, and whose approval it therefore never offers.
    pub(crate) async fn get_optional(&self, path: &str, query: Query<'_>) -> Option<ApiResponse> {
        self.get_without_offer(path, query).await.ok()
    }

    /// Like [`ConsoleUser::get_optional`], but returns an error response too.
    pub(crate) async fn get_without_offer(&self, path: &str, query: Query<'_>) -> ApiResponse {
        self.ask(&self.request(ApiMethod::Get, path, query)).await
    }

    pub(crate) async fn get(&self, path: &str) -> ApiResponse {
        self.get_with_query(path, &[]).await
    }

    /// Like [`ConsoleUser::get`], but never stale: for state that only the leader has.
    pub(crate) async fn get_never_stale(&self, path: &str) -> ApiResponse {
        self.send(self.request(ApiMethod::Get, path, &[])).await
    }

    /// Like [`ConsoleUser::get`], with query parameters.
    pub(crate) async fn get_with_query(&self, path: &str, query: Query<'_>) -> ApiResponse {
        let mut request = self.request(ApiMethod::Get, path, query);
        request.stale = self.allow_stale;
        self.send(request).await
    }

    /// Like [`ConsoleUser::get`], with the response wrapped for `ttl` seconds.
    pub(crate) async fn get_wrapped(&self, path: &str, query: Query<'_>, ttl: u64) -> ApiResponse {
        let mut request = self.request(ApiMethod::Get, path, query);
        request.wrap_ttl = Some(ttl);
        self.send(request).await
    }

    pub(crate) async fn list(&self, path: &str) -> ApiResponse {
        self.list_with_query(path, &[]).await
    }

    pub(crate) async fn list_with_query(&self, path: &str, query: Query<'_>) -> ApiResponse {
        self.send(self.request(ApiMethod::List, path, query)).await
    }

    pub(crate) async fn delete(&self, path: &str) -> ApiResponse {
        self.send(self.request(ApiMethod::Delete, path, &[])).await
    }

    pub(crate) async fn post(&self, path: &str, body: &Value) -> ApiResponse {
        let mut request = self.request(ApiMethod::Post, path, &[]);
        request.body = Some(body);
        self.send(request).await
    }

    pub(crate) async fn patch(&self, path: &str, body: &Value) -> ApiResponse {
        let mut request = self.request(ApiMethod::Patch, path, &[]);
        request.body = Some(body);
        self.send(request).await
    }

    /// The user's capabilities at `paths`. If the query fails, all count as granted: they only
    /// decide what the console offers or tries, and the API checks each request.
    pub(crate) async fn capabilities_at(&self, paths: &[&str]) -> PathCapabilities {
        let response = self
            .post(
                "sys/capabilities-self",
                &PathCapabilities::request_body(paths),
            )
            .await;
        if response.is_ok()
            && let Ok(granted) = response.parse_data()
        {
            return PathCapabilities(granted);
        }
        let grant_all = |path: &&str| ((*path).to_owned(), vec!["root".to_owned()]);
        PathCapabilities(paths.iter().map(grant_all).collect())
    }

    /// Whether the user may use any page of `area`.
    pub(crate) fn can_see_area(&self, area: NavigationArea) -> bool {
        match area {
            NavigationArea::Secrets | NavigationArea::Approvals => true,
            NavigationArea::Access => self.preloaded_capabilities.allows_any(&ACCESS_AREA_PATHS),
            // Leases are the area's only page in a namespace.
            NavigationArea::Cluster if !self.api.is_in_root_namespace() => self
                .preloaded_capabilities
                .allows("list", "sys/leases/lookup/"),
            NavigationArea::Cluster => {
                self.preloaded_capabilities.allows_any(&CLUSTER_AREA_PATHS)
                    || self
                        .preloaded_capabilities
                        .allows_any(&DISASTER_RECOVERY_PATHS)
            }
        }
    }
}

/// Whether the mount stores key-value secrets.
pub(crate) fn is_kv_mount(mount: &VisibleMount) -> bool {
    matches!(mount.mount_type.as_str(), "kv" | "generic" | "cubbyhole")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{client::session::SessionKind, testing::MockConsoleApi};

    #[tokio::test]
    async fn a_session_whose_cubbyhole_marker_cannot_be_read_is_not_open() {
        let session = ConsoleSession::new("t", SessionKind::UserSuppliedToken, 1_000).unwrap();
        for (status, is_logged_in) in [(200, true), (404, false), (429, false), (503, false)] {
            let api = MockConsoleApi::with_kv_mount().with_error(
                ApiMethod::Get,
                &session.cubbyhole_marker_path(),
                status,
            );
            let user = ConsoleUser::load(
                Arc::new(api),
                session.clone(),
                &Uri::default(),
                ReadFreshness::Confirmed,
            )
            .await;
            assert_eq!(user.is_ok(), is_logged_in, "{status}");
        }
    }
}
