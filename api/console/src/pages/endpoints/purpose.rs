//! What a generated form is for. The API uses POST to create, to update and to run actions, and
//! OpenAPI does not say which.

use serde_json::json;
use strongroom_responses::access::{
    GitHubMappingResponse, IdentityListResponse, MfaMethodResponse,
};

use super::{ExplorerLocation, spec::PathSpec};
use crate::{
    client::api::{ApiMethod, ApiResponse, json_str},
    pages::rotation::rotation_warning,
    request::{
        existence::{self, Existence},
        user::ConsoleUser,
    },
};

/// Identity endpoints that take the name in the body, and update an existing entry of that name.
const IDENTITY_COLLECTIONS: [&str; 7] = [
    "alias",
    "entity",
    "entity-alias",
    "group",
    "group-alias",
    "mfa/method/totp",
    "persona",
];
/// Path segments, and the button label of a form whose path contains them.
#[rustfmt::skip]
const BUTTON_LABELS: [(&str, &str); 38] = [
    ("audit", "Enable"), ("backup", "Back up"), ("config", "Save"), ("create", "Create"),
    ("create-orphan", "Create"), ("creds", "Generate credentials"), ("datakey", "Generate"),
    ("decrypt", "Decrypt"), ("destroy", "Destroy"), ("encrypt", "Encrypt"), ("export", "Export"),
    ("generate", "Generate"), ("hash", "Hash"), ("hmac", "Generate HMAC"), ("import", "Import"),
    ("issue", "Issue"), ("login", "Log in"), ("lookup", "Look up"), ("merge", "Merge"),
    ("password", "Save"), ("random", "Generate"), ("renew", "Renew"), ("reset", "Reset"),
    ("restore", "Restore"), ("revoke", "Revoke"), ("rewrap", "Rewrap"), ("rotate", "Rotate"),
    ("rotate-role", "Rotate"), ("rotate-root", "Rotate"), ("secret-id", "Generate"),
    ("sign", "Sign"), ("sign-intermediate", "Sign"), ("sign-verbatim", "Sign"), ("tidy", "Tidy"),
    ("trim", "Trim"), ("unwrap", "Unwrap"), ("verify", "Verify"), ("wrap", "Wrap"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FormPurpose {
    /// Creates an entry, and rejects an existing name.
    Create,
    /// Starts from the stored values, and checks afterward that they changed.
    Edit,
    /// Prompts for the name of the entry to edit.
    SelectEntry,
    Delete,
    Read,
    /// Runs an action, such as `encrypt` or `rotate`.
    Execute,
}

/// What determines a form's purpose, besides its endpoint.
#[derive(Clone, Copy)]
pub(super) struct FormSituation {
    /// The form has inputs for the path's parameters.
    pub(super) needs_parameters: bool,
    /// Nothing was stored when the form was rendered.
    pub(super) is_new: bool,
}

impl FormPurpose {
    pub(super) fn classify(
        location: &ExplorerLocation,
        path: &PathSpec,
        method: ApiMethod,
        FormSituation {
            needs_parameters,
            is_new,
        }: FormSituation,
    ) -> Self {
        match method {
            ApiMethod::Delete => Self::Delete,
            ApiMethod::Get | ApiMethod::List => Self::Read,
            _ if is_identity_collection(location, path) => Self::Create,
            _ if path.creates_named_entry()
                && (needs_parameters || is_new || has_immutable_entries(location)) =>
            {
                Self::Create
            }
            _ if path.is_editable() && needs_parameters => Self::SelectEntry,
            _ if path.is_editable() => Self::Edit,
            ApiMethod::Post | ApiMethod::Patch => Self::Execute,
        }
    }

    pub(super) fn button_label(self, path: &PathSpec) -> &'static str {
        let verb = |segment: &str| {
            BUTTON_LABELS
                .iter()
                .find(|(known_segment, _)| *known_segment == segment)
        };
        let verb = path.pattern.rsplit('/').find_map(verb);
        let verb = verb.map(|(_, verb)| *verb);

        match self {
            Self::Create => "Create",
            Self::Edit => "Save",
            Self::SelectEntry => "Continue",
            Self::Delete if path.is_mount_endpoint() => "Disable",
            Self::Delete => "Delete",
            Self::Read => verb
                .filter(|verb| matches!(*verb, "Generate credentials" | "Export" | "Rotate"))
                .unwrap_or("Read"),
            // Such as `rotate/root/init`, which does not rotate yet.
            Self::Execute
                if path.pattern.starts_with("rotate/") && path.pattern.matches('/').count() > 1 =>
            {
                "Send request"
            }
            Self::Execute => verb.unwrap_or("Send request"),
        }
    }

    /// What the user must know before submitting the form.
    pub(super) fn warning(
        self,
        location: &ExplorerLocation,
        path: &PathSpec,
    ) -> Option<&'static str> {
        let full_pattern = format!("{}{}", location.mount, path.pattern);
        match self {
            Self::Delete if path.is_mount_endpoint() => Some(
                "Disabling deletes everything stored at this path and revokes its leases and \
                 tokens. This cannot be undone.",
            ),
            Self::Delete
                if full_pattern.ends_with("/soft-delete") || full_pattern == "sys/rotate/seal" =>
            {
                None
            }
            Self::Delete => Some("This cannot be undone."),
            Self::Execute
                if self.button_label(path) == "Rotate" && path.pattern != "crl/rotate" =>
            {
                rotation_warning(&full_pattern).or(Some(
                    "This generates a new key or credential. A rotation cannot be undone.",
                ))
            }
            Self::Create | Self::Edit | Self::SelectEntry | Self::Read | Self::Execute => None,
        }
    }
}

pub(super) fn is_identity_collection(location: &ExplorerLocation, path: &PathSpec) -> bool {
    location.mount == "identity/" && IDENTITY_COLLECTIONS.contains(&path.pattern.as_str())
}

/// Whether the mount's entries must not be edited: a write to an existing TOTP key replaces its
/// seed.
pub(super) fn has_immutable_entries(location: &ExplorerLocation) -> bool {
    location.mount_type == "totp"
}

/// Whether writing `body` to `target` would replace something.
pub(super) async fn check_existence(
    user: &ConsoleUser,
    location: &ExplorerLocation,
    path: &PathSpec,
    target: &str,
    body: &serde_json::Value,
) -> Result<Existence, ApiResponse> {
    let name = json_str(body, "name");

    let (response, is_present) = match path.pattern.as_str() {
        // The GitHub auth method returns an empty `value`, not 404, for a missing team or user
        // mapping.
        "map/teams/{name}" | "map/users/{name}" => {
            let response = user.get(target).await;
            let mapping: GitHubMappingResponse = response.parse_data().unwrap_or_default();
            let is_present = !mapping.value.is_empty();
            (response, is_present)
        }
        _ if !is_identity_collection(location, path) => {
            return existence::check_path(user, target).await;
        }
        "mfa/method/totp" => {
            let response = user.list(target).await;
            let name = json_str(body, "method_name");
            let methods: IdentityListResponse<MfaMethodResponse> =
                response.parse_data().unwrap_or_default();
            let is_present =
                !name.is_empty() && methods.key_info.values().any(|method| method.name == name);
            (response, is_present)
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
            let query = json!({
                "alias_name": name,
                "alias_mount_accessor": json_str(body, "mount_accessor"),
            });
            let response = user.post(&format!("identity/lookup/{owner}"), &query).await;
            let is_present = response.data().is_some();
            (response, is_present)
        }
    };

    existence_from_response(response, is_present)
}

/// Checks by name alone. Unlike [`existence::check_path`], it infers nothing from capabilities,
/// because the write goes to another path than the read.
async fn existence_by_name(
    user: &ConsoleUser,
    collection: &str,
    name: &str,
) -> Result<Existence, ApiResponse> {
    let response = user.get(&format!("{collection}/name/{name}")).await;
    let is_present = response.is_ok();
    existence_from_response(response, is_present)
}

fn existence_from_response(
    response: ApiResponse,
    is_present: bool,
) -> Result<Existence, ApiResponse> {
    match response.status {
        _ if is_present => Ok(Existence::Present),
        200 | 204 | 404 => Ok(Existence::Absent),
        403 => Ok(Existence::Unknown),
        _ => Err(response),
    }
}
