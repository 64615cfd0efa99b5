//! The JWT and OIDC auth method: its provider or keys, and its roles.

use serde_json::Value;

use super::{
    configuration::EngineConfigurationPage,
    field::{self, ChoiceSource, FieldError, InputKind, SelectOptions, TaskField},
    form,
    resource::{self, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
    token_settings,
};
use crate::{
    client::api::{json_field, json_str},
    request::page_result::PageResult,
};

const CONFIGURATION: EngineConfigurationPage = EngineConfigurationPage {
    path: "config",
    description: "People log in at an OIDC provider, which needs a discovery URL and a client. \
                  Machines present a JWT, which needs a discovery URL, a JWKS URL or public keys.",
    fields: CONFIGURATION_FIELDS,
    rotate_root_path: None,
};

const CLIENT_SECRET: TaskField =
    TaskField::new("oidc_client_secret", "Client secret", InputKind::Password)
        .hint("Required with a client ID. It cannot be read, so enter it again with every change.");
/// Only named in an error. The form lacks it, because it can contain a private key.
const PROVIDER_OPTIONS: TaskField =
    TaskField::new("provider_config", "Provider options", InputKind::JsonObject);

const CONFIGURATION_FIELDS: &[TaskField] = &[
    TaskField::new("oidc_discovery_url", "Discovery URL", InputKind::Text)
        .hint("The provider’s issuer, such as `https://login.example.com`. Required for OIDC."),
    TaskField::new("oidc_client_id", "Client ID", InputKind::Text)
        .hint("Required for OIDC. Leave it empty for logins with a JWT."),
    CLIENT_SECRET,
    TaskField::new(
        "default_role",
        "Default role",
        InputKind::ServerChoice(ChoiceSource::FolderInMount("role")),
    )
    .when_empty("each login names its role"),
    TaskField::new("jwks_url", "JWKS URL", InputKind::Text)
        .hint("For logins with a JWT, instead of a discovery URL."),
    TaskField::new("jwt_validation_pubkeys", "Public keys", InputKind::PemList)
        .hint("For logins with a JWT, instead of either URL. In PEM format."),
    TaskField::new(
        "oidc_discovery_ca_pem",
        "CA of the discovery URL",
        InputKind::Multiline,
    )
    .hint("In PEM format.")
    .when_empty("the system’s CAs")
    .advanced(),
    TaskField::new("jwks_ca_pem", "CA of the JWKS URL", InputKind::Multiline)
        .hint("In PEM format.")
        .when_empty("the system’s CAs")
        .advanced(),
    TaskField::new("bound_issuer", "Required issuer", InputKind::Text)
        .hint("The `iss` claim that a JWT must have.")
        .advanced(),
    TaskField::new("jwt_supported_algs", "Signing algorithms", InputKind::List)
        .hint("One per line, such as `RS256`.")
        .when_empty("all")
        .advanced(),
];

const ROLE_TYPES: SelectOptions = &[("oidc", "OIDC, for people"), ("jwt", "JWT, for machines")];
const ROLES: TaskResource = TaskResource {
    folder: "role",
    title: "Roles",
    noun: "role",
    description: "A role determines who can log in, by their claims, and their policies.",
    deletion_warning: "Nobody can log in with this role any more. Its tokens are not revoked.",
    fields: role_fields,
    columns: &["role_type", "token_policies"],
    type_selector: Some(("role_type", ROLE_TYPES)),
    update_method: ResourceUpdateMethod::PartialPost,
};

const USER_CLAIM: TaskField = TaskField::new("user_claim", "User claim", InputKind::Text)
    .hint("Identifies the user. Choose a claim that users cannot change.")
    .initial("sub")
    .required();
const REDIRECT_URIS: TaskField =
    TaskField::new("allowed_redirect_uris", "Redirect URIs", InputKind::Lines).hint(
        "One per line, also registered at the provider. This console uses \
         `https://SERVER/ui/vault/auth/MOUNT/oidc/callback`, and the CLI \
         `http://localhost:8250/oidc/callback`.",
    );
const SCOPES: TaskField = TaskField::new("oidc_scopes", "Scopes", InputKind::List)
    .hint("Requested in addition to `openid`, such as `groups`. One per line.");
const AUDIENCES: TaskField = TaskField::new("bound_audiences", "Audiences", InputKind::Lines)
    .hint("One per line. A JWT with an `aud` claim must have one of them.");
const SUBJECT: TaskField = TaskField::new("bound_subject", "Subject", InputKind::Text)
    .hint("The `sub` claim that is required.")
    .when_empty("any subject");

const CLAIM_MATCHING: SelectOptions = &[("string", "Exact"), ("glob", "With * as a wildcard")];
const CLAIM_FIELDS: &[TaskField] = &[
    TaskField::new("bound_claims", "Required claims", InputKind::JsonObject)
        .hint(r#"Limits who can log in. A JSON object, such as `{"groups": ["payments"]}`."#)
        .when_empty("no restriction"),
    TaskField::new("groups_claim", "Groups claim", InputKind::Text)
        .hint("Its values are matched with the aliases of external groups."),
    TaskField::new(
        "bound_claims_type",
        "Matching of claims",
        InputKind::Select(CLAIM_MATCHING),
    )
    .initial("string")
    .advanced(),
    TaskField::new(
        "claim_mappings",
        "Claims to copy to metadata",
        InputKind::KeyValues,
    )
    .hint("One `claim=key` per line.")
    .advanced(),
];

fn role_fields(data: &Value) -> Vec<TaskField> {
    let mut fields = vec![USER_CLAIM];
    if json_str(data, "role_type") == "jwt" {
        fields.extend([AUDIENCES, SUBJECT]);
    } else {
        let redirect_uris = TaskField {
            required: json_str(data, "callback_mode") != "device",
            ..REDIRECT_URIS
        };
        fields.extend([
            redirect_uris,
            SCOPES,
            AUDIENCES.advanced(),
            SUBJECT.advanced(),
        ]);
    }
    let role_type = [field::chosen_type("role_type", ROLE_TYPES, data).required()];
    [
        role_type.as_slice(),
        &fields,
        CLAIM_FIELDS,
        &token_settings::FIELDS,
    ]
    .concat()
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match task.section.as_str() {
        "config" => CONFIGURATION.serve_with(task, complete_edit).await,
        "roles" => ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}

/// A write replaces the whole configuration, including the secrets that no read returns.
fn complete_edit(stored: &Value, changes: Value) -> Result<Value, FieldError> {
    if json_str(json_field(stored, PROVIDER_OPTIONS.name), "provider") == "gsuite" {
        return Err(PROVIDER_OPTIONS.error(
            "saving would remove gsuite_service_account, so write this configuration with the CLI",
        ));
    }
    let mut body = resource::merged(stored, changes);
    form::take_field(&mut body, "status");
    if !json_str(&body, "oidc_client_id").is_empty()
        && json_str(&body, CLIENT_SECRET.name).is_empty()
    {
        return Err(CLIENT_SECRET.error("enter it again, because saving replaces the stored one"));
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_edit_does_not_drop_a_google_service_account() {
        for (provider, is_saved) in [("azure", true), ("gsuite", false)] {
            let stored = json!({ "provider_config": { "provider": provider } });
            assert_eq!(complete_edit(&stored, json!({})).is_ok(), is_saved);
        }
    }
}
