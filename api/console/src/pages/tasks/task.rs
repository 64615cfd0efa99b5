//! A request for a task page: the mount that it addresses, API calls below that mount, and the frame of the page.

use axum::response::{IntoResponse as _, Redirect};
use futures_util::future::join_all;
use maud::{Markup, html};
use serde_json::Value;

use crate::{
    client::{
        api::{Asked, Method, Said, at, texts},
        ask,
    },
    layout::{
        page::{self, Area, Mood},
        text::{encoded, with_query},
    },
    pages::endpoints,
    request::{
        outcome::{Outcome, Stop},
        pairs::Pairs,
        user::User,
    },
};

/// API requests that one page has in flight at a time.
pub(super) const CONCURRENCY: usize = 8;

/// The values of the parameter `done`, and their messages. An address cannot supply a message of its own.
const NOTICES: [(&str, &str); 8] = [
    ("created", "Created."),
    ("saved", "Saved."),
    ("unchanged", "Nothing was changed."),
    ("deleted", "Deleted."),
    ("rotated", "Rotated."),
    ("revoked", "Revoked."),
    ("destroyed", "Destroyed."),
    ("imported", "Imported."),
];

/// The mount types that have task pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Engine {
    Pki,
    Transit,
    Database,
    Userpass,
    AppRole,
}

impl Engine {
    pub(super) fn of(kind: &str) -> Option<Self> {
        match kind {
            "pki" => Some(Self::Pki),
            "transit" => Some(Self::Transit),
            "database" => Some(Self::Database),
            "userpass" => Some(Self::Userpass),
            "approle" => Some(Self::AppRole),
            _ => None,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Pki => "PKI secrets engine",
            Self::Transit => "Transit secrets engine",
            Self::Database => "Database secrets engine",
            Self::Userpass => "Userpass auth method",
            Self::AppRole => "AppRole auth method",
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
            Self::Database => &[
                ("connections", "Connections"),
                ("roles", "Roles"),
                ("static-roles", "Static roles"),
            ],
            Self::Userpass => &[("users", "Users")],
            Self::AppRole => &[("roles", "Roles")],
        }
    }

    fn first_section(self) -> &'static str {
        self.tabs().first().map_or("", |(section, _)| section)
    }

    fn area(self) -> Area {
        match self {
            Self::Pki | Self::Transit | Self::Database => Area::Secrets,
            Self::Userpass | Self::AppRole => Area::Access,
        }
    }
}

/// The address of the task page at `path`, which begins with a mount.
pub(super) fn address(path: &str) -> String {
    format!("/ui/tasks/{}", encoded(path))
}

/// One request for a task page.
pub(super) struct Task {
    pub(super) user: User,
    pub(super) engine: Engine,
    /// Ends with a slash. An auth method's begins with `auth/`.
    pub(super) mount: String,
    pub(super) section: String,
    /// The item in the section, without a slash; empty for the section itself.
    pub(super) name: String,
    pub(super) query: Pairs,
    /// The submitted form; `None` for a link.
    pub(super) form: Option<Pairs>,
}

impl Task {
    /// Resolves `path` among the mounts that the user can see.
    pub(super) fn find(
        user: User,
        path: &str,
        query: Pairs,
        form: Option<Pairs>,
    ) -> Result<Self, Stop> {
        let path = format!("{}/", path.trim_end_matches('/'));
        let engines = user.stores.iter().map(|mount| ("", mount));
        let methods = user.methods.iter().map(|mount| ("auth/", mount));
        let found = engines.chain(methods).find_map(|(prefix, mount)| {
            let rest = path.strip_prefix(prefix)?.strip_prefix(&mount.path)?;
            let whole = format!("{prefix}{}", mount.path);
            Some((Engine::of(&mount.kind)?, whole, rest))
        });
        let Some((engine, mount, rest)) = found else {
            let why = "No mount with task pages exists at this path, or your policies do not grant access to it.";
            return Err(user.refused(&Said::refused(404, why)));
        };
        let mut segments = rest.split_terminator('/');
        let task = Self {
            section: segments.next().unwrap_or(engine.first_section()).to_owned(),
            name: segments.next().unwrap_or_default().to_owned(),
            user,
            engine,
            mount,
            query,
            form,
        };
        match segments.next() {
            Some(_) => Err(task.not_found()),
            None => Ok(task),
        }
    }

    pub(super) fn not_found(&self) -> Stop {
        let said = Said::refused(404, "This mount has no such page.");
        self.user.refused(&said)
    }

    /// The parameter `do`.
    pub(super) fn action(&self) -> &str {
        self.query.get("do")
    }

    /// The API path of `inner`, which is relative to the mount.
    pub(super) fn path(&self, inner: &str) -> String {
        format!("{}{inner}", self.mount)
    }

    /// The address of a section, or of an item in it.
    pub(super) fn link(&self, section: &str, name: &str) -> String {
        address(
            self.path(&format!("{section}/{name}"))
                .trim_end_matches('/'),
        )
    }

    /// The address of this section or item, without parameters.
    pub(super) fn here(&self) -> String {
        self.link(&self.section, &self.name)
    }

    /// The address of an action on this section or item.
    pub(super) fn link_to(&self, action: &str) -> String {
        with_query(&self.here(), &[("do", action)])
    }

    /// The address that the form of this page is posted to.
    pub(super) fn target(&self) -> String {
        let query: Vec<_> = self.query.iter().collect();
        if query.is_empty() {
            return self.here();
        }
        with_query(&self.here(), &query)
    }

    pub(super) async fn get(&self, inner: &str) -> Said {
        self.user.get(&self.path(inner)).await
    }

    /// Reads several paths. The responses are in the same order.
    pub(super) async fn get_all(&self, paths: &[String]) -> Vec<Said> {
        let mut responses = Vec::with_capacity(paths.len());
        for chunk in paths.chunks(CONCURRENCY) {
            let requests: Vec<_> = chunk.iter().map(|path| self.get(path)).collect();
            responses.extend(join_all(requests).await);
        }
        responses
    }

    /// Lists `inner`. An empty listing, which the API reports as 404, is a success.
    pub(super) async fn list(&self, inner: &str, query: &[(&str, &str)]) -> Said {
        let path = self.path(&format!("{inner}/"));
        let token = Some(self.user.session.token.as_str());
        let asked = Asked {
            query,
            ..ask::plainly(token, Method::List, &path, None)
        };
        let said = self.user.api.ask(asked).await;
        match said.status {
            404 => Said {
                status: 200,
                body: Value::Null,
            },
            _ => said,
        }
    }

    pub(super) async fn post(&self, inner: &str, body: &Value) -> Said {
        self.user.post(&self.path(inner), body).await
    }

    /// The response if it is a success, `None` if the user's policies deny the request, and an error page otherwise.
    pub(super) fn permitted(&self, said: Said) -> Result<Option<Said>, Stop> {
        match said.status {
            403 => Ok(None),
            _ => self.user.expect(said).map(Some),
        }
    }

    /// Whether the user can write to `inner`, or to anything below it if it ends with a slash.
    pub(super) async fn may_write(&self, inner: &str) -> bool {
        let path = self.path(inner);
        self.user.rights_at(&[&path]).await.may_write(&path)
    }

    /// Continues at `next` after a successful change. `notice` is a key of [`NOTICES`]. A redirect would lose warnings, so they get a page.
    pub(super) fn done(&self, said: &Said, next: &str, notice: &str) -> Outcome {
        if texts(at(&said.body, "warnings")).is_empty() {
            return Ok(Redirect::to(&with_query(next, &[("done", notice)])).into_response());
        }
        let content = html! {
            (page::warnings(&said.body))
            div.actions.after { a.button.main href=(next) { "Continue" } }
        };
        let message = message(notice).unwrap_or_default().trim_end_matches('.');
        self.page(&format!("{message}, with warnings"), &html! {}, &content)
    }

    /// A page of this mount. `actions` are the buttons beside the title.
    pub(super) fn page(&self, title: &str, actions: &Markup, content: &Markup) -> Outcome {
        let is_landing = self.section == self.engine.first_section()
            && self.name.is_empty()
            && self.action().is_empty();
        let content = html! {
            div.mount {
                p { a.path href=(address(&self.mount)) { (self.mount) } " " span.soft { (self.engine.label()) } }
                @if is_landing { (endpoints::administration(&self.user, &self.mount)) }
            }
            nav.tabs aria-label="Pages of this mount" {
                @for (section, label) in self.engine.tabs() {
                    a href=(self.link(section, "")) aria-current=[(*section == self.section).then_some("page")] { (label) }
                }
                a.explorer href=(endpoints::address(&self.mount)) { "API explorer" }
            }
            div.head.task { h1 { (title) } div.actions { (actions) } }
            @if let Some(message) = message(self.query.get("done")) { (page::alert(Mood::Sound, &html! { (message) })) }
            (content)
        };
        let title = format!("{title} – {}", self.mount);
        self.user.page(&title, self.engine.area(), &content)
    }
}

fn message(notice: &str) -> Option<&'static str> {
    let found = NOTICES.iter().find(|(key, _)| *key == notice);
    found.map(|(_, message)| *message)
}
