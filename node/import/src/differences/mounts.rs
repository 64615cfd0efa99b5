//! The differences that apply to every mount of a type, because they depend on requests and not on
//! stored settings.

use crate::{
    FindingEffect,
    job::{MountJob, SourceMount},
};

pub(super) fn report(job: &MountJob<'_, '_>) {
    let mount = &job.mount.target;
    let add = |reason: &str| job.add_finding(FindingEffect::Changed, &mount.path, reason);
    if let Some(reason) = difference_of_type(job.mount) {
        add(reason);
    }
    // Vault 1.19.0 signs such a CSR, and 1.21.2 refuses it.
    if mount.kind == "pki" && job.context.source.is_vault_before([1, 21, 2]) {
        add("sign-verbatim refuses a CSR with CA:TRUE, which the source may have signed as a leaf");
    }
    if !mount.config.delegated_auth_accessors.is_empty() {
        add("delegated_auth_accessors has no effect");
    }
}

fn difference_of_type(mount: &SourceMount) -> Option<&'static str> {
    let lockout = mount.target.config.user_lockout_config.as_ref();
    let is_lockout_disabled = lockout.is_some_and(|lockout| lockout.lockout_disable);
    Some(match mount.qualified_type().as_str() {
        "auth/approle" if !is_lockout_disabled => {
            "wrong secret IDs lock a role only with a user_lockout stanza or tuned limits; \
             otherwise replace custom secret IDs that can be guessed"
        }
        "auth/aws" => "logins with a presigned GET request are not supported",
        "auth/cert" => {
            "a renewal also needs the same common name; a client certificate of version 1 or \
             with CA:TRUE is refused under name constraints; a load balancer's own certificate \
             never logs in"
        }
        "database" => {
            "quotes, semicolons and similar characters in generated usernames become -; without \
             revocation_statements, a MySQL user is dropped on every host, and a PostgreSQL user \
             who owns objects loses the right to log in"
        }
        "auth/gcp" => "config/rotate-root is not supported",
        "auth/github" => {
            "its tokens cannot be renewed, because personal access tokens are not stored"
        }
        "auth/jwt" | "auth/oidc" => {
            "a JWT is refused if it has a crit header, if its RSA key has fewer than 2048 bits, \
             or if the key's use, alg or curve does not fit; test a login from each issuer"
        }
        "auth/kubernetes" => "the result of a TokenReview is reused for two seconds",
        "auth/ldap" => {
            "userfilter must find the whole typed name by equality; users/ and groupfilter use \
             the entry's userattr instead of the typed name; a renewal does not detect a changed \
             password; connection_timeout is capped at 10s, and request_timeout at 30s"
        }
        "ldap" | "openldap" => {
            "a check-out verifies the password, so it needs the directory; names are escaped \
             in the DNs of LDIF templates"
        }
        "pki" => {
            "internationalized names must be sent in Punycode; a wildcard that covers a CA's \
             excluded domain is refused; an issuer that loses crl-signing after the import \
             serves no CRL"
        }
        _ => return None,
    })
}
