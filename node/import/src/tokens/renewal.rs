//! Builds the data that each auth method needs to renew a token, from the source's record of the
//! login.
//!
//! Only the fields that this file names are copied, because that record also holds LDAP passwords
//! and GitHub tokens.

use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_api::token::TokenEntry;
use strongroom_kit::{case::Case as _, fields::StringMap};

use crate::{error::ConversionError, source::json_record::JsonRecord};

const NOT_RENEWABLE_REASON: &str = "\
    they stay valid until they expire, but cannot be renewed; their clients must then log in \
    again";
const AZURE_RENEWAL_REASON: &str =
    "if a role has bound_locations, its tokens cannot be renewed; their clients must log in again";
const GCP_RENEWAL_REASON: &str = "\
    a renewal does not check that the service account or instance still exists; if a role has \
    bound_labels or bound_instance_groups, its tokens cannot be renewed, and their clients must \
    log in again";
const LDAP_RENEWAL_REASON: &str =
    "passwords are not imported, so a renewal looks the user up, which needs binddn or discoverdn";

#[derive(Deserialize)]
struct SourceGroupAlias {
    name: String,
}

/// The source's record of a login.
struct SourceLogin<'e> {
    internal_data: JsonRecord,
    /// The name of its entity alias.
    alias_name: String,
    entry: &'e TokenEntry,
}

/// Takes the names of a login's groups from the `auth` field of its token's lease.
pub(super) fn take_group_aliases(auth: &mut JsonRecord) -> Result<Vec<String>, ConversionError> {
    let aliases: Vec<Option<SourceGroupAlias>> = auth.take("group_aliases")?;
    Ok(aliases
        .into_iter()
        .flatten()
        .map(|alias| alias.name)
        .collect())
}

/// Completes `entry`, a renewable token that an auth method has issued, from the `auth` field of
/// the token's lease. Returns how its renewal differs from the source's, if it does.
pub(super) fn prepare_for_renewal(
    method_type: &str,
    mut auth: JsonRecord,
    entry: &mut TokenEntry,
) -> Result<Option<&'static str>, ConversionError> {
    let login = SourceLogin {
        internal_data: auth.take_object("internal_data")?,
        alias_name: auth.take_object("alias")?.take("name")?,
        entry: &*entry,
    };
    let Some(internal) = login.renewal_data(method_type) else {
        entry.renewable = false;
        entry.group_aliases.clear();
        return Ok(Some(NOT_RENEWABLE_REASON));
    };

    entry.internal = internal;
    Ok(match method_type {
        "azure" => Some(AZURE_RENEWAL_REASON),
        "gcp" => Some(GCP_RENEWAL_REASON),
        "ldap" => Some(LDAP_RENEWAL_REASON),
        _ => None,
    })
}

fn string_map<const N: usize>(pairs: [(&str, &str); N]) -> StringMap {
    let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    StringMap::from(pairs)
}

impl SourceLogin<'_> {
    fn metadata(&self, name: &str) -> Option<&str> {
        self.entry.metadata.get(name).map(String::as_str)
    }

    /// Returns a nonempty field of the internal data, or of the metadata, where older versions
    /// stored it.
    fn field(&self, name: &str) -> Option<&str> {
        let internal = self.internal_data.peek(name).and_then(Value::as_str);
        let value = internal.or_else(|| self.metadata(name));
        value.filter(|value| !value.is_empty())
    }

    /// Returns the token's policies in the form in which auth methods compare them at renewal.
    fn joined_policies(&self) -> String {
        let names = self.entry.policies.iter().map(String::as_str);
        let names: Vec<_> = names.filter(|name| *name != "default").collect();
        names.join(",")
    }

    /// Returns the token's internal data for renewals. Returns `None` if a required field is
    /// missing, and for GitHub, whose tokens Strongroom never renews.
    fn renewal_data(&self, method_type: &str) -> Option<StringMap> {
        let policies = self.joined_policies();
        let policies = policies.as_str();
        match method_type {
            "approle" => Some(string_map([("role_name", self.field("role_name")?)])),
            "jwt" | "oidc" | "kubernetes" => Some(string_map([("role", self.field("role")?)])),
            "userpass" => {
                let name = self.metadata("username")?.fold_case();
                Some(string_map([
                    ("name", name.as_str()),
                    ("policies", policies),
                ]))
            }
            "ldap" => Some(string_map([
                ("name", self.metadata("username")?),
                // `standing` is the stored name of the fingerprint that the LDAP method requires to
                // be unchanged at renewal.
                ("standing", format!("policies:{policies}").as_str()),
            ])),
            "cert" => {
                let subject_key_id = self.metadata("subject_key_id")?;
                let authority_key_id = self.metadata("authority_key_id")?;
                Some(string_map([
                    ("name", self.metadata("cert_name")?),
                    ("common_name", self.metadata("common_name")?),
                    ("policies", policies),
                    (
                        "key_ids",
                        format!("{subject_key_id} {authority_key_id}").as_str(),
                    ),
                ]))
            }
            "aws" => self.aws_renewal_data(policies),
            "azure" if !self.alias_name.is_empty() => {
                self.cloud_renewal_data(&self.azure_principal(), policies)
            }
            "gcp" => self.cloud_renewal_data(&self.gcp_workload()?, policies),
            _ => None,
        }
    }

    /// A renewal checks the role's `bound_*` fields against `client`, the cloud identity that
    /// logged in. Attributes that the source did not store are empty, and match no bound.
    fn cloud_renewal_data(&self, client: &Value, policies: &str) -> Option<StringMap> {
        Some(string_map([
            ("role", self.field("role")?),
            ("client", client.to_string().as_str()),
            ("policies", policies),
        ]))
    }

    fn azure_principal(&self) -> Value {
        let metadata_field = |name: &str| self.metadata(name).unwrap_or_default();
        json!({
            "id": self.alias_name,
            "groups": self.entry.group_aliases,
            "subscription": metadata_field("subscription_id"),
            "resource_group": metadata_field("resource_group_name"),
            "machine": "",
            "scale_set": metadata_field("vmss_name"),
        })
    }

    /// Returns `None` without the service account's ID, which the source also needs for a renewal.
    fn gcp_workload(&self) -> Option<Value> {
        let metadata_field = |name: &str| self.metadata(name).unwrap_or_default();
        let account_id = self.metadata("service_account_id")?;
        // Strongroom takes a nonempty account ID to mean that the login used an instance identity
        // token, which Google signs.
        let is_instance = !metadata_field("instance_id").is_empty();
        let (account_id, project) = if is_instance {
            (account_id, metadata_field("project_id"))
        } else {
            ("", "")
        };
        Some(json!({
            "email": metadata_field("service_account_email"),
            "account_id": account_id,
            "instance_id": metadata_field("instance_id"),
            "zone": metadata_field("zone"),
            "instance_name": metadata_field("instance_name"),
            "instance_created": metadata_field("instance_creation_timestamp"),
            "instance_project": project,
            "project_number": metadata_field("project_number"),
        }))
    }

    fn aws_renewal_data(&self, policies: &str) -> Option<StringMap> {
        let role = self.field("role_name").or_else(|| self.field("role"))?;
        let mut internal = string_map([("role", role), ("policies", policies)]);
        let (instance, region) = match self.field("canonical_arn") {
            Some(canonical_arn) => {
                let id = self.field("client_user_id")?.split(':').next()?;
                // Only a user's ARN is complete: that of an assumed role lacks the role's path.
                let full_arn = self
                    .field("client_arn")
                    .filter(|arn| arn.contains(":user/"));
                let client = json!({"id": id, "canonical": canonical_arn, "full": full_arn});
                internal.insert("client".to_owned(), client.to_string());
                match self.field("inferred_entity_id") {
                    Some(instance) => (instance, self.field("inferred_aws_region")?),
                    None => return Some(internal),
                }
            }
            None => (self.field("instance_id")?, self.field("region")?),
        };

        internal.extend(string_map([
            ("account_id", self.field("account_id")?),
            ("instance_id", instance),
            ("region", region),
        ]));
        Some(internal)
    }
}
