//! `issue`, `sign`, `sign-verbatim`: certificates for those who use a role.
//!
//! Invariants
//! - Who signs is said by the role, or by the path: never by a field, which no policy looks at. (`sign-verbatim` without a role has none.)
//! - A certificate costs one write and one index entry at most, and its lease if it has one, whatever there is already.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Answer, Cx, Failure, Secret, pem};
use x509_parser::{extensions::ParsedExtension, prelude::FromDer as _, x509::SubjectPublicKeyInfo};
use zeroize::Zeroizing;

use crate::{
    asn1::{self, Extension},
    authorities::{NotAfter, Signer, issuer_in_path, urls_of},
    cert_store, constraints,
    keys::{Kind, PrivateKey},
    revocation,
    role::{self, Role},
    template::{self, Template, Wanted},
    x509::{self, Csr},
};

/// Declares the fields of a request for a certificate: its own, and those about names and times which all have.
macro_rules! with_names {
    ($(#[$about:meta])* $name:ident { $($(#[$field_about:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$about])*
        #[derive(Default, serde::Deserialize, schemars::JsonSchema)]
        #[serde(default)]
        pub(crate) struct $name {
            $($(#[$field_about])* pub(crate) $field: $kind,)*
            /// Common name (CN) of the subject.
            pub(crate) common_name: String,
            /// Comma-separated DNS and email subject alternative names (SANs).
            pub(crate) alt_names: String,
            /// IP address SANs.
            pub(crate) ip_sans: Vec<String>,
            /// URI SANs.
            pub(crate) uri_sans: Vec<String>,
            /// Other SANs, each as `OID;UTF8:value`.
            pub(crate) other_sans: Vec<String>,
            /// Value of the subject's `serialNumber` attribute. This is not the serial number of the certificate.
            pub(crate) serial_number: String,
            /// Does not add the common name to the DNS or email SANs.
            pub(crate) exclude_cn_from_sans: bool,
            /// Validity period of the certificate, limited by the maximum TTL of the role or the mount. 0 uses their default TTL. Cannot be
            /// combined with `not_after`.
            pub(crate) ttl: strongroom_kit::Seconds,
            /// Start of the validity period, in RFC 3339 format. Empty uses the current time minus `not_before_duration`.
            pub(crate) not_before: String,
            /// Expiration time of the certificate, in RFC 3339 format. Cannot be combined with `ttl`.
            pub(crate) not_after: String,
            /// Format of the response. `der` is base64-encoded, and `pem_bundle` concatenates the private key, the certificate or CSR, and
            /// the CA chain.
            #[schemars(extend("enum" = ["pem", "der", "pem_bundle"], "default" = "pem"))]
            pub(crate) format: String,
            /// Structure of a returned private key: `pkcs8` selects PKCS#8; `der` and `pem` select PKCS#1 for RSA and SEC 1 for EC.
            /// `format` determines the encoding.
            #[schemars(extend("enum" = ["der", "pem", "pkcs8"], "default" = "der"))]
            pub(crate) private_key_format: String,
        }

        impl $name {
            /// Whom it is for, and how long.
            pub(crate) fn wanted(&self) -> $crate::template::Wanted {
                $crate::template::Wanted {
                    common_name: self.common_name.clone(),
                    alt_names: self.alt_names.clone(),
                    ip_sans: self.ip_sans.clone(),
                    uri_sans: self.uri_sans.clone(),
                    other_sans: self.other_sans.clone(),
                    user_ids: Vec::new(),
                    serial_number: self.serial_number.clone(),
                    exclude_cn_from_sans: self.exclude_cn_from_sans,
                    ttl: self.ttl.0,
                    not_before: self.not_before.clone(),
                    not_after: self.not_after.clone(),
                }
            }

            /// How it shall be answered.
            pub(crate) fn form(&self) -> Result<$crate::issue::Form, strongroom_kit::Failure> {
                $crate::issue::Form::of(&self.format, &self.private_key_format)
            }
        }
    };
}
pub(crate) use with_names;

/// How certificates and keys are written in an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Form {
    is_der: bool,
    is_bundle: bool,
    is_pkcs8: bool,
}

impl Form {
    /// The errors are Vault's.
    pub(crate) fn of(format: &str, key: &str) -> Result<Self, Failure> {
        if !matches!(format, "" | "pem" | "der" | "pem_bundle") {
            return Err(Failure::bad("format must be pem, der or pem_bundle"));
        }
        if !matches!(key, "" | "pem" | "der" | "pkcs8") {
            return Err(Failure::bad(
                "the \"private_key_format\" parameter must be \"\", \"der\", \"pem\" or \"pkcs8\"",
            ));
        }
        Ok(Self {
            is_der: format == "der",
            is_bundle: format == "pem_bundle",
            is_pkcs8: key == "pkcs8",
        })
    }

    fn text(self, what: &str, der: &[u8]) -> String {
        if self.is_der {
            return BASE64_STANDARD.encode(der);
        }
        x509::pem(what, der).trim_end().to_owned()
    }

    pub(crate) fn certificate(self, der: &[u8]) -> String {
        self.text("CERTIFICATE", der)
    }

    /// A CSR; as a bundle with its key, if that is exported.
    pub(crate) fn request(self, key: Option<&Secret>, der: &[u8]) -> Secret {
        self.joined(key, self.text("CERTIFICATE REQUEST", der), &[])
    }

    /// A private key, wiped.
    pub(crate) fn key(self, key: &PrivateKey) -> Result<Secret, Failure> {
        let (what, der) = if self.is_pkcs8 {
            ("PRIVATE KEY", key.pkcs8()?)
        } else {
            key.own_form()?
        };
        if self.is_der {
            return Ok(Zeroizing::new(BASE64_STANDARD.encode(&*der)).into());
        }
        let mut text = pem::encode(what, &der);
        let len = text.trim_end().len();
        text.truncate(len);
        Ok(text.into())
    }

    /// What stands under `certificate`: alone, or with everything else that a server wants to read.
    pub(crate) fn bundle(self, key: Option<&Secret>, der: &[u8], chain: &[String]) -> Secret {
        self.joined(key, self.certificate(der), chain)
    }

    fn joined(self, key: Option<&Secret>, own: String, chain: &[String]) -> Secret {
        if !self.is_bundle {
            return own.into();
        }
        let key = key.map(Secret::reveal);
        let parts = key.into_iter().chain([own.as_str()]);
        let parts: Vec<&str> = parts.chain(chain.iter().map(String::as_str)).collect();
        let mut whole = Zeroizing::new(String::with_capacity(
            parts.iter().map(|part| part.len() + 1).sum(),
        ));
        for part in parts {
            if !whole.is_empty() {
                whole.push('\n');
            }
            whole.push_str(part);
        }
        whole.into()
    }
}

/// The issued certificate.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Issued {
    /// Authority key identifier of the certificate, in colon-separated hexadecimal.
    authority_key_id: String,
    /// CA chain, starting with the issuing CA.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ca_chain: Vec<String>,
    /// Issued certificate in the requested format. With `pem_bundle`, it also contains the private key and the CA chain.
    certificate: Secret,
    /// Expiration time of the certificate, in seconds since the Unix epoch.
    expiration: i64,
    /// Certificate of the issuing CA.
    issuing_ca: String,
    /// Start of the validity period, in seconds since the Unix epoch.
    not_before: i64,
    /// Generated private key. It is not stored, and is returned only once.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key: Option<Secret>,
    /// Type of the private key: `rsa`, `ec` or `ed25519`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key_type: Option<&'static str>,
    /// Serial number of the certificate, in colon-separated hexadecimal.
    serial_number: String,
}

with_names! {
    /// A private key and certificate to generate.
    Issue {
        /// Name of the role.
        role: String,
        /// User ID (UID) values of the subject. The role's `allowed_user_ids` must permit them.
        user_ids: Vec<String>,
        /// Omits self-signed root certificates from `ca_chain`.
        remove_roots_from_chain: bool,
        /// Type of the key to generate. Required if the role's `key_type` is `any`, and ignored otherwise.
        #[schemars(extend("enum" = ["rsa", "ec", "ed25519"]))]
        key_type: String,
        /// Size of the key to generate, in bits, if the role's `key_type` is `any`. 0 selects 2048 for `rsa` and 256 for `ec`.
        key_bits: u32,
    }
}

with_names! {
    /// A CSR to sign according to a role.
    Sign {
        /// Name of the role.
        role: String,
        /// CSR to sign, in PEM format.
        csr: String,
        /// User ID (UID) values of the subject. The role's `allowed_user_ids` must permit them.
        user_ids: Vec<String>,
        /// Omits self-signed root certificates from `ca_chain`.
        remove_roots_from_chain: bool,
    }
}

with_names! {
    /// A CSR to sign verbatim.
    Verbatim {
        /// Name of a role that provides the issuer, the TTLs, `not_before_duration`, `no_store` and `generate_lease`. Its name restrictions
        /// do not apply.
        role: String,
        /// ID or name of the signing issuer. An issuer in the path, or the issuer of the role, takes precedence.
        #[schemars(extend("default" = "default"))]
        issuer_ref: String,
        /// CSR to sign, in PEM format.
        csr: String,
        /// Has no effect: the subject is copied from the CSR.
        user_ids: Vec<String>,
        /// Omits self-signed root certificates from `ca_chain`.
        remove_roots_from_chain: bool,
        /// Key usages of the certificate, if the CSR has no key usage extension.
        #[schemars(extend("default" = ["DigitalSignature", "KeyAgreement", "KeyEncipherment"]))]
        key_usage: Option<Vec<String>>,
        /// Extended key usages by name, such as `ServerAuth`, if the CSR has no extended key usage extension.
        ext_key_usage: Vec<String>,
        /// Extended key usages by OID, if the CSR has no extended key usage extension.
        ext_key_usage_oids: Vec<String>,
        /// Size of the signature hash if the issuer has an RSA key: 256, 384 or 512. 0 selects 256. For EC keys the curve determines the
        /// hash.
        signature_bits: u32,
        /// Signs with RSA-PSS instead of PKCS#1 v1.5 if the issuer has an RSA key.
        use_pss: bool,
        /// Adds a Basic Constraints extension with `CA:FALSE` to the certificate.
        basic_constraints_valid_for_non_ca: bool,
    }
}

async fn role_of(cx: Cx<'_>, name: &str) -> Result<Role, Failure> {
    let role = cx.store.get::<Role>(name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    role.for_caller(cx).await
}

/// Makes a key and a certificate for it.
pub(crate) async fn issue(cx: Cx<'_>, ask: Issue) -> Result<Answer, Failure> {
    let form = ask.form()?;
    let role = role_of(cx, &ask.role).await?;
    let mut warnings = Vec::new();
    let kind = if role.key_type != "any" {
        if !ask.key_type.is_empty() || ask.key_bits > 0 {
            let why = "key_type and key_bits are ignored, because the role sets them";
            warnings.push(why.to_owned());
        }
        Kind::of(&role.key_type, role.key_bits)?
    } else if ask.key_type.is_empty() {
        return Err(Failure::bad(
            "a role with the key type \"any\" cannot generate a key; set key_type in the request or in the role",
        ));
    } else {
        Kind::of(&ask.key_type, ask.key_bits)?
    };
    let signer = signer_of(cx, &role).await?;
    let wanted = Wanted {
        user_ids: ask.user_ids.clone(),
        ..ask.wanted()
    };
    let mut template = template_of(cx, &role, &wanted, None, &signer)?;
    let key = PrivateKey::make(kind).await?;
    template.warnings.extend(warnings);
    let public = key.public()?;
    let made = Made {
        role: &role,
        signer: &signer,
        template,
        public: &public,
        extra: Vec::new(),
        subject: None,
    };
    let how = How {
        form,
        without_roots: ask.remove_roots_from_chain,
        key: Some(&key),
    };
    made.answer(cx, how).await
}

async fn signer_of(cx: Cx<'_>, role: &Role) -> Result<Signer, Failure> {
    let reference = issuer_in_path(cx).unwrap_or(&role.issuer_ref);
    Signer::find(cx, reference, "issuing-certificates").await
}

fn template_of(
    cx: Cx<'_>,
    role: &Role,
    wanted: &Wanted,
    csr: Option<&Csr<'_>>,
    signer: &Signer,
) -> Result<Template, Failure> {
    let issuer = x509::certificate(&signer.der)?;
    let behavior = signer.issuer.leaf_not_after;
    Template::of(cx, role, wanted, csr, Some(&issuer), behavior)
}

/// The DER of a request for a certificate. The errors are Vault's.
pub(crate) fn csr_of(text: &str) -> Result<Vec<u8>, Failure> {
    if text.is_empty() {
        return Err(Failure::bad("\"csr\" is empty"));
    }
    let blocks = pem::blocks(text).map_err(|why| Failure::BadRequest(format!("csr: {why}")))?;
    // In a bundle it follows its key.
    let labelled = blocks
        .iter()
        .find(|block| block.label.ends_with("CERTIFICATE REQUEST"));
    match labelled.or(blocks.first()) {
        Some(block) => Ok(block.der.to_vec()),
        None => Err(Failure::bad("csr contains no data")),
    }
}

/// Whether a role takes a key that somebody else has made.
pub(crate) fn check_key(role: &Role, csr: &Csr<'_>) -> Result<(), Failure> {
    let kind = csr
        .kind()
        .ok_or_else(|| Failure::bad("could not parse CSR's public key"))?;
    if role.key_type != "any" && role.key_type != kind.name() {
        return Err(Failure::BadRequest(format!(
            "role requires keys of type {}",
            role.key_type
        )));
    }
    let least = match (kind, role.key_type.as_str()) {
        (Kind::Rsa(_), "any") => 2048,
        (Kind::Rsa(_), _) => role.key_bits.max(2048),
        (Kind::Ec(_), "any") | (Kind::Ed25519, _) => 0,
        (Kind::Ec(_), _) => role.key_bits,
    };
    if kind.bits() < least {
        return Err(Failure::BadRequest(format!(
            "the role needs a key of at least {least} bits, and the CSR has {}",
            kind.bits()
        )));
    }
    Ok(())
}

/// Makes a certificate for a key that the client has.
pub(crate) async fn sign(cx: Cx<'_>, ask: Sign) -> Result<Answer, Failure> {
    let form = ask.form()?;
    let role = role_of(cx, &ask.role).await?;
    let der = csr_of(&ask.csr)?;
    let csr = Csr::read(&der)?;
    check_key(&role, &csr)?;
    let signer = signer_of(cx, &role).await?;
    let wanted = Wanted {
        user_ids: ask.user_ids.clone(),
        ..ask.wanted()
    };
    let mut template = template_of(cx, &role, &wanted, Some(&csr), &signer)?;
    template.warnings.extend(overridden_by_csr(&role, &wanted));
    let says_constraints = csr
        .extensions()
        .iter()
        .any(|one| crate::keys::is(&one.oid, asn1::BASIC_CONSTRAINTS));
    if says_constraints && !role.basic_constraints_valid_for_non_ca {
        template.warnings.push(IGNORED_CONSTRAINTS.to_owned());
    }
    let made = Made {
        role: &role,
        signer: &signer,
        template,
        public: csr.public().raw,
        extra: Vec::new(),
        subject: None,
    };
    let how = How {
        form,
        without_roots: ask.remove_roots_from_chain,
        key: None,
    };
    made.answer(cx, how).await
}

const IGNORED_CONSTRAINTS: &str = "the Basic Constraints extension of the CSR is ignored";

/// Warnings about the request's fields that the CSR overrides.
fn overridden_by_csr(role: &Role, wanted: &Wanted) -> Vec<String> {
    let fields = [
        (
            "common_name",
            &wanted.common_name,
            "use_csr_common_name",
            role.use_csr_common_name,
        ),
        (
            "alt_names",
            &wanted.alt_names,
            "use_csr_sans",
            role.use_csr_sans,
        ),
    ];
    let overridden = fields
        .into_iter()
        .filter(|(_, value, _, is_set)| *is_set && !value.is_empty());
    overridden
        .map(|(field, _, setting, _)| {
            format!("{field} is ignored, because the role has {setting}=true")
        })
        .collect()
}

/// Signs what a request for a certificate says, for those who may have anything signed.
pub(crate) async fn sign_verbatim(cx: Cx<'_>, ask: Verbatim) -> Result<Answer, Failure> {
    let form = ask.form()?;
    let mut role = Role {
        key_usage: ask
            .key_usage
            .clone()
            .unwrap_or_else(|| role::USAGE.map(str::to_owned).to_vec()),
        ext_key_usage: ask.ext_key_usage.clone(),
        ext_key_usage_oids: ask.ext_key_usage_oids.clone(),
        signature_bits: ask.signature_bits,
        use_pss: ask.use_pss,
        basic_constraints_valid_for_non_ca: ask.basic_constraints_valid_for_non_ca,
        issuer_ref: ask.issuer_ref.clone(),
        ..Role::open()
    };
    if !ask.role.is_empty() {
        let named = role_of(cx, &ask.role).await?;
        role.ttl = named.ttl;
        role.max_ttl = named.max_ttl;
        role.no_store = named.no_store;
        role.generate_lease = named.generate_lease;
        role.issuer_ref = named.issuer_ref;
        role.not_before_duration = named.not_before_duration;
    }
    let der = csr_of(&ask.csr)?;
    let csr = Csr::read(&der)?;
    check_key(&role, &csr)?;
    let signer = signer_of(cx, &role).await?;
    let wanted = Wanted {
        exclude_cn_from_sans: true,
        ..ask.wanted()
    };
    let mut template = template_of(cx, &role, &wanted, Some(&csr), &signer)?;
    template.warnings.extend(overridden_by_csr(&role, &wanted));
    let mut extra = verbatim(&csr);
    for extension in csr.extensions() {
        if let ParsedExtension::BasicConstraints(constraints) = extension.parsed_extension() {
            if constraints.ca {
                template.warnings.push(format!(
                    "{IGNORED_CONSTRAINTS}: only sign-intermediate issues CA certificates"
                ));
            } else {
                extra.push(Extension {
                    critical: extension.critical,
                    ..asn1::basic_constraints(None)
                });
            }
        }
    }
    let made = Made {
        role: &role,
        signer: &signer,
        template,
        public: csr.public().raw,
        extra,
        subject: Some(csr.subject().as_raw()),
    };
    let how = How {
        form,
        without_roots: ask.remove_roots_from_chain,
        key: None,
    };
    made.answer(cx, how).await
}

/// Extensions that are taken over as they are. Who signs, and whether this is an authority, is not for the request to say.
pub(crate) fn verbatim(csr: &Csr<'_>) -> Vec<Extension> {
    let all = csr.extensions().iter().filter_map(x509::taken_over);
    all.filter(|one| {
        !x509::is(&one.id, asn1::BASIC_CONSTRAINTS) && !x509::is(&one.id, asn1::AUTHORITY_KEY_ID)
    })
    .collect()
}

/// A certificate that is about to be made.
pub(crate) struct Made<'a> {
    pub(crate) role: &'a Role,
    pub(crate) signer: &'a Signer,
    pub(crate) template: Template,
    /// DER of the `SubjectPublicKeyInfo`.
    pub(crate) public: &'a [u8],
    /// Take the place of extensions that would be there.
    pub(crate) extra: Vec<Extension>,
    /// DER, in the place of what the template says.
    pub(crate) subject: Option<&'a [u8]>,
}

/// How it is answered.
pub(crate) struct How<'a> {
    pub(crate) form: Form,
    pub(crate) without_roots: bool,
    pub(crate) key: Option<&'a PrivateKey>,
}

impl Made<'_> {
    async fn extensions(&self, cx: Cx<'_>) -> Result<Vec<Extension>, Failure> {
        let role = self.role;
        let mut all = Vec::with_capacity(12);
        let usage = role::key_usage(&role.key_usage);
        if usage > 0 {
            all.push(asn1::key_usage(usage));
        }
        let others = template::ext_key_usages(role);
        if !others.is_empty() {
            all.push(asn1::ext_key_usage(&others));
        }
        if role.basic_constraints_valid_for_non_ca {
            all.push(asn1::basic_constraints(None));
        }
        let (_, public) = SubjectPublicKeyInfo::from_der(self.public)
            .map_err(|_| Failure::bad("failed to parse the public key"))?;
        all.push(template::subject_key_id(&public));
        let urls = urls_of(cx, &self.signer.id, &self.signer.issuer).await?;
        all.extend(template::of_issuer(self.signer, &urls)?);
        all.extend(self.template.alt_names()?);
        let policies = role.policy_identifiers.iter();
        let policies: Vec<_> = policies.filter_map(|text| role::policy(text)).collect();
        if !policies.is_empty() {
            all.push(asn1::policies(&policies));
        }
        for extra in &self.extra {
            all.retain(|one| one.id != extra.id);
            all.push(extra.clone());
        }
        Ok(all)
    }

    /// Signs it, and stores it unless the role says otherwise. Returns its serial number and DER.
    pub(crate) async fn sign(&self, cx: Cx<'_>) -> Result<(String, Vec<u8>), Failure> {
        self.sign_below(cx, &self.signer.chain(cx).await?).await
    }

    /// As [`Made::sign`], for a caller that has loaded the signer's `chain`.
    pub(crate) async fn sign_below(
        &self,
        cx: Cx<'_>,
        chain: &[Vec<u8>],
    ) -> Result<(String, Vec<u8>), Failure> {
        if self.template.is_truncated
            && self.signer.issuer.leaf_not_after == NotAfter::AlwaysEnforceErr
        {
            return Err(Failure::bad(
                "the certificate's notAfter would be beyond the expiration of its issuer",
            ));
        }
        let serial = x509::serial()?;
        let extensions = self.extensions(cx).await?;
        let issuer = x509::certificate(&self.signer.der)?;
        let subject = self.template.subject.der();
        let subject = self.subject.unwrap_or(&subject);
        if self.signer.issuer.manual_chain.is_empty() {
            constraints::check(chain, subject, &extensions)?;
        } else {
            constraints::check(&self.signer.computed_chain(cx).await?, subject, &extensions)?;
        }
        let certificate = x509::Certificate {
            serial: &serial,
            issuer: issuer.subject().as_raw(),
            subject,
            not_before: self.template.not_before,
            not_after: self.template.not_after,
            public: self.public,
            extensions: &extensions,
        };
        let key = &self.signer.key;
        let scheme = key.scheme(self.role.signature_bits, self.role.use_pss);
        let der = certificate.signed(key, scheme).await?;
        let serial = x509::colons(&serial);
        if !self.role.no_store {
            cert_store::keep(cx, &serial, &der, self.template.not_after);
        }
        Ok((serial, der))
    }

    /// The same as an answer.
    pub(crate) async fn answer(self, cx: Cx<'_>, how: How<'_>) -> Result<Answer, Failure> {
        let form = how.form;
        let mut chain = self.signer.chain(cx).await?;
        let (serial_number, der) = self.sign_below(cx, &chain).await?;
        if how.without_roots {
            chain.retain(|der| !is_root(der));
        }
        let ca_chain: Vec<_> = chain.iter().map(|der| form.certificate(der)).collect();
        let private_key = how.key.map(|key| form.key(key)).transpose()?;
        let issued = Issued {
            authority_key_id: x509::authority_key_id(&der)?,
            certificate: form.bundle(private_key.as_ref(), &der, &ca_chain),
            ca_chain,
            expiration: self.template.not_after,
            issuing_ca: form.certificate(&self.signer.der),
            not_before: self.template.not_before,
            private_key,
            private_key_type: how.key.map(|key| key.kind().name()),
            serial_number,
        };
        let mut answer = Answer::of(&issued)?;
        if self.role.generate_lease {
            let lease = revocation::lease(cx, issued.serial_number, issued.expiration)?;
            answer = answer.leased(lease);
        }
        answer.warnings = self.template.warnings;
        Ok(answer)
    }
}

/// Whether a certificate has signed itself.
pub(crate) fn is_root(der: &[u8]) -> bool {
    x509::certificate(der).is_ok_and(|one| x509::is_signed_by(&one, &one))
}
