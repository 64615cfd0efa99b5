//! What is stored for the mount of a plugin.
//!
//! The mount's folder has the plugin's own keys under `data/`, and beside them the records that the
//! plugin cannot address: a [`StoredSecret`] for each lease and a [`StoredLogin`] for each token.
//! They may hold credentials, so they have the mount's seal wrap, which leases and tokens lack.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};
pub use strongroom_kit::plugin::LOGIN_FIELD;
use strongroom_kit::{AuthRequirement, LoginAlias, StoredRecord};

/// The field of a lease's internal data that names its [`StoredSecret`].
pub const SECRET_FIELD: &str = "plugin_secret";
const DATA_FOLDER: &str = "data";

/// The plugin that serves a mount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountPlugin {
    /// The name of its catalog entry, which clients see as the mount's type.
    pub name: String,
    /// The version of its catalog entry, or empty.
    pub version: String,
    /// The ID under which the plugin knows the mount, if that is not the mount's UUID. An imported
    /// mount keeps Vault's, because some plugins store their data under it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub backend_uuid: String,
    /// The plugin as it was last started. `None` for an imported mount, until its first start.
    pub running: Option<RunningPlugin>,
}

/// What every node must know about a plugin that only the leader runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningPlugin {
    /// The version of its catalog entry, or else the one that it reports.
    pub version: String,
    /// The SHA-256 of its file.
    pub sha256: String,
    /// The paths for which it requires more or less than the operation's capability.
    pub paths: SpecialPaths,
}

/// Patterns of paths in a mount. `+` matches one segment, and a final `*` any rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecialPaths {
    /// The paths that require `sudo`.
    pub sudo: Vec<String>,
    /// The paths that require no token.
    pub unauthenticated: Vec<String>,
}

impl MountPlugin {
    /// What a request to `path` in the mount requires. If patterns of both kinds match, the
    /// stricter one applies.
    #[must_use]
    pub fn auth_requirement(&self, path: &str) -> AuthRequirement {
        let Some(RunningPlugin { paths, .. }) = &self.running else {
            return AuthRequirement::Capability;
        };
        let any_matches = |patterns: &[String]| patterns.iter().any(|it| matches(it, path));
        if any_matches(&paths.sudo) {
            AuthRequirement::Sudo
        } else if any_matches(&paths.unauthenticated) {
            AuthRequirement::None
        } else {
            AuthRequirement::Capability
        }
    }
}

fn matches(pattern: &str, path: &str) -> bool {
    let prefix = pattern.strip_suffix('*');
    let mut wanted = prefix.unwrap_or(pattern).split('/').peekable();
    let mut segments = path.split('/');
    while let Some(pattern) = wanted.next() {
        let may_continue = prefix.is_some() && wanted.peek().is_none();
        let fits = |segment: &str| {
            pattern == "+" || pattern == segment || (may_continue && segment.starts_with(pattern))
        };
        if !segments.next().is_some_and(fits) {
            return false;
        }
    }
    prefix.is_some() || segments.next().is_none()
}

/// What a plugin gets back when a lease is renewed or revoked.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct StoredSecret {
    /// The path of the request that issued it, relative to the mount.
    pub path: String,
    /// The data of the response, as JSON.
    pub data: String,
    /// The plugin's private data, as JSON.
    pub internal_data: String,
    /// The TTL in seconds: in a reply the one that the plugin asks for, and once stored the one that
    /// was granted.
    pub ttl: u64,
    /// The maximum TTL that the plugin asked for, in seconds.
    pub max_ttl: u64,
    /// Whether the lease can be renewed.
    pub renewable: bool,
    /// When it was issued, in milliseconds since the Unix epoch.
    pub issued_ms: u64,
}

impl StoredRecord for StoredSecret {
    const FOLDER: &str = "lease";
    const WRAPPED: bool = true;
}

/// What an auth plugin gets back when a token is renewed, besides the token's own settings.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredLogin {
    /// The path of the login, relative to the mount.
    pub path: String,
    /// The plugin's private data, as JSON.
    pub internal_data: String,
    /// The display name that the plugin chose.
    pub display_name: String,
    /// The client's entity alias.
    pub alias: Option<LoginAlias>,
    /// The client's groups.
    pub group_aliases: Vec<String>,
    /// Whether the token can be renewed.
    pub renewable: bool,
}

impl StoredRecord for StoredLogin {
    const FOLDER: &str = "login";
    const WRAPPED: bool = true;
}

/// The path in the mount's folder under which a plugin's key is stored.
///
/// Vault accepts keys that our storage does not, so an empty segment is stored as `%`, and `%XX`
/// stands for each byte of `%`, of a control character, and of the segments `.` and `..`.
#[must_use]
pub fn storage_path(key: &str) -> String {
    let mut path = DATA_FOLDER.to_owned();
    for segment in key.split('/') {
        path.push_str(if segment.is_empty() { "/%" } else { "/" });
        for character in segment.chars() {
            if character == '%' || character.is_control() || matches!(segment, "." | "..") {
                for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                    let _ = write!(path, "%{byte:02X}");
                }
            } else {
                path.push(character);
            }
        }
    }
    path
}

/// The folder to list for a plugin's `prefix`, which need not end with a slash.
pub(crate) fn folder_of_prefix(prefix: &str) -> String {
    let folder = prefix.rsplit_once('/').map(|(folder, _)| folder);
    folder.map_or_else(|| DATA_FOLDER.to_owned(), storage_path)
}

/// What a plugin's listing of `prefix` returns, given the names in [its folder](folder_of_prefix).
pub(crate) fn keys_with_prefix(prefix: &str, names: &[String]) -> Vec<String> {
    let start = prefix.rsplit('/').next().unwrap_or_default();
    let decode = |name: &String| {
        let (segment, slash) = name.split_at(name.trim_end_matches('/').len());
        let segment = if segment == "%" { "" } else { segment };
        let key = percent_encoding::percent_decode_str(segment).decode_utf8_lossy() + slash;
        key.strip_prefix(start).map(str::to_owned)
    };
    let mut keys: Vec<_> = names.iter().filter_map(decode).collect();
    keys.sort_unstable();
    keys
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection, prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn special_paths_match_exactly_by_prefix_and_by_segment() {
        for (pattern, path, is_match) in [
            ("login", "login", true),
            ("login", "login/", false),
            ("login", "loginx", false),
            ("login/*", "login", false),
            ("login/*", "login/a/b", true),
            ("login*", "loginx/a", true),
            ("*", "", true),
            ("a/+/c", "a/b/c", true),
            ("a/+/c", "a/b/x/c", false),
            ("a/+/c*", "a/b/cd/e", true),
            ("a/b*", "ab/b", false),
        ] {
            assert_eq!(matches(pattern, path), is_match, "{pattern} {path}");
        }
    }

    #[test]
    fn sudo_wins_over_unauthenticated_and_unknown_paths_need_a_token() {
        let mut plugin = MountPlugin::default();
        assert_eq!(plugin.auth_requirement("a"), AuthRequirement::Capability);
        plugin.running.get_or_insert_default().paths = SpecialPaths {
            sudo: vec!["a".to_owned()],
            unauthenticated: vec!["*".to_owned()],
        };
        assert_eq!(plugin.auth_requirement("a"), AuthRequirement::Sudo);
        assert_eq!(plugin.auth_requirement("b"), AuthRequirement::None);
    }

    /// The direct children of `prefix` among `keys`.
    fn children<'k>(keys: impl Iterator<Item = &'k String>, prefix: &str) -> Vec<String> {
        let rests = keys.filter_map(|key| key.strip_prefix(prefix));
        let names = rests.map(|rest| rest.split_inclusive('/').next().unwrap_or("").to_owned());
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_keys_are_stored_apart_and_listed_as_in_a_flat_store(
            keys in collection::btree_set("[a2./%\u{85}\n]{0,6}", 0..30),
            prefix in "[a2./%]{0,3}",
        ) {
            let paths: BTreeSet<_> = keys.iter().map(|key| storage_path(key)).collect();
            prop_assert_eq!(paths.len(), keys.len());
            for path in &paths {
                prop_assert!(path.starts_with("data/") && !path.contains(char::is_control));
                prop_assert!(path.split('/').all(|segment| !matches!(segment, "" | "." | "..")));
            }
            let names = children(paths.iter(), &(folder_of_prefix(&prefix) + "/"));
            prop_assert_eq!(keys_with_prefix(&prefix, &names), children(keys.iter(), &prefix));
        }
    }
}
