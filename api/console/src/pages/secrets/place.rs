//! Maps a URL below `/ui/secrets/` to a secret or folder and its API path.

use axum::response::{IntoResponse as _, Redirect, Response};

use crate::{
    layout::text::{encoded, with_query},
    request::user::{Mount, holds_secrets},
};

/// A folder or a secret in a store.
pub(super) struct Place<'u> {
    pub(super) store: &'u Mount,
    /// Inside the store, without a slash at the end; empty: the store itself.
    pub(super) inner: String,
    pub(super) is_folder: bool,
}

impl<'u> Place<'u> {
    pub(super) fn of(stores: &'u [Mount], path: &str) -> Option<Self> {
        let known = stores.iter().filter(|store| holds_secrets(store));
        let mut inside = known.filter_map(|store| {
            let whole = path.strip_prefix(store.path.as_str());
            // The store itself, without its slash.
            let bare = || (store.path.strip_suffix('/')? == path).then_some("");
            Some((store, whole.or_else(bare)?))
        });
        let (store, inner) = inside.next()?;
        Some(Self {
            store,
            is_folder: inner.is_empty() || inner.ends_with('/'),
            inner: inner.trim_end_matches('/').to_owned(),
        })
    }

    /// The API's path of `part` of a secret with versions: `data`, `metadata` and so on. Stores without versions have no parts.
    pub(super) fn api(&self, part: &str) -> String {
        let Self { store, inner, .. } = self;
        let slash = if self.is_folder && !inner.is_empty() {
            "/"
        } else {
            ""
        };
        if store.has_versions {
            format!("{}{part}/{inner}{slash}", store.path)
        } else {
            format!("{}{inner}{slash}", store.path)
        }
    }

    /// The same for something in this folder.
    pub(super) fn inside(&self, name: &str) -> Self {
        let inner = match self.inner.as_str() {
            "" => name.to_owned(),
            inner => format!("{inner}/{name}"),
        };
        Self {
            store: self.store,
            is_folder: name.ends_with('/'),
            inner: inner.trim_end_matches('/').to_owned(),
        }
    }

    /// Redirects to its page, which reports the action `done`.
    pub(super) fn back(&self, done: &str) -> Response {
        Redirect::to(&with_query(&self.address(), &[("done", done)])).into_response()
    }

    /// Where its page is.
    pub(super) fn address(&self) -> String {
        let Self { store, inner, .. } = self;
        let slash = if self.is_folder && !inner.is_empty() {
            "/"
        } else {
            ""
        };
        format!(
            "/ui/secrets/{}{slash}",
            encoded(&format!("{}{inner}", store.path))
        )
    }

    /// Its whole name.
    pub(super) fn name(&self) -> String {
        format!("{}{}", self.store.path, self.inner)
    }

    /// Its last part.
    pub(super) fn last(&self) -> &str {
        match self.inner.rsplit('/').next() {
            None | Some("") => self.store.path.trim_end_matches('/'),
            Some(last) => last,
        }
    }

    /// The folders above, with their addresses.
    pub(super) fn above(&self) -> Vec<(String, String)> {
        let top = Self {
            store: self.store,
            inner: String::new(),
            is_folder: true,
        };
        if self.inner.is_empty() {
            return Vec::new();
        }
        let mut above = vec![(
            self.store.path.trim_end_matches('/').to_owned(),
            top.address(),
        )];
        let mut folders: Vec<&str> = self.inner.split('/').collect();
        folders.pop();
        let mut inner = String::new();
        for name in folders {
            inner = format!("{inner}{name}/");
            above.push((name.to_owned(), top.inside(&inner).address()));
        }
        above
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(path: &str, has_versions: bool) -> Mount {
        Mount {
            path: path.to_owned(),
            kind: "kv".to_owned(),
            description: String::new(),
            has_versions,
            wrapped: false,
            converting: false,
        }
    }

    #[test]
    fn addresses_lead_to_places() {
        let stores = [store("team/kv/", true), store("old/", false)];
        for (path, want) in [
            (
                "team/kv/",
                Some(("team/kv/metadata/", "/ui/secrets/team/kv/", "kv")),
            ),
            (
                "team/kv",
                Some(("team/kv/metadata/", "/ui/secrets/team/kv/", "kv")),
            ),
            (
                "team/kv/a",
                Some(("team/kv/metadata/a", "/ui/secrets/team/kv/a", "a")),
            ),
            (
                "team/kv/a b/",
                Some(("team/kv/metadata/a b/", "/ui/secrets/team/kv/a%20b/", "a b")),
            ),
            ("old/a/b", Some(("old/a/b", "/ui/secrets/old/a/b", "b"))),
            ("none/a", None),
            ("teamx/kv/a", None),
        ] {
            let place = Place::of(&stores, path);
            let got = place
                .as_ref()
                .map(|place| (place.api("metadata"), place.address(), place.last()));
            let got = got
                .as_ref()
                .map(|(api, address, last)| (api.as_str(), address.as_str(), *last));
            // The last part of a store's own name is all of it.
            let want = want.map(|(api, address, last)| {
                (api, address, if last == "kv" { "team/kv" } else { last })
            });
            assert_eq!(got, want, "{path}");
        }
        let place = Place::of(&stores, "team/kv/a/b/c").unwrap();
        let above = place.above();
        let names: Vec<_> = above
            .iter()
            .map(|(name, address)| (name.as_str(), address.as_str()))
            .collect();
        let want = [
            ("team/kv", "/ui/secrets/team/kv/"),
            ("a", "/ui/secrets/team/kv/a/"),
            ("b", "/ui/secrets/team/kv/a/b/"),
        ];
        assert_eq!(names, want);
    }
}
