//! Combines a request and a role into the contents of a certificate.
//!
//! Invariant: the names and the validity period in a [`CertificateTemplate`] were checked against
//! the role, or come from it. `sign-verbatim`, and `sign-intermediate` with `use_csr_values`,
//! afterwards copy the CSR's subject and extensions without such a check.

use std::{net::IpAddr, time::Duration};

use strongroom_kit::{Cx, Failure, duration};
use x509_parser::certificate::X509Certificate;
use yasna::models::ObjectIdentifier;

use crate::{
    asn1::{self, DerExtension, DistinguishedName, StaticOid, SubjectAltNames},
    authorities::{LeafNotAfterBehavior, SigningIssuer},
    keys,
    name_rules::{RoleNameRules, parse_other_sans},
    name_syntax::{is_dns_name, uri_host},
    origin::PkiMountOrigin,
    role::{self, PkiRole},
    settings::PkiUrlsConfig,
    time,
    x509::{self, VerifiedCsr},
};

/// The names and validity period in a request, common to all endpoints that create a certificate or
/// CSR.
#[derive(Clone, Default)]
pub(crate) struct RequestedCertificateFields {
    pub(crate) common_name: String,
    /// Comma-separated DNS names and email addresses.
    pub(crate) alt_names: String,
    pub(crate) ip_sans: Vec<String>,
    pub(crate) uri_sans: Vec<String>,
    pub(crate) other_sans: Vec<String>,
    pub(crate) user_ids: Vec<String>,
    /// The subject's `serialNumber` attribute, not the serial number of the certificate.
    pub(crate) serial_number: String,
    pub(crate) exclude_cn_from_sans: bool,
    /// In seconds. 0 if the request sets no TTL.
    pub(crate) ttl: u64,
    pub(crate) not_before: String,
    pub(crate) not_after: String,
}

/// The subject, SANs and validity period of a new certificate.
pub(crate) struct CertificateTemplate {
    pub(crate) subject: DistinguishedName,
    pub(crate) sans: SubjectAltNames,
    /// Seconds since the Unix epoch.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// Whether `not_after` was shortened to the issuer's.
    pub(crate) is_truncated: bool,
    /// Warnings for the response.
    pub(crate) warnings: Vec<String>,
}

impl CertificateTemplate {
    /// Checks the request against the role and builds the template. `issuer_certificate` is `None`
    /// when generating a root CA or a CSR, both of which are self-signed.
    pub(crate) async fn build(
        cx: Cx<'_>,
        role: &PkiRole,
        params: &RequestedCertificateFields,
        csr: Option<&VerifiedCsr<'_>>,
        issuer_certificate: Option<&X509Certificate<'_>>,
        behavior: LeafNotAfterBehavior,
    ) -> Result<Self, Failure> {
        let rules = RoleNameRules {
            role,
            display_name: cx.request.caller.map_or("", |caller| caller.display_name),
            origin: PkiMountOrigin::load(cx).await?,
        };
        let (common_name, sans) = requested_names(role, params, csr)?;
        if !common_name.is_empty() {
            rules.check_common_name(&common_name)?;
        }

        let from_csr = |attribute_oid: StaticOid| {
            csr.map_or_else(Vec::new, |csr| {
                x509::attribute_values(csr.subject(), attribute_oid)
            })
        };
        let serial_number = match params.serial_number.as_str() {
            "" if role.serial_number_source == "json" => None,
            "" => from_csr(asn1::SERIAL_NUMBER).into_iter().next(),
            number => Some(number.to_owned()),
        };
        if let Some(number) = &serial_number {
            rules.check_serial_number(number)?;
        }

        let source = match csr {
            Some(_) if role.use_csr_sans => "CSR",
            _ => "the API",
        };
        rules.check_alt_names(&sans, source)?;

        let user_ids = match params.user_ids.as_slice() {
            [] => from_csr(asn1::USER_ID),
            ids => ids.to_vec(),
        };
        for id in &user_ids {
            rules.check_user_id(id)?;
        }

        let mut warnings = Vec::new();
        if sans.dns.iter().any(|name| name.contains('_')) {
            warnings.push(
                "a DNS name in this certificate contains an underscore, which some clients reject"
                    .to_owned(),
            );
        }

        let not_before = resolve_not_before(cx, rules.origin, role, params, &mut warnings)?;
        let ValidityEnd {
            not_after,
            is_truncated,
        } = resolve_not_after(
            cx,
            role,
            params,
            issuer_certificate,
            behavior,
            &mut warnings,
        )?;
        if not_after < not_before {
            return Err(Failure::BadRequest(format!(
                "notAfter before notBefore: the certificate would be valid from {} to {}",
                time::secs_to_rfc3339(not_before),
                time::secs_to_rfc3339(not_after)
            )));
        }

        Ok(Self {
            subject: build_subject(
                role,
                common_name,
                serial_number.unwrap_or_default(),
                user_ids,
            ),
            sans,
            not_before,
            not_after,
            is_truncated,
            warnings,
        })
    }

    /// The SAN extension. It is critical if the subject is empty.
    pub(crate) fn san_extension(&self) -> Result<Option<DerExtension>, Failure> {
        self.sans.to_extension(self.subject.is_empty())
    }
}

fn build_subject(
    role: &PkiRole,
    common_name: String,
    serial_number: String,
    user_ids: Vec<String>,
) -> DistinguishedName {
    let unique = |values: &[String]| {
        let mut distinct: Vec<String> = Vec::new();
        for value in values {
            if !distinct.contains(value) {
                distinct.push(value.clone());
            }
        }
        distinct
    };
    // The order of the attributes is part of the name. This is Vault's order.
    let mut attributes = vec![
        (asn1::COUNTRY, unique(&role.country)),
        (asn1::PROVINCE, unique(&role.province)),
        (asn1::LOCALITY, unique(&role.locality)),
        (asn1::STREET_ADDRESS, unique(&role.street_address)),
        (asn1::POSTAL_CODE, unique(&role.postal_code)),
        (asn1::ORGANIZATION, unique(&role.organization)),
        (asn1::ORGANIZATIONAL_UNIT, unique(&role.ou)),
        (asn1::COMMON_NAME, vec![common_name]),
        (asn1::SERIAL_NUMBER, vec![serial_number]),
    ];
    attributes.extend(user_ids.into_iter().map(|id| (asn1::USER_ID, vec![id])));
    DistinguishedName(attributes)
}

/// The common name and the SANs, from the CSR or from the request fields, as the role selects.
fn requested_names(
    role: &PkiRole,
    params: &RequestedCertificateFields,
    csr: Option<&VerifiedCsr<'_>>,
) -> Result<(String, SubjectAltNames), Failure> {
    let csr_common_name = if role.use_csr_common_name {
        csr.and_then(|csr| x509::first_attribute(csr.subject(), asn1::COMMON_NAME))
    } else {
        None
    };
    let common_name = csr_common_name
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| params.common_name.clone());
    if common_name.is_empty() && role.require_cn {
        return Err(Failure::bad_request(
            "common_name is required, unless the role has require_cn=false, or has \
             use_csr_common_name=true and the CSR contains one",
        ));
    }

    let csr_for_sans = if role.use_csr_sans { csr } else { None };
    let mut names = match csr_for_sans {
        Some(csr) => csr.sans()?,
        None => SubjectAltNames::default(),
    };
    let requested_sans: Vec<&str> = match csr_for_sans {
        Some(_) => Vec::new(),
        None => params.alt_names.split(',').map(str::trim).collect(),
    };
    let common_name_san = if params.exclude_cn_from_sans {
        None
    } else {
        Some(common_name.as_str())
    };
    for name in common_name_san.into_iter().chain(requested_sans) {
        let list = if name.contains('@') {
            &mut names.emails
        } else if is_dns_name(name) {
            &mut names.dns
        } else if name.is_empty() || name == common_name {
            // As in Vault, a common name that is not a DNS name appears only in the subject.
            continue;
        } else if name.is_ascii() {
            return Err(Failure::BadRequest(format!(
                "the SAN {name} is not a valid DNS name"
            )));
        } else {
            return Err(Failure::bad_request(
                "non-ASCII names must be given in Punycode (xn--…)",
            ));
        };
        if !list.iter().any(|existing| existing == name) {
            list.push(name.to_owned());
        }
    }

    let other_sans = parse_other_sans(&params.other_sans).map_err(|reason| {
        Failure::BadRequest(format!("could not parse requested other SAN: {reason}"))
    })?;
    names.other_names.extend(other_sans);
    if csr_for_sans.is_none() {
        for text in &params.ip_sans {
            let ip = text.parse::<IpAddr>().map_err(|_| {
                Failure::BadRequest(format!("the value {text:?} is not a valid IP address"))
            })?;
            names.ips.push(ip);
        }
        if let Some(uri) = params.uri_sans.iter().find(|uri| uri_host(uri).is_none()) {
            return Err(Failure::BadRequest(format!(
                "the URI SAN {uri:?} is not a valid URI"
            )));
        }
        names.uris.clone_from(&params.uri_sans);
    }
    Ok((common_name, names))
}

/// The start of the validity period, in seconds since the Unix epoch.
fn resolve_not_before(
    cx: Cx<'_>,
    origin: PkiMountOrigin,
    role: &PkiRole,
    params: &RequestedCertificateFields,
    warnings: &mut Vec<String>,
) -> Result<i64, Failure> {
    let now = time::ms_to_secs(cx.request.now_ms);
    let backdate_secs = match role.not_before_duration.0 {
        // In Vault and OpenBao, 0 selects the default.
        0 if origin.is_imported() => 30,
        seconds => i64::try_from(seconds).unwrap_or(i64::MAX),
    };
    let earliest = now.saturating_sub(backdate_secs);
    if !role.not_before.is_empty() {
        return time::parse_rfc3339(&role.not_before);
    }
    if params.not_before.is_empty() {
        return Ok(earliest);
    }
    if origin.ignores_not_before(cx.request.path) {
        let warning = "not_before is ignored, as on the server from which this mount was imported";
        warnings.push(warning.to_owned());
        return Ok(earliest);
    }

    if role.not_before_bound == "forbid" {
        return Err(Failure::bad_request(
            "not_before_bound is set to forbid. not_before cannot be provided.",
        ));
    }
    let not_before = time::parse_rfc3339(&params.not_before)?;
    if role.not_before_bound == "duration" && not_before < earliest {
        return Err(Failure::BadRequest(format!(
            "notBefore would be {}, but not_before_bound=duration allows backdating by at most {}",
            time::secs_to_rfc3339(not_before),
            duration::format_go(Duration::from_secs(role.not_before_duration.0))
        )));
    }
    if not_before < earliest {
        warnings.push(
            "not_before backdates this certificate by more than not_before_duration, which Vault \
             does not do; a role prevents it with not_before_bound=duration"
                .to_owned(),
        );
    }
    Ok(not_before)
}

/// The end of a certificate's validity period.
struct ValidityEnd {
    /// In seconds since the Unix epoch.
    not_after: i64,
    /// Whether it was truncated to the issuer's expiry.
    is_truncated: bool,
}

/// The maximum TTL does not limit an explicit `not_after`, unless the role's `not_after_bound` is
/// `ttl-limited`.
fn resolve_not_after(
    cx: Cx<'_>,
    role: &PkiRole,
    params: &RequestedCertificateFields,
    issuer_certificate: Option<&X509Certificate<'_>>,
    behavior: LeafNotAfterBehavior,
    warnings: &mut Vec<String>,
) -> Result<ValidityEnd, Failure> {
    let now = time::ms_to_secs(cx.request.now_ms);
    let bound = role.not_after_bound.as_str();
    if bound == "forbid" && !params.not_after.is_empty() && role.not_after.is_empty() {
        return Err(Failure::bad_request(
            "not_after_bound is set to forbid. not_after cannot be provided.",
        ));
    }

    let explicit_not_after = match (role.not_after.as_str(), params.not_after.as_str()) {
        ("", "") => None,
        ("", from_request) => Some(time::parse_rfc3339(from_request)?),
        (from_role, _) => Some(time::parse_rfc3339(from_role)?),
    };
    if params.ttl > 0 && explicit_not_after.is_some() {
        return Err(Failure::bad_request(
            "ttl and not_after are mutually exclusive",
        ));
    }

    let ttl = resolve_ttl_secs(cx, role, params, warnings);
    let ttl_limit = now.saturating_add(i64::try_from(ttl).unwrap_or(i64::MAX));
    let reject = |not_after: i64, limit: &str| {
        Err(Failure::BadRequest(format!(
            "with not_after_bound={bound}, notAfter cannot be {}, which is beyond {limit}",
            time::secs_to_rfc3339(not_after)
        )))
    };
    let mut not_after = explicit_not_after.unwrap_or(ttl_limit);
    if bound == "ttl-limited" && not_after > ttl_limit {
        let ttl = duration::format_go(Duration::from_secs(ttl));
        return reject(not_after, &format!("the TTL of {ttl}"));
    }

    let untruncated_not_after = not_after;
    if let Some(issuer_certificate) = issuer_certificate {
        let issuer_not_after = issuer_certificate.validity().not_after.timestamp();
        match behavior {
            LeafNotAfterBehavior::Err | LeafNotAfterBehavior::AlwaysEnforceErr
                if not_after > issuer_not_after =>
            {
                return Err(Failure::BadRequest(format!(
                    "the certificate's notAfter would be {}, beyond the expiration of its issuer \
                     at {}",
                    time::secs_to_rfc3339(not_after),
                    time::secs_to_rfc3339(issuer_not_after)
                )));
            }
            LeafNotAfterBehavior::Truncate => not_after = not_after.min(issuer_not_after),
            LeafNotAfterBehavior::Err
            | LeafNotAfterBehavior::AlwaysEnforceErr
            | LeafNotAfterBehavior::Permit => {}
        }
    }

    if let Ok(max_not_after) = time::parse_rfc3339(bound)
        && not_after > max_not_after
    {
        return reject(not_after, &format!("the maximum timestamp of {bound}"));
    }
    Ok(ValidityEnd {
        not_after,
        is_truncated: not_after < untruncated_not_after,
    })
}

/// The TTL of the request, or else of the role or the mount. It is capped at the maximum TTL, with
/// a warning.
fn resolve_ttl_secs(
    cx: Cx<'_>,
    role: &PkiRole,
    params: &RequestedCertificateFields,
    warnings: &mut Vec<String>,
) -> u64 {
    let mount = &cx.request.mount;
    let ttl = match params.ttl {
        0 => role.ttl.or(mount.default_lease_ttl),
        ttl => ttl,
    };
    let max_ttl = role.max_ttl.or(mount.max_lease_ttl);
    if ttl > max_ttl {
        let format_duration = |seconds| duration::format_go(Duration::from_secs(seconds));
        warnings.push(format!(
            "The TTL \"{}\" exceeds the maximum, so \"{}\" is used.",
            format_duration(ttl),
            format_duration(max_ttl)
        ));
    }
    ttl.min(max_ttl)
}

/// The extended key usages that a role selects by flag, name or OID, without duplicates.
pub(crate) fn ext_key_usage_oids(role: &PkiRole) -> Vec<ObjectIdentifier> {
    let flags = [
        (role.server_flag, role::SERVER_AUTH),
        (role.client_flag, role::CLIENT_AUTH),
        (role.code_signing_flag, role::CODE_SIGNING),
        (role.email_protection_flag, role::EMAIL_PROTECTION),
    ];
    let flags = flags
        .into_iter()
        .filter_map(|(is_set, id)| is_set.then_some(id));
    let by_name = role.ext_key_usage.iter();
    let by_name = by_name.filter_map(|name| role::ext_key_usage_oid(name));
    let by_oid = role.ext_key_usage_oids.iter();
    let by_oid = by_oid.filter_map(|id| asn1::parse_oid(id));
    let mut oids: Vec<ObjectIdentifier> = Vec::new();
    for id in flags.chain(by_name).map(asn1::to_oid).chain(by_oid) {
        if !oids.contains(&id) {
            oids.push(id);
        }
    }
    oids
}

/// The extensions that describe the issuer in each of its certificates: the authority key
/// identifier and the URLs.
pub(crate) fn issuer_extensions(
    signing_issuer: &SigningIssuer,
    urls: &PkiUrlsConfig,
) -> Result<Vec<DerExtension>, Failure> {
    let issuer = x509::parse_certificate(&signing_issuer.certificate_der)?;
    let mut extensions = vec![asn1::authority_key_id(&x509::subject_key_id(&issuer))];
    extensions.extend(url_extensions(urls));
    Ok(extensions)
}

/// The AIA, CRL Distribution Points and Freshest CRL extensions, for the URLs that are set.
pub(crate) fn url_extensions(urls: &PkiUrlsConfig) -> Vec<DerExtension> {
    let mut extensions = Vec::new();
    if !urls.ocsp_servers.is_empty() || !urls.issuing_certificates.is_empty() {
        extensions.push(asn1::authority_info_access(
            &urls.ocsp_servers,
            &urls.issuing_certificates,
        ));
    }
    for (id, points) in [
        (asn1::CRL_DISTRIBUTION_POINTS, &urls.crl_distribution_points),
        (asn1::FRESHEST_CRL, &urls.delta_crl_distribution_points),
    ] {
        if !points.is_empty() {
            extensions.push(asn1::crl_distribution_points(id, points));
        }
    }
    extensions
}

/// The subject key identifier extension, computed from a public key.
pub(crate) fn computed_skid_extension(
    spki: &x509_parser::x509::SubjectPublicKeyInfo<'_>,
) -> DerExtension {
    skid_extension(&keys::key_identifier(spki))
}

/// The subject key identifier extension with the given `id`.
pub(crate) fn skid_extension(id: &[u8]) -> DerExtension {
    let value = yasna::construct_der(|der| der.write_bytes(id));
    DerExtension::non_critical(asn1::SUBJECT_KEY_ID, value)
}
