//! What each auth method needs to renew a token, from what the source kept of the login.
//!
//! Only named fields are copied: the source also keeps LDAP passwords and GitHub tokens there.

use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_api::token::TokenEntry;
use strongroom_kit::{case::Case as _, fields::Texts};

use crate::{error::Problem, source::object::Object};

const NOT_RENEWABLE: &str = "they stay valid until they expire, but cannot be renewed; their clients must then log in again";
const AZURE: &str =
    "if a role has bound_locations, its tokens cannot be renewed; their clients must log in again";
const GCP: &str = "a renewal does not check that the service account or instance still exists; if a role has bound_labels or bound_instance_groups, its tokens cannot be renewed, and their clients must log in again";
const LDAP: &str =
    "passwords are not imported, so a renewal looks the user up, which needs binddn or discoverdn";

#[derive(Deserialize)]
struct GroupAlias {
    name: String,
}

/// What the source kept of a login.
struct Login<'e> {
    internal: Object,
    /// The name of its entity alias.
    alias: String,
    entry: &'e TokenEntry,
}

/// Completes a renewable `entry` of an auth method of type `kind` from the `auth` of its lease. Returns how its renewal differs.
pub(super) fn prepare(
    kind: &str,
    mut auth: Object,
    entry: &mut TokenEntry,
) -> Result<Option<&'static str>, Problem> {
    let aliases: Vec<Option<GroupAlias>> = auth.take("group_aliases")?;
    entry.group_aliases = aliases.into_iter().flatten().map(|it| it.name).collect();
    let login = Login {
        internal: auth.object("internal_data")?,
        alias: auth.object("alias")?.take("name")?,
        entry: &*entry,
    };
    let Some(internal) = login.internal_for(kind) else {
        entry.renewable = false;
        entry.group_aliases.clear();
        return Ok(Some(NOT_RENEWABLE));
    };
    entry.internal = internal;
    Ok(match kind {
        "azure" => Some(AZURE),
        "gcp" => Some(GCP),
        "ldap" => Some(LDAP),
        _ => None,
    })
}

fn texts<const N: usize>(pairs: [(&str, &str); N]) -> Texts {
    let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Texts::from(pairs)
}

impl Login<'_> {
    fn metadata(&self, name: &str) -> Option<&str> {
        self.entry.metadata.get(name).map(String::as_str)
    }

    /// A field of the internal data, or of the metadata, where older versions kept it.
    fn field(&self, name: &str) -> Option<&str> {
        let internal = self.internal.peek(name).and_then(Value::as_str);
        let value = internal.or_else(|| self.metadata(name));
        value.filter(|value| !value.is_empty())
    }

    /// As auth methods compare them.
    fn policies(&self) -> String {
        let names = self.entry.policies.iter().map(String::as_str);
        let names: Vec<_> = names.filter(|name| *name != "default").collect();
        names.join(",")
    }

    /// `None` if something is missing, and for GitHub, whose tokens Strongroom never renews.
    fn internal_for(&self, kind: &str) -> Option<Texts> {
        let policies = self.policies();
        let policies = policies.as_str();
        match kind {
            "approle" => Some(texts([("role_name", self.field("role_name")?)])),
            "jwt" | "oidc" | "kubernetes" => Some(texts([("role", self.field("role")?)])),
            "userpass" => {
                let name = self.metadata("username")?.fold_case();
                Some(texts([("name", name.as_str()), ("policies", policies)]))
            }
            "ldap" => Some(texts([
                ("name", self.metadata("username")?),
                ("standing", format!("policies:{policies}").as_str()),
            ])),
            "cert" => {
                let subject = self.metadata("subject_key_id")?;
                let authority = self.metadata("authority_key_id")?;
                Some(texts([
                    ("name", self.metadata("cert_name")?),
                    ("common_name", self.metadata("common_name")?),
                    ("policies", policies),
                    ("key_ids", format!("{subject} {authority}").as_str()),
                ]))
            }
            "aws" => self.aws(policies),
            "azure" if !self.alias.is_empty() => self.cloud(&self.azure_principal(), policies),
            "gcp" => self.cloud(&self.gcp_workload()?, policies),
            _ => None,
        }
    }

    /// The role's bounds are checked against `client`. What the source did not keep is empty there, and fits no bound.
    fn cloud(&self, client: &Value, policies: &str) -> Option<Texts> {
        Some(texts([
            ("role", self.field("role")?),
            ("client", client.to_string().as_str()),
            ("policies", policies),
        ]))
    }

    fn azure_principal(&self) -> Value {
        let text = |name: &str| self.metadata(name).unwrap_or_default();
        json!({
            "id": self.alias,
            "groups": self.entry.group_aliases,
            "subscription": text("subscription_id"),
            "resource_group": text("resource_group_name"),
            "machine": "",
            "scale_set": text("vmss_name"),
        })
    }

    /// `None` without the account's ID, which the source needs for a renewal too.
    fn gcp_workload(&self) -> Option<Value> {
        let text = |name: &str| self.metadata(name).unwrap_or_default();
        let account_id = self.metadata("service_account_id")?;
        // Strongroom takes an account ID to mean that Google has signed the login.
        let is_instance = !text("instance_id").is_empty();
        let (account_id, project) = if is_instance {
            (account_id, text("project_id"))
        } else {
            ("", "")
        };
        Some(json!({
            "email": text("service_account_email"),
            "account_id": account_id,
            "instance_id": text("instance_id"),
            "zone": text("zone"),
            "instance_name": text("instance_name"),
            "instance_created": text("instance_creation_timestamp"),
            "instance_project": project,
            "project_number": text("project_number"),
        }))
    }

    fn aws(&self, policies: &str) -> Option<Texts> {
        let role = self.field("role_name").or_else(|| self.field("role"))?;
        let mut internal = texts([("role", role), ("policies", policies)]);
        let (instance, region) = match self.field("canonical_arn") {
            Some(canonical) => {
                let id = self.field("client_user_id")?.split(':').next()?;
                // The ARN of an assumed role lacks the role's path.
                let full = self.field("client_arn").filter(|it| it.contains(":user/"));
                let client = json!({"id": id, "canonical": canonical, "full": full});
                internal.insert("client".to_owned(), client.to_string());
                match self.field("inferred_entity_id") {
                    Some(instance) => (instance, self.field("inferred_aws_region")?),
                    None => return Some(internal),
                }
            }
            None => (self.field("instance_id")?, self.field("region")?),
        };
        internal.extend(texts([
            ("account_id", self.field("account_id")?),
            ("instance_id", instance),
            ("region", region),
        ]));
        Some(internal)
    }
}
