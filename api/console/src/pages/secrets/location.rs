//! Maps a URL below `/ui/secrets/` to a secret or folder and its API path.

use axum::response::{IntoResponse as _, Redirect, Response};
use maud::Html;

use crate::{
    layout::{
        page,
        text::{percent_encode_path, with_query},
    },
    request::user::{VisibleMount, is_kv_mount},
};

/// A folder or a secret in a KV mount.
pub(super) struct SecretLocation<'u> {
    pub(super) mount: &'u VisibleMount,
    /// The path below the mount, without a trailing slash; empty for the mount itself.
    pub(super) relative_path: String,
    pub(super) is_folder: bool,
}

impl<'u> SecretLocation<'u> {
    pub(super) fn from_path(mounts: &'u [VisibleMount], path: &str) -> Option<Self> {
        let kv_mounts = mounts.iter().filter(|mount| is_kv_mount(mount));
        let mut candidates = kv_mounts.filter_map(|mount| {
            let below_mount = path.strip_prefix(mount.path.as_str());
            // The mount's own path, without its slash.
            let mount_itself = || (mount.path.strip_suffix('/')? == path).then_some("");
            Some((mount, below_mount.or_else(mount_itself)?))
        });
        let (mount, relative_path) = candidates.next()?;
        Some(Self {
            mount,
            is_folder: relative_path.is_empty() || relative_path.ends_with('/'),
            relative_path: relative_path.trim_end_matches('/').to_owned(),
        })
    }

    /// The API path of this location at `endpoint`, such as `data` or `metadata`. A mount without
    /// versions ignores `endpoint`.
    pub(super) fn api_path(&self, endpoint: &str) -> String {
        let slash = self.trailing_slash();
        if self.mount.is_versioned {
            let mount = &self.mount.path;
            format!("{mount}{endpoint}/{}{slash}", self.relative_path)
        } else {
            self.full_path() + slash
        }
    }

    fn trailing_slash(&self) -> &'static str {
        let is_subfolder = self.is_folder && !self.relative_path.is_empty();
        if is_subfolder { "/" } else { "" }
    }

    /// The location of `name` in this folder.
    pub(super) fn child(&self, name: &str) -> Self {
        let relative_path = match self.relative_path.as_str() {
            "" => name.to_owned(),
            relative_path => format!("{relative_path}/{name}"),
        };
        Self {
            mount: self.mount,
            is_folder: name.ends_with('/'),
            relative_path: relative_path.trim_end_matches('/').to_owned(),
        }
    }

    /// Redirects to this location's page, which reports the action `notice`.
    pub(super) fn redirect_with_notice(&self, notice: &str) -> Response {
        Redirect::to(&with_query(&self.url(), &[("done", notice)])).into_response()
    }

    /// The URL of this location's page.
    pub(super) fn url(&self) -> String {
        let path = percent_encode_path(&self.full_path());
        format!("/ui/secrets/{path}{}", self.trailing_slash())
    }

    /// The path including the mount.
    pub(super) fn full_path(&self) -> String {
        format!("{}{}", self.mount.path, self.relative_path)
    }

    pub(super) fn breadcrumb(&self) -> Html {
        page::breadcrumb(&self.ancestor_links(), self.last_segment())
    }

    /// The last path segment, or the mount's name.
    pub(super) fn last_segment(&self) -> &str {
        match self.relative_path.rsplit('/').next() {
            None | Some("") => self.mount.path.trim_end_matches('/'),
            Some(last) => last,
        }
    }

    /// The name and URL of the mount and of each folder above this location.
    pub(super) fn ancestor_links(&self) -> Vec<(String, String)> {
        let mount_root = Self {
            mount: self.mount,
            relative_path: String::new(),
            is_folder: true,
        };
        if self.relative_path.is_empty() {
            return Vec::new();
        }
        let mut ancestors = vec![(
            self.mount.path.trim_end_matches('/').to_owned(),
            mount_root.url(),
        )];
        let mut folders: Vec<&str> = self.relative_path.split('/').collect();
        folders.pop();
        let mut relative_path = String::new();
        for name in folders {
            relative_path = format!("{relative_path}{name}/");
            ancestors.push((name.to_owned(), mount_root.child(&relative_path).url()));
        }
        ancestors
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv_mount(path: &str, has_versions: bool) -> VisibleMount {
        VisibleMount {
            accessor: String::new(),
            path: path.to_owned(),
            mount_type: "kv".to_owned(),
            type_name: "kv".to_owned(),
            description: String::new(),
            is_versioned: has_versions,
            is_seal_wrapped: false,
            is_converting_seal_wrap: false,
        }
    }

    #[test]
    fn urls_map_to_api_paths_and_breadcrumbs() {
        let mounts = [kv_mount("team/kv/", true), kv_mount("old/", false)];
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
            let location = SecretLocation::from_path(&mounts, path);
            let got = location.as_ref().map(|location| {
                (
                    location.api_path("metadata"),
                    location.url(),
                    location.last_segment(),
                )
            });
            let got = got
                .as_ref()
                .map(|(api, url, last)| (api.as_str(), url.as_str(), *last));
            // The last segment of a mount's own path is its whole name.
            let want = want
                .map(|(api, url, last)| (api, url, if last == "kv" { "team/kv" } else { last }));
            assert_eq!(got, want, "{path}");
        }
        let location = SecretLocation::from_path(&mounts, "team/kv/a/b/c").unwrap();
        let ancestors = location.ancestor_links();
        let names: Vec<_> = ancestors
            .iter()
            .map(|(name, url)| (name.as_str(), url.as_str()))
            .collect();
        let want = [
            ("team/kv", "/ui/secrets/team/kv/"),
            ("a", "/ui/secrets/team/kv/a/"),
            ("b", "/ui/secrets/team/kv/a/b/"),
        ];
        assert_eq!(names, want);
    }
}
