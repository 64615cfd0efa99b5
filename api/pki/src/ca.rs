//! Making authorities: roots, requests for intermediates, and certificates for the authorities of others.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Cx, Data, Failure, Secret, managed::Reference};
use x509_parser::{prelude::FromDer as _, x509::SubjectPublicKeyInfo};

use crate::{
    asn1::{self, Extension},
    authorities::{
        self, Issuer, NotAfter, Register, Signer, check_name, connect, keep_issuer, keep_key,
        private_key, urls_of,
    },
    cert_store, constraints,
    issue::{self, Made, with_names},
    keys::{Kind, PrivateKey},
    renewal, revocation,
    role::{self, Role},
    settings::Urls,
    template::{self, Template, Wanted},
    x509::{self, Csr},
};

/// Adds the parts of a subject that a role says of certificates, and a request of an authority's.
macro_rules! with_subject {
    ($(#[$about:meta])* $name:ident { $($(#[$field_about:meta])* $field:ident: $kind:ty,)* }) => {
        with_names! {
            $(#[$about])*
            $name {
                $($(#[$field_about])* $field: $kind,)*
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
                /// Size of the signature hash if the signing key is an RSA key: 256, 384 or 512. 0 selects 256. For EC keys the curve
                /// determines the hash.
                signature_bits: u32,
                /// Signs with RSA-PSS instead of PKCS#1 v1.5 if the signing key is an RSA key.
                use_pss: bool,
            }
        }

        impl $name {
            /// What is allowed is everything; what is said of the subject is its.
            fn role(&self) -> Role {
                let usual = Role::open();
                Role {
                    country: self.country.clone(),
                    locality: self.locality.clone(),
                    organization: self.organization.clone(),
                    ou: self.ou.clone(),
                    postal_code: self.postal_code.clone(),
                    province: self.province.clone(),
                    street_address: self.street_address.clone(),
                    not_before_duration: self.not_before_duration.unwrap_or(usual.not_before_duration),
                    signature_bits: self.signature_bits,
                    use_pss: self.use_pss,
                    ..usual
                }
            }
        }
    };
}

/// Adds the fields that limit what a new CA certificate can be used for.
macro_rules! with_ca_extensions {
    ($(#[$about:meta])* $name:ident { $($(#[$field_about:meta])* $field:ident: $kind:ty,)* }) => {
        with_subject! {
            $(#[$about])*
            $name {
                $($(#[$field_about])* $field: $kind,)*
                /// Maximum number of intermediate CAs below this CA. -1 means no limit other than that of the signing CA.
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
                /// Extended key usages to add, by name, such as `ServerAuth`, `ClientAuth`, `CodeSigning`, `TimeStamping` or `OCSPSigning`.
                /// Unknown names are ignored.
                ext_key_usage: Vec<String>,
                /// Extended key usages to add, by OID.
                ext_key_usage_oids: Vec<String>,
            }
        }

        impl $name {
            /// The extensions that make a certificate a CA's. `usage` is added to the requested key usage.
            fn ca_extensions(&self, path_length: Option<u32>, usage: u16) -> Result<Vec<Extension>, Failure> {
                let permitted = constraints::Subtrees {
                    dns_domains: &self.permitted_dns_domains,
                    ip_ranges: &self.permitted_ip_ranges,
                    email_addresses: &self.permitted_email_addresses,
                    uri_domains: &self.permitted_uri_domains,
                };
                let excluded = constraints::Subtrees {
                    dns_domains: &self.excluded_dns_domains,
                    ip_ranges: &self.excluded_ip_ranges,
                    email_addresses: &self.excluded_email_addresses,
                    uri_domains: &self.excluded_uri_domains,
                };
                let mut all = vec![
                    asn1::key_usage(CA_USAGE | usage | role::key_usage(&self.key_usage)),
                    asn1::basic_constraints(Some(path_length)),
                ];
                all.extend(constraints::extension(permitted, excluded)?);
                Ok(all)
            }
        }
    };
}

/// `keyCertSign` and `cRLSign`.
const CA_USAGE: u16 = 0x0600;

with_ca_extensions! {
    /// A root CA to generate.
    Root {
        /// Source of the private key: `internal` generates one and never returns it, `exported` generates one and returns it once,
        /// `existing` uses `key_ref`, and `kms` uses a managed key.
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
        #[schemars(extend("enum" = ["rsa", "ec", "ed25519"], "default" = "rsa"))]
        key_type: String,
        /// Key size in bits: 2048, 3072, 4096 or 8192 for `rsa`; 256, 384 or 521 for `ec`. 0 selects 2048 or 256. Ignored for `ed25519`.
        key_bits: u32,
    }
}

with_subject! {
    /// The CSR to generate for an intermediate CA.
    Intermediate {
        /// Source of the private key: `internal` generates one and never returns it, `exported` generates one and returns it once,
        /// `existing` uses `key_ref`, and `kms` uses a managed key.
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
        #[schemars(extend("enum" = ["rsa", "ec", "ed25519"], "default" = "rsa"))]
        key_type: String,
        /// Key size in bits: 2048, 3072, 4096 or 8192 for `rsa`; 256, 384 or 521 for `ec`. 0 selects 2048 or 256. Ignored for `ed25519`.
        key_bits: u32,
        /// Adds a Basic Constraints extension with `CA:TRUE` to the CSR, which some CAs require.
        add_basic_constraints: bool,
        /// Key usages to request in the CSR, such as `CertSign` and `CRLSign`.
        key_usage: Vec<String>,
    }
}

with_ca_extensions! {
    /// The CSR of an intermediate CA to sign.
    SignIntermediate {
        /// CSR of the intermediate CA, in PEM format.
        csr: String,
        /// ID or name of the signing issuer. An issuer in the path takes precedence.
        #[schemars(extend("default" = "default"))]
        issuer_ref: String,
        /// Uses the subject, SANs, key usages and other extensions of the CSR.
        use_csr_values: bool,
        /// Applies the issuer's `leaf_not_after_behavior`, instead of truncating the validity to the issuer's.
        enforce_leaf_not_after_behavior: bool,
        /// Subject key identifier, in hexadecimal. Empty computes it from the public key.
        skid: String,
    }
}

/// Where the key of a new authority comes from, and whether it is shown.
async fn key_for(
    cx: Cx<'_>,
    register: &mut Register,
    (exported, key_ref, key_name): (&str, &str, &str),
    (key_type, key_bits): (&str, u32),
    (managed_name, managed_id): (&str, &str),
) -> Result<(String, PrivateKey, bool), Failure> {
    if let Some(reference) = Reference::given_if(exported == "kms", managed_name, managed_id)? {
        let key = PrivateKey::managed(cx, reference).await?;
        let (id, _) = keep_key(cx, register, &key, key_name).await?;
        return Ok((id, key, false));
    }
    match exported {
        "existing" => {
            let id = register.key(key_ref)?.to_owned();
            let key = private_key(cx, &id).await?.parsed().await?;
            Ok((id, key, false))
        }
        "internal" | "exported" => {
            let kind = Kind::of(key_type, key_bits)?;
            check_name(&register.keys, key_name, "", "key")?;
            let key = PrivateKey::make(kind).await?;
            let (id, _) = keep_key(cx, register, &key, key_name).await?;
            Ok((id, key, exported == "exported"))
        }
        _ => Err(Failure::bad(
            "the path must end in internal, exported, existing or kms",
        )),
    }
}

/// -1 means any number.
fn path_length(said: Option<i64>) -> Option<u32> {
    said.and_then(|length| u32::try_from(length).ok())
}

/// The generated root CA.
#[derive(Serialize, JsonSchema)]
pub(crate) struct RootMade {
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
    /// Type of the private key: `rsa`, `ec` or `ed25519`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key_type: Option<&'static str>,
    /// Serial number of the certificate, in colon-separated hexadecimal.
    serial_number: String,
}

const NO_ADDRESSES: &str = "No AIA URLs are configured, so certificates will not say where to find their issuer, CRL or OCSP responder. Set them at config/urls or on the issuer.";

const NO_SUBJECT: &str = "The issuer has an empty subject. TLS libraries are likely to reject the certificates that it signs.";

/// Makes a root.
pub(crate) async fn root(cx: Cx<'_>, ask: Root) -> Result<Answer, Failure> {
    make_root(cx, ask, None).await
}

/// Makes a root under the name `next`, for `root/replace`.
pub(crate) async fn rotate(cx: Cx<'_>, ask: Root) -> Result<Answer, Failure> {
    make_root(cx, ask, Some("next")).await
}

async fn make_root(cx: Cx<'_>, ask: Root, named: Option<&str>) -> Result<Answer, Failure> {
    let form = ask.form()?;
    let mut register = Register::load(cx).await?;
    let issuer_name = match (ask.issuer_name.as_str(), named) {
        ("", Some(name)) if register.issuer(name).is_err() => name,
        (name, _) => name,
    };
    check_name(&register.issuers, issuer_name, "", "issuer")?;
    let role = Role {
        ext_key_usage: ask.ext_key_usage.clone(),
        ext_key_usage_oids: ask.ext_key_usage_oids.clone(),
        ..ask.role()
    };
    let mut template = Template::of(cx, &role, &ask.wanted(), None, None, NotAfter::Err)?;
    let length = path_length(ask.max_path_length);
    let mut extensions = ask.ca_extensions(length, 0)?;
    let source = (
        ask.exported.as_str(),
        ask.key_ref.as_str(),
        ask.key_name.as_str(),
    );
    let kind = (ask.key_type.as_str(), ask.key_bits);
    let managed = (ask.managed_key_name.as_str(), ask.managed_key_id.as_str());
    let (key_id, key, is_shown) = key_for(cx, &mut register, source, kind, managed).await?;
    let public = key.public()?;
    let (_, parsed) = SubjectPublicKeyInfo::from_der(&public)
        .map_err(|_| Failure::Internal("failed to parse a public key".to_owned()))?;
    let usages = template::ext_key_usages(&role);
    if !usages.is_empty() {
        extensions.push(asn1::ext_key_usage(&usages));
    }
    extensions.push(template::subject_key_id(&parsed));
    extensions.push(asn1::authority_key_id(&crate::keys::key_id(&parsed)));
    let urls = cx.store.get::<Urls>("").await?.unwrap_or_default();
    // Templates may name the issuer, which has no id yet, and a root need not say where it is itself.
    if !urls.enable_templating {
        extensions.extend(template::addresses(&urls));
    }
    extensions.extend(template.alt_names()?);
    let serial = x509::serial()?;
    let subject = renewal::subject_for(cx, &template.subject, &public).await?;
    let certificate = x509::Certificate {
        serial: &serial,
        issuer: &subject,
        subject: &subject,
        not_before: template.not_before,
        not_after: template.not_after,
        public: &public,
        extensions: &extensions,
    };
    let scheme = key.scheme(role.signature_bits, role.use_pss);
    let der = certificate.signed(&key, scheme).await?;
    let serial_number = x509::colons(&serial);
    cert_store::keep(cx, &serial_number, &der, template.not_after);
    let (issuer_id, _) = keep_issuer(cx, &mut register, &der, issuer_name).await?;
    let mut issuer = cx.store.need::<Issuer>(&issuer_id).await?;
    issuer.revocation_signature_algorithm = scheme.name();
    cx.store.put(&issuer_id, &issuer)?;
    connect(cx, &mut register, Some(&issuer_id)).await?;
    register.save(cx)?;
    revocation::renew(cx, &issuer.crl).await?;
    if named.is_some() && issuer_name.is_empty() {
        let why = "Another issuer is named \"next\", so the new one has no name. Pass its ID to root/replace as \"default\".";
        template.warnings.push(why.to_owned());
    }
    if template.subject.is_empty() {
        template.warnings.push(NO_SUBJECT.to_owned());
    }
    if urls.are_empty() {
        template.warnings.push(NO_ADDRESSES.to_owned());
    }
    if length == Some(0) {
        let why = "The certificate has a maximum path length of zero, so it cannot sign intermediate CAs.";
        template.warnings.push(why.to_owned());
    }
    let private_key = is_shown.then(|| form.key(&key)).transpose()?;
    let made = RootMade {
        certificate: form.bundle(private_key.as_ref(), &der, &[]),
        expiration: template.not_after,
        issuer_id,
        issuer_name: issuer_name.to_owned(),
        issuing_ca: form.certificate(&der),
        key_name: register.keys.get(&key_id).cloned().unwrap_or_default(),
        key_id,
        private_key_type: is_shown.then(|| key.kind().name()),
        private_key,
        serial_number,
    };
    let mut answer = Answer::of(&made)?;
    answer.warnings = template.warnings;
    Ok(answer)
}

/// The CSR of an intermediate CA.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Requested {
    /// CSR in the requested format (PEM by default).
    csr: Secret,
    /// ID of the key.
    key_id: String,
    /// Private key. Returned only once, and only for the type `exported`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key: Option<Secret>,
    /// Type of the private key: `rsa`, `ec` or `ed25519`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key_type: Option<&'static str>,
}

/// Makes a key, and a request to have it signed elsewhere.
pub(crate) async fn intermediate(
    cx: Cx<'_>,
    ask: Intermediate,
) -> Result<Data<Requested>, Failure> {
    request(cx, &ask, &ask.exported).await
}

/// The same for a key that has an issuer already, so that another root vouches for it too.
pub(crate) async fn cross_sign(cx: Cx<'_>, ask: Intermediate) -> Result<Data<Requested>, Failure> {
    request(cx, &ask, "existing").await
}

async fn request(
    cx: Cx<'_>,
    ask: &Intermediate,
    exported: &str,
) -> Result<Data<Requested>, Failure> {
    let form = ask.form()?;
    let role = ask.role();
    let template = Template::of(cx, &role, &ask.wanted(), None, None, NotAfter::Err)?;
    let mut register = Register::load(cx).await?;
    let source = (exported, ask.key_ref.as_str(), ask.key_name.as_str());
    let kind = (ask.key_type.as_str(), ask.key_bits);
    let managed = (ask.managed_key_name.as_str(), ask.managed_key_id.as_str());
    let (key_id, key, is_shown) = key_for(cx, &mut register, source, kind, managed).await?;
    register.save(cx)?;
    let mut extensions = Vec::new();
    if ask.add_basic_constraints {
        extensions.push(asn1::basic_constraints(Some(None)));
    }
    let usage = role::key_usage(&ask.key_usage);
    if usage > 0 {
        extensions.push(asn1::key_usage(usage));
    }
    extensions.extend(template.alt_names()?);
    let scheme = key.scheme(role.signature_bits, role.use_pss);
    let subject = renewal::subject_for(cx, &template.subject, &key.public()?).await?;
    let der = x509::request(&subject, &extensions, &key, scheme).await?;
    let private_key = is_shown.then(|| form.key(&key)).transpose()?;
    Ok(Data(Requested {
        csr: form.request(private_key.as_ref(), &der),
        key_id,
        private_key_type: is_shown.then(|| key.kind().name()),
        private_key,
    }))
}

/// The signed certificate of an intermediate CA.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Intermediated {
    /// The signed certificate, followed by the CA chain of its issuer.
    ca_chain: Vec<String>,
    /// Signed CA certificate in the requested format (PEM by default).
    certificate: Secret,
    /// Expiration time of the certificate, in seconds since the Unix epoch.
    expiration: i64,
    /// Certificate of the issuing CA.
    issuing_ca: String,
    /// Serial number of the certificate, in colon-separated hexadecimal.
    serial_number: String,
}

/// Signs a request for an authority's certificate.
pub(crate) async fn sign_intermediate(
    cx: Cx<'_>,
    ask: SignIntermediate,
) -> Result<Answer, Failure> {
    let form = ask.form()?;
    let der = issue::csr_of(&ask.csr)?;
    let csr = Csr::read(&der)?;
    let role = Role {
        key_usage: Vec::new(),
        ext_key_usage: ask.ext_key_usage.clone(),
        ext_key_usage_oids: ask.ext_key_usage_oids.clone(),
        use_csr_common_name: ask.use_csr_values,
        use_csr_sans: ask.use_csr_values,
        ..ask.role()
    };
    issue::check_key(&role, &csr)?;
    let reference = authorities::issuer_in_path(cx).unwrap_or(&ask.issuer_ref);
    let signer = Signer::find(cx, reference, "issuing-certificates").await?;
    let issuer = x509::certificate(&signer.der)?;
    let length = allowed_length(&issuer, path_length(ask.max_path_length))?;
    let mut template = intermediate_template(cx, &ask, &role, &csr, &signer)?;
    let subject = if ask.use_csr_values {
        csr.subject().as_raw().to_vec()
    } else {
        renewal::subject_for_csr(cx, &template.subject, &csr, &mut template.warnings).await?
    };
    if subject == asn1::Subject::default().der() {
        template.warnings.push(NO_SUBJECT.to_owned());
    }
    let usage = if ask.use_csr_values {
        csr.key_usage()
    } else {
        0
    };
    let mut extra = ask.ca_extensions(length, usage)?;
    if !ask.skid.is_empty() {
        let hex: String = ask.skid.chars().filter(|c| !":- ".contains(*c)).collect();
        let id = hex::decode(hex)
            .map_err(|_| Failure::bad("cannot parse requested SKID value as hex"))?;
        extra.push(template::named_key(&id));
    }
    if ask.use_csr_values {
        let own = extra.clone();
        let others = issue::verbatim(&csr).into_iter();
        extra.extend(others.filter(|one| own.iter().all(|own| own.id != one.id)));
    }
    let expiration = template.not_after;
    let warnings = template.warnings.clone();
    let made = Made {
        role: &role,
        signer: &signer,
        template,
        public: csr.public().raw,
        extra,
        subject: Some(&subject),
    };
    let chain = signer.chain(cx).await?;
    let (serial_number, der) = made.sign_below(cx, &chain).await?;
    let above: Vec<_> = chain.iter().map(|der| form.certificate(der)).collect();
    let ca_chain = [vec![form.certificate(&der)], above.clone()].concat();
    let mut answer = Answer::of(&Intermediated {
        ca_chain,
        certificate: form.bundle(None, &der, &above),
        expiration,
        issuing_ca: form.certificate(&signer.der),
        serial_number,
    })?;
    answer.warnings = warnings;
    Ok(answer)
}

fn intermediate_template(
    cx: Cx<'_>,
    ask: &SignIntermediate,
    role: &Role,
    csr: &Csr<'_>,
    signer: &Signer,
) -> Result<Template, Failure> {
    let issuer = x509::certificate(&signer.der)?;
    let behavior = match signer.issuer.leaf_not_after {
        own if own == NotAfter::AlwaysEnforceErr || ask.enforce_leaf_not_after_behavior => own,
        NotAfter::Err | NotAfter::Truncate | NotAfter::Permit | NotAfter::AlwaysEnforceErr => {
            NotAfter::Truncate
        }
    };
    let common_name = match ask.common_name.as_str() {
        "" => x509::part(csr.subject(), asn1::COMMON_NAME).unwrap_or_default(),
        name => name.to_owned(),
    };
    let wanted = Wanted {
        common_name,
        ..ask.wanted()
    };
    let mut template = Template::of(cx, role, &wanted, Some(csr), Some(&issuer), behavior)?;
    if template.is_truncated {
        let why =
            "The intermediate CA's notAfter was truncated, so that it expires with its issuer.";
        template.warnings.push(why.to_owned());
    } else if template.not_after > issuer.validity().not_after.timestamp() {
        let why = "The signed certificate outlives its issuer, and will fail validation once the issuer has expired.";
        template.warnings.push(why.to_owned());
    }
    Ok(template)
}

/// Authorities that may follow one which `issuer` signs.
fn allowed_length(
    issuer: &x509_parser::certificate::X509Certificate<'_>,
    wanted: Option<u32>,
) -> Result<Option<u32>, Failure> {
    match x509::authority(issuer).flatten() {
        Some(0) => Err(Failure::bad(
            "the issuer cannot sign a CA, because its maximum path length is zero",
        )),
        Some(own) => Ok(Some(wanted.unwrap_or(own - 1).min(own - 1))),
        None => Ok(wanted),
    }
}

/// A self-issued CA certificate to cross-sign.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SelfIssued {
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
pub(crate) struct CrossSigned {
    /// Cross-signed certificate, in PEM format.
    certificate: String,
    /// Certificate of the issuing CA.
    issuing_ca: String,
}

/// Signs the certificate of a root as it is, so that who trusts this one trusts that too.
pub(crate) async fn sign_self_issued(
    cx: Cx<'_>,
    ask: SelfIssued,
) -> Result<Data<CrossSigned>, Failure> {
    let der = x509::certificate_of(&ask.certificate)
        .ok_or_else(|| Failure::bad("certificate could not be PEM-decoded"))?;
    let root = x509::certificate(&der)?;
    x509::check_subject_and_key(root.subject(), root.public_key())?;
    if x509::authority(&root).is_none() {
        return Err(Failure::bad("given certificate is not a CA certificate"));
    }
    if root.subject().as_raw() != root.issuer().as_raw() {
        return Err(Failure::bad("given certificate is not self-issued"));
    }
    let reference = authorities::issuer_in_path(cx).unwrap_or(&ask.issuer_ref);
    let signer = Signer::find(cx, reference, "issuing-certificates").await?;
    let issuer = x509::certificate(&signer.der)?;
    let kind = Kind::of_public(root.public_key()).map(Kind::name);
    if ask.require_matching_certificate_algorithms && kind != Some(signer.key.kind().name()) {
        return Err(Failure::bad(
            "the certificate and the issuer have different key types, and require_matching_certificate_algorithms is set",
        ));
    }
    let urls = urls_of(cx, &signer.id, &signer.issuer).await?;
    let theirs = template::of_issuer(&signer, &urls)?;
    let own = root.extensions().iter().filter_map(x509::taken_over);
    let mut extensions: Vec<_> = own
        .filter(|one| theirs.iter().all(|theirs| theirs.id != one.id))
        .collect();
    extensions.extend(theirs);
    let certificate = x509::Certificate {
        serial: root.raw_serial(),
        issuer: issuer.subject().as_raw(),
        subject: root.subject().as_raw(),
        not_before: root.validity().not_before.timestamp(),
        not_after: root.validity().not_after.timestamp(),
        public: root.public_key().raw,
        extensions: &extensions,
    };
    let der = certificate
        .signed(&signer.key, signer.key.scheme(0, false))
        .await?;
    let pem = |der: &[u8]| x509::pem("CERTIFICATE", der).trim_end().to_owned();
    Ok(Data(CrossSigned {
        certificate: pem(&der),
        issuing_ca: pem(&signer.der),
    }))
}

/// Removes all issuers and keys.
pub(crate) async fn remove_all(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let mut register = Register::load(cx).await?;
    for id in std::mem::take(&mut register.issuers).into_keys() {
        cx.store.remove::<Issuer>(&id);
    }
    for id in register.keys.clone().into_keys() {
        authorities::forget_key(cx, &mut register, &id);
    }
    register.default_issuer.clear();
    register.save(cx)?;
    Ok(Answer::default().warn("This endpoint deletes every issuer and key of the mount. To delete only one, use issuer/:issuer_ref or key/:key_ref."))
}
