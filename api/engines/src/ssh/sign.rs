//! `sign/…` and `issue/…`: certificates.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use ssh_key::{
    EcdsaCurve, PublicKey,
    certificate::{Builder, CertType},
    public::KeyData,
};
use strongroom_kit::{
    Answer, Cx, Failure, Seconds, Secret, crypto::Sha256, fields::Texts, made, managed::Reference,
};

use super::{
    issuers,
    keys::{Wanted, parse_public},
    managed::Presigned,
    roles::{self, Role},
};
use crate::names::check_name_with_at as check_name;

/// A public key to sign, and the contents of its certificate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Sign {
    /// Name of the role.
    role: String,
    /// Public key to sign, in OpenSSH format.
    public_key: String,
    /// Type of the certificate.
    #[schemars(extend("enum" = ["user", "host"], "default" = "user"))]
    cert_type: String,
    /// Comma-separated usernames or host names for which the certificate is valid. For user certificates, defaults to the role's
    /// `default_user`.
    valid_principals: Option<String>,
    /// Validity period of the certificate, at most the role's `max_ttl`. Defaults to the role's `ttl`.
    ttl: Option<Seconds>,
    /// Key ID of the certificate, which SSH servers log. Requires `allow_user_key_ids`. Empty uses the role's `key_id_format`.
    key_id: String,
    /// Critical options of the certificate, such as `force-command` or `source-address`. Empty uses the role's `default_critical_options`.
    #[serde(deserialize_with = "strongroom_kit::fields::comma_pairs")]
    critical_options: Texts,
    /// Extensions of the certificate, such as `permit-pty`. Empty uses the role's `default_extensions`.
    #[serde(deserialize_with = "strongroom_kit::fields::comma_pairs")]
    extensions: Texts,
}

/// A key pair to generate, and the contents of its certificate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Issue {
    /// Name of the role.
    role: String,
    /// Type of the key to generate.
    #[schemars(extend("enum" = ["rsa", "ec", "ed25519"], "default" = "rsa"))]
    key_type: String,
    /// Key size in bits: 2048, 3072, 4096 or 8192 for RSA; 256, 384 or 521 for `ec`. 0 selects 4096 or 256.
    key_bits: u32,
    /// Type of the certificate.
    #[schemars(extend("enum" = ["user", "host"], "default" = "user"))]
    cert_type: String,
    /// Comma-separated usernames or host names for which the certificate is valid. For user certificates, defaults to the role's
    /// `default_user`.
    valid_principals: Option<String>,
    /// Validity period of the certificate, at most the role's `max_ttl`. Defaults to the role's `ttl`.
    ttl: Option<Seconds>,
    /// Key ID of the certificate, which SSH servers log. Requires `allow_user_key_ids`. Empty uses the role's `key_id_format`.
    key_id: String,
    /// Critical options of the certificate, such as `force-command` or `source-address`. Empty uses the role's `default_critical_options`.
    #[serde(deserialize_with = "strongroom_kit::fields::comma_pairs")]
    critical_options: Texts,
    /// Extensions of the certificate, such as `permit-pty`. Empty uses the role's `default_extensions`.
    #[serde(deserialize_with = "strongroom_kit::fields::comma_pairs")]
    extensions: Texts,
}

#[derive(Serialize, JsonSchema)]
struct Signed {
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

async fn role(cx: Cx<'_>, name: &str) -> Result<Role, Failure> {
    check_name(name)?;
    let role = cx.store.get::<Role>(name).await?;
    let role = role.filter(Role::is_ca);
    role.ok_or_else(|| Failure::BadRequest(format!("Unknown role: {name}")))
}

/// Signs a key.
pub(super) async fn sign(cx: Cx<'_>, ask: Sign) -> Result<Answer, Failure> {
    let role = role(cx, &ask.role).await?;
    if ask.public_key.is_empty() {
        return Err(Failure::bad("missing public_key"));
    }
    let key = parse_public(&ask.public_key).ok_or_else(|| {
        Failure::bad(
            "failed to parse public_key as SSH key: expected a public key in OpenSSH format",
        )
    })?;
    let (called, bits) = measure(key.key_data());
    check_length(&role, called, bits).map_err(|why| {
        let why = match why {
            Unfit::Type => format!(
                "key of type {} is not allowed",
                called.first().copied().unwrap_or_default()
            ),
            Unfit::Bits => format!("key is of an invalid size: {bits}"),
        };
        Failure::BadRequest(format!(
            "public_key failed to meet the key requirements: {why}"
        ))
    })?;
    let (signed, warning) = certify(cx, &role, &ask, &key).await?;
    finish(&signed, warning)
}

/// Makes a key, and signs it.
pub(super) async fn issue(cx: Cx<'_>, ask: Issue) -> Result<Answer, Failure> {
    let role = role(cx, &ask.role).await?;
    let wanted = Wanted::of(&ask.key_type, ask.key_bits)?;
    let key = wanted.make().await?;
    let (public, private) = key.with(|key| Ok((key.public()?, key.text()?))).await?;
    let (called, bits) = measure(public.key_data());
    check_length(&role, called, bits).map_err(|why| match why {
        Unfit::Type => Failure::bad("provided key_type value not in allowed_user_key_types"),
        Unfit::Bits => {
            Failure::bad("provided key_bits value not in list of role's allowed_user_key_types")
        }
    })?;
    // As in Vault, it is spelled as in the request.
    let private_key_type = if ask.key_type.is_empty() {
        "rsa".to_owned()
    } else {
        ask.key_type
    };
    let ask = Sign {
        role: ask.role,
        public_key: String::new(),
        cert_type: ask.cert_type,
        valid_principals: ask.valid_principals,
        ttl: ask.ttl,
        key_id: ask.key_id,
        critical_options: ask.critical_options,
        extensions: ask.extensions,
    };
    let (signed, warning) = certify(cx, &role, &ask, &public).await?;
    let signed = Signed {
        private_key: Some(private),
        private_key_type: Some(private_key_type),
        ..signed
    };
    finish(&signed, warning)
}

fn finish(signed: &Signed, warning: Option<&str>) -> Result<Answer, Failure> {
    let answer = Answer::of(signed)?;
    Ok(match warning {
        Some(warning) => answer.warn(warning),
        None => answer,
    })
}

/// Names by which `allowed_user_key_lengths` can know a key, and its bits; 0: they say nothing.
fn measure(key: &KeyData) -> (&'static [&'static str], u32) {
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

enum Unfit {
    Type,
    Bits,
}

fn check_length(role: &Role, called: &[&str], bits: u32) -> Result<(), Unfit> {
    let allowed = &role.allowed_user_key_lengths;
    if allowed.is_empty() {
        return Ok(());
    }
    let mut is_named = false;
    for name in called {
        let Some(lengths) = allowed.get(*name) else {
            continue;
        };
        is_named = true;
        // The name of a curve, or Ed25519, says it already.
        let says_it = bits == 0 || name.starts_with("ecdsa-");
        if says_it || lengths.contains(&bits) {
            return Ok(());
        }
    }
    Err(if is_named { Unfit::Bits } else { Unfit::Type })
}

fn unfilled(template: &str) -> Failure {
    Failure::BadRequest(format!(
        "template '{template}' could not be rendered: a placeholder has no value"
    ))
}

/// `text` as it is for the caller. As in Vault, it stays as it is for who has no entity.
async fn filled(cx: Cx<'_>, text: &str, is_template: bool) -> Result<String, Failure> {
    let caller = cx
        .request
        .caller
        .filter(|caller| !caller.entity_id.is_empty());
    let Some(caller) = caller.filter(|_| is_template && text.contains("{{")) else {
        return Ok(text.to_owned());
    };
    let filled = cx.request.identities.fill(caller.entity_id, text).await?;
    filled.ok_or_else(|| unfilled(text))
}

/// Names that a role allows, and whether that is every name.
async fn allowed(cx: Cx<'_>, role: &Role, is_host: bool) -> Result<(Vec<String>, bool), Failure> {
    let (list, is_template) = if is_host {
        (&role.allowed_domains, role.allowed_domains_template)
    } else {
        (&role.allowed_users, role.allowed_users_template)
    };
    if list == "*" {
        return Ok((Vec::new(), true));
    }
    let mut names = Vec::new();
    for item in roles::split(list) {
        let name = filled(cx, &item, is_template).await?;
        if name == item {
            names.push(name);
            continue;
        }
        // What somebody is called cannot make a list, or a wildcard, unless the role says so.
        if name == "*" && role.allow_wildcards_in_identity_templates {
            return Ok((Vec::new(), true));
        }
        if role.allows_commas_in(&item) {
            names.extend(roles::split(&name));
        } else {
            names.push(name);
        }
    }
    Ok((names, false))
}

/// For whom the certificate is.
async fn principals(
    cx: Cx<'_>,
    role: &Role,
    ask: &Sign,
    is_host: bool,
) -> Result<Vec<String>, Failure> {
    let mut wanted = roles::split(ask.valid_principals.as_deref().unwrap_or_default());
    if wanted.is_empty() && !is_host {
        wanted = roles::split(&filled(cx, &role.default_user, role.default_user_template).await?);
    }
    wanted.sort();
    wanted.dedup();
    let (allowed, is_all) = allowed(cx, role, is_host).await?;
    if wanted.is_empty() {
        if role.allow_empty_principals {
            return Ok(wanted);
        }
        return Err(Failure::bad(
            "a certificate with no principals would be valid for everyone; set valid_principals or default_user",
        ));
    }
    if is_all {
        return Ok(wanted);
    }
    if allowed.is_empty() {
        return Err(Failure::bad(
            "role is not configured to allow any principals",
        ));
    }
    let may = |name: &String| {
        if !is_host {
            return allowed.contains(name);
        }
        allowed.iter().any(|domain| {
            let inside = name.strip_suffix(domain.as_str());
            role.allow_bare_domains && name == domain
                || role.allow_subdomains && inside.is_some_and(|inside| inside.ends_with('.'))
        })
    };
    match wanted.iter().find(|name| !may(name)) {
        Some(name) => Err(Failure::BadRequest(format!(
            "{name} is not a valid value for valid_principals"
        ))),
        None => Ok(wanted),
    }
}

fn key_id(cx: Cx<'_>, role: &Role, ask: &Sign, key: &PublicKey) -> Result<String, Failure> {
    if !ask.key_id.is_empty() {
        if !role.allow_user_key_ids {
            return Err(Failure::bad("setting key_id is not allowed by role"));
        }
        return Ok(ask.key_id.clone());
    }
    let caller = cx.request.caller.map_or("", |caller| caller.display_name);
    let format = match role.key_id_format.as_str() {
        "" if caller.is_empty() => "vault-{{public_key_hash}}",
        "" => "vault-{{token_display_name}}-{{public_key_hash}}",
        format => format,
    };
    let key = key.to_bytes().map_err(|_| malformed())?;
    Ok(format
        .replace("{{token_display_name}}", caller)
        .replace("{{role_name}}", &ask.role)
        .replace("{{public_key_hash}}", &hex::encode(Sha256::digest(key))))
}

fn refused(wanted: &Texts, allowed: &str) -> String {
    let allowed = roles::split(allowed);
    let refused = wanted.keys().filter(|name| !allowed.contains(name));
    refused.cloned().collect::<Vec<_>>().join(" ")
}

fn critical_options(role: &Role, ask: &Sign) -> Result<Texts, Failure> {
    if ask.critical_options.is_empty() {
        return Ok(role.default_critical_options.clone());
    }
    let refused = refused(&ask.critical_options, &role.allowed_critical_options);
    if !role.allowed_critical_options.is_empty() && !refused.is_empty() {
        return Err(Failure::BadRequest(format!(
            "critical options not on allowed list: [{refused}]"
        )));
    }
    Ok(ask.critical_options.clone())
}

const NO_ENTITY: &str = "The certificate lacks the default extensions that use identity templates, because the token has no entity.";

/// And a warning, if some were left out.
async fn extensions(
    cx: Cx<'_>,
    role: &Role,
    ask: &Sign,
) -> Result<(Texts, Option<&'static str>), Failure> {
    if !ask.extensions.is_empty() {
        let refused = refused(&ask.extensions, &role.allowed_extensions);
        if role.allowed_extensions != "*" && !refused.is_empty() {
            return Err(Failure::BadRequest(format!(
                "extensions [{refused}] are not on allowed list"
            )));
        }
        return Ok((ask.extensions.clone(), None));
    }
    let has_entity = cx
        .request
        .caller
        .is_some_and(|caller| !caller.entity_id.is_empty());
    let (mut extensions, mut warning) = (Texts::new(), None);
    for (name, value) in &role.default_extensions {
        if role.default_extensions_template && value.contains("{{") && !has_entity {
            warning = Some(NO_ENTITY);
            continue;
        }
        let value = filled(cx, value, role.default_extensions_template).await?;
        extensions.insert(name.clone(), value);
    }
    Ok((extensions, warning))
}

/// Seconds for which it is valid.
fn ttl(cx: Cx<'_>, role: &Role, wanted: Option<Seconds>) -> Result<u64, Failure> {
    let mount = &cx.request.mount;
    let or = |seconds: Seconds, other| if seconds.0 == 0 { other } else { seconds.0 };
    let longest = or(role.max_ttl, mount.max_lease_ttl);
    let ttl = or(wanted.unwrap_or(role.ttl), mount.default_lease_ttl);
    if ttl > longest && wanted.is_some() {
        return Err(Failure::BadRequest(format!(
            "ttl is larger than maximum allowed {longest}"
        )));
    }
    Ok(ttl.min(longest))
}

fn malformed() -> Failure {
    Failure::Internal("failed to build an SSH certificate".to_owned())
}

/// Makes and signs a certificate for `key`.
async fn certify(
    cx: Cx<'_>,
    role: &Role,
    ask: &Sign,
    key: &PublicKey,
) -> Result<(Signed, Option<&'static str>), Failure> {
    let key_id = key_id(cx, role, ask, key)?;
    let is_host = match ask.cert_type.as_str() {
        "" | "user" => false,
        "host" => true,
        _ => return Err(Failure::bad("cert_type must be either 'user' or 'host'")),
    };
    let (is_allowed, name) = match is_host {
        true => (role.allow_host_certificates, "host"),
        false => (role.allow_user_certificates, "user"),
    };
    if !is_allowed {
        return Err(Failure::BadRequest(format!(
            "cert_type '{name}' is not allowed by role"
        )));
    }
    let principals = principals(cx, role, ask, is_host).await?;
    let ttl = ttl(cx, role, ask.ttl)?;
    let critical_options = critical_options(role, ask)?;
    let (extensions, warning) = extensions(cx, role, ask).await?;
    let issuer = issuers::find(cx.store, &role.issuer_ref).await?;

    let nonce = made::bytes(32)?.to_vec();
    let serial = made::bytes(8)?;
    let serial = u64::from_be_bytes(serial.as_slice().try_into().map_err(|_| malformed())?);
    let from = cx.now().saturating_sub(role.not_before_duration.0);
    let until = cx.now().saturating_add(ttl);
    let draft = || {
        let mut builder = Builder::new(nonce.clone(), key.key_data().clone(), from, until)?;
        builder.serial(serial)?.key_id(&key_id)?;
        builder.cert_type(if is_host {
            CertType::Host
        } else {
            CertType::User
        })?;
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
    let impossible = |_: ssh_key::Error| {
        Failure::bad(
            "failed to build the certificate: its key is not supported, or it has too many principals",
        )
    };
    let (builder, algorithm) = (draft().map_err(impossible)?, &role.algorithm_signer);
    let certificate = match &issuer.managed_key_id {
        Some(id) => {
            let key = cx.request.managed_keys.find(Reference::Id(id)).await?;
            builder.sign(&Presigned::new(&key, algorithm, draft().map_err(impossible)?).await?)
        }
        None => {
            let (key, algorithm) = (issuer.private(cx.store).await?, algorithm.clone());
            key.with(move |key| Ok(builder.sign(&key.signer(&algorithm)?)))
                .await?
        }
    };
    let certificate = certificate
        .and_then(|made| made.to_openssh())
        .map_err(impossible)?;
    let signed = Signed {
        issuer_id: issuer.id().to_owned(),
        serial_number: format!("{serial:x}"),
        signed_key: format!("{}\n", certificate.trim_end()),
        private_key: None,
        private_key_type: None,
    };
    Ok((signed, warning))
}
