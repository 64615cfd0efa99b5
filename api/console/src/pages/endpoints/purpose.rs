//! What a generated form is for. The API uses POST to create, to update and to act, and OpenAPI does not say which.

use serde_json::json;

use super::{Place, spec::Path};
use crate::{
    client::api::{Method, Said, at, text_at},
    pages::rotation::rotation_warning,
    request::{
        existence::{self, Existence},
        user::User,
    },
};

/// Identity endpoints that take the name in the body, and update an existing entry of that name.
const COLLECTIONS: [&str; 7] = [
    "alias",
    "entity",
    "entity-alias",
    "group",
    "group-alias",
    "mfa/method/totp",
    "persona",
];
/// A word of a path, and the button of its form.
#[rustfmt::skip]
const VERBS: [(&str, &str); 38] = [
    ("audit", "Enable"), ("backup", "Back up"), ("config", "Save"), ("create", "Create"), ("create-orphan", "Create"), ("creds", "Generate credentials"),
    ("datakey", "Generate"), ("decrypt", "Decrypt"), ("destroy", "Destroy"), ("encrypt", "Encrypt"), ("export", "Export"), ("generate", "Generate"),
    ("hash", "Hash"), ("hmac", "Generate HMAC"), ("import", "Import"), ("issue", "Issue"), ("login", "Log in"), ("lookup", "Look up"),
    ("merge", "Merge"), ("password", "Save"), ("random", "Generate"), ("renew", "Renew"), ("reset", "Reset"), ("restore", "Restore"),
    ("revoke", "Revoke"), ("rewrap", "Rewrap"), ("rotate", "Rotate"), ("rotate-role", "Rotate"), ("rotate-root", "Rotate"), ("secret-id", "Generate"),
    ("sign", "Sign"), ("sign-intermediate", "Sign"), ("sign-verbatim", "Sign"), ("tidy", "Tidy"), ("trim", "Trim"), ("unwrap", "Unwrap"),
    ("verify", "Verify"), ("wrap", "Wrap"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Rejects an existing name.
    Create,
    /// Starts from the stored values, and checks afterward that they changed.
    Edit,
    /// Asks for the name of what is to be edited.
    Select,
    Delete,
    Read,
    Act,
}

impl Purpose {
    /// `asks`: the form has inputs for the path's parameters. `is_new`: nothing was stored when the form was rendered.
    pub(super) fn of(place: &Place, path: &Path, method: Method, asks: bool, is_new: bool) -> Self {
        match method {
            Method::Delete => Self::Delete,
            Method::Get | Method::List => Self::Read,
            _ if is_collection(place, path) => Self::Create,
            _ if path.creates() && (asks || is_new || is_immutable(place)) => Self::Create,
            _ if path.is_editable() && asks => Self::Select,
            _ if path.is_editable() => Self::Edit,
            Method::Post | Method::Patch => Self::Act,
        }
    }

    pub(super) fn button(self, path: &Path) -> &'static str {
        let verb = |word: &str| VERBS.iter().find(|(known, _)| *known == word);
        let verb = path.pattern.rsplit('/').find_map(verb);
        let verb = verb.map(|(_, verb)| *verb);
        match self {
            Self::Create => "Create",
            Self::Edit => "Save",
            Self::Select => "Continue",
            Self::Delete if path.is_mount() => "Disable",
            Self::Delete => "Delete",
            Self::Read => verb
                .filter(|verb| matches!(*verb, "Generate credentials" | "Export" | "Rotate"))
                .unwrap_or("Read"),
            // Such as `rotate/root/init`, which does not rotate yet.
            Self::Act
                if path.pattern.starts_with("rotate/") && path.pattern.matches('/').count() > 1 =>
            {
                "Send request"
            }
            Self::Act => verb.unwrap_or("Send request"),
        }
    }

    /// What the user must know before submitting the form.
    pub(super) fn warning(self, place: &Place, path: &Path) -> Option<&'static str> {
        let whole = format!("{}{}", place.mount, path.pattern);
        match self {
            Self::Delete if path.is_mount() => Some(
                "Disabling deletes everything stored at this path and revokes its leases and tokens. This cannot be undone.",
            ),
            Self::Delete if whole.ends_with("/soft-delete") || whole == "sys/rotate/seal" => None,
            Self::Delete => Some("This cannot be undone."),
            Self::Act if self.button(path) == "Rotate" && path.pattern != "crl/rotate" => {
                rotation_warning(&whole).or(Some(
                    "This generates a new key or credential. A rotation cannot be undone.",
                ))
            }
            Self::Create | Self::Edit | Self::Select | Self::Read | Self::Act => None,
        }
    }
}

pub(super) fn is_collection(place: &Place, path: &Path) -> bool {
    place.mount == "identity/" && COLLECTIONS.contains(&path.pattern.as_str())
}

/// A write to an existing TOTP key replaces its seed.
pub(super) fn is_immutable(place: &Place) -> bool {
    place.kind == "totp"
}

/// Whether writing `body` to `target` would replace something.
pub(super) async fn existence(
    user: &User,
    place: &Place,
    path: &Path,
    target: &str,
    body: &serde_json::Value,
) -> Result<Existence, Said> {
    let name = text_at(body, "name");
    let (said, is_present) = match path.pattern.as_str() {
        // GitHub's maps read as empty if they do not exist.
        "map/teams/{name}" | "map/users/{name}" => {
            let said = user.get(target).await;
            let is_present = !text_at(at(&said.body, "data"), "value").is_empty();
            (said, is_present)
        }
        _ if !is_collection(place, path) => return existence::of(user, target).await,
        "mfa/method/totp" => {
            let (said, name) = (user.list(target).await, text_at(body, "method_name"));
            let mut methods = said.field("key_info").as_object().into_iter().flatten();
            let is_present = !name.is_empty() && methods.any(|(_, one)| at(one, "name") == name);
            (said, is_present)
        }
        // The server generates a name.
        _ if name.is_empty() => return Ok(Existence::Absent),
        "entity" | "group" => return existence_by_name(user, target, name).await,
        alias => {
            let owner = if alias == "group-alias" {
                "group"
            } else {
                "entity"
            };
            let query = json!({ "alias_name": name, "alias_mount_accessor": text_at(body, "mount_accessor") });
            let said = user.post(&format!("identity/lookup/{owner}"), &query).await;
            let is_present = said.data().is_some();
            (said, is_present)
        }
    };
    found(said, is_present)
}

/// The write goes to another path than the read, so the capabilities at the read's path say nothing about it.
async fn existence_by_name(user: &User, collection: &str, name: &str) -> Result<Existence, Said> {
    let said = user.get(&format!("{collection}/name/{name}")).await;
    let is_present = said.is_ok();
    found(said, is_present)
}

fn found(said: Said, is_present: bool) -> Result<Existence, Said> {
    match said.status {
        _ if is_present => Ok(Existence::Present),
        200 | 204 | 404 => Ok(Existence::Absent),
        403 => Ok(Existence::Unknown),
        _ => Err(said),
    }
}
