//! Checks requested names against a role. The rules and the errors follow Vault's.

use ipnet::IpNet;
use strongroom_kit::{Failure, glob};

use crate::{
    asn1::{self, SubjectAltNames},
    name_syntax::{is_hostname, is_wildcard_label},
    origin::PkiMountOrigin,
    role::PkiRole,
};

/// The name rules of a role, for one caller.
pub(crate) struct RoleNameRules<'a> {
    pub(crate) role: &'a PkiRole,
    /// The display name of the caller's token.
    pub(crate) display_name: &'a str,
    pub(crate) origin: PkiMountOrigin,
}

/// A requested DNS name or email address, split into its parts.
struct RequestedName<'n> {
    full_name: &'n str,
    /// The part after any `@`, without the wildcard label.
    host: &'n str,
    is_email: bool,
    /// The first label, if it contains a wildcard.
    wildcard_label: Option<&'n str>,
}

impl<'n> RequestedName<'n> {
    /// Returns `None` for a malformed name, which no role can allow.
    fn parse(full_name: &'n str) -> Option<Self> {
        let mut parts = full_name.split('@');
        let first = parts.next()?;
        let second = parts.next();
        if parts.next().is_some() {
            return None;
        }

        let host = second.unwrap_or(first);
        let is_email = second.is_some();
        if !host.contains('*') {
            return Some(Self {
                full_name,
                host,
                is_email,
                wildcard_label: None,
            });
        }

        // A name may have one wildcard, in its first label (RFC 6125 §6.4.3). An email address may
        // have none.
        let (label, rest) = host.split_once('.').unwrap_or((host, ""));
        if is_email || rest.contains('*') || label.matches('*').count() != 1 {
            return None;
        }
        Some(Self {
            full_name,
            host: rest,
            is_email,
            wildcard_label: Some(label),
        })
    }

    fn is_subdomain_of(&self, domain: &str) -> bool {
        let dot_offset = self.host.len().checked_sub(domain.len() + 1);
        let suffix = dot_offset.and_then(|offset| self.host.get(offset..));
        let is_subdomain = suffix
            .and_then(|suffix| suffix.strip_prefix('.'))
            .is_some_and(|suffix| suffix.eq_ignore_ascii_case(domain));
        is_subdomain || (self.wildcard_label.is_some() && self.host.eq_ignore_ascii_case(domain))
    }
}

impl RoleNameRules<'_> {
    /// Whether the role allows a DNS name or an email address.
    fn allows(&self, full_name: &str) -> bool {
        let role = self.role;
        let Some(name) = RequestedName::parse(full_name) else {
            return false;
        };
        if name.wildcard_label.is_some() && !role.allow_wildcard_certificates {
            return false;
        }

        if role.enforce_hostnames {
            let is_host =
                name.host.is_empty() && name.wildcard_label.is_some() || is_hostname(name.host);
            // An underscore is valid in DNS, but not in a host name (RFC 1123 §2.1).
            let has_underscore = name.host.contains('_')
                || name.wildcard_label.is_some_and(|label| label.contains('_'));
            if !is_host || has_underscore || !name.wildcard_label.is_none_or(is_wildcard_label) {
                return false;
            }
        }

        role.allow_any_name
            || self.allows_as_localhost(&name)
            || self.allows_as_display_name(&name)
            || role
                .allowed_domains
                .iter()
                .any(|domain| self.allows_in_domain(domain, &name))
    }

    fn allows_as_localhost(&self, name: &RequestedName<'_>) -> bool {
        let local_names = ["localhost", "localdomain"];
        self.role.allow_localhost
            && local_names.iter().any(|local| {
                name.host == *local || (self.role.allow_subdomains && name.is_subdomain_of(local))
            })
    }

    fn allows_as_display_name(&self, name: &RequestedName<'_>) -> bool {
        if !self.role.allow_token_displayname || self.display_name.is_empty() {
            return false;
        }
        let domain = if name.is_email {
            self.display_name.split_once('@').map(|(_, domain)| domain)
        } else {
            None
        };
        name.full_name == self.display_name
            || (self.role.allow_subdomains
                && (name.is_subdomain_of(self.display_name)
                    || domain.is_some_and(|domain| name.is_subdomain_of(domain))))
    }

    fn allows_in_domain(&self, domain: &str, name: &RequestedName<'_>) -> bool {
        let role = self.role;
        if domain.is_empty() {
            return false;
        }
        let is_bare_domain = name.full_name.eq_ignore_ascii_case(domain)
            || (name.is_email && name.host.eq_ignore_ascii_case(domain));
        // Vault and OpenBao compare the parent domain in its exact case, and OpenBao also a glob.
        let is_subdomain = name.is_subdomain_of(domain)
            && (!self.origin.is_imported()
                || name.host.ends_with(domain)
                || name.host.eq_ignore_ascii_case(domain));
        let matches_glob = || {
            if self.origin == PkiMountOrigin::OpenBao {
                return glob::matches(domain, name.full_name);
            }
            glob::matches(
                &domain.to_ascii_lowercase(),
                &name.full_name.to_ascii_lowercase(),
            )
        };
        (role.allow_bare_domains && is_bare_domain)
            || (role.allow_subdomains && is_subdomain)
            || (role.allow_glob_domains && domain.contains('*') && matches_glob())
    }

    /// Checks the common name against the role's `cn_validations` and name rules.
    pub(crate) fn check_common_name(&self, name: &str) -> Result<(), Failure> {
        let validations = &self.role.cn_validations;
        if validations.iter().eq(["disabled"]) {
            return Ok(());
        }
        let kind = if name.contains('@') {
            "email"
        } else {
            "hostname"
        };
        let is_kind_allowed =
            validations.is_empty() || validations.iter().any(|validation| validation == kind);
        if is_kind_allowed && self.allows(name) {
            return Ok(());
        }
        Err(Failure::BadRequest(format!(
            "common name {name} not allowed by this role"
        )))
    }

    /// Checks all SANs. `source` is `CSR` or `the API`, for error messages.
    pub(crate) fn check_alt_names(
        &self,
        names: &SubjectAltNames,
        source: &str,
    ) -> Result<(), Failure> {
        for (values, label) in [
            (&names.dns, "subject alternate name"),
            (&names.emails, "email address"),
        ] {
            if let Some(name) = values.iter().find(|name| !self.allows(name)) {
                return Err(Failure::BadRequest(format!(
                    "{label} {name} not allowed by this role"
                )));
            }
        }
        self.check_other_sans(names)?;
        self.check_ip_sans(names, source)?;
        self.check_uri_sans(names, source)
    }

    fn check_other_sans(&self, names: &SubjectAltNames) -> Result<(), Failure> {
        if names.other_names.is_empty() || self.role.allowed_other_sans.iter().eq(["*"]) {
            return Ok(());
        }
        let allowed = parse_other_sans(&self.role.allowed_other_sans).map_err(|reason| {
            Failure::BadRequest(format!("error parsing role's allowed SANs: {reason}"))
        })?;

        for (id, value) in &names.other_names {
            let mut same_oid = allowed
                .iter()
                .filter(|(allowed, _)| allowed == id)
                .peekable();
            if same_oid.peek().is_none() {
                return Err(Failure::BadRequest(format!(
                    "other SAN OID {id} not allowed by this role"
                )));
            }
            if !same_oid.any(|(_, pattern)| glob::matches(pattern, value)) {
                return Err(Failure::BadRequest(format!(
                    "other SAN {value} not allowed for OID {id} by this role"
                )));
            }
        }
        Ok(())
    }

    fn check_ip_sans(&self, names: &SubjectAltNames, source: &str) -> Result<(), Failure> {
        if names.ips.is_empty() {
            return Ok(());
        }
        if !self.role.allow_ip_sans {
            return Err(Failure::BadRequest(format!(
                "the role does not allow IP SANs, which were given in {source}"
            )));
        }
        let networks = &self.role.allowed_ip_sans_cidr;
        let networks: Vec<IpNet> = networks
            .iter()
            .filter_map(|text| text.parse().ok())
            .collect();
        if self.role.allowed_ip_sans_cidr.is_empty() {
            return Ok(());
        }
        let is_outside = |ip: &&std::net::IpAddr| !networks.iter().any(|net| net.contains(*ip));
        match names.ips.iter().find(is_outside) {
            None => Ok(()),
            Some(ip) => Err(Failure::BadRequest(format!(
                "the role does not allow the IP address \"{ip}\""
            ))),
        }
    }

    fn check_uri_sans(&self, names: &SubjectAltNames, source: &str) -> Result<(), Failure> {
        if names.uris.is_empty() {
            return Ok(());
        }
        let allowed = &self.role.allowed_uri_sans;
        if allowed.is_empty() {
            return Err(Failure::BadRequest(format!(
                "the role does not allow URI SANs, which were given in {source}"
            )));
        }
        let is_allowed = |uri: &String| glob::any_matches(allowed, uri);
        if names.uris.iter().all(is_allowed) {
            return Ok(());
        }
        Err(Failure::BadRequest(format!(
            "URI Subject Alternative Names were provided via {source} which are not valid for this \
             role"
        )))
    }

    /// Checks the subject's `serialNumber` attribute.
    pub(crate) fn check_serial_number(&self, serial_number: &str) -> Result<(), Failure> {
        let allowed = &self.role.allowed_serial_numbers;
        if glob::any_matches(allowed, serial_number) {
            return Ok(());
        }
        Err(Failure::BadRequest(format!(
            "serial_number {serial_number} not allowed by this role"
        )))
    }

    /// Checks a user ID (UID) attribute of the subject.
    pub(crate) fn check_user_id(&self, id: &str) -> Result<(), Failure> {
        let is_allowed = |pattern: &String| {
            !pattern.is_empty() && (pattern.eq_ignore_ascii_case(id) || glob::matches(pattern, id))
        };
        if self.role.allowed_user_ids.iter().any(is_allowed) {
            return Ok(());
        }
        Err(Failure::BadRequest(format!(
            "user_id {id} is not allowed by this role"
        )))
    }
}

/// Parses other SANs, each of the form `OID;UTF8:value`.
pub(crate) fn parse_other_sans(
    texts: &[String],
) -> Result<Vec<(yasna::models::ObjectIdentifier, String)>, Failure> {
    let reject = |reason: String| Err(Failure::BadRequest(reason));
    let mut names = Vec::new();
    for text in texts {
        let Some((id, value)) = text.split_once(';') else {
            return reject(format!("expected a semicolon in other SAN {text:?}"));
        };
        let Some((kind, value)) = value.split_once(':') else {
            return reject(format!("expected a colon in other SAN {text:?}"));
        };
        if !matches!(kind.to_ascii_lowercase().as_str(), "utf8" | "utf-8") {
            return reject(format!("the other SAN {text:?} must have the type UTF8"));
        }
        let Some(id) = asn1::parse_oid(id) else {
            return reject(format!("invalid OID in other SAN {text:?}"));
        };
        names.push((id, value.to_owned()));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(role: &PkiRole, name: &str) -> bool {
        let display_name = "me@corp.test";
        RoleNameRules {
            role,
            display_name,
            origin: PkiMountOrigin::Strongroom,
        }
        .allows(name)
    }

    #[test]
    fn a_role_allows_names_as_vault_does() {
        let role = |change: fn(&mut PkiRole)| {
            let mut role = PkiRole {
                allowed_domains: vec!["Example.com".to_owned()],
                allow_localhost: false,
                ..PkiRole::default()
            };
            change(&mut role);
            role
        };
        let bare: fn(&mut PkiRole) = |role| role.allow_bare_domains = true;
        let subdomains: fn(&mut PkiRole) = |role| role.allow_subdomains = true;
        let no_wildcards: fn(&mut PkiRole) = |role| {
            role.allow_any_name = true;
            role.allow_wildcard_certificates = false;
        };
        let any: fn(&mut PkiRole) = |role| role.allow_any_name = true;
        let glob: fn(&mut PkiRole) = |role| {
            role.allow_glob_domains = true;
            role.allowed_domains = vec!["ftp*.example.com".to_owned()];
        };
        let local: fn(&mut PkiRole) = |role| role.allow_localhost = true;
        let token: fn(&mut PkiRole) = |role| role.allow_token_displayname = true;
        for (change, name, want) in [
            (bare, "example.com", true),
            (bare, "a@example.com", true),
            (bare, "a.example.com", false),
            (bare, "*.example.com", false),
            (subdomains, "example.com", false),
            (subdomains, "a.example.com", true),
            (subdomains, "*.example.com", true),
            (subdomains, "b*.a.example.com", true),
            (subdomains, "a.*.example.com", false),
            (subdomains, "*.*.example.com", false),
            (subdomains, "**.example.com", false),
            (subdomains, "aexample.com", false),
            (subdomains, ".example.com", false),
            (subdomains, "a@b.example.com", true),
            (subdomains, "a@b@b.example.com", false),
            (subdomains, "a@*.example.com", false),
            (subdomains, "a b.example.com", false),
            (subdomains, "example.com.evil.test", false),
            (no_wildcards, "*.x", false),
            (no_wildcards, "x", true),
            (any, "*", true),
            (any, "a b", false),
            (any, "-a", false),
            (any, "a_b.example.com", false),
            (any, "a_b@example.com", true),
            (any, "é.example.com", false),
            (glob, "ftp1.example.com", true),
            (glob, "FTP1.Example.com", true),
            (glob, "web.example.com", false),
            (local, "localhost", true),
            (local, "a@localdomain", true),
            (local, "a.localhost", false),
            (token, "me@corp.test", true),
            (token, "you@corp.test", false),
        ] {
            assert_eq!(allowed(&role(change), name), want, "{name}");
        }
    }
}
