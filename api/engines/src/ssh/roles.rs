//! `roles/…`: which certificates and one-time passwords may be issued.

use std::{collections::BTreeMap, net::IpAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Data, Failure, Feature, PartialUpdate, Seconds, StoredRecord, addresses,
    fields::{self, RawField, StringMap, comma_pairs},
};

use crate::names::check_name_allowing_at_sign;

/// An SSH role, for certificates or for one-time passwords.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct SshRole {
    /// Type of the role: `ca` signs certificates, and `otp` issues one-time passwords. Required.
    #[schemars(extend("enum" = ["ca", "otp"]))]
    pub(super) key_type: String,
    /// CA roles: signature algorithm if the issuer has an RSA key. `default` is `rsa-sha2-256`.
    /// `ssh-rsa` uses SHA-1, and is only for legacy servers.
    #[schemars(extend("enum" = ["default", "rsa-sha2-256", "rsa-sha2-512", "ssh-rsa"]))]
    pub(super) algorithm_signer: String,
    /// CA roles: allows host certificates for the domains in `allowed_domains` themselves.
    pub(super) allow_bare_domains: bool,
    /// CA roles: allows an identity template to expand to a comma-separated list. If omitted, only
    /// a template for entity metadata, group metadata or an alias's custom metadata can.
    pub(super) allow_commas_in_identity_templates: bool,
    /// CA roles: allows certificates without principals, which can be valid for any user or host.
    pub(super) allow_empty_principals: bool,
    /// CA roles: allows host certificates.
    pub(super) allow_host_certificates: bool,
    /// CA roles: allows host certificates for subdomains of `allowed_domains`.
    pub(super) allow_subdomains: bool,
    /// CA roles: allows user certificates.
    pub(super) allow_user_certificates: bool,
    /// CA roles: allows requests to set `key_id`, which SSH servers log.
    pub(super) allow_user_key_ids: bool,
    /// CA roles: allows an identity template to expand to `*`, which permits every principal.
    pub(super) allow_wildcards_in_identity_templates: bool,
    /// CA roles: comma-separated critical options that requests may set. Empty allows all.
    pub(super) allowed_critical_options: String,
    /// CA roles: comma-separated domains for host certificates. Takes effect with
    /// `allow_bare_domains` or `allow_subdomains`. `*` allows all.
    pub(super) allowed_domains: String,
    /// CA roles: expands identity templates, such as `{{identity.entity.name}}`, in
    /// `allowed_domains`.
    pub(super) allowed_domains_template: bool,
    /// CA roles: comma-separated extensions that requests may set. `*` allows all, and empty allows
    /// none.
    pub(super) allowed_extensions: String,
    /// CA roles: allowed key types, each with its allowed sizes in bits, such as
    /// `{"rsa": [3072, 4096]}`. Empty allows all.
    pub(super) allowed_user_key_lengths: BTreeMap<String, Vec<u32>>,
    /// Comma-separated users for which certificates or OTPs may be issued. `*` allows all.
    pub(super) allowed_users: String,
    /// CA roles: expands identity templates, such as `{{identity.entity.name}}`, in
    /// `allowed_users`.
    pub(super) allowed_users_template: bool,
    /// CA roles: critical options of a certificate whose request has none.
    pub(super) default_critical_options: StringMap,
    /// CA roles: extensions of a certificate whose request has none, such as `{"permit-pty": ""}`.
    pub(super) default_extensions: StringMap,
    /// CA roles: expands identity templates, such as `{{identity.entity.name}}`, in the values of
    /// `default_extensions`.
    pub(super) default_extensions_template: bool,
    /// User for requests that name none. Required for OTP roles.
    pub(super) default_user: String,
    /// CA roles: expands identity templates, such as `{{identity.entity.name}}`, in `default_user`.
    pub(super) default_user_template: bool,
    /// CA roles: ID or name of the issuer that signs the role's certificates, or `default`.
    pub(super) issuer_ref: String,
    /// CA roles: template for the key ID of certificates, with `{{token_display_name}}`,
    /// `{{role_name}}` and `{{public_key_hash}}`. Empty uses
    /// `vault-{{token_display_name}}-{{public_key_hash}}`.
    pub(super) key_id_format: String,
    /// CA roles: maximum TTL of certificates. 0 uses the mount's maximum lease TTL.
    pub(super) max_ttl: Seconds,
    /// CA roles: how far the start of the validity period is backdated, to allow for clock skew.
    pub(super) not_before_duration: Seconds,
    /// CA roles: default TTL of certificates. 0 uses the mount's default lease TTL.
    pub(super) ttl: Seconds,
    /// OTP roles: comma-separated CIDR ranges of the hosts for which OTPs are issued.
    pub(super) cidr_list: String,
    /// OTP roles: comma-separated CIDR ranges to exclude from `cidr_list`.
    pub(super) exclude_cidr_list: String,
    /// OTP roles: SSH port of the hosts. It is only returned to the client with each OTP.
    pub(super) port: u16,
    /// Lets metadata templates (see [`is_metadata_template`]) expand to lists. Set if the role has
    /// such a template and was written without `allow_commas_in_identity_templates`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(skip)]
    splits_metadata: bool,
}

impl Default for SshRole {
    fn default() -> Self {
        Self {
            key_type: String::new(),
            algorithm_signer: DEFAULT_SELECTOR.to_owned(),
            allow_bare_domains: false,
            allow_commas_in_identity_templates: false,
            allow_empty_principals: false,
            allow_host_certificates: false,
            allow_subdomains: false,
            allow_user_certificates: false,
            allow_user_key_ids: false,
            allow_wildcards_in_identity_templates: false,
            allowed_critical_options: String::new(),
            allowed_domains: String::new(),
            allowed_domains_template: false,
            allowed_extensions: String::new(),
            allowed_user_key_lengths: BTreeMap::new(),
            allowed_users: String::new(),
            allowed_users_template: false,
            default_critical_options: StringMap::new(),
            default_extensions: StringMap::new(),
            default_extensions_template: false,
            default_user: String::new(),
            default_user_template: false,
            issuer_ref: DEFAULT_SELECTOR.to_owned(),
            key_id_format: String::new(),
            max_ttl: Seconds(0),
            not_before_duration: Seconds(30),
            ttl: Seconds(0),
            cidr_list: String::new(),
            exclude_cidr_list: String::new(),
            port: 22,
            splits_metadata: false,
        }
    }
}

/// The value of `algorithm_signer` and `issuer_ref` that selects the default algorithm or issuer.
const DEFAULT_SELECTOR: &str = "default";
const ALLOW_COMMAS_FIELD: &str = "allow_commas_in_identity_templates";
/// The fields that reading an OTP role returns.
const OTP_ROLE_FIELDS: [&str; 6] = [
    "allowed_users",
    "cidr_list",
    "default_user",
    "exclude_cidr_list",
    "key_type",
    "port",
];
/// The fields that reading a CA role omits.
const OTP_ONLY_FIELDS: [&str; 3] = ["cidr_list", "exclude_cidr_list", "port"];

impl StoredRecord for SshRole {
    const FOLDER: &str = "roles";
}

impl SshRole {
    pub(super) fn is_ca(&self) -> bool {
        self.key_type == "ca"
    }

    /// Whether `template`, an item of `allowed_users` or `allowed_domains`, may expand to a
    /// comma-separated list.
    pub(super) fn allows_commas_in(&self, template: &str) -> bool {
        self.allow_commas_in_identity_templates
            || self.splits_metadata && is_metadata_template(template)
    }

    fn has_metadata_template(&self) -> bool {
        let contains_template = |list| {
            split_commas(list)
                .iter()
                .any(|item| is_metadata_template(item))
        };
        self.allowed_users_template && contains_template(&self.allowed_users)
            || self.allowed_domains_template && contains_template(&self.allowed_domains)
    }

    /// Whether `host` is in `cidr_list` and not in `exclude_cidr_list`.
    pub(super) fn covers_host(&self, host: IpAddr) -> bool {
        let included = split_commas(&self.cidr_list);
        let excluded = split_commas(&self.exclude_cidr_list);
        let is_excluded = !excluded.is_empty() && addresses::allows(&excluded, host);
        !included.is_empty() && addresses::allows(&included, host) && !is_excluded
    }

    /// Fills in defaults for empty fields, and rejects invalid settings.
    fn normalize_and_validate(&mut self) -> Result<(), Failure> {
        self.key_type.make_ascii_lowercase();
        match self.key_type.as_str() {
            "ca" => self.normalize_and_validate_ca(),
            "otp" => self.normalize_and_validate_otp(),
            "" => Err(Failure::bad_request("missing key type")),
            "dynamic" => Err(Failure::bad_request(
                "dynamic key type roles are no longer supported",
            )),
            _ => Err(Failure::bad_request("invalid key type")),
        }
    }

    fn normalize_and_validate_otp(&mut self) -> Result<(), Failure> {
        if self.default_user.is_empty() {
            return Err(Failure::bad_request("missing default user"));
        }
        if self.port == 0 {
            self.port = 22;
        }
        addresses::check("cidr_list", &split_commas(&self.cidr_list))?;
        addresses::check("exclude_cidr_list", &split_commas(&self.exclude_cidr_list))
    }

    fn normalize_and_validate_ca(&mut self) -> Result<(), Failure> {
        for text in [&mut self.algorithm_signer, &mut self.issuer_ref] {
            if text.is_empty() {
                DEFAULT_SELECTOR.clone_into(text);
            }
        }
        let signer = self.algorithm_signer.as_str();
        if !matches!(
            signer,
            DEFAULT_SELECTOR | "ssh-rsa" | "rsa-sha2-256" | "rsa-sha2-512"
        ) {
            return Err(Failure::BadRequest(format!(
                "unknown algorithm signer {signer:?}"
            )));
        }
        if !self.allow_user_certificates && !self.allow_host_certificates {
            return Err(Failure::bad_request(
                "a CA role needs allow_user_certificates=true or allow_host_certificates=true",
            ));
        }
        if self.ttl.0 != 0 && self.max_ttl.0 != 0 && self.ttl > self.max_ttl {
            return Err(Failure::bad_request("ttl must not exceed max_ttl"));
        }
        Ok(())
    }
}

/// Whether `item` consists of exactly one placeholder for metadata that operators write.
///
/// An operator who writes that metadata can already name any principal, so a list grants nothing
/// more. This does not hold for a name or an alias's metadata, which users may choose at their
/// identity provider, or for a placeholder combined with a prefix.
fn is_metadata_template(item: &str) -> bool {
    let placeholder = item
        .strip_prefix("{{")
        .and_then(|rest| rest.strip_suffix("}}"));
    let Some(path) = placeholder.filter(|path| !path.contains(['{', '}'])) else {
        return false;
    };
    matches!(
        path.trim().split('.').collect::<Vec<_>>().as_slice(),
        ["identity", "entity", "metadata", _, ..]
            | ["identity", "entity", "aliases", _, "custom_metadata", _, ..]
            | ["identity", "groups", "ids" | "names", _, "metadata", _, ..]
    )
}

/// Splits a comma-separated list into its trimmed, non-empty items.
pub(super) fn split_commas(list: &str) -> Vec<String> {
    let items = list.split(',').map(str::trim);
    let items = items.filter(|item| !item.is_empty());
    items.map(str::to_owned).collect()
}

/// Selects a role.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct SshRolePath {
    /// Name of the role.
    pub(super) role: String,
}

/// Creates or replaces a role. Omitted fields get their defaults, not their previous values.
pub(super) async fn write_role(cx: Cx<'_>, update: PartialUpdate<SshRole>) -> Result<(), Failure> {
    check_name_allowing_at_sign(&update.name)?;
    let mut role = update.apply_to(None)?;

    // These two maps may also be given as strings of comma-separated pairs.
    for (name, pairs) in [
        (
            "default_critical_options",
            &mut role.default_critical_options,
        ),
        ("default_extensions", &mut role.default_extensions),
    ] {
        if let Some(text) = cx
            .request
            .fields
            .get(name)
            .filter(|value| value.is_string())
        {
            let parsed = comma_pairs(RawField::from_json(name, text));
            *pairs = parsed.map_err(|error| Failure::BadRequest(error.to_string()))?;
        }
    }

    role.normalize_and_validate()?;
    // `splits_metadata` is a third state of `allow_commas_in_identity_templates`, for a request
    // that omits it: only metadata templates may expand to lists. Nodes of version 0.1.0 cannot
    // read the field, so it needs `Feature::VaultSettings`.
    role.splits_metadata = !update.has_field(ALLOW_COMMAS_FIELD)
        && role.has_metadata_template()
        && cx.store.feature_level() >= Feature::VaultSettings.level();
    cx.store.put(&update.name, &role)
}

pub(super) async fn read_role(
    cx: Cx<'_>,
    SshRolePath { role }: SshRolePath,
) -> Result<Data<Map<String, Value>>, Failure> {
    check_name_allowing_at_sign(&role)?;
    let role: SshRole = cx.store.get_or_not_found(&role).await?;
    let mut response = fields::to_object(&role)?;
    // Omit `allow_commas_in_identity_templates` for a role with `splits_metadata`: neither value
    // describes the role, and a client that wrote either back would change it.
    if response.remove("splits_metadata").is_some() {
        response.remove(ALLOW_COMMAS_FIELD);
    }
    response.retain(|name, _| {
        let name = name.as_str();
        if role.is_ca() {
            !OTP_ONLY_FIELDS.contains(&name)
        } else {
            OTP_ROLE_FIELDS.contains(&name)
        }
    });
    Ok(Data(response))
}

pub(super) async fn delete_role(
    cx: Cx<'_>,
    SshRolePath { role }: SshRolePath,
) -> Result<(), Failure> {
    check_name_allowing_at_sign(&role)?;
    super::zero_address::remove_zero_address_role(cx.store, &role).await?;
    cx.store.remove::<SshRole>(&role);
    Ok(())
}

/// Roles, with details of each.
#[derive(Serialize, JsonSchema)]
pub(super) struct SshRoleListResponse {
    /// Names of the roles.
    keys: Vec<String>,
    /// Details of each role, by name.
    key_info: BTreeMap<String, SshRoleListEntry>,
}

#[derive(Serialize, JsonSchema)]
struct SshRoleListEntry {
    /// Type of the role: `ca` or `otp`.
    key_type: String,
    /// ID or name of the signing issuer. Returned only for CA roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer_ref: Option<String>,
}

pub(super) async fn list_roles(cx: Cx<'_>, (): ()) -> Result<Data<SshRoleListResponse>, Failure> {
    let keys = cx.store.names_page::<SshRole>("", &cx.page()?).await?;
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    let mut key_info = BTreeMap::new();
    for name in &keys {
        if let Some(role) = cx.store.get::<SshRole>(name).await? {
            let info = SshRoleListEntry {
                issuer_ref: role.is_ca().then_some(role.issuer_ref),
                key_type: role.key_type,
            };
            key_info.insert(name.clone(), info);
        }
    }
    Ok(Data(SshRoleListResponse { keys, key_info }))
}
