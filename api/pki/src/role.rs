//! Roles: which certificates a caller may request, and what they contain.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::{
    Cx, Data, Failure, Feature, NamePath, PartialUpdate, Response, Seconds, StoredRecord,
};

use crate::{
    asn1::{self, StaticOid},
    authorities::{DEFAULT_REF, IssuerKeyRegistry},
    keys::PkiKeyType,
};

/// A PKI role: the names, key types and validity periods that certificates may have.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct PkiRole {
    /// Allows any common name, DNS SAN and email SAN. `enforce_hostnames` and
    /// `allow_wildcard_certificates` still apply.
    pub(crate) allow_any_name: bool,
    /// Allows the domains in `allowed_domains` themselves, such as `example.com`.
    pub(crate) allow_bare_domains: bool,
    /// Treats `*` in `allowed_domains` as a glob that matches any characters, including dots.
    pub(crate) allow_glob_domains: bool,
    /// Allows values that identity templates insert into `allowed_domains` and `allowed_uri_sans`
    /// to contain `*`.
    pub(crate) allow_globs_in_identity_templates: bool,
    /// Allows IP SANs.
    pub(crate) allow_ip_sans: bool,
    /// Allows the names `localhost` and `localdomain`.
    pub(crate) allow_localhost: bool,
    /// Allows subdomains of `allowed_domains`, at any depth.
    pub(crate) allow_subdomains: bool,
    /// Allows a name that equals the display name of the requesting token.
    pub(crate) allow_token_displayname: bool,
    /// Allows wildcard names, such as `*.example.com`.
    pub(crate) allow_wildcard_certificates: bool,
    /// Domains for which certificates can be issued. Takes effect with `allow_bare_domains`,
    /// `allow_subdomains` or `allow_glob_domains`.
    pub(crate) allowed_domains: Vec<String>,
    /// Expands identity templates in `allowed_domains`, such as
    /// `{{identity.entity.name}}.example.com`.
    pub(crate) allowed_domains_template: bool,
    /// CIDR ranges that IP SANs must be in. Empty allows all addresses.
    pub(crate) allowed_ip_sans_cidr: Vec<String>,
    /// Allowed other SANs, each as `OID;UTF8:value`, where the value may contain `*` globs. A
    /// single `*` allows all, and empty allows none.
    pub(crate) allowed_other_sans: Vec<String>,
    /// Allowed values of the subject's `serialNumber` attribute, with `*` globs. Empty allows none.
    pub(crate) allowed_serial_numbers: Vec<String>,
    /// Allowed URI SANs, with `*` globs. Empty allows none.
    pub(crate) allowed_uri_sans: Vec<String>,
    /// Expands identity templates in `allowed_uri_sans`.
    pub(crate) allowed_uri_sans_template: bool,
    /// Allowed values of the subject's user ID (UID) attribute, with `*` globs. Empty allows none.
    pub(crate) allowed_user_ids: Vec<String>,
    /// Adds a Basic Constraints extension with `CA:FALSE` to certificates.
    pub(crate) basic_constraints_valid_for_non_ca: bool,
    /// Adds the `ClientAuth` extended key usage, for TLS clients.
    pub(crate) client_flag: bool,
    /// Allowed forms of the common name. `disabled` turns off all checks of the common name, and
    /// cannot be combined with other values.
    #[schemars(extend("items" = {"type": "string", "enum": ["email", "hostname", "disabled"]}))]
    pub(crate) cn_validations: Vec<String>,
    /// Adds the `CodeSigning` extended key usage.
    pub(crate) code_signing_flag: bool,
    /// Country (C) values of the subject.
    pub(crate) country: Vec<String>,
    /// Adds the `EmailProtection` extended key usage.
    pub(crate) email_protection_flag: bool,
    /// Requires the common name, DNS SANs and the domain of email SANs to be valid host names.
    pub(crate) enforce_hostnames: bool,
    /// Extended key usages to add, by name, such as `ServerAuth`, `ClientAuth`, `CodeSigning`,
    /// `TimeStamping` or `OCSPSigning`. Unknown names are ignored.
    pub(crate) ext_key_usage: Vec<String>,
    /// Extended key usages to add, by OID.
    pub(crate) ext_key_usage_oids: Vec<String>,
    /// Creates a lease for each certificate. Revoking the lease, or the token that requested it,
    /// revokes the certificate.
    pub(crate) generate_lease: bool,
    /// ID or name of the issuer that signs the role's certificates.
    pub(crate) issuer_ref: String,
    /// Size of generated keys in bits, and minimum size of keys in CSRs: 2048, 3072, 4096 or 8192
    /// for `rsa`; 256, 384 or 521 for `ec`; 44, 65 or 87 for `mldsa`. 0 selects the smallest.
    pub(crate) key_bits: u32,
    /// Type of generated keys, and required type of keys in CSRs. `any` accepts every supported
    /// type.
    #[schemars(extend("enum" = ["rsa", "ec", "ed25519", "mldsa", "any"]))]
    pub(crate) key_type: String,
    /// Key usages of certificates: `DigitalSignature`, `ContentCommitment`, `KeyEncipherment`,
    /// `DataEncipherment`, `KeyAgreement`, `CertSign`, `CRLSign`, `EncipherOnly`, `DecipherOnly`.
    /// Unknown names are ignored, and so are the usages for encryption if the key is ML-DSA.
    pub(crate) key_usage: Vec<String>,
    /// Locality (L) values of the subject.
    pub(crate) locality: Vec<String>,
    /// Maximum TTL of certificates. 0 uses the mount's maximum lease TTL.
    pub(crate) max_ttl: Seconds,
    /// Does not store issued certificates. They cannot be listed, and revoking one requires the
    /// certificate itself instead of its serial number.
    pub(crate) no_store: bool,
    /// Fixed expiration time of all certificates, in RFC 3339 format. Overrides the TTLs.
    pub(crate) not_after: String,
    /// Restricts `not_after` in requests: `permit` allows any time, `forbid` rejects the field,
    /// `ttl-limited` allows times within the TTL, and an RFC 3339 time sets the latest expiration.
    pub(crate) not_after_bound: String,
    /// Fixed start of the validity period of all certificates, in RFC 3339 format.
    pub(crate) not_before: String,
    /// Restricts `not_before` in requests: `permit` allows any time, `forbid` rejects the field,
    /// and `duration` allows backdating by at most `not_before_duration`.
    #[schemars(extend("enum" = ["permit", "forbid", "duration"]))]
    pub(crate) not_before_bound: String,
    /// How far the start of the validity period is backdated, to allow for clock skew.
    pub(crate) not_before_duration: Seconds,
    /// Organization (O) values of the subject.
    pub(crate) organization: Vec<String>,
    /// Organizational unit (OU) values of the subject.
    pub(crate) ou: Vec<String>,
    /// Certificate policies: OIDs, or JSON objects with `oid`, `cps` and `notice`.
    pub(crate) policy_identifiers: Vec<String>,
    /// Postal code values of the subject.
    pub(crate) postal_code: Vec<String>,
    /// State or province (ST) values of the subject.
    pub(crate) province: Vec<String>,
    /// Requires a common name in each request.
    pub(crate) require_cn: bool,
    /// Source of the subject's `serialNumber` attribute: `json-csr` uses the request's
    /// `serial_number` and falls back to the CSR; `json` ignores the CSR.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(extend("enum" = ["json-csr", "json"], "default" = "json-csr"))]
    pub(crate) serial_number_source: String,
    /// Adds the `ServerAuth` extended key usage, for TLS servers.
    pub(crate) server_flag: bool,
    /// Size of the signature hash if the issuer has an RSA key: 256, 384 or 512. 0 selects 256. For
    /// EC keys the curve determines the hash.
    pub(crate) signature_bits: u32,
    /// Street address values of the subject.
    pub(crate) street_address: Vec<String>,
    /// Default TTL of certificates. 0 uses the mount's default lease TTL.
    pub(crate) ttl: Seconds,
    /// When signing a CSR, uses its common name instead of the request's `common_name`.
    pub(crate) use_csr_common_name: bool,
    /// When signing a CSR, uses its SANs instead of the request's `alt_names`, `ip_sans` and
    /// `uri_sans`.
    pub(crate) use_csr_sans: bool,
    /// Signs with RSA-PSS instead of PKCS#1 v1.5 if the issuer has an RSA key.
    pub(crate) use_pss: bool,
}

impl StoredRecord for PkiRole {
    const FOLDER: &str = "role";
}

/// The key usages that apply if none are configured.
pub(crate) const DEFAULT_KEY_USAGE: [&str; 3] =
    ["DigitalSignature", "KeyAgreement", "KeyEncipherment"];

impl Default for PkiRole {
    fn default() -> Self {
        let to_strings = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        Self {
            allow_any_name: false,
            allow_bare_domains: false,
            allow_glob_domains: false,
            allow_globs_in_identity_templates: false,
            allow_ip_sans: true,
            allow_localhost: true,
            allow_subdomains: false,
            allow_token_displayname: false,
            allow_wildcard_certificates: true,
            allowed_domains: Vec::new(),
            allowed_domains_template: false,
            allowed_ip_sans_cidr: Vec::new(),
            allowed_other_sans: Vec::new(),
            allowed_serial_numbers: Vec::new(),
            allowed_uri_sans: Vec::new(),
            allowed_uri_sans_template: false,
            allowed_user_ids: Vec::new(),
            basic_constraints_valid_for_non_ca: false,
            client_flag: true,
            cn_validations: to_strings(&["email", "hostname"]),
            code_signing_flag: false,
            country: Vec::new(),
            email_protection_flag: false,
            enforce_hostnames: true,
            ext_key_usage: Vec::new(),
            ext_key_usage_oids: Vec::new(),
            generate_lease: false,
            issuer_ref: DEFAULT_REF.to_owned(),
            key_bits: 0,
            key_type: "rsa".to_owned(),
            key_usage: to_strings(&DEFAULT_KEY_USAGE),
            locality: Vec::new(),
            max_ttl: Seconds(0),
            no_store: false,
            not_after: String::new(),
            not_after_bound: "permit".to_owned(),
            not_before: String::new(),
            not_before_bound: "permit".to_owned(),
            not_before_duration: Seconds(30),
            organization: Vec::new(),
            ou: Vec::new(),
            policy_identifiers: Vec::new(),
            postal_code: Vec::new(),
            province: Vec::new(),
            require_cn: true,
            serial_number_source: String::new(),
            server_flag: true,
            signature_bits: 0,
            street_address: Vec::new(),
            ttl: Seconds(0),
            use_csr_common_name: true,
            use_csr_sans: true,
            use_pss: false,
        }
    }
}

impl PkiRole {
    /// A role that allows any name and key type. It is the basis for endpoints that use no stored
    /// role: those for CAs, `sign-verbatim`, and ACME directories without a role.
    pub(crate) fn unrestricted() -> Self {
        let wildcard = || vec!["*".to_owned()];
        Self {
            allow_any_name: true,
            allowed_other_sans: wildcard(),
            allowed_serial_numbers: wildcard(),
            allowed_uri_sans: wildcard(),
            allowed_user_ids: wildcard(),
            cn_validations: vec!["disabled".to_owned()],
            enforce_hostnames: false,
            key_type: "any".to_owned(),
            key_usage: Vec::new(),
            require_cn: false,
            client_flag: false,
            server_flag: false,
            ..Self::default()
        }
    }

    /// Rejects invalid settings with Vault's error messages, and fills in defaults.
    fn normalize_and_validate(&mut self) -> Result<(), Failure> {
        let reject = |reason: &str| Err(Failure::bad_request(reason));
        if self.max_ttl.0 > 0 && self.ttl > self.max_ttl {
            return reject("\"ttl\" value must be less than \"max_ttl\" value");
        }

        match self.key_type.as_str() {
            "" => return reject("key_type must not be empty"),
            // `key_bits` has no effect with these key types, and is stored unchanged.
            "any" | "ed25519" => {}
            name => {
                let key_type = PkiKeyType::parse(name, self.key_bits)?;
                self.key_type = key_type.name().to_owned();
                self.key_bits = key_type.bits();
            }
        }
        if !matches!(self.signature_bits, 0 | 256 | 384 | 512) {
            return reject("invalid signature_bits: must be 0, 256, 384 or 512");
        }

        self.normalize_cn_validations()?;
        for id in &self.ext_key_usage_oids {
            if asn1::parse_oid(id).is_none() {
                return Err(Failure::BadRequest(format!(
                    "the extended key usage {id:?} is not a valid OID"
                )));
            }
        }
        for policy in &self.policy_identifiers {
            let Some(parsed) = self::parse_policy(policy) else {
                return Err(Failure::BadRequest(format!(
                    "the policy identifier {policy:?} is not a valid OID"
                )));
            };
            if !parsed.cps_uri.is_ascii() {
                return reject("the cps of a policy identifier must be a URL in ASCII");
            }
        }
        for network in &self.allowed_ip_sans_cidr {
            if network.parse::<ipnet::IpNet>().is_err() {
                return Err(Failure::BadRequest(format!(
                    "allowed_ip_sans_cidr: invalid CIDR address: {network}"
                )));
            }
        }

        self.normalize_validity_bounds()?;
        if self.issuer_ref.is_empty() {
            DEFAULT_REF.clone_into(&mut self.issuer_ref);
        }
        Ok(())
    }

    /// The role as a response shows it: with the default of `serial_number_source` filled in.
    fn with_response_defaults(mut self) -> Self {
        if self.serial_number_source.is_empty() {
            "json-csr".clone_into(&mut self.serial_number_source);
        }
        self
    }

    fn normalize_serial_number_source(&mut self, feature_level: u32) -> Result<(), Failure> {
        let feature = Feature::RoleConstraints;
        match self.serial_number_source.as_str() {
            "json" => feature.require_for("serial_number_source", true, feature_level)?,
            // Clients send this default explicitly. Older nodes always behave like `json-csr` but
            // cannot read the field, so it is not stored.
            "json-csr" if feature_level < feature.level() => self.serial_number_source.clear(),
            "" | "json-csr" => {}
            _ => {
                return Err(Failure::bad_request(
                    "unknown serial_number_source: must be json-csr or json",
                ));
            }
        }
        Ok(())
    }

    fn normalize_cn_validations(&mut self) -> Result<(), Failure> {
        let mut normalized = Vec::new();
        for validation in &self.cn_validations {
            let validation = validation.to_ascii_lowercase();
            if !matches!(validation.as_str(), "disabled" | "email" | "hostname") {
                return Err(Failure::BadRequest(format!(
                    "invalid cn_validations: unknown type: `{validation}`"
                )));
            }
            if !normalized.contains(&validation) {
                normalized.push(validation);
            }
        }
        if normalized.len() > 1 && normalized.iter().any(|value| value == "disabled") {
            return Err(Failure::bad_request(
                "invalid cn_validations: `disabled` must be the only value",
            ));
        }
        if normalized.is_empty() {
            normalized = Self::default().cn_validations;
        }
        self.cn_validations = normalized;
        Ok(())
    }

    fn normalize_validity_bounds(&mut self) -> Result<(), Failure> {
        for (bound, keywords) in [
            (&mut self.not_before_bound, ["permit", "forbid", "duration"]),
            (
                &mut self.not_after_bound,
                ["permit", "forbid", "ttl-limited"],
            ),
        ] {
            if bound.is_empty() {
                "permit".clone_into(bound);
            }
            let is_time =
                keywords.contains(&"ttl-limited") && crate::time::parse_rfc3339(bound).is_ok();
            if !keywords.contains(&bound.as_str()) && !is_time {
                return Err(Failure::bad_request(
                    "not_before_bound must be permit, forbid or duration, and not_after_bound must \
                     be permit, forbid, ttl-limited or an RFC 3339 time",
                ));
            }
        }

        for time in [&self.not_before, &self.not_after] {
            if !time.is_empty() {
                crate::time::parse_rfc3339(time)?;
            }
        }
        Ok(())
    }
}

impl PkiRole {
    /// Expands the role's identity templates for the caller. A pattern that cannot be expanded is
    /// dropped.
    pub(crate) async fn expand_identity_templates(mut self, cx: Cx<'_>) -> Result<Self, Failure> {
        let allows_globs = self.allow_globs_in_identity_templates;
        for (is_template, patterns) in [
            (self.allowed_domains_template, &mut self.allowed_domains),
            (self.allowed_uri_sans_template, &mut self.allowed_uri_sans),
        ] {
            if is_template {
                *patterns = expand_templates(cx, std::mem::take(patterns), allows_globs).await?;
            }
        }
        Ok(self)
    }
}

async fn expand_templates(
    cx: Cx<'_>,
    patterns: Vec<String>,
    allows_globs: bool,
) -> Result<Vec<String>, Failure> {
    let entity_id = cx.request.caller.map_or("", |caller| caller.entity_id);
    let count_stars = |pattern: &str| pattern.matches('*').count();
    let mut expanded = Vec::with_capacity(patterns.len());
    for pattern in patterns {
        if !pattern.contains("{{") {
            expanded.push(pattern);
        } else if !entity_id.is_empty() {
            let rendered = cx.request.identities.fill(entity_id, &pattern).await?;
            // A `*` in an inserted value, such as an entity name that the caller chose, would act
            // as a glob and allow other names.
            expanded.extend(
                rendered.filter(|rendered| {
                    allows_globs || count_stars(rendered) == count_stars(&pattern)
                }),
            );
        }
    }
    Ok(expanded)
}

/// Creates or replaces a role. Omitted fields are reset to their defaults.
pub(crate) async fn write_role(
    cx: Cx<'_>,
    change: PartialUpdate<PkiRole>,
) -> Result<Response, Failure> {
    validate_and_store_role(cx, &change.name, change.apply_to(None)?).await
}

/// Updates the given fields of a role.
pub(crate) async fn patch_role(
    cx: Cx<'_>,
    change: PartialUpdate<PkiRole>,
) -> Result<Response, Failure> {
    let Some(old) = cx.store.get::<PkiRole>(&change.name).await? else {
        return Err(Failure::bad_request("unable to fetch role entry to patch"));
    };
    validate_and_store_role(cx, &change.name, change.apply_to(Some(old))?).await
}

async fn validate_and_store_role(
    cx: Cx<'_>,
    name: &str,
    mut role: PkiRole,
) -> Result<Response, Failure> {
    if let Some(raw_field) = cx.request.fields.get("policy_identifiers")
        && let Some(policies) = parse_json_policies(raw_field)?
    {
        role.policy_identifiers = policies;
    }
    role.normalize_and_validate()?;
    let level = cx.store.feature_level();
    role.normalize_serial_number_source(level)?;
    Feature::MlDsaCertificates.require_for("key_type", role.key_type == "mldsa", level)?;
    // A certificate that is not stored could not be revoked through its lease, which has only the
    // serial number.
    let ignores_generate_lease = role.no_store && std::mem::take(&mut role.generate_lease);
    cx.store.put(name, &role)?;

    let registry = IssuerKeyRegistry::load(cx).await?;
    let mut response = Response::from_data(&role.clone().with_response_defaults())?;
    if ignores_generate_lease {
        response = response.with_warning("generate_lease is ignored, because no_store is true");
    }
    if registry.resolve_issuer(&role.issuer_ref).is_err() {
        response = response.with_warning(if role.issuer_ref == DEFAULT_REF {
            "The role uses the default issuer, and the mount has none yet. Set one at \
             config/issuers."
                .to_owned()
        } else {
            format!(
                "The role uses the issuer {}, which does not exist yet.",
                role.issuer_ref
            )
        });
    }
    if role.key_type == "any" && role.allow_any_name && !role.enforce_hostnames {
        // Vault allows this too, but the operator should know.
        response =
            response.with_warning("this role allows certificates for any name and any key type");
    }
    Ok(response)
}

/// Reads a role.
pub(crate) async fn read_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<PkiRole>, Failure> {
    Ok(Data(
        cx.store
            .get_or_not_found::<PkiRole>(&name)
            .await?
            .with_response_defaults(),
    ))
}

/// Converts key usage names to bits, with bit 0 of RFC 5280 as the most significant. Unknown names
/// are ignored.
pub(crate) fn key_usage_bits(names: &[String]) -> u16 {
    // RFC 5280 §4.2.1.3, in its order.
    const KEY_USAGE_NAMES: [&str; 9] = [
        "digitalsignature",
        "contentcommitment",
        "keyencipherment",
        "dataencipherment",
        "keyagreement",
        "certsign",
        "crlsign",
        "encipheronly",
        "decipheronly",
    ];
    let mut usage = 0;
    for name in names {
        let name = name.trim().to_ascii_lowercase();
        let name = name.strip_prefix("keyusage").unwrap_or(&name);
        if let Some(bit) = KEY_USAGE_NAMES
            .iter()
            .position(|candidate| *candidate == name)
        {
            usage |= 0x8000 >> bit;
        }
    }
    usage
}

/// The OID of an extended key usage, by its name in Vault.
pub(crate) fn ext_key_usage_oid(name: &str) -> Option<StaticOid> {
    let name = name.trim().to_ascii_lowercase();
    Some(match name.strip_prefix("extkeyusage").unwrap_or(&name) {
        "any" => &[2, 5, 29, 37, 0],
        "serverauth" => SERVER_AUTH,
        "clientauth" => CLIENT_AUTH,
        "codesigning" => CODE_SIGNING,
        "emailprotection" => EMAIL_PROTECTION,
        "ipsecendsystem" => &[1, 3, 6, 1, 5, 5, 7, 3, 5],
        "ipsectunnel" => &[1, 3, 6, 1, 5, 5, 7, 3, 6],
        "ipsecuser" => &[1, 3, 6, 1, 5, 5, 7, 3, 7],
        "timestamping" => &[1, 3, 6, 1, 5, 5, 7, 3, 8],
        "ocspsigning" => OCSP_SIGNING,
        "microsoftservergatedcrypto" => &[1, 3, 6, 1, 4, 1, 311, 10, 3, 3],
        "netscapeservergatedcrypto" => &[2, 16, 840, 1, 113_730, 4, 1],
        "microsoftcommercialcodesigning" => &[1, 3, 6, 1, 4, 1, 311, 2, 1, 22],
        "microsoftkernelcodesigning" => &[1, 3, 6, 1, 4, 1, 311, 61, 1, 1],
        _ => return None,
    })
}

pub(crate) const SERVER_AUTH: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 3, 1];
pub(crate) const CLIENT_AUTH: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 3, 2];
pub(crate) const CODE_SIGNING: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 3, 3];
pub(crate) const EMAIL_PROTECTION: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 3, 4];
pub(crate) const OCSP_SIGNING: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 3, 9];

/// Parses a `policy_identifiers` that is JSON inside a string, as Terraform sends it. It must not
/// be split at its commas. Returns `None` for any other form.
fn parse_json_policies(raw_field: &Value) -> Result<Option<Vec<String>>, Failure> {
    let text = match raw_field.as_array().map(Vec::as_slice) {
        Some([only]) => only.as_str(),
        _ => raw_field.as_str(),
    };
    let Some(text) = text
        .map(str::trim)
        .filter(|text| text.starts_with(['[', '{']))
    else {
        return Ok(None);
    };
    let parsed: Value = serde_json::from_str(text).map_err(|_| {
        Failure::bad_request(
            "policy_identifiers must be a list of OIDs, or a JSON array of objects with oid, cps \
             and notice",
        )
    })?;
    let Some(items) = parsed.as_array() else {
        return Ok(Some(vec![text.to_owned()]));
    };

    // Store each policy in the form in which Vault returns it.
    let to_stored_form = |item: &Value| {
        if let Some(id) = item.as_str() {
            return id.to_owned();
        }
        let fields = ["oid", "cps", "notice"].into_iter().filter_map(|name| {
            let value = item
                .get(name)
                .filter(|value| !value.is_null() && *value != "")?;
            Some(format!("\"{name}\":{value}"))
        });
        format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
    };
    Ok(Some(items.iter().map(to_stored_form).collect()))
}

/// Parses a policy identifier: an OID, or `{"oid":…,"cps":…,"notice":…}`.
pub(crate) fn parse_policy(text: &str) -> Option<asn1::CertificatePolicy> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct PolicyIdentifierJson {
        oid: String,
        cps: String,
        notice: String,
    }
    let parsed = if text.trim_start().starts_with('{') {
        serde_json::from_str(text).ok()?
    } else {
        PolicyIdentifierJson {
            oid: text.trim().to_owned(),
            ..PolicyIdentifierJson::default()
        }
    };
    Some(asn1::CertificatePolicy {
        oid: asn1::parse_oid(&parsed.oid)?,
        cps_uri: parsed.cps,
        user_notice: parsed.notice,
    })
}
