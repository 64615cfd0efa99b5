//! Creates CAs: generates roots and the CSRs of intermediates, and signs the certificates of other
//! CAs.
//!
//! A `CertificateTemplate` holds a certificate's subject, SANs and validity; a `CertificateDraft`
//! adds what is needed to sign it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Response, Secret, managed::ManagedKeyRef};
use strongroom_responses::pki::{GenerateIntermediateResponse, SignIntermediateResponse};
use x509_parser::{prelude::FromDer as _, x509::SubjectPublicKeyInfo};

use crate::{
    asn1::{self, DerExtension},
    authorities::{
        self, IssuerKeyRegistry, LeafNotAfterBehavior, PkiIssuer, SigningIssuer, check_name,
        effective_urls, load_private_key, recompute_issuer_keys_and_chains, store_issuer_if_new,
        store_key_if_new,
    },
    ca_subject, cert_store, constraints,
    issue::{self, CertificateDraft, certificate_request_type},
    issuer_revocation,
    keys::{PkiKeyType, PkiPrivateKey},
    ml_dsa, revocation,
    role::{self, PkiRole},
    settings::PkiUrlsConfig,
    template::{self, CertificateTemplate, RequestedCertificateFields},
    x509::{self, VerifiedCsr},
};

/// Like `certificate_request_type!`, and adds the subject and signature fields. A leaf certificate
/// takes these from its role, a CA from the request.
macro_rules! ca_request_type {
    (
        $(#[$attribute:meta])*
        $name:ident { $($(#[$field_attribute:meta])* $field:ident: $field_type:ty,)* }
    ) => {
        certificate_request_type! {
            $(#[$attribute])*
            $name {
                $($(#[$field_attribute])* $field: $field_type,)*
                /// Country (C) values of the subject.
                country: Vec<String>,
                /// Locality (L) values of the subject.
                locality: Vec<String>,
                /// Organization (O) values of the subject.
                organization: Vec<String>,
                /// Organizational unit (OU) values of the subject.
                ou: Vec<String>,
                /// Postal code values of the subject.
                postal_code: Vec<String>,
                /// State or province (ST) values of the subject.
                province: Vec<String>,
                /// Street address values of the subject.
                street_address: Vec<String>,
                /// How far the start of the validity period is backdated, to allow for clock skew.
                #[schemars(extend("default" = 30))]
                not_before_duration: Option<strongroom_kit::Seconds>,
                /// Size of the signature hash if the signing key is an RSA key: 256, 384 or 512. 0
                /// selects 256. For EC keys the curve determines the hash.
                signature_bits: u32,
                /// Signs with RSA-PSS instead of PKCS#1 v1.5 if the signing key is an RSA key.
                use_pss: bool,
            }
        }

        impl $name {
            /// An unrestricted role with the subject and signature settings of this request.
            fn role(&self) -> PkiRole {
                let defaults = PkiRole::unrestricted();
                PkiRole {
                    country: self.country.clone(),
                    locality: self.locality.clone(),
                    organization: self.organization.clone(),
                    ou: self.ou.clone(),
                    postal_code: self.postal_code.clone(),
                    province: self.province.clone(),
                    street_address: self.street_address.clone(),
                    not_before_duration: self
                        .not_before_duration
                        .unwrap_or(defaults.not_before_duration),
                    signature_bits: self.signature_bits,
                    use_pss: self.use_pss,
                    ..defaults
                }
            }
        }
    };
}

/// Like `ca_request_type!`, and adds the fields that limit what a new CA certificate can be used
/// for.
macro_rules! ca_certificate_request_type {
    (
        $(#[$attribute:meta])*
        $name:ident { $($(#[$field_attribute:meta])* $field:ident: $field_type:ty,)* }
    ) => {
        ca_request_type! {
            $(#[$attribute])*
            $name {
                $($(#[$field_attribute])* $field: $field_type,)*
                /// Maximum number of intermediate CAs below this CA. -1 means no limit other than
                /// that of the signing CA.
                #[serde(deserialize_with = "strongroom_kit::fields::null_as_empty")]
                #[schemars(extend("default" = -1))]
                max_path_length: Option<i64>,
                /// DNS domains that the CA may issue for.
                permitted_dns_domains: Vec<String>,
                /// IP ranges that the CA may issue for, in CIDR notation.
                permitted_ip_ranges: Vec<String>,
                /// Email addresses or domains that the CA may issue for.
                permitted_email_addresses: Vec<String>,
                /// Domains of URIs that the CA may issue for.
                permitted_uri_domains: Vec<String>,
                /// DNS domains that the CA may not issue for.
                excluded_dns_domains: Vec<String>,
                /// IP ranges that the CA may not issue for, in CIDR notation.
                excluded_ip_ranges: Vec<String>,
                /// Email addresses or domains that the CA may not issue for.
                excluded_email_addresses: Vec<String>,
                /// Domains of URIs that the CA may not issue for.
                excluded_uri_domains: Vec<String>,
                /// Key usages to add to `CertSign` and `CRLSign`, such as `DigitalSignature`.
                key_usage: Vec<String>,
                /// Extended key usages to add, by name, such as `ServerAuth`, `ClientAuth`,
                /// `CodeSigning`, `TimeStamping` or `OCSPSigning`. Unknown names are ignored.
                ext_key_usage: Vec<String>,
                /// Extended key usages to add, by OID.
                ext_key_usage_oids: Vec<String>,
            }
        }

        impl $name {
            /// The key usage, basic constraints and name constraints of a CA certificate. `usage`
            /// holds key usage bits to add to the requested ones.
            fn ca_extensions(
                &self,
                path_length: Option<u32>,
                usage: u16,
            ) -> Result<Vec<DerExtension>, Failure> {
                let permitted = constraints::NameConstraintSubtrees {
                    dns_domains: &self.permitted_dns_domains,
                    ip_ranges: &self.permitted_ip_ranges,
                    email_addresses: &self.permitted_email_addresses,
                    uri_domains: &self.permitted_uri_domains,
                };
                let excluded = constraints::NameConstraintSubtrees {
                    dns_domains: &self.excluded_dns_domains,
                    ip_ranges: &self.excluded_ip_ranges,
                    email_addresses: &self.excluded_email_addresses,
                    uri_domains: &self.excluded_uri_domains,
                };
                let mut extensions = vec![
                    asn1::key_usage(CA_KEY_USAGE | usage | role::key_usage_bits(&self.key_usage)),
                    asn1::basic_constraints(Some(path_length)),
                ];
                extensions.extend(constraints::name_constraints_extension(permitted, excluded)?);
                Ok(extensions)
            }
        }
    };
}

/// `keyCertSign` and `cRLSign`.
const CA_KEY_USAGE: u16 = 0x0600;

ca_certificate_request_type! {
    /// A root CA to generate.
    GenerateRootRequest {
        /// Source of the private key: `internal` generates one and never returns it, `exported`
        /// generates one and returns it once, `existing` uses `key_ref`, and `kms` uses a managed
        /// key.
        #[schemars(extend("enum" = ["internal", "exported", "existing", "kms"]))]
        exported: String,
        /// Name for the new issuer. Must be unique in the mount, and cannot be `default`.
        issuer_name: String,
        /// Name for the new key. Must be unique in the mount, and cannot be `default`.
        key_name: String,
        /// ID or name of the key to use with the type `existing`, or for cross-signing.
        #[schemars(extend("default" = "default"))]
        key_ref: String,
        /// Name of the managed key to use with the type `kms`.
        managed_key_name: String,
        /// ID of the managed key to use with the type `kms`, instead of `managed_key_name`.
        managed_key_id: String,
        /// Type of the key to generate.
        #[schemars(extend("enum" = ["rsa", "ec", "ed25519", "mldsa"], "default" = "rsa"))]
        key_type: String,
        /// Key size in bits: 2048, 3072, 4096 or 8192 for `rsa`; 256, 384 or 521 for `ec`; 44, 65
        /// or 87 for `mldsa`. 0 selects the smallest. Ignored for `ed25519`.
        key_bits: u32,
    }
}

ca_request_type! {
    /// The CSR to generate for an intermediate CA.
    GenerateIntermediateRequest {
        /// Source of the private key: `internal` generates one and never returns it, `exported`
        /// generates one and returns it once, `existing` uses `key_ref`, and `kms` uses a managed
        /// key.
        #[schemars(extend("enum" = ["internal", "exported", "existing", "kms"]))]
        exported: String,
        /// Name for the new key. Must be unique in the mount, and cannot be `default`.
        key_name: String,
        /// ID or name of the key to use with the type `existing`, or for cross-signing.
        #[schemars(extend("default" = "default"))]
        key_ref: String,
        /// Name of the managed key to use with the type `kms`.
        managed_key_name: String,
        /// ID of the managed key to use with the type `kms`, instead of `managed_key_name`.
        managed_key_id: String,
        /// Type of the key to generate.
        #[schemars(extend("enum" = ["rsa", "ec", "ed25519", "mldsa"], "default" = "rsa"))]
        key_type: String,
        /// Key size in bits: 2048, 3072, 4096 or 8192 for `rsa`; 256, 384 or 521 for `ec`; 44, 65
        /// or 87 for `mldsa`. 0 selects the smallest. Ignored for `ed25519`.
        key_bits: u32,
        /// Adds a Basic Constraints extension with `CA:TRUE` to the CSR, which some CAs require.
        add_basic_constraints: bool,
        /// Key usages to request in the CSR, such as `CertSign` and `CRLSign`.
        key_usage: Vec<String>,
    }
}

ca_certificate_request_type! {
    /// The CSR of an intermediate CA to sign.
    SignIntermediateRequest {
        /// CSR of the intermediate CA, in PEM format.
        csr: String,
        /// ID or name of the signing issuer. An issuer in the path takes precedence.
        #[schemars(extend("default" = "default"))]
        issuer_ref: String,
        /// Uses the subject, SANs, key usages and other extensions of the CSR.
        use_csr_values: bool,
        /// Applies the issuer's `leaf_not_after_behavior`, instead of truncating the validity to
        /// the issuer's.
        enforce_leaf_not_after_behavior: bool,
        /// Subject key identifier, in hexadecimal. Empty computes it from the public key.
        skid: String,
    }
}

/// The request fields that select or describe the key of a new CA.
struct CaKeyRequest<'a> {
    /// `internal`, `exported`, `existing` or `kms`.
    source: &'a str,
    key_ref: &'a str,
    key_name: &'a str,
    key_type: &'a str,
    key_bits: u32,
    managed_key_name: &'a str,
    managed_key_id: &'a str,
}

impl GenerateRootRequest {
    fn key_request(&self) -> CaKeyRequest<'_> {
        CaKeyRequest {
            source: &self.exported,
            key_ref: &self.key_ref,
            key_name: &self.key_name,
            key_type: &self.key_type,
            key_bits: self.key_bits,
            managed_key_name: &self.managed_key_name,
            managed_key_id: &self.managed_key_id,
        }
    }
}

impl GenerateIntermediateRequest {
    fn key_request<'a>(&'a self, source: &'a str) -> CaKeyRequest<'a> {
        CaKeyRequest {
            source,
            key_ref: &self.key_ref,
            key_name: &self.key_name,
            key_type: &self.key_type,
            key_bits: self.key_bits,
            managed_key_name: &self.managed_key_name,
            managed_key_id: &self.managed_key_id,
        }
    }
}

/// The key of a new CA.
struct CaKey {
    key_id: String,
    key: PkiPrivateKey,
    /// Whether the response includes the private key.
    is_exported: bool,
}

/// Finds or generates the key of a new CA, and stores it if it is new.
async fn resolve_ca_key(
    cx: Cx<'_>,
    registry: &mut IssuerKeyRegistry,
    request: CaKeyRequest<'_>,
) -> Result<CaKey, Failure> {
    if let Some(managed_key_ref) = ManagedKeyRef::from_fields_if_required(
        request.source == "kms",
        request.managed_key_name,
        request.managed_key_id,
    )? {
        let key = PkiPrivateKey::from_requested_managed_key(cx, managed_key_ref, request.key_type)
            .await?;
        let id = store_key_if_new(cx, registry, &key, request.key_name)
            .await?
            .id;
        return Ok(CaKey {
            key_id: id,
            key,
            is_exported: false,
        });
    }

    match request.source {
        "existing" => {
            let id = registry.resolve_key(request.key_ref)?.to_owned();
            let key = load_private_key(cx, &id).await?.into_parsed().await?;
            Ok(CaKey {
                key_id: id,
                key,
                is_exported: false,
            })
        }
        "internal" | "exported" => {
            let key_type = PkiKeyType::parse(request.key_type, request.key_bits)?;
            check_name(&registry.keys, request.key_name, "", "key")?;
            let key = PkiPrivateKey::generate(key_type).await?;
            let id = store_key_if_new(cx, registry, &key, request.key_name)
                .await?
                .id;
            Ok(CaKey {
                key_id: id,
                key,
                is_exported: request.source == "exported",
            })
        }
        _ => Err(Failure::bad_request(
            "the path must end in internal, exported, existing or kms",
        )),
    }
}

/// Converts `max_path_length`. `None` means no limit, which a request writes as -1. Any other value
/// outside `u32` has the same effect.
fn parse_path_length(requested: Option<i64>) -> Option<u32> {
    requested.and_then(|length| u32::try_from(length).ok())
}

/// The generated root CA.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GenerateRootResponse {
    /// Root certificate in the requested format (PEM by default).
    certificate: Secret,
    /// Expiration time of the certificate, in seconds since the Unix epoch.
    expiration: i64,
    /// ID of the issuer.
    issuer_id: String,
    /// Name of the issuer. Empty if it has none.
    issuer_name: String,
    /// Certificate of the issuing CA, which for a root is the root certificate itself.
    issuing_ca: String,
    /// ID of the key.
    key_id: String,
    /// Name of the key. Empty if it has none.
    key_name: String,
    /// Private key. Returned only once, and only for the type `exported`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key: Option<Secret>,
    /// Type of the private key: `rsa`, `ec`, `ed25519` or `mldsa`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key_type: Option<&'static str>,
    /// Serial number of the certificate, in colon-separated hexadecimal.
    serial_number: String,
}

const NO_AIA_URLS_WARNING: &str = "No AIA URLs are configured, so certificates will not say where \
    to find their issuer, CRL or OCSP responder. Set them at config/urls or on the issuer.";

const EMPTY_SUBJECT_WARNING: &str = "The issuer has an empty subject. TLS libraries are likely to \
    reject the certificates that it signs.";

const NAME_IN_USE_WARNING: &str = "Another issuer is named \"next\", so the new one has no name. \
    Pass its ID to root/replace as \"default\".";

/// Generates a self-signed root CA.
pub(crate) async fn generate_root(
    cx: Cx<'_>,
    params: GenerateRootRequest,
) -> Result<Response, Failure> {
    create_root(cx, params, None).await
}

/// Handles `root/rotate`: generates a root CA, named `next` by default, which `root/replace` can
/// later make the default issuer.
pub(crate) async fn rotate_root(
    cx: Cx<'_>,
    params: GenerateRootRequest,
) -> Result<Response, Failure> {
    create_root(cx, params, Some("next")).await
}

async fn create_root(
    cx: Cx<'_>,
    params: GenerateRootRequest,
    default_name: Option<&str>,
) -> Result<Response, Failure> {
    let format = params.output_format()?;
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    let issuer_name = match (params.issuer_name.as_str(), default_name) {
        ("", Some(name)) if registry.resolve_issuer(name).is_err() => name,
        (name, _) => name,
    };
    check_name(&registry.issuers, issuer_name, "", "issuer")?;

    let role = PkiRole {
        ext_key_usage: params.ext_key_usage.clone(),
        ext_key_usage_oids: params.ext_key_usage_oids.clone(),
        ..params.role()
    };
    let mut template = CertificateTemplate::build(
        cx,
        &role,
        &params.requested_fields(),
        None,
        None,
        LeafNotAfterBehavior::Err,
    )
    .await?;
    let max_path_length = parse_path_length(params.max_path_length);
    let mut extensions = params.ca_extensions(max_path_length, 0)?;

    let CaKey {
        key_id,
        key,
        is_exported,
    } = resolve_ca_key(cx, &mut registry, params.key_request()).await?;
    let public_key_der = key.public_key_der()?;
    ml_dsa::restrict_key_usage(&public_key_der, &mut extensions)?;
    extensions.extend(root_key_extensions(&role, &public_key_der)?);
    let urls = cx.store.get::<PkiUrlsConfig>("").await?.unwrap_or_default();
    // A URL template may contain the issuer ID, which does not exist yet, and a root certificate
    // does not need these URLs.
    if !urls.enable_templating {
        extensions.extend(template::url_extensions(&urls));
    }
    extensions.extend(template.san_extension()?);

    let serial = x509::generate_serial()?;
    let subject = ca_subject::subject_der_for_key(cx, &template.subject, &public_key_der).await?;
    let certificate = x509::TbsCertificate {
        serial: &serial,
        issuer: &subject,
        subject: &subject,
        not_before: template.not_before,
        not_after: template.not_after,
        public_key_der: &public_key_der,
        extensions: &extensions,
    };
    let scheme = key.signature_scheme(role.signature_bits, role.use_pss);
    let der = certificate.sign(&key, scheme).await?;
    let serial_number = x509::colon_hex(&serial);
    cert_store::put(cx, &serial_number, &der, template.not_after);

    let issuer_id = store_issuer_if_new(cx, &mut registry, &der, issuer_name)
        .await?
        .id;
    let mut issuer = cx.store.get_or_not_found::<PkiIssuer>(&issuer_id).await?;
    issuer.revocation_signature_algorithm = scheme.name();
    cx.store.put(&issuer_id, &issuer)?;
    recompute_issuer_keys_and_chains(cx, &mut registry, Some(&issuer_id)).await?;
    registry.save(cx)?;
    revocation::record_crl_rebuild(cx, &issuer.crl_id).await?;
    // With an existing key and subject, the new root continues an earlier CA.
    let ids = [issuer_id.clone()];
    Box::pin(issuer_revocation::complete_crls(cx, &registry, &ids)).await?;

    if default_name.is_some() && issuer_name.is_empty() {
        template.warnings.push(NAME_IN_USE_WARNING.to_owned());
    }
    add_root_warnings(&mut template, &urls, max_path_length);

    let private_key = if is_exported {
        Some(format.encode_private_key(&key)?)
    } else {
        None
    };
    let generated = GenerateRootResponse {
        certificate: format.encode_bundle(private_key.as_ref(), &der, &[]),
        expiration: template.not_after,
        issuer_id,
        issuer_name: issuer_name.to_owned(),
        issuing_ca: format.encode_certificate(&der),
        key_name: registry.keys.get(&key_id).cloned().unwrap_or_default(),
        key_id,
        private_key_type: is_exported.then(|| key.key_type().name()),
        private_key,
        serial_number,
    };
    let mut response = Response::from_data(&generated)?;
    response.warnings = template.warnings;
    Ok(response)
}

/// The extended key usage, subject key identifier and authority key identifier of a root
/// certificate.
fn root_key_extensions(
    role: &PkiRole,
    public_key_der: &[u8],
) -> Result<Vec<DerExtension>, Failure> {
    let (_, spki) = SubjectPublicKeyInfo::from_der(public_key_der)
        .map_err(|_| Failure::Internal("failed to parse a public key".to_owned()))?;
    let mut extensions = Vec::new();
    let usages = template::ext_key_usage_oids(role);
    if !usages.is_empty() {
        extensions.push(asn1::ext_key_usage(&usages));
    }
    extensions.push(template::computed_skid_extension(&spki));
    extensions.push(asn1::authority_key_id(&crate::keys::key_identifier(&spki)));
    Ok(extensions)
}

/// Adds warnings about settings that limit the use of a new root CA.
fn add_root_warnings(
    template: &mut CertificateTemplate,
    urls: &PkiUrlsConfig,
    max_path_length: Option<u32>,
) {
    if template.subject.is_empty() {
        template.warnings.push(EMPTY_SUBJECT_WARNING.to_owned());
    }
    if urls.is_empty() {
        template.warnings.push(NO_AIA_URLS_WARNING.to_owned());
    }
    if max_path_length == Some(0) {
        let warning = "The certificate has a maximum path length of zero, so it cannot sign \
            intermediate CAs.";
        template.warnings.push(warning.to_owned());
    }
}

/// Generates the CSR of an intermediate CA, for its parent CA to sign.
pub(crate) async fn generate_intermediate(
    cx: Cx<'_>,
    params: GenerateIntermediateRequest,
) -> Result<Data<GenerateIntermediateResponse>, Failure> {
    generate_csr(cx, &params, &params.exported).await
}

/// Generates a CSR for an existing key, so that another CA can cross-sign it.
pub(crate) async fn cross_sign(
    cx: Cx<'_>,
    params: GenerateIntermediateRequest,
) -> Result<Data<GenerateIntermediateResponse>, Failure> {
    generate_csr(cx, &params, "existing").await
}

async fn generate_csr(
    cx: Cx<'_>,
    params: &GenerateIntermediateRequest,
    key_source: &str,
) -> Result<Data<GenerateIntermediateResponse>, Failure> {
    let format = params.output_format()?;
    let role = params.role();
    let template = CertificateTemplate::build(
        cx,
        &role,
        &params.requested_fields(),
        None,
        None,
        LeafNotAfterBehavior::Err,
    )
    .await?;

    let mut registry = IssuerKeyRegistry::load(cx).await?;
    let CaKey {
        key_id,
        key,
        is_exported,
    } = resolve_ca_key(cx, &mut registry, params.key_request(key_source)).await?;
    // Unlike a generated key, a managed key may belong to issuers that were imported before it.
    if key_source == "kms" {
        recompute_issuer_keys_and_chains(cx, &mut registry, None).await?;
    }
    registry.save(cx)?;

    let mut extensions = Vec::new();
    if params.add_basic_constraints {
        extensions.push(asn1::basic_constraints(Some(None)));
    }
    let usage = role::key_usage_bits(&params.key_usage);
    if usage > 0 {
        extensions.push(asn1::key_usage(usage));
    }
    extensions.extend(template.san_extension()?);

    let scheme = key.signature_scheme(role.signature_bits, role.use_pss);
    let public_key_der = key.public_key_der()?;
    ml_dsa::restrict_key_usage(&public_key_der, &mut extensions)?;
    let subject = ca_subject::subject_der_for_key(cx, &template.subject, &public_key_der).await?;
    let der = x509::build_csr(&subject, &extensions, &key, scheme).await?;

    let private_key = if is_exported {
        Some(format.encode_private_key(&key)?)
    } else {
        None
    };
    Ok(Data(GenerateIntermediateResponse {
        csr: format.encode_csr(private_key.as_ref(), &der),
        key_id,
        private_key_type: is_exported.then(|| key.key_type().name().into()),
        private_key,
    }))
}

/// Signs the CSR of an intermediate CA.
pub(crate) async fn sign_intermediate(
    cx: Cx<'_>,
    params: SignIntermediateRequest,
) -> Result<Response, Failure> {
    let format = params.output_format()?;
    let der = issue::decode_csr_pem(&params.csr)?;
    let csr = VerifiedCsr::parse_and_verify(&der)?;
    let role = PkiRole {
        key_usage: Vec::new(),
        ext_key_usage: params.ext_key_usage.clone(),
        ext_key_usage_oids: params.ext_key_usage_oids.clone(),
        use_csr_common_name: params.use_csr_values,
        use_csr_sans: params.use_csr_values,
        ..params.role()
    };
    issue::check_csr_key(&role, &csr)?;

    let issuer_ref = authorities::issuer_in_path(cx).unwrap_or(&params.issuer_ref);
    let signer = SigningIssuer::load(cx, issuer_ref, "issuing-certificates").await?;
    let issuer = x509::parse_certificate(&signer.certificate_der)?;
    let max_path_length = allowed_path_length(&issuer, parse_path_length(params.max_path_length))?;
    let mut template = intermediate_template(cx, &params, &role, &csr, &signer).await?;

    let subject = if params.use_csr_values {
        csr.subject().as_raw().to_vec()
    } else {
        ca_subject::subject_der_for_csr(cx, &template.subject, &csr, &mut template.warnings).await?
    };
    if subject == asn1::DistinguishedName::default().to_der() {
        template.warnings.push(EMPTY_SUBJECT_WARNING.to_owned());
    }

    let usage = if params.use_csr_values {
        csr.key_usage()
    } else {
        0
    };
    let mut extra_extensions = params.ca_extensions(max_path_length, usage)?;
    if !params.skid.is_empty() {
        let hex: String = params
            .skid
            .chars()
            .filter(|c| !":- ".contains(*c))
            .collect();
        let id = hex::decode(hex)
            .map_err(|_| Failure::bad_request("cannot parse requested SKID value as hex"))?;
        extra_extensions.push(template::skid_extension(&id));
    }
    if params.use_csr_values {
        let existing = extra_extensions.clone();
        let csr_extensions = issue::verbatim_extensions(&csr).into_iter();
        extra_extensions.extend(csr_extensions.filter(|extension| {
            existing
                .iter()
                .all(|existing| existing.oid != extension.oid)
        }));
    }

    let expiration = template.not_after;
    let warnings = template.warnings.clone();
    let draft = CertificateDraft {
        role: &role,
        signer: &signer,
        template,
        public_key_der: csr.public_key().raw,
        extra_extensions,
        subject_override: Some(&subject),
    };
    let chain = signer.chain_der(cx).await?;
    let (serial_number, der) = draft.sign_and_store_with_chain(cx, &chain).await?;

    let issuer_chain: Vec<_> = chain
        .iter()
        .map(|der| format.encode_certificate(der))
        .collect();
    let ca_chain = [vec![format.encode_certificate(&der)], issuer_chain.clone()].concat();
    let mut response = Response::from_data(&SignIntermediateResponse {
        ca_chain,
        certificate: format.encode_bundle(None, &der, &issuer_chain),
        expiration,
        issuing_ca: format.encode_certificate(&signer.certificate_der),
        serial_number,
    })?;
    response.warnings = warnings;
    Ok(response)
}

async fn intermediate_template(
    cx: Cx<'_>,
    params: &SignIntermediateRequest,
    role: &PkiRole,
    csr: &VerifiedCsr<'_>,
    signer: &SigningIssuer,
) -> Result<CertificateTemplate, Failure> {
    let issuer = x509::parse_certificate(&signer.certificate_der)?;
    // A CA certificate is truncated to its issuer's validity, unless the issuer or the request
    // enforces the issuer's setting.
    let behavior = match signer.issuer.leaf_not_after {
        configured
            if configured == LeafNotAfterBehavior::AlwaysEnforceErr
                || params.enforce_leaf_not_after_behavior =>
        {
            configured
        }
        LeafNotAfterBehavior::Err
        | LeafNotAfterBehavior::Truncate
        | LeafNotAfterBehavior::Permit
        | LeafNotAfterBehavior::AlwaysEnforceErr => LeafNotAfterBehavior::Truncate,
    };

    let common_name = match params.common_name.as_str() {
        "" => x509::first_attribute(csr.subject(), asn1::COMMON_NAME).unwrap_or_default(),
        name => name.to_owned(),
    };
    let requested = RequestedCertificateFields {
        common_name,
        ..params.requested_fields()
    };
    let mut template =
        CertificateTemplate::build(cx, role, &requested, Some(csr), Some(&issuer), behavior)
            .await?;

    if template.is_truncated {
        let warning =
            "The intermediate CA's notAfter was truncated, so that it expires with its issuer.";
        template.warnings.push(warning.to_owned());
    } else if template.not_after > issuer.validity().not_after.timestamp() {
        let warning = "The signed certificate outlives its issuer, and will fail validation once \
            the issuer has expired.";
        template.warnings.push(warning.to_owned());
    }
    Ok(template)
}

/// The maximum path length of a CA that `issuer` signs: the requested one, but less than the
/// issuer's own.
fn allowed_path_length(
    issuer: &x509_parser::certificate::X509Certificate<'_>,
    requested: Option<u32>,
) -> Result<Option<u32>, Failure> {
    match x509::ca_path_length(issuer).flatten() {
        Some(0) => Err(Failure::bad_request(
            "the issuer cannot sign a CA, because its maximum path length is zero",
        )),
        Some(issuer_limit) => Ok(Some(
            requested.unwrap_or(issuer_limit - 1).min(issuer_limit - 1),
        )),
        None => Ok(requested),
    }
}

/// A self-issued CA certificate to cross-sign.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SignSelfIssuedRequest {
    /// Self-issued CA certificate to sign, in PEM format.
    certificate: String,
    /// ID or name of the signing issuer. An issuer in the path takes precedence.
    #[schemars(extend("default" = "default"))]
    issuer_ref: String,
    /// Rejects the request if the certificate and the issuer have different key types.
    require_matching_certificate_algorithms: bool,
}

/// The cross-signed CA certificate.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SignSelfIssuedResponse {
    /// Cross-signed certificate, in PEM format.
    certificate: String,
    /// Certificate of the issuing CA.
    issuing_ca: String,
}

/// Cross-signs a self-issued CA certificate, so that relying parties that trust the issuer trust
/// that CA too. Only its issuer name, authority key identifier, AIA and CRL URLs, and signature
/// change. The result is not stored, and is not checked against the issuer's validity period, path
/// length or name constraints.
pub(crate) async fn sign_self_issued(
    cx: Cx<'_>,
    params: SignSelfIssuedRequest,
) -> Result<Data<SignSelfIssuedResponse>, Failure> {
    let der = x509::first_certificate_der(&params.certificate)
        .ok_or_else(|| Failure::bad_request("certificate could not be PEM-decoded"))?;
    let self_issued = x509::parse_certificate(&der)?;
    x509::check_subject_and_key(self_issued.subject(), self_issued.public_key())?;
    if x509::ca_path_length(&self_issued).is_none() {
        return Err(Failure::bad_request(
            "given certificate is not a CA certificate",
        ));
    }
    if self_issued.subject().as_raw() != self_issued.issuer().as_raw() {
        return Err(Failure::bad_request("given certificate is not self-issued"));
    }

    let issuer_ref = authorities::issuer_in_path(cx).unwrap_or(&params.issuer_ref);
    let signer = SigningIssuer::load(cx, issuer_ref, "issuing-certificates").await?;
    let issuer = x509::parse_certificate(&signer.certificate_der)?;
    let key_type = PkiKeyType::from_spki(self_issued.public_key()).map(PkiKeyType::name);
    if params.require_matching_certificate_algorithms
        && key_type != Some(signer.key.key_type().name())
    {
        return Err(Failure::bad_request(
            "the certificate and the issuer have different key types, and \
             require_matching_certificate_algorithms is set",
        ));
    }

    let urls = effective_urls(cx, &signer.id, &signer.issuer).await?;
    let from_issuer = template::issuer_extensions(&signer, &urls)?;
    let from_certificate = self_issued
        .extensions()
        .iter()
        .filter_map(x509::copy_extension);
    let mut extensions: Vec<_> = from_certificate
        .filter(|extension| {
            from_issuer
                .iter()
                .all(|from_issuer| from_issuer.oid != extension.oid)
        })
        .collect();
    extensions.extend(from_issuer);

    let certificate = x509::TbsCertificate {
        serial: self_issued.raw_serial(),
        issuer: issuer.subject().as_raw(),
        subject: self_issued.subject().as_raw(),
        not_before: self_issued.validity().not_before.timestamp(),
        not_after: self_issued.validity().not_after.timestamp(),
        public_key_der: self_issued.public_key().raw,
        extensions: &extensions,
    };
    let der = certificate
        .sign(&signer.key, signer.key.default_signature_scheme())
        .await?;

    let pem = |der: &[u8]| x509::encode_pem("CERTIFICATE", der).trim_end().to_owned();
    Ok(Data(SignSelfIssuedResponse {
        certificate: pem(&der),
        issuing_ca: pem(&signer.certificate_der),
    }))
}

/// Deletes all issuers and keys.
pub(crate) async fn delete_all_issuers_and_keys(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    for id in std::mem::take(&mut registry.issuers).into_keys() {
        issuer_revocation::remove_issuer(cx, &id).await?;
    }
    for id in registry.keys.clone().into_keys() {
        authorities::remove_key(cx, &mut registry, &id);
    }
    registry.default_issuer.clear();
    registry.save(cx)?;
    Ok(Response::default().with_warning(
        "This endpoint deletes every issuer and key of the mount. To delete only one, use \
         issuer/:issuer_ref or key/:key_ref.",
    ))
}
