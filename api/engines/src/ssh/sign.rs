//! `sign/…` and `issue/…`: checks certificate requests against their role, and signs the
//! certificates.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use ssh_key::{
    EcdsaCurve, PublicKey,
    certificate::{Builder, CertType},
    public::KeyData,
};
use strongroom_kit::{
    Cx, Failure, Response, Seconds, Secret, crypto::Sha256, fields::StringMap,
    managed::ManagedKeyRef, random,
};

use super::{
    issuers,
    keys::{SshKeySpec, parse_public_key},
    managed::SshManagedKeySigner,
    roles::{self, SshRole},
};
use crate::names::check_name_allowing_at_sign;

/// A public key to sign, and the contents of its certificate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct SignSshKeyRequest {
    /// Name of the role.
    role: String,
    /// Public key to sign, in OpenSSH format.
    public_key: String,
    /// Type of the certificate.
    #[schemars(extend("enum" = ["user", "host"], "default" = "user"))]
    cert_type: String,
    /// Comma-separated usernames or host names for which the certificate is valid. For user
    /// certificates, defaults to the role's `default_user`.
    valid_principals: Option<String>,
    /// Validity period of the certificate, at most the role's `max_ttl`. Defaults to the role's
    /// `ttl`.
    ttl: Option<Seconds>,
    /// Key ID of the certificate, which SSH servers log. Requires `allow_user_key_ids`. Empty uses
    /// the role's `key_id_format`.
    key_id: String,
    /// Critical options of the certificate, such as `force-command` or `source-address`. Empty uses
    /// the role's `default_critical_options`.
    #[serde(deserialize_with = "strongroom_kit::fields::comma_pairs")]
    critical_options: StringMap,
    /// Extensions of the certificate, such as `permit-pty`. Empty uses the role's
    /// `default_extensions`.
    #[serde(deserialize_with = "strongroom_kit::fields::comma_pairs")]
    extensions: StringMap,
}

/// A key pair to generate, and the contents of its certificate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct IssueSshCertificateRequest {
    /// Name of the role.
    role: String,
    /// Type of the key to generate.
    #[schemars(extend("enum" = ["rsa", "ec", "ed25519"], "default" = "rsa"))]
    key_type: String,
    /// Key size in bits: 2048, 3072, 4096 or 8192 for RSA; 256, 384 or 521 for `ec`. 0 selects 4096
    /// or 256.
    key_bits: u32,
    /// Type of the certificate.
    #[schemars(extend("enum" = ["user", "host"], "default" = "user"))]
    cert_type: String,
    /// Comma-separated usernames or host names for which the certificate is valid. For user
    /// certificates, defaults to the role's `default_user`.
    valid_principals: Option<String>,
    /// Validity period of the certificate, at most the role's `max_ttl`. Defaults to the role's
    /// `ttl`.
    ttl: Option<Seconds>,
    /// Key ID of the certificate, which SSH servers log. Requires `allow_user_key_ids`. Empty uses
    /// the role's `key_id_format`.
    key_id: String,
    /// Critical options of the certificate, such as `force-command` or `source-address`. Empty uses
    /// the role's `default_critical_options`.
    #[serde(deserialize_with = "strongroom_kit::fields::comma_pairs")]
    critical_options: StringMap,
    /// Extensions of the certificate, such as `permit-pty`. Empty uses the role's
    /// `default_extensions`.
    #[serde(deserialize_with = "strongroom_kit::fields::comma_pairs")]
    extensions: StringMap,
}

#[derive(Serialize, JsonSchema)]
struct SshCertificateResponse {
    /// ID of the issuer that signed the certificate.
    issuer_id: String,
    /// Serial number of the certificate, in hexadecimal.
    serial_number: String,
    /// The certificate, in OpenSSH format.
    signed_key: String,
    /// Generated private key. Returned only by `issue`, and not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key: Option<Secret>,
    /// Type of the generated private key. Returned only by `issue`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key_type: Option<String>,
}

async fn load_ca_role(cx: Cx<'_>, name: &str) -> Result<SshRole, Failure> {
    check_name_allowing_at_sign(name)?;
    let role = cx.store.get::<SshRole>(name).await?;
    let role = role.filter(SshRole::is_ca);
    role.ok_or_else(|| Failure::BadRequest(format!("Unknown role: {name}")))
}

/// Signs a certificate for the caller's public key.
pub(super) async fn sign_key(cx: Cx<'_>, params: SignSshKeyRequest) -> Result<Response, Failure> {
    let role = load_ca_role(cx, &params.role).await?;
    if params.public_key.is_empty() {
        return Err(Failure::bad_request("missing public_key"));
    }
    let key = parse_public_key(&params.public_key).ok_or_else(|| {
        Failure::bad_request(
            "failed to parse public_key as SSH key: expected a public key in OpenSSH format",
        )
    })?;

    let (type_names, bits) = key_type_names_and_bits(key.key_data());
    check_key_length(&role, type_names, bits).map_err(|reason| {
        let reason = match reason {
            SshKeyLengthError::TypeNotAllowed => format!(
                "key of type {} is not allowed",
                type_names.first().copied().unwrap_or_default()
            ),
            SshKeyLengthError::BitsNotAllowed => format!("key is of an invalid size: {bits}"),
        };
        Failure::BadRequest(format!(
            "public_key failed to meet the key requirements: {reason}"
        ))
    })?;

    let (signed, warning) = sign_certificate(cx, &role, &params, &key).await?;
    response_with_warning(&signed, warning)
}

/// Generates a key pair, and signs a certificate for it.
pub(super) async fn issue_certificate(
    cx: Cx<'_>,
    params: IssueSshCertificateRequest,
) -> Result<Response, Failure> {
    let role = load_ca_role(cx, &params.role).await?;
    let key_spec = SshKeySpec::parse(&params.key_type, params.key_bits)?;
    let key = key_spec.generate().await?;
    let (public, private) = key
        .run_operation(|key| Ok((key.public_key()?, key.to_pem()?)))
        .await?;

    let (type_names, bits) = key_type_names_and_bits(public.key_data());
    check_key_length(&role, type_names, bits).map_err(|violation| match violation {
        SshKeyLengthError::TypeNotAllowed => {
            Failure::bad_request("provided key_type value not in allowed_user_key_types")
        }
        SshKeyLengthError::BitsNotAllowed => Failure::bad_request(
            "provided key_bits value not in list of role's allowed_user_key_types",
        ),
    })?;

    // As in Vault, the response spells the key type as the request did.
    let private_key_type = if params.key_type.is_empty() {
        "rsa".to_owned()
    } else {
        params.key_type
    };
    let params = SignSshKeyRequest {
        role: params.role,
        public_key: String::new(),
        cert_type: params.cert_type,
        valid_principals: params.valid_principals,
        ttl: params.ttl,
        key_id: params.key_id,
        critical_options: params.critical_options,
        extensions: params.extensions,
    };

    let (signed, warning) = sign_certificate(cx, &role, &params, &public).await?;
    let signed = SshCertificateResponse {
        private_key: Some(private),
        private_key_type: Some(private_key_type),
        ..signed
    };
    response_with_warning(&signed, warning)
}

fn response_with_warning(
    signed: &SshCertificateResponse,
    warning: Option<&str>,
) -> Result<Response, Failure> {
    let response = Response::from_data(signed)?;
    Ok(match warning {
        Some(warning) => response.with_warning(warning),
        None => response,
    })
}

/// Returns the names under which `allowed_user_key_lengths` may list the type of `key`, and its
/// size in bits. The size is 0 if it is not checked.
fn key_type_names_and_bits(key: &KeyData) -> (&'static [&'static str], u32) {
    if let Some(key) = key.rsa() {
        return (&["rsa", "ssh-rsa"], key.key_size());
    }
    if let Some(key) = key.ecdsa() {
        return match key.curve() {
            EcdsaCurve::NistP256 => (&["ecdsa", "ec", "ecdsa-sha2-nistp256"], 256),
            EcdsaCurve::NistP384 => (&["ecdsa", "ec", "ecdsa-sha2-nistp384"], 384),
            EcdsaCurve::NistP521 => (&["ecdsa", "ec", "ecdsa-sha2-nistp521"], 521),
        };
    }
    if key.is_ed25519() {
        (&["ed25519", "ssh-ed25519"], 0)
    } else if key.is_sk_ed25519() {
        (&["sk-ssh-ed25519@openssh.com"], 0)
    } else if key.is_sk_ecdsa_p256() {
        (&["sk-ecdsa-sha2-nistp256@openssh.com"], 0)
    } else {
        (&["other"], 0)
    }
}

enum SshKeyLengthError {
    TypeNotAllowed,
    BitsNotAllowed,
}

fn check_key_length(
    role: &SshRole,
    type_names: &[&str],
    bits: u32,
) -> Result<(), SshKeyLengthError> {
    let allowed = &role.allowed_user_key_lengths;
    if allowed.is_empty() {
        return Ok(());
    }

    let mut is_type_allowed = false;
    for name in type_names {
        let Some(lengths) = allowed.get(*name) else {
            continue;
        };
        is_type_allowed = true;
        // The name of a curve, or Ed25519, already determines the size.
        let type_implies_size = bits == 0 || name.starts_with("ecdsa-");
        if type_implies_size || lengths.contains(&bits) {
            return Ok(());
        }
    }

    Err(if is_type_allowed {
        SshKeyLengthError::BitsNotAllowed
    } else {
        SshKeyLengthError::TypeNotAllowed
    })
}

fn unrendered_template_error(template: &str) -> Failure {
    Failure::BadRequest(format!(
        "template '{template}' could not be rendered: a placeholder has no value"
    ))
}

/// Expands the identity templates in `text` for the caller, if `is_template`. As in Vault, `text`
/// is unchanged for a caller without an entity.
async fn render_identity_template(
    cx: Cx<'_>,
    text: &str,
    is_template: bool,
) -> Result<String, Failure> {
    if !is_template || !text.contains("{{") {
        return Ok(text.to_owned());
    }
    let caller = cx
        .request
        .caller
        .filter(|caller| !caller.entity_id.is_empty());
    let Some(caller) = caller else {
        return Ok(text.to_owned());
    };
    let rendered = cx.request.identities.fill(caller.entity_id, text).await?;
    rendered.ok_or_else(|| unrendered_template_error(text))
}

/// The principals that a role allows a caller to request.
enum SshAllowedPrincipals {
    Any,
    /// Usernames for user certificates, or domains for host certificates.
    Listed(Vec<String>),
}

/// Expands the role's `allowed_domains` or `allowed_users` for the caller.
async fn allowed_principals(
    cx: Cx<'_>,
    role: &SshRole,
    cert_type: CertType,
) -> Result<SshAllowedPrincipals, Failure> {
    let (list, is_template) = if cert_type.is_host() {
        (&role.allowed_domains, role.allowed_domains_template)
    } else {
        (&role.allowed_users, role.allowed_users_template)
    };
    if list == "*" {
        return Ok(SshAllowedPrincipals::Any);
    }

    let mut names = Vec::new();
    for item in roles::split_commas(list) {
        let name = render_identity_template(cx, &item, is_template).await?;
        if name == item {
            names.push(name);
            continue;
        }

        // The result of an identity template counts as a wildcard or a list only if the role allows
        // that.
        if name == "*" && role.allow_wildcards_in_identity_templates {
            return Ok(SshAllowedPrincipals::Any);
        }
        if role.allows_commas_in(&item) {
            names.extend(roles::split_commas(&name));
        } else {
            names.push(name);
        }
    }
    Ok(SshAllowedPrincipals::Listed(names))
}

/// Returns the principals of the certificate, after checking that the role allows each of them.
async fn resolve_principals(
    cx: Cx<'_>,
    role: &SshRole,
    params: &SignSshKeyRequest,
    cert_type: CertType,
) -> Result<Vec<String>, Failure> {
    let mut requested = roles::split_commas(params.valid_principals.as_deref().unwrap_or_default());
    if requested.is_empty() && cert_type.is_user() {
        requested = roles::split_commas(
            &render_identity_template(cx, &role.default_user, role.default_user_template).await?,
        );
    }
    requested.sort();
    requested.dedup();

    let allowed = allowed_principals(cx, role, cert_type).await?;
    if requested.is_empty() {
        if role.allow_empty_principals {
            return Ok(requested);
        }
        return Err(Failure::bad_request(
            "a certificate with no principals would be valid for everyone; set valid_principals \
             or default_user",
        ));
    }
    let SshAllowedPrincipals::Listed(allowed) = allowed else {
        return Ok(requested);
    };
    if allowed.is_empty() {
        return Err(Failure::bad_request(
            "role is not configured to allow any principals",
        ));
    }

    let is_allowed = |name: &String| {
        if cert_type.is_user() {
            return allowed.contains(name);
        }
        allowed.iter().any(|domain| {
            let prefix = name.strip_suffix(domain.as_str());
            role.allow_bare_domains && name == domain
                || role.allow_subdomains && prefix.is_some_and(|prefix| prefix.ends_with('.'))
        })
    };
    match requested.iter().find(|name| !is_allowed(name)) {
        Some(name) => Err(Failure::BadRequest(format!(
            "{name} is not a valid value for valid_principals"
        ))),
        None => Ok(requested),
    }
}

fn resolve_key_id(
    cx: Cx<'_>,
    role: &SshRole,
    params: &SignSshKeyRequest,
    key: &PublicKey,
) -> Result<String, Failure> {
    if !params.key_id.is_empty() {
        if !role.allow_user_key_ids {
            return Err(Failure::bad_request(
                "setting key_id is not allowed by role",
            ));
        }
        return Ok(params.key_id.clone());
    }

    let display_name = cx.request.caller.map_or("", |caller| caller.display_name);
    let template = match role.key_id_format.as_str() {
        "" if display_name.is_empty() => "vault-{{public_key_hash}}",
        "" => "vault-{{token_display_name}}-{{public_key_hash}}",
        template => template,
    };
    let key = key.to_bytes().map_err(|_| certificate_build_failure())?;
    Ok(template
        .replace("{{token_display_name}}", display_name)
        .replace("{{role_name}}", &params.role)
        .replace("{{public_key_hash}}", &hex::encode(Sha256::digest(key))))
}

fn disallowed_names(requested: &StringMap, allowed: &str) -> String {
    let allowed = roles::split_commas(allowed);
    let disallowed = requested.keys().filter(|name| !allowed.contains(name));
    disallowed.cloned().collect::<Vec<_>>().join(" ")
}

fn resolve_critical_options(
    role: &SshRole,
    params: &SignSshKeyRequest,
) -> Result<StringMap, Failure> {
    if params.critical_options.is_empty() {
        return Ok(role.default_critical_options.clone());
    }
    let disallowed = disallowed_names(&params.critical_options, &role.allowed_critical_options);
    if !role.allowed_critical_options.is_empty() && !disallowed.is_empty() {
        return Err(Failure::BadRequest(format!(
            "critical options not on allowed list: [{disallowed}]"
        )));
    }
    Ok(params.critical_options.clone())
}

const NO_ENTITY_WARNING: &str = "The certificate lacks the default extensions that use identity \
                                 templates, because the token has no entity.";

/// Returns the extensions of the certificate, and a warning if any default extensions were omitted.
async fn resolve_extensions(
    cx: Cx<'_>,
    role: &SshRole,
    params: &SignSshKeyRequest,
) -> Result<(StringMap, Option<&'static str>), Failure> {
    if !params.extensions.is_empty() {
        let disallowed = disallowed_names(&params.extensions, &role.allowed_extensions);
        if role.allowed_extensions != "*" && !disallowed.is_empty() {
            return Err(Failure::BadRequest(format!(
                "extensions [{disallowed}] are not on allowed list"
            )));
        }
        return Ok((params.extensions.clone(), None));
    }

    let has_entity = cx
        .request
        .caller
        .is_some_and(|caller| !caller.entity_id.is_empty());
    let mut extensions = StringMap::new();
    let mut warning = None;
    for (name, value) in &role.default_extensions {
        if role.default_extensions_template && value.contains("{{") && !has_entity {
            warning = Some(NO_ENTITY_WARNING);
            continue;
        }
        let value = render_identity_template(cx, value, role.default_extensions_template).await?;
        extensions.insert(name.clone(), value);
    }
    Ok((extensions, warning))
}

/// Returns the TTL of the certificate. A requested TTL above the maximum is an error, while a
/// default TTL is capped.
fn resolve_ttl_secs(
    cx: Cx<'_>,
    role: &SshRole,
    requested: Option<Seconds>,
) -> Result<u64, Failure> {
    let mount = &cx.request.mount;
    let nonzero_or = |seconds: Seconds, fallback| if seconds.0 == 0 { fallback } else { seconds.0 };
    let max_ttl = nonzero_or(role.max_ttl, mount.max_lease_ttl);
    let ttl = nonzero_or(requested.unwrap_or(role.ttl), mount.default_lease_ttl);
    if ttl > max_ttl && requested.is_some() {
        return Err(Failure::BadRequest(format!(
            "ttl is larger than maximum allowed {max_ttl}"
        )));
    }
    Ok(ttl.min(max_ttl))
}

/// Returns the requested certificate type, after checking that the role allows it.
fn resolve_cert_type(role: &SshRole, params: &SignSshKeyRequest) -> Result<CertType, Failure> {
    let (cert_type, name, is_allowed) = match params.cert_type.as_str() {
        "" | "user" => (CertType::User, "user", role.allow_user_certificates),
        "host" => (CertType::Host, "host", role.allow_host_certificates),
        _ => {
            return Err(Failure::bad_request(
                "cert_type must be either 'user' or 'host'",
            ));
        }
    };
    if !is_allowed {
        return Err(Failure::BadRequest(format!(
            "cert_type '{name}' is not allowed by role"
        )));
    }
    Ok(cert_type)
}

fn certificate_build_failure() -> Failure {
    Failure::Internal("failed to build an SSH certificate".to_owned())
}

/// Builds and signs a certificate for `key`. Returns the response and an optional warning.
async fn sign_certificate(
    cx: Cx<'_>,
    role: &SshRole,
    params: &SignSshKeyRequest,
    key: &PublicKey,
) -> Result<(SshCertificateResponse, Option<&'static str>), Failure> {
    let key_id = resolve_key_id(cx, role, params, key)?;
    let cert_type = resolve_cert_type(role, params)?;
    let principals = resolve_principals(cx, role, params, cert_type).await?;
    let ttl = resolve_ttl_secs(cx, role, params.ttl)?;
    let critical_options = resolve_critical_options(role, params)?;
    let (extensions, warning) = resolve_extensions(cx, role, params).await?;
    let issuer = issuers::resolve_issuer(cx.store, &role.issuer_ref).await?;

    let nonce = random::bytes(32)?.to_vec();
    let serial = random::bytes(8)?;
    let serial = u64::from_be_bytes(
        serial
            .as_slice()
            .try_into()
            .map_err(|_| certificate_build_failure())?,
    );
    let valid_after = cx.now().saturating_sub(role.not_before_duration.0);
    let valid_before = cx.now().saturating_add(ttl);

    // A closure, because signing with a managed key builds the certificate twice.
    let new_builder = || {
        let mut builder = Builder::new(
            nonce.clone(),
            key.key_data().clone(),
            valid_after,
            valid_before,
        )?;
        builder.serial(serial)?.key_id(&key_id)?;
        builder.cert_type(cert_type)?;
        if principals.is_empty() {
            builder.all_principals_valid()?;
        }
        for name in &principals {
            builder.valid_principal(name)?;
        }
        for (name, value) in &critical_options {
            builder.critical_option(name, value)?;
        }
        for (name, value) in &extensions {
            builder.extension(name, value)?;
        }
        Ok(builder)
    };
    let build_error = |_: ssh_key::Error| {
        Failure::bad_request(
            "failed to build the certificate: its key is not supported, or it has too many \
             principals",
        )
    };

    let builder = new_builder().map_err(build_error)?;
    let algorithm = &role.algorithm_signer;
    let certificate = match &issuer.managed_key_id {
        Some(id) => {
            let key = cx.request.managed_keys.find(ManagedKeyRef::Id(id)).await?;
            builder.sign(
                &SshManagedKeySigner::new(&key, algorithm, new_builder().map_err(build_error)?)
                    .await?,
            )
        }
        None => {
            let key = issuer.load_private_key(cx.store).await?;
            let algorithm = algorithm.clone();
            key.run_operation(move |key| Ok(builder.sign(&key.signer(&algorithm)?)))
                .await?
        }
    };

    let certificate = certificate
        .and_then(|built| built.to_openssh())
        .map_err(build_error)?;
    let signed = SshCertificateResponse {
        issuer_id: issuer.id().to_owned(),
        serial_number: format!("{serial:x}"),
        signed_key: format!("{}\n", certificate.trim_end()),
        private_key: None,
        private_key_type: None,
    };
    Ok((signed, warning))
}
