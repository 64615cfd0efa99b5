//! Combines a request and a role into the contents of a certificate.
//!
//! Invariant: whatever ends up in a certificate was checked against the role here, or comes from the operator.

use std::{net::IpAddr, time::Duration};

use strongroom_kit::{Cx, Failure, duration};
use x509_parser::certificate::X509Certificate;
use yasna::models::ObjectIdentifier;

use crate::{
    asn1::{self, AltNames, Extension, Known, Subject},
    authorities::{NotAfter, Signer},
    keys,
    name_syntax::{is_dns_name, uri_host},
    names::{Rules, other_names},
    role::{self, Role},
    settings::Urls,
    time,
    x509::{self, Csr},
};

/// What a request says, whichever it is.
#[derive(Clone, Default)]
pub(crate) struct Wanted {
    pub(crate) common_name: String,
    /// With commas.
    pub(crate) alt_names: String,
    pub(crate) ip_sans: Vec<String>,
    pub(crate) uri_sans: Vec<String>,
    pub(crate) other_sans: Vec<String>,
    pub(crate) user_ids: Vec<String>,
    pub(crate) serial_number: String,
    pub(crate) exclude_cn_from_sans: bool,
    /// Seconds; 0: it does not say.
    pub(crate) ttl: u64,
    pub(crate) not_before: String,
    pub(crate) not_after: String,
}

/// Whom a certificate is for, and for how long.
pub(crate) struct Template {
    pub(crate) subject: Subject,
    pub(crate) names: AltNames,
    /// Seconds since the Unix epoch.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// Whether `not_after` was shortened to the issuer's.
    pub(crate) is_truncated: bool,
    /// For who asked.
    pub(crate) warnings: Vec<String>,
}

impl Template {
    /// Checks everything. `signer`: who will sign, if not the key itself.
    pub(crate) fn of(
        cx: Cx<'_>,
        role: &Role,
        wanted: &Wanted,
        csr: Option<&Csr<'_>>,
        signer: Option<&X509Certificate<'_>>,
        behavior: NotAfter,
    ) -> Result<Self, Failure> {
        let rules = Rules {
            role,
            display_name: cx.request.caller.map_or("", |caller| caller.display_name),
        };
        let (common_name, names) = requested_names(role, wanted, csr)?;
        if !common_name.is_empty() {
            rules.check_common_name(&common_name)?;
        }
        let from_csr =
            |kind: Known| csr.map_or_else(Vec::new, |csr| x509::parts(csr.subject(), kind));
        let serial_number = match wanted.serial_number.as_str() {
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
        rules.check_alt_names(&names, source)?;
        let user_ids = match wanted.user_ids.as_slice() {
            [] => from_csr(asn1::USER_ID),
            ids => ids.to_vec(),
        };
        for id in &user_ids {
            rules.check_user_id(id)?;
        }
        let mut warnings = Vec::new();
        if names.dns.iter().any(|name| name.contains('_')) {
            warnings.push(
                "a DNS name in this certificate contains an underscore, which some clients reject"
                    .to_owned(),
            );
        }
        let not_before = begin(cx, role, wanted, &mut warnings)?;
        let (not_after, is_truncated) = end(cx, role, wanted, signer, behavior, &mut warnings)?;
        if not_after < not_before {
            return Err(Failure::BadRequest(format!(
                "notAfter before notBefore: the certificate would be valid from {} to {}",
                time::text(not_before),
                time::text(not_after)
            )));
        }
        Ok(Self {
            subject: subject(
                role,
                common_name,
                serial_number.unwrap_or_default(),
                user_ids,
            ),
            names,
            not_before,
            not_after,
            is_truncated,
            warnings,
        })
    }

    /// The extension with its names. Critical if nothing else says whose certificate it is.
    pub(crate) fn alt_names(&self) -> Result<Option<Extension>, Failure> {
        self.names.extension(self.subject.is_empty())
    }
}

fn subject(
    role: &Role,
    common_name: String,
    serial_number: String,
    user_ids: Vec<String>,
) -> Subject {
    let unique = |values: &[String]| {
        let mut kept: Vec<String> = Vec::new();
        for value in values {
            if !kept.contains(value) {
                kept.push(value.clone());
            }
        }
        kept
    };
    // The order is part of the name, and is Vault's.
    let mut parts = vec![
        (asn1::COUNTRY, unique(&role.country)),
        (asn1::PROVINCE, unique(&role.province)),
        (asn1::LOCALITY, unique(&role.locality)),
        (asn1::STREET, unique(&role.street_address)),
        (asn1::POSTAL_CODE, unique(&role.postal_code)),
        (asn1::ORGANIZATION, unique(&role.organization)),
        (asn1::UNIT, unique(&role.ou)),
        (asn1::COMMON_NAME, vec![common_name]),
        (asn1::SERIAL_NUMBER, vec![serial_number]),
    ];
    parts.extend(user_ids.into_iter().map(|id| (asn1::USER_ID, vec![id])));
    Subject(parts)
}

/// Common name and other names, from the request for a certificate or from its fields, as the role says.
fn requested_names(
    role: &Role,
    wanted: &Wanted,
    csr: Option<&Csr<'_>>,
) -> Result<(String, AltNames), Failure> {
    let own = csr.filter(|_| role.use_csr_common_name);
    let own = own.and_then(|csr| x509::part(csr.subject(), asn1::COMMON_NAME));
    let common_name = own
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| wanted.common_name.clone());
    if common_name.is_empty() && role.require_cn {
        return Err(Failure::bad(
            "common_name is required, unless the role has require_cn=false, or has use_csr_common_name=true and the CSR contains one",
        ));
    }
    let of_csr = csr.filter(|_| role.use_csr_sans);
    let mut names = match of_csr {
        Some(csr) => csr.names()?,
        None => AltNames::default(),
    };
    let sent: Vec<&str> = match of_csr {
        Some(_) => Vec::new(),
        None => wanted.alt_names.split(',').map(str::trim).collect(),
    };
    let common = Some(common_name.as_str()).filter(|_| !wanted.exclude_cn_from_sans);
    for name in common.into_iter().chain(sent) {
        let list = if name.contains('@') {
            &mut names.emails
        } else if is_dns_name(name) {
            &mut names.dns
        } else if name.is_empty() || name == common_name {
            // As in Vault, a common name that is no DNS name is in the subject only.
            continue;
        } else if name.is_ascii() {
            return Err(Failure::BadRequest(format!(
                "the SAN {name} is not a valid DNS name"
            )));
        } else {
            return Err(Failure::bad(
                "non-ASCII names must be given in Punycode (xn--…)",
            ));
        };
        if !list.iter().any(|known| known == name) {
            list.push(name.to_owned());
        }
    }
    let others = other_names(&wanted.other_sans).map_err(|why| {
        Failure::BadRequest(format!("could not parse requested other SAN: {why}"))
    })?;
    names.others.extend(others);
    if of_csr.is_none() {
        for text in &wanted.ip_sans {
            let ip = text.parse::<IpAddr>().map_err(|_| {
                Failure::BadRequest(format!("the value {text:?} is not a valid IP address"))
            })?;
            names.ips.push(ip);
        }
        if let Some(uri) = wanted.uri_sans.iter().find(|uri| uri_host(uri).is_none()) {
            return Err(Failure::BadRequest(format!(
                "the URI SAN {uri:?} is not a valid URI"
            )));
        }
        names.uris.clone_from(&wanted.uri_sans);
    }
    Ok((common_name, names))
}

/// When it begins, seconds since the Unix epoch.
fn begin(
    cx: Cx<'_>,
    role: &Role,
    wanted: &Wanted,
    warnings: &mut Vec<String>,
) -> Result<i64, Failure> {
    let now = time::seconds(cx.request.now_ms);
    let span = i64::try_from(role.not_before_duration.0).unwrap_or(i64::MAX);
    let earliest = now.saturating_sub(span);
    if !role.not_before.is_empty() {
        return time::parse(&role.not_before);
    }
    if wanted.not_before.is_empty() {
        return Ok(earliest);
    }
    if role.not_before_bound == "forbid" {
        return Err(Failure::bad(
            "not_before_bound is set to forbid. not_before cannot be provided.",
        ));
    }
    let begin = time::parse(&wanted.not_before)?;
    if role.not_before_bound == "duration" && begin < earliest {
        return Err(Failure::BadRequest(format!(
            "notBefore would be {}, but not_before_bound=duration allows backdating by at most {}",
            time::text(begin),
            duration::go(Duration::from_secs(role.not_before_duration.0))
        )));
    }
    if begin < earliest {
        warnings.push("not_before backdates this certificate by more than not_before_duration, which Vault does not do; a role prevents it with not_before_bound=duration".to_owned());
    }
    Ok(begin)
}

/// When it expires, in seconds since the Unix epoch, and whether that was shortened to the issuer's expiry.
fn end(
    cx: Cx<'_>,
    role: &Role,
    wanted: &Wanted,
    signer: Option<&X509Certificate<'_>>,
    behavior: NotAfter,
    warnings: &mut Vec<String>,
) -> Result<(i64, bool), Failure> {
    let now = time::seconds(cx.request.now_ms);
    let bound = role.not_after_bound.as_str();
    if bound == "forbid" && !wanted.not_after.is_empty() && role.not_after.is_empty() {
        return Err(Failure::bad(
            "not_after_bound is set to forbid. not_after cannot be provided.",
        ));
    }
    let said = match (role.not_after.as_str(), wanted.not_after.as_str()) {
        ("", "") => None,
        ("", own) => Some(time::parse(own)?),
        (fixed, _) => Some(time::parse(fixed)?),
    };
    if wanted.ttl > 0 && said.is_some() {
        return Err(Failure::bad("ttl and not_after are mutually exclusive"));
    }
    let ttl = lifetime(cx, role, wanted, warnings);
    let by_ttl = now.saturating_add(i64::try_from(ttl).unwrap_or(i64::MAX));
    let refuse = |end: i64, why: &str| {
        Err(Failure::BadRequest(format!(
            "with not_after_bound={bound}, notAfter cannot be {}, which is beyond {why}",
            time::text(end)
        )))
    };
    let mut end = said.unwrap_or(by_ttl);
    if bound == "ttl-limited" && end > by_ttl {
        let ttl = duration::go(Duration::from_secs(ttl));
        return refuse(end, &format!("the TTL of {ttl}"));
    }
    let requested = end;
    if let Some(signer) = signer {
        let last = signer.validity().not_after.timestamp();
        match behavior {
            NotAfter::Err | NotAfter::AlwaysEnforceErr if end > last => {
                return Err(Failure::BadRequest(format!(
                    "the certificate's notAfter would be {}, beyond the expiration of its issuer at {}",
                    time::text(end),
                    time::text(last)
                )));
            }
            NotAfter::Truncate => end = end.min(last),
            NotAfter::Err | NotAfter::AlwaysEnforceErr | NotAfter::Permit => {}
        }
    }
    if let Ok(latest) = time::parse(bound)
        && end > latest
    {
        return refuse(end, &format!("the maximum timestamp of {bound}"));
    }
    Ok((end, end < requested))
}

/// Seconds.
fn lifetime(cx: Cx<'_>, role: &Role, wanted: &Wanted, warnings: &mut Vec<String>) -> u64 {
    let mount = &cx.request.mount;
    let ttl = match wanted.ttl {
        0 => role.ttl.or(mount.default_lease_ttl),
        ttl => ttl,
    };
    let most = role.max_ttl.or(mount.max_lease_ttl);
    if ttl > most {
        let go = |seconds| duration::go(Duration::from_secs(seconds));
        warnings.push(format!(
            "The TTL \"{}\" exceeds the maximum, so \"{}\" is used.",
            go(ttl),
            go(most)
        ));
    }
    ttl.min(most)
}

/// What a key may be used for besides, as a role says.
pub(crate) fn ext_key_usages(role: &Role) -> Vec<ObjectIdentifier> {
    let flags = [
        (role.server_flag, role::SERVER),
        (role.client_flag, role::CLIENT),
        (role.code_signing_flag, role::CODE),
        (role.email_protection_flag, role::EMAIL),
    ];
    let flags = flags
        .into_iter()
        .filter_map(|(is_set, id)| is_set.then_some(id));
    let named = role.ext_key_usage.iter();
    let named = named.filter_map(|name| role::ext_key_usage(name));
    let given = role.ext_key_usage_oids.iter();
    let given = given.filter_map(|id| asn1::oid(id));
    let mut all: Vec<ObjectIdentifier> = Vec::new();
    for id in flags.chain(named).map(asn1::known).chain(given) {
        if !all.contains(&id) {
            all.push(id);
        }
    }
    all
}

/// What every certificate of an issuer says about it.
pub(crate) fn of_issuer(signer: &Signer, urls: &Urls) -> Result<Vec<Extension>, Failure> {
    let issuer = x509::certificate(&signer.der)?;
    let mut all = vec![asn1::authority_key_id(&x509::subject_key_id(&issuer))];
    all.extend(addresses(urls));
    Ok(all)
}

/// Where there is more to know.
pub(crate) fn addresses(urls: &Urls) -> Vec<Extension> {
    let mut all = Vec::new();
    if !urls.ocsp_servers.is_empty() || !urls.issuing_certificates.is_empty() {
        all.push(asn1::authority_access(
            &urls.ocsp_servers,
            &urls.issuing_certificates,
        ));
    }
    for (id, points) in [
        (asn1::CRL_POINTS, &urls.crl_distribution_points),
        (asn1::FRESHEST_CRL, &urls.delta_crl_distribution_points),
    ] {
        if !points.is_empty() {
            all.push(asn1::crl_points(id, points));
        }
    }
    all
}

/// The name of the key in `public`.
pub(crate) fn subject_key_id(public: &x509_parser::x509::SubjectPublicKeyInfo<'_>) -> Extension {
    named_key(&keys::key_id(public))
}

/// The name of a key.
pub(crate) fn named_key(id: &[u8]) -> Extension {
    let value = yasna::construct_der(|der| der.write_bytes(id));
    Extension::new(asn1::SUBJECT_KEY_ID, false, value)
}
