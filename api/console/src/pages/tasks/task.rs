//! A request for a task page: the mount that it addresses, API calls below that mount, and the
//! frame of the page.

use axum::response::{IntoResponse as _, Redirect};
use futures_util::{StreamExt as _, stream};
use maud::{Html, html};
use serde_json::{Value, json};

use crate::{
    client::api::{ApiResponse, warnings_in},
    layout::{
        page::{self, NavigationArea, Severity},
        text::{percent_encode_path, with_query},
    },
    pages::{access_tabs, endpoints},
    request::{
        page_result::{EarlyResponse, PageResult},
        params::FormParams,
        user::ConsoleUser,
    },
};

/// The maximum number of requests in flight while a page reads the items of a listing.
const MAX_CONCURRENT_REQUESTS: usize = 8;

/// The values of the parameter `done`, and their messages. A URL cannot supply a message of its
/// own.
const NOTICES: [(&str, &str); 15] = [
    ("created", "Created."),
    ("saved", "Saved."),
    ("unchanged", "Nothing was changed."),
    ("deleted", "Deleted."),
    ("rotated", "Rotated."),
    ("revoked", "Revoked."),
    ("destroyed", "Destroyed."),
    ("checked-in", "Checked in."),
    ("imported", "Imported."),
    ("added", "Added."),
    ("removed", "Removed."),
    ("merged", "Merged."),
    ("password-changed", "Password changed."),
    ("unlocked", "Unlocked."),
    ("deleting", "Deletion has started."),
];

/// The mount types that have task pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskEngine {
    Pki,
    Transit,
    Kmip,
    Database,
    Ldap,
    Kubernetes,
    Aws,
    Userpass,
    AppRole,
    KubernetesAuth,
    Jwt,
    LdapAuth,
    Ssh,
    Token,
    /// `identity/`, whose pages are tabs of the access area.
    Identity,
    /// `sys/`, for the tab of namespaces.
    System,
}

impl TaskEngine {
    /// An auth method's `path` begins with `auth/`. An engine may have the same type name.
    pub(super) fn of_mount(path: &str, mount_type: &str) -> Option<Self> {
        match mount_type {
            "userpass" => Some(Self::Userpass),
            "approle" => Some(Self::AppRole),
            "token" => Some(Self::Token),
            "jwt" | "oidc" => Some(Self::Jwt),
            "kubernetes" if path.starts_with("auth/") => Some(Self::KubernetesAuth),
            "ldap" if path.starts_with("auth/") => Some(Self::LdapAuth),
            _ if path.starts_with("auth/") => None,
            "ssh" => Some(Self::Ssh),
            "pki" => Some(Self::Pki),
            "transit" => Some(Self::Transit),
            "kmip" => Some(Self::Kmip),
            "database" => Some(Self::Database),
            "ldap" | "openldap" => Some(Self::Ldap),
            "kubernetes" => Some(Self::Kubernetes),
            "aws" => Some(Self::Aws),
            _ => None,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Pki => "PKI secrets engine",
            Self::Transit => "Transit secrets engine",
            Self::Kmip => "KMIP secrets engine",
            Self::Database => "Database secrets engine",
            Self::Ldap => "LDAP secrets engine",
            Self::Kubernetes => "Kubernetes secrets engine",
            Self::Aws => "AWS secrets engine",
            Self::Userpass => "Userpass auth method",
            Self::AppRole => "AppRole auth method",
            Self::KubernetesAuth => "Kubernetes auth method",
            Self::Jwt => "JWT/OIDC auth method",
            Self::LdapAuth => "LDAP auth method",
            Self::Ssh => "SSH secrets engine",
            Self::Token => "Token auth method",
            Self::Identity => "Identity",
            Self::System => "System",
        }
    }

    /// Section and label of each tab. The mount opens on the first.
    fn tabs(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Pki => &[
                ("overview", "Overview"),
                ("certificates", "Certificates"),
                ("roles", "Roles"),
                ("issuers", "Issuers"),
                ("urls", "URLs"),
            ],
            Self::Transit => &[("keys", "Keys")],
            Self::Kmip => &[
                ("config", "Configuration"),
                ("ca", "CA"),
                ("scope", "Scopes"),
            ],
            Self::Database => &[
                ("connections", "Connections"),
                ("roles", "Roles"),
                ("static-roles", "Static roles"),
            ],
            Self::Ldap => &[
                ("config", "Configuration"),
                ("static-roles", "Static roles"),
                ("library", "Library"),
                ("roles", "Dynamic roles"),
            ],
            Self::Kubernetes | Self::KubernetesAuth | Self::Jwt => {
                &[("config", "Configuration"), ("roles", "Roles")]
            }
            Self::Aws => &[
                ("config", "Configuration"),
                ("roles", "Roles"),
                ("static-roles", "Static roles"),
            ],
            Self::Userpass => &[("users", "Users")],
            Self::AppRole | Self::Token => &[("roles", "Roles")],
            Self::LdapAuth => &[
                ("config", "Configuration"),
                ("groups", "Groups"),
                ("users", "Users"),
            ],
            Self::Ssh => &[("ca", "CA"), ("roles", "Roles")],
            Self::Identity => &[
                ("entities", "Entities"),
                ("groups", "Groups"),
                ("mfa", "MFA"),
            ],
            Self::System => &[("namespaces", "Namespaces")],
        }
    }

    /// Whether the names of items can contain slashes.
    pub(super) fn has_folders(self) -> bool {
        matches!(self, Self::Ldap | Self::LdapAuth | Self::Ssh)
    }

    /// Not in the LDAP engine, where `library/NAME/check-in` is another endpoint.
    pub(super) fn allows_slash_in_new_name(self) -> bool {
        matches!(self, Self::LdapAuth | Self::Ssh)
    }

    fn first_section(self) -> &'static str {
        self.tabs().first().map_or("", |(section, _)| section)
    }

    fn area(self) -> NavigationArea {
        match self {
            Self::Pki
            | Self::Transit
            | Self::Kmip
            | Self::Database
            | Self::Ldap
            | Self::Kubernetes
            | Self::Ssh
            | Self::Aws => NavigationArea::Secrets,
            Self::Userpass
            | Self::AppRole
            | Self::KubernetesAuth
            | Self::Jwt
            | Self::LdapAuth
            | Self::Token
            | Self::Identity
            | Self::System => NavigationArea::Access,
        }
    }
}

/// The URL of the task page at `path`, which begins with a mount.
pub(super) fn task_url(path: &str) -> String {
    format!("/ui/tasks/{}", percent_encode_path(path))
}

/// The results of `requests`, in the same order.
pub(super) async fn run_concurrently<F: Future>(requests: Vec<F>) -> Vec<F::Output> {
    let responses = stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS);
    responses.collect().await
}

/// One request for a task page.
pub(super) struct TaskRequest {
    pub(super) user: ConsoleUser,
    pub(super) engine: TaskEngine,
    /// Ends with a slash. An auth method's begins with `auth/`.
    pub(super) mount: String,
    /// The tab of the mount, such as `roles`. The roles of a KMIP scope have `scope/NAME/role`.
    pub(super) section: String,
    /// The item in the section; empty for the section itself.
    pub(super) item_name: String,
    pub(super) query: FormParams,
    /// The submitted form; `None` for a GET request.
    pub(super) form: Option<FormParams>,
}

impl TaskRequest {
    /// Resolves `path` among the mounts that the user can see.
    pub(super) fn resolve(
        user: ConsoleUser,
        path: &str,
        query: FormParams,
        form: Option<FormParams>,
    ) -> Result<Self, EarlyResponse> {
        let path = format!("{}/", path.trim_end_matches('/'));
        let engines = user.secrets_engines.iter().map(|mount| ("", mount));
        let methods = user.auth_methods.iter().map(|mount| ("auth/", mount));
        let resolved = engines.chain(methods).find_map(|(prefix, mount)| {
            let rest = path.strip_prefix(prefix)?.strip_prefix(&mount.path)?;
            let mount_path = format!("{prefix}{}", mount.path);
            Some((
                TaskEngine::of_mount(&mount_path, &mount.mount_type)?,
                mount_path,
                rest,
            ))
        });
        // Every namespace has these two, even if the user cannot see them.
        let built_in = [
            (TaskEngine::Identity, "identity/"),
            (TaskEngine::System, "sys/"),
        ]
        .into_iter()
        .find_map(|(engine, mount)| Some((engine, mount.to_owned(), path.strip_prefix(mount)?)));
        let Some((engine, mount, rest)) = built_in.or(resolved) else {
            let reason = "No mount with task pages exists at this path, or your policies do not \
                          grant access to it.";
            return Err(user.error_page(&ApiResponse::error(404, reason)));
        };

        let mut segments = rest.split_terminator('/');
        let mut section = segments.next().unwrap_or(engine.first_section()).to_owned();
        if engine == TaskEngine::Kmip && segments.clone().nth(1) == Some("role") {
            section.extend(segments.by_ref().take(2).flat_map(|segment| ["/", segment]));
        }
        let task = Self {
            section,
            item_name: segments.collect::<Vec<_>>().join("/"),
            user,
            engine,
            mount,
            query,
            form,
        };
        if task.item_name.contains('/') && !engine.has_folders() && engine != TaskEngine::Identity {
            return Err(task.not_found());
        }
        Ok(task)
    }

    pub(super) fn not_found(&self) -> EarlyResponse {
        let response = ApiResponse::error(404, "This mount has no such page.");
        self.user.error_page(&response)
    }

    /// The parameter `do`.
    pub(super) fn action(&self) -> &str {
        self.query.get("do")
    }

    /// The parameter `do`, if the request addresses an item.
    pub(super) fn item_action(&self) -> Option<&str> {
        (!self.item_name.is_empty()).then_some(self.action())
    }

    /// `user` or `role`, if the items of this section are owners whose tokens can be revoked.
    pub(super) fn token_owner_kind(&self) -> Option<&'static str> {
        use TaskEngine::{AppRole, Jwt, KubernetesAuth, LdapAuth, Userpass};
        match (self.engine, self.section.as_str()) {
            (Userpass | LdapAuth, "users") => Some("user"),
            (AppRole | Jwt | KubernetesAuth, "roles") => Some("role"),
            _ => None,
        }
    }

    /// The API path of `relative_path`, which is below the mount.
    pub(super) fn api_path(&self, relative_path: &str) -> String {
        format!("{}{relative_path}", self.mount)
    }

    /// The URL of a section, or of an item in it.
    pub(super) fn section_url(&self, section: &str, name: &str) -> String {
        task_url(
            self.api_path(&format!("{section}/{name}"))
                .trim_end_matches('/'),
        )
    }

    /// The URL of this section or item, without parameters.
    pub(super) fn current_url(&self) -> String {
        self.section_url(&self.section, &self.item_name)
    }

    /// The URL of an action on this section or item.
    pub(super) fn action_url(&self, action: &str) -> String {
        with_query(&self.current_url(), &[("do", action)])
    }

    /// The URL that the form of this page is posted to.
    pub(super) fn form_action_url(&self) -> String {
        let query: Vec<_> = self.query.iter().collect();
        if query.is_empty() {
            return self.current_url();
        }
        with_query(&self.current_url(), &query)
    }

    pub(super) async fn get(&self, relative_path: &str) -> ApiResponse {
        self.user.get(&self.api_path(relative_path)).await
    }

    /// Reads several paths. The responses are in the same order.
    pub(super) async fn get_concurrently(&self, paths: &[String]) -> Vec<ApiResponse> {
        run_concurrently(paths.iter().map(|path| self.get(path)).collect()).await
    }

    /// Lists `relative_path`. An empty listing, which the API reports as 404, is a success.
    pub(super) async fn list(&self, relative_path: &str, query: &[(&str, &str)]) -> ApiResponse {
        let path = self.api_path(&format!("{relative_path}/"));
        let response = self.user.list_with_query(&path, query).await;
        match response.status {
            404 => ApiResponse {
                status: 200,
                body: json!({ "data": {} }),
            },
            _ => response,
        }
    }

    pub(super) async fn post(&self, relative_path: &str, body: &Value) -> ApiResponse {
        self.user.post(&self.api_path(relative_path), body).await
    }

    /// The response if it is a success, `None` if the user's policies deny the request, and an
    /// error page otherwise.
    pub(super) fn none_if_denied(
        &self,
        response: ApiResponse,
    ) -> Result<Option<ApiResponse>, EarlyResponse> {
        match response.status {
            403 => Ok(None),
            _ => self.user.require_success(response).map(Some),
        }
    }

    /// Whether the user can write to `relative_path`, or to anything below it if it ends with a
    /// slash.
    pub(super) async fn may_write(&self, relative_path: &str) -> bool {
        let path = self.api_path(relative_path);
        self.user
            .capabilities_at(&[&path])
            .await
            .allows_write(&path)
    }

    /// Redirects to `next_url` after a successful change. `notice` is a key of [`NOTICES`]. A
    /// redirect would lose warnings, so a response with warnings is shown on a page that links to
    /// `next_url`.
    pub(super) fn redirect_with_notice(
        &self,
        response: &ApiResponse,
        next_url: &str,
        notice: &str,
    ) -> PageResult {
        if warnings_in(&response.body).is_empty() {
            return Ok(Redirect::to(&with_query(next_url, &[("done", notice)])).into_response());
        }
        let content = html! {
            (page::warnings(&response.body))
            div.actions.gap-above { a.button.primary href=(next_url) { "Continue" } }
        };
        let message = notice_message(notice)
            .unwrap_or_default()
            .trim_end_matches('.');
        self.render_page(&format!("{message}, with warnings"), &html! {}, &content)
    }

    /// A page of this mount. `actions` are the buttons beside the title.
    pub(super) fn render_page(&self, title: &str, actions: &Html, content: &Html) -> PageResult {
        let content = html! {
            (self.render_navigation())
            div.page-header.task { h1 { (title) } div.actions { (actions) } }
            @if let Some(message) = notice_message(self.query.get("done")) {
                (page::alert(Severity::Success, &html! { (message) }))
            }
            (content)
        };
        let title = format!("{title} – {}", self.mount);
        self.user.render_page(&title, self.engine.area(), &content)
    }

    fn render_navigation(&self) -> Html {
        if matches!(self.engine, TaskEngine::Identity | TaskEngine::System) {
            let mut tabs = self.engine.tabs().iter();
            let current = tabs.find(|(section, _)| self.section.starts_with(section));
            return current
                .map(|(_, label)| access_tabs::render_access_tabs(&self.user, label))
                .unwrap_or_default();
        }
        let is_landing = self.section == self.engine.first_section()
            && self.item_name.is_empty()
            && self.action().is_empty();
        let current_tab = self.section.split('/').next();

        html! {
            div.mount {
                p {
                    a.mono href=(task_url(&self.mount)) { (self.mount) } " "
                    span.muted { (self.engine.label()) }
                }
                @if is_landing { (endpoints::render_mount_actions(&self.user, &self.mount)) }
            }
            nav.tabs aria-label="Pages of this mount" {
                @for (section, label) in self.engine.tabs() {
                    a href=(self.section_url(section, ""))
                        aria-current=[(Some(*section) == current_tab).then_some("page")]
                    {
                        (label)
                    }
                }
                a.explorer href=(endpoints::explorer_url(&self.mount)) { "API explorer" }
            }
        }
    }
}

fn notice_message(notice: &str) -> Option<&'static str> {
    let entry = NOTICES.iter().find(|(key, _)| *key == notice);
    entry.map(|(_, message)| *message)
}
