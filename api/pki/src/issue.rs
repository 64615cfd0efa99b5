//! `issue`, `sign` and `sign-verbatim`: issues leaf certificates.
//!
//! Invariants
//! - The role or the path selects the issuer, not a request field, so that an ACL policy can
//!   restrict the issuer by path. The exception is `sign-verbatim` without a role.
//! - A certificate costs at most one write, one index entry and its lease, however many
//!   certificates exist.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use strongroom_kit::{Cx, Failure, Response, Secret, pem};
use strongroom_responses::pki::IssueCertificateResponse;
use x509_parser::{extensions::ParsedExtension, prelude::FromDer as _, x509::SubjectPublicKeyInfo};
use zeroize::Zeroizing;

use crate::{
    asn1::{self, DerExtension},
    authorities::{LeafNotAfterBehavior, SigningIssuer, effective_urls, issuer_in_path},
    cert_store, constraints,
    keys::{PkiKeyType, PkiPrivateKey},
    ml_dsa,
    origin::PkiMountOrigin,
    revocation,
    role::{self, PkiRole},
    template::{self, CertificateTemplate, RequestedCertificateFields},
    x509::{self, VerifiedCsr},
};

/// Declares a certificate request type: the given fields, plus the name, validity and format fields
/// that all such requests share.
macro_rules! certificate_request_type {
    (
        $(#[$attribute:meta])*
        $name:ident { $($(#[$field_attribute:meta])* $field:ident: $field_type:ty,)* }
    ) => {
        $(#[$attribute])*
        #[derive(Default, serde::Deserialize, schemars::JsonSchema)]
        #[serde(default)]
        pub(crate) struct $name {
            $($(#[$field_attribute])* pub(crate) $field: $field_type,)*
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
            /// Value of the subject's `serialNumber` attribute. This is not the serial number of
            /// the certificate.
            pub(crate) serial_number: String,
            /// Does not add the common name to the DNS or email SANs.
            pub(crate) exclude_cn_from_sans: bool,
            /// Validity period of the certificate, limited by the maximum TTL of the role or the
            /// mount. 0 uses their default TTL. Cannot be combined with `not_after`.
            pub(crate) ttl: strongroom_kit::Seconds,
            /// Start of the validity period, in RFC 3339 format. Empty uses the current time minus
            /// `not_before_duration`.
            pub(crate) not_before: String,
            /// Expiration time of the certificate, in RFC 3339 format. Cannot be combined with
            /// `ttl`.
            pub(crate) not_after: String,
            /// Format of the response. `der` is base64-encoded, and `pem_bundle` concatenates the
            /// private key, the certificate or CSR, and the CA chain.
            #[schemars(extend("enum" = ["pem", "der", "pem_bundle"], "default" = "pem"))]
            pub(crate) format: String,
            /// Structure of a returned private key: `pkcs8` selects PKCS#8; `der` and `pem` select
            /// PKCS#1 for RSA and SEC 1 for EC. `format` determines the encoding.
            #[schemars(extend("enum" = ["der", "pem", "pkcs8"], "default" = "der"))]
            pub(crate) private_key_format: String,
        }

        impl $name {
            /// The names and the validity period that the request asks for.
            pub(crate) fn requested_fields(&self) -> $crate::template::RequestedCertificateFields {
                $crate::template::RequestedCertificateFields {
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

            /// The requested encoding of the certificate and the private key in the response.
            pub(crate) fn output_format(
                &self,
            ) -> Result<$crate::issue::PkiOutputFormat, strongroom_kit::Failure> {
                $crate::issue::PkiOutputFormat::parse(&self.format, &self.private_key_format)
            }
        }
    };
}
pub(crate) use certificate_request_type;

/// How certificates and keys are encoded in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PkiOutputFormat {
    is_der: bool,
    is_bundle: bool,
    is_pkcs8: bool,
}

impl PkiOutputFormat {
    /// Parses the request fields `format` and `private_key_format`. The errors follow Vault's.
    pub(crate) fn parse(format: &str, private_key_format: &str) -> Result<Self, Failure> {
        if !matches!(format, "" | "pem" | "der" | "pem_bundle") {
            return Err(Failure::bad_request(
                "format must be pem, der or pem_bundle",
            ));
        }
        if !matches!(private_key_format, "" | "pem" | "der" | "pkcs8") {
            return Err(Failure::bad_request(
                "the \"private_key_format\" parameter must be \"\", \"der\", \"pem\" or \"pkcs8\"",
            ));
        }
        Ok(Self {
            is_der: format == "der",
            is_bundle: format == "pem_bundle",
            is_pkcs8: private_key_format == "pkcs8",
        })
    }

    fn encode(self, label: &str, der: &[u8]) -> String {
        if self.is_der {
            return BASE64_STANDARD.encode(der);
        }
        x509::encode_pem(label, der).trim_end().to_owned()
    }

    pub(crate) fn encode_certificate(self, der: &[u8]) -> String {
        self.encode("CERTIFICATE", der)
    }

    /// Encodes a CSR. With `pem_bundle`, an exported `key` precedes it.
    pub(crate) fn encode_csr(self, key: Option<&Secret>, der: &[u8]) -> Secret {
        self.join_bundle(key, self.encode("CERTIFICATE REQUEST", der), &[])
    }

    /// Encodes a private key, in buffers that are zeroized on drop.
    pub(crate) fn encode_private_key(self, key: &PkiPrivateKey) -> Result<Secret, Failure> {
        let (label, der) = if self.is_pkcs8 {
            ("PRIVATE KEY", key.to_pkcs8()?)
        } else {
            key.to_traditional_der()?
        };
        if self.is_der {
            return Ok(Zeroizing::new(BASE64_STANDARD.encode(&*der)).into());
        }
        let mut text = pem::encode(label, &der);
        let len = text.trim_end().len();
        text.truncate(len);
        Ok(text.into())
    }

    /// The response field `certificate`: the certificate alone or, with `pem_bundle`, the private
    /// key, the certificate and the CA chain.
    pub(crate) fn encode_bundle(
        self,
        key: Option<&Secret>,
        der: &[u8],
        chain: &[String],
    ) -> Secret {
        self.join_bundle(key, self.encode_certificate(der), chain)
    }

    fn join_bundle(self, key: Option<&Secret>, encoded: String, chain: &[String]) -> Secret {
        if !self.is_bundle {
            return encoded.into();
        }
        let key = key.map(Secret::reveal);
        let parts = key.into_iter().chain([encoded.as_str()]);
        let parts: Vec<&str> = parts.chain(chain.iter().map(String::as_str)).collect();
        let mut bundle = Zeroizing::new(String::with_capacity(
            parts.iter().map(|part| part.len() + 1).sum(),
        ));
        for part in parts {
            if !bundle.is_empty() {
                bundle.push('\n');
            }
            bundle.push_str(part);
        }
        bundle.into()
    }
}

certificate_request_type! {
    /// A private key and certificate to generate.
    IssueCertificateRequest {
        /// Name of the role.
        role: String,
        /// User ID (UID) values of the subject. The role's `allowed_user_ids` must permit them.
        user_ids: Vec<String>,
        /// Omits self-signed root certificates from `ca_chain`.
        remove_roots_from_chain: bool,
        /// Type of the key to generate. Required if the role's `key_type` is `any`, and ignored
        /// otherwise.
        #[schemars(extend("enum" = ["rsa", "ec", "ed25519", "mldsa"]))]
        key_type: String,
        /// Size of the key to generate, in bits, if the role's `key_type` is `any`. 0 selects 2048
        /// for `rsa`, 256 for `ec` and 44 for `mldsa`.
        key_bits: u32,
    }
}

certificate_request_type! {
    /// A CSR to sign according to a role.
    SignCsrRequest {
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

certificate_request_type! {
    /// A CSR to sign verbatim.
    SignVerbatimRequest {
        /// Name of a role that provides the issuer, the TTLs, `not_before_duration`, `no_store` and
        /// `generate_lease`. Its name restrictions do not apply.
        role: String,
        /// ID or name of the signing issuer. An issuer in the path, or the issuer of the role,
        /// takes precedence.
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
        /// Extended key usages by name, such as `ServerAuth`, if the CSR has no extended key usage
        /// extension.
        ext_key_usage: Vec<String>,
        /// Extended key usages by OID, if the CSR has no extended key usage extension.
        ext_key_usage_oids: Vec<String>,
        /// Size of the signature hash if the issuer has an RSA key: 256, 384 or 512. 0 selects 256.
        /// For EC keys the curve determines the hash.
        signature_bits: u32,
        /// Signs with RSA-PSS instead of PKCS#1 v1.5 if the issuer has an RSA key.
        use_pss: bool,
        /// Adds a Basic Constraints extension with `CA:FALSE` to the certificate.
        basic_constraints_valid_for_non_ca: bool,
    }
}

async fn load_role(cx: Cx<'_>, name: &str) -> Result<PkiRole, Failure> {
    let role = cx.store.get::<PkiRole>(name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    role.expand_identity_templates(cx).await
}

/// Generates a private key and issues a certificate for it.
pub(crate) async fn issue_certificate(
    cx: Cx<'_>,
    params: IssueCertificateRequest,
) -> Result<Response, Failure> {
    let format = params.output_format()?;
    let role = load_role(cx, &params.role).await?;
    let mut warnings = Vec::new();
    let key_type = if role.key_type != "any" {
        if !params.key_type.is_empty() || params.key_bits > 0 {
            let warning = "key_type and key_bits are ignored, because the role sets them";
            warnings.push(warning.to_owned());
        }
        PkiKeyType::parse(&role.key_type, role.key_bits)?
    } else if PkiMountOrigin::load(cx).await? == PkiMountOrigin::Vault {
        return Err(Failure::bad_request(
            "in a mount from Vault, a role with the key type \"any\" only signs CSRs",
        ));
    } else if params.key_type.is_empty() {
        return Err(Failure::bad_request(
            "a role with the key type \"any\" cannot generate a key; set key_type in the request \
             or in the role",
        ));
    } else {
        PkiKeyType::parse(&params.key_type, params.key_bits)?
    };

    let signer = load_signer(cx, &role).await?;
    let requested = RequestedCertificateFields {
        user_ids: params.user_ids.clone(),
        ..params.requested_fields()
    };
    let mut template = build_template(cx, &role, &requested, None, &signer).await?;
    let key = PkiPrivateKey::generate(key_type).await?;
    template.warnings.extend(warnings);
    let public_key_der = key.public_key_der()?;

    let draft = CertificateDraft {
        role: &role,
        signer: &signer,
        template,
        public_key_der: &public_key_der,
        extra_extensions: Vec::new(),
        subject_override: None,
    };
    let options = IssueResponseOptions {
        format,
        remove_roots_from_chain: params.remove_roots_from_chain,
        private_key: Some(&key),
    };
    draft.sign_and_respond(cx, options).await
}

async fn load_signer(cx: Cx<'_>, role: &PkiRole) -> Result<SigningIssuer, Failure> {
    let issuer_ref = issuer_in_path(cx).unwrap_or(&role.issuer_ref);
    SigningIssuer::load(cx, issuer_ref, "issuing-certificates").await
}

async fn build_template(
    cx: Cx<'_>,
    role: &PkiRole,
    requested: &RequestedCertificateFields,
    csr: Option<&VerifiedCsr<'_>>,
    signer: &SigningIssuer,
) -> Result<CertificateTemplate, Failure> {
    let issuer = x509::parse_certificate(&signer.certificate_der)?;
    let behavior = signer.issuer.leaf_not_after;
    CertificateTemplate::build(cx, role, requested, csr, Some(&issuer), behavior).await
}

/// Decodes a PEM-encoded CSR to DER. The errors follow Vault's.
pub(crate) fn decode_csr_pem(text: &str) -> Result<Vec<u8>, Failure> {
    if text.is_empty() {
        return Err(Failure::bad_request("\"csr\" is empty"));
    }
    let blocks =
        pem::blocks(text).map_err(|reason| Failure::BadRequest(format!("csr: {reason}")))?;
    // In a bundle, the CSR follows its private key.
    let csr_block = blocks
        .iter()
        .find(|block| block.label.ends_with("CERTIFICATE REQUEST"));
    match csr_block.or(blocks.first()) {
        Some(block) => Ok(block.der.to_vec()),
        None => Err(Failure::bad_request("csr contains no data")),
    }
}

/// Checks the type and size of the CSR's key against the role.
pub(crate) fn check_csr_key(role: &PkiRole, csr: &VerifiedCsr<'_>) -> Result<(), Failure> {
    let key_type = csr
        .key_type()
        .ok_or_else(|| Failure::bad_request("could not parse CSR's public key"))?;

    if role.key_type != "any" && role.key_type != key_type.name() {
        return Err(Failure::BadRequest(format!(
            "role requires keys of type {}",
            role.key_type
        )));
    }

    let min_bits = match (key_type, role.key_type.as_str()) {
        (PkiKeyType::Rsa(_), "any") => 2048,
        (PkiKeyType::Rsa(_), _) => role.key_bits.max(2048),
        (PkiKeyType::Ec(_) | PkiKeyType::MlDsa(_), "any") | (PkiKeyType::Ed25519, _) => 0,
        (PkiKeyType::Ec(_) | PkiKeyType::MlDsa(_), _) => role.key_bits,
    };
    if key_type.bits() < min_bits {
        return Err(Failure::BadRequest(format!(
            "the role needs a key of at least {min_bits} bits, and the CSR has {}",
            key_type.bits()
        )));
    }
    Ok(())
}

/// Signs a CSR according to a role.
pub(crate) async fn sign_csr(cx: Cx<'_>, params: SignCsrRequest) -> Result<Response, Failure> {
    let format = params.output_format()?;
    let role = load_role(cx, &params.role).await?;
    let der = decode_csr_pem(&params.csr)?;
    let csr = VerifiedCsr::parse_and_verify(&der)?;
    check_csr_key(&role, &csr)?;

    let signer = load_signer(cx, &role).await?;
    let requested = RequestedCertificateFields {
        user_ids: params.user_ids.clone(),
        ..params.requested_fields()
    };
    let mut template = build_template(cx, &role, &requested, Some(&csr), &signer).await?;
    template
        .warnings
        .extend(csr_override_warnings(&role, &requested));
    let has_basic_constraints = csr
        .extensions()
        .iter()
        .any(|extension| crate::keys::oid_equals(&extension.oid, asn1::BASIC_CONSTRAINTS));
    if has_basic_constraints && !role.basic_constraints_valid_for_non_ca {
        template
            .warnings
            .push(IGNORED_CONSTRAINTS_WARNING.to_owned());
    }

    let draft = CertificateDraft {
        role: &role,
        signer: &signer,
        template,
        public_key_der: csr.public_key().raw,
        extra_extensions: Vec::new(),
        subject_override: None,
    };
    let options = IssueResponseOptions {
        format,
        remove_roots_from_chain: params.remove_roots_from_chain,
        private_key: None,
    };
    draft.sign_and_respond(cx, options).await
}

const IGNORED_CONSTRAINTS_WARNING: &str = "the Basic Constraints extension of the CSR is ignored";

/// Warnings about the request's fields that the CSR overrides.
fn csr_override_warnings(role: &PkiRole, requested: &RequestedCertificateFields) -> Vec<String> {
    let fields = [
        (
            "common_name",
            &requested.common_name,
            "use_csr_common_name",
            role.use_csr_common_name,
        ),
        (
            "alt_names",
            &requested.alt_names,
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

/// Signs a CSR with its own subject and extensions. No role restricts the names, so access to this
/// endpoint allows any name that the name constraints of the CA chain allow.
pub(crate) async fn sign_verbatim(
    cx: Cx<'_>,
    params: SignVerbatimRequest,
) -> Result<Response, Failure> {
    let format = params.output_format()?;
    let mut role = PkiRole {
        key_usage: params
            .key_usage
            .clone()
            .unwrap_or_else(|| role::DEFAULT_KEY_USAGE.map(str::to_owned).to_vec()),
        ext_key_usage: params.ext_key_usage.clone(),
        ext_key_usage_oids: params.ext_key_usage_oids.clone(),
        signature_bits: params.signature_bits,
        use_pss: params.use_pss,
        basic_constraints_valid_for_non_ca: params.basic_constraints_valid_for_non_ca,
        issuer_ref: params.issuer_ref.clone(),
        ..PkiRole::unrestricted()
    };

    let origin = PkiMountOrigin::load(cx).await?;
    if !params.role.is_empty() {
        let named_role = load_role(cx, &params.role).await?;
        role.ttl = named_role.ttl;
        role.max_ttl = named_role.max_ttl;
        role.no_store = named_role.no_store;
        role.generate_lease = named_role.generate_lease;
        role.issuer_ref = named_role.issuer_ref;
        role.not_before_duration = named_role.not_before_duration;
        if origin == PkiMountOrigin::OpenBao
            && !cx
                .request
                .fields
                .contains_key("basic_constraints_valid_for_non_ca")
        {
            role.basic_constraints_valid_for_non_ca = named_role.basic_constraints_valid_for_non_ca;
        }
    }

    let der = decode_csr_pem(&params.csr)?;
    let csr = VerifiedCsr::parse_and_verify(&der)?;
    check_csr_key(&role, &csr)?;
    let signer = load_signer(cx, &role).await?;
    let requested = RequestedCertificateFields {
        exclude_cn_from_sans: true,
        ..params.requested_fields()
    };
    let mut template = build_template(cx, &role, &requested, Some(&csr), &signer).await?;
    template
        .warnings
        .extend(csr_override_warnings(&role, &requested));

    let mut extra_extensions = verbatim_extensions(&csr);
    for extension in csr.extensions() {
        if let ParsedExtension::BasicConstraints(constraints) = extension.parsed_extension() {
            if constraints.ca && origin == PkiMountOrigin::Vault {
                return Err(Failure::bad_request(
                    "the CSR requests a CA certificate, which only sign-intermediate issues",
                ));
            }
            if constraints.ca {
                template.warnings.push(format!(
                    "{IGNORED_CONSTRAINTS_WARNING}: only sign-intermediate issues CA certificates"
                ));
            } else {
                extra_extensions.push(DerExtension {
                    critical: extension.critical,
                    ..asn1::basic_constraints(None)
                });
            }
        }
    }

    let draft = CertificateDraft {
        role: &role,
        signer: &signer,
        template,
        public_key_der: csr.public_key().raw,
        extra_extensions,
        subject_override: Some(csr.subject().as_raw()),
    };
    let options = IssueResponseOptions {
        format,
        remove_roots_from_chain: params.remove_roots_from_chain,
        private_key: None,
    };
    draft.sign_and_respond(cx, options).await
}

/// The extensions of a CSR that are copied unchanged: all but the authority key identifier, the
/// basic constraints, and those that [`x509::copy_extension`] skips.
pub(crate) fn verbatim_extensions(csr: &VerifiedCsr<'_>) -> Vec<DerExtension> {
    let extensions = csr.extensions().iter().filter_map(x509::copy_extension);
    extensions
        .filter(|extension| {
            !x509::oid_equals(&extension.oid, asn1::BASIC_CONSTRAINTS)
                && !x509::oid_equals(&extension.oid, asn1::AUTHORITY_KEY_ID)
        })
        .collect()
}

/// A certificate that is ready to be signed.
pub(crate) struct CertificateDraft<'a> {
    pub(crate) role: &'a PkiRole,
    pub(crate) signer: &'a SigningIssuer,
    pub(crate) template: CertificateTemplate,
    /// DER of the `SubjectPublicKeyInfo`.
    pub(crate) public_key_der: &'a [u8],
    /// Added to the standard extensions, replacing any with the same OID.
    pub(crate) extra_extensions: Vec<DerExtension>,
    /// A DER-encoded subject that replaces the template's.
    pub(crate) subject_override: Option<&'a [u8]>,
}

/// What the response contains besides the certificate, and how it is encoded.
pub(crate) struct IssueResponseOptions<'a> {
    pub(crate) format: PkiOutputFormat,
    pub(crate) remove_roots_from_chain: bool,
    pub(crate) private_key: Option<&'a PkiPrivateKey>,
}

impl CertificateDraft<'_> {
    async fn build_extensions(&self, cx: Cx<'_>) -> Result<Vec<DerExtension>, Failure> {
        let role = self.role;
        let mut extensions = Vec::with_capacity(12);
        let usage = role::key_usage_bits(&role.key_usage);
        if usage > 0 {
            extensions.push(asn1::key_usage(usage));
        }
        let ext_key_usages = template::ext_key_usage_oids(role);
        if !ext_key_usages.is_empty() {
            extensions.push(asn1::ext_key_usage(&ext_key_usages));
        }
        if role.basic_constraints_valid_for_non_ca {
            extensions.push(asn1::basic_constraints(None));
        }

        let (_, spki) = SubjectPublicKeyInfo::from_der(self.public_key_der)
            .map_err(|_| Failure::bad_request("failed to parse the public key"))?;
        if let Some(key_type) = PkiKeyType::from_spki(&spki) {
            key_type.require_level(cx)?;
        }
        extensions.push(template::computed_skid_extension(&spki));
        let urls = effective_urls(cx, &self.signer.id, &self.signer.issuer).await?;
        extensions.extend(template::issuer_extensions(self.signer, &urls)?);
        extensions.extend(self.template.san_extension()?);

        let policies = role.policy_identifiers.iter();
        let policies: Vec<_> = policies
            .filter_map(|text| role::parse_policy(text))
            .collect();
        if !policies.is_empty() {
            extensions.push(asn1::certificate_policies(&policies));
        }

        for extra in &self.extra_extensions {
            extensions.retain(|extension| extension.oid != extra.oid);
            extensions.push(extra.clone());
        }
        ml_dsa::restrict_key_usage(self.public_key_der, &mut extensions)?;
        Ok(extensions)
    }

    /// Signs the certificate, and stores it unless the role has `no_store`. Returns its serial
    /// number and DER.
    pub(crate) async fn sign_and_store(&self, cx: Cx<'_>) -> Result<(String, Vec<u8>), Failure> {
        self.sign_and_store_with_chain(cx, &self.signer.chain_der(cx).await?)
            .await
    }

    /// Like [`CertificateDraft::sign_and_store`], for a caller that has loaded the signer's
    /// `chain`.
    pub(crate) async fn sign_and_store_with_chain(
        &self,
        cx: Cx<'_>,
        chain: &[Vec<u8>],
    ) -> Result<(String, Vec<u8>), Failure> {
        if self.template.is_truncated
            && self.signer.issuer.leaf_not_after == LeafNotAfterBehavior::AlwaysEnforceErr
        {
            return Err(Failure::bad_request(
                "the certificate's notAfter would be beyond the expiration of its issuer",
            ));
        }

        let serial = x509::generate_serial()?;
        let extensions = self.build_extensions(cx).await?;
        let issuer = x509::parse_certificate(&self.signer.certificate_der)?;
        let subject = self.template.subject.to_der();
        let subject = self.subject_override.unwrap_or(&subject);
        // Name constraints apply along the computed chain, even if a manual chain omits a CA.
        if self.signer.issuer.manual_chain.is_empty() {
            constraints::check_chain(chain, subject, &extensions)?;
        } else {
            constraints::check_chain(
                &self.signer.computed_chain_der(cx).await?,
                subject,
                &extensions,
            )?;
        }

        let certificate = x509::TbsCertificate {
            serial: &serial,
            issuer: issuer.subject().as_raw(),
            subject,
            not_before: self.template.not_before,
            not_after: self.template.not_after,
            public_key_der: self.public_key_der,
            extensions: &extensions,
        };
        let key = &self.signer.key;
        let scheme = key.signature_scheme(self.role.signature_bits, self.role.use_pss);
        let der = certificate.sign(key, scheme).await?;

        let serial = x509::colon_hex(&serial);
        if !self.role.no_store {
            cert_store::put(cx, &serial, &der, self.template.not_after);
        }
        Ok((serial, der))
    }

    /// Signs and stores the certificate, and builds the response, with a lease if the role has
    /// `generate_lease`.
    pub(crate) async fn sign_and_respond(
        self,
        cx: Cx<'_>,
        options: IssueResponseOptions<'_>,
    ) -> Result<Response, Failure> {
        let format = options.format;
        let mut chain = self.signer.chain_der(cx).await?;
        let (serial_number, der) = self.sign_and_store_with_chain(cx, &chain).await?;

        if options.remove_roots_from_chain {
            chain.retain(|der| !is_self_signed(der));
        }
        let ca_chain: Vec<_> = chain
            .iter()
            .map(|der| format.encode_certificate(der))
            .collect();
        let private_key = options
            .private_key
            .map(|key| format.encode_private_key(key))
            .transpose()?;

        let issued = IssueCertificateResponse {
            authority_key_id: x509::authority_key_id(&der)?,
            certificate: format.encode_bundle(private_key.as_ref(), &der, &ca_chain),
            ca_chain,
            expiration: self.template.not_after,
            issuing_ca: format.encode_certificate(&self.signer.certificate_der),
            not_before: self.template.not_before,
            private_key,
            private_key_type: options.private_key.map(|key| key.key_type().name().into()),
            serial_number,
        };

        let mut response = Response::from_data(&issued)?;
        if self.role.generate_lease {
            let lease = revocation::certificate_lease(cx, issued.serial_number, issued.expiration)?;
            response = response.with_lease(lease);
        }
        response.warnings = self.template.warnings;
        Ok(response)
    }
}

/// Whether a certificate is self-signed.
pub(crate) fn is_self_signed(der: &[u8]) -> bool {
    x509::parse_certificate(der)
        .is_ok_and(|certificate| x509::is_signed_by(&certificate, &certificate))
}
