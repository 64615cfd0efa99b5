//! The certificates and roles of PKI engines and `cert` auth methods.

use std::collections::BTreeSet;

use serde::Deserialize;
use strongroom_kit::{
    Transaction,
    pem::{self, CertificateSummary},
    time,
};

use super::objects::{
    MountObject,
    MountTypes::{Auth, Engine},
    command, visit_folder,
};
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::Findings,
    },
    state::{mount_storage::MountStorage, mounts::Mount},
};

const EXPIRY_NOTICE_MS: u64 = 30 * 24 * 60 * 60 * 1000;

/// The certificate in `text` that expires first, if it does so soon, and a clause that says when.
fn expiring(text: &str, now_ms: u64) -> Result<Option<(CertificateSummary, String)>, NotChecked> {
    let certificates = pem::summaries(text).into_iter().flatten();
    let first = certificates
        .min_by_key(|certificate| certificate.not_after)
        .ok_or_else(|| NotChecked::Other("a stored certificate cannot be parsed".to_owned()))?;
    let expires_ms = u64::try_from(first.not_after)
        .unwrap_or(0)
        .saturating_mul(1000);
    if expires_ms > now_ms.saturating_add(EXPIRY_NOTICE_MS) {
        return Ok(None);
    }
    let verb = if expires_ms < now_ms {
        "expired"
    } else {
        "expires"
    };
    let clause = format!(
        "{:?} {verb} at {}",
        first.subject,
        time::rfc3339(expires_ms)
    );
    Ok(Some((first, clause)))
}

pub(super) async fn expiring_cert_roles(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let check = |role: &MountObject<'_>, findings: &mut Findings| {
        let expiry = expiring(role.text("certificate"), cluster.now_ms());
        if let Some((_, expiry)) = findings.checked(expiry).flatten() {
            findings.add(
                role.full_path(),
                format!(
                    "The trusted certificate {expiry}, and its clients cannot log in after that."
                ),
                role.command("write", "certificate=@NEW_PEM_FILE"),
            );
        }
    };
    Auth(&["cert"])
        .visit(cluster, findings, "certs", check)
        .await
}

#[derive(Deserialize)]
struct DefaultIssuer {
    default: String,
}

#[derive(Deserialize)]
struct IssuerCertificate {
    issuer_id: String,
    certificate: String,
}

/// The mount's default issuer and those that roles name. Any other has been replaced.
async fn issuers_in_use(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
    mount: &Mount,
) -> Vec<IssuerCertificate> {
    let mut references = BTreeSet::new();
    let collect = |role: &MountObject<'_>, _: &mut Findings| {
        references.insert(role.text("issuer_ref").to_owned());
    };
    visit_folder(cluster, findings, mount, "roles", collect).await;
    let path = format!("{}config/issuers", mount.local_path());
    let config = cluster
        .read_in::<DefaultIssuer>(&mount.namespace, &path)
        .await;
    references.extend(
        findings
            .checked(config)
            .flatten()
            .map(|config| config.default),
    );
    references.retain(|reference| !reference.is_empty() && reference != "default");

    let mut issuers: Vec<IssuerCertificate> = Vec::new();
    for reference in references {
        let path = format!("{}issuer/{reference}/json", mount.local_path());
        let issuer = cluster
            .read_in::<IssuerCertificate>(&mount.namespace, &path)
            .await;
        if let Some(issuer) = findings.checked(issuer).flatten()
            && issuers
                .iter()
                .all(|known| known.issuer_id != issuer.issuer_id)
        {
            issuers.push(issuer);
        }
    }
    issuers
}

pub(super) async fn expiring_issuers(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    for mount in Engine("pki").mounts(cluster, findings)? {
        for issuer in issuers_in_use(cluster, findings, mount).await {
            let expiry = expiring(&issuer.certificate, cluster.now_ms());
            let Some((certificate, expiry)) = findings.checked(expiry).flatten() else {
                continue;
            };
            let fix = if certificate.is_self_issued {
                command(mount, "write", "root/rotate/internal")
                    + " common_name=NAME ttl=TTL  # once clients trust it, write default=ISSUER_ID to root/replace"
            } else {
                command(mount, "write", "intermediate/generate/internal")
                    + " common_name=NAME  # then have it signed, and use intermediate/set-signed and config/issuers"
            };
            findings.add(
                format!("{}issuer/{}", mount.path, issuer.issuer_id),
                format!(
                    "The issuer {expiry}, with all its certificates, so a new one must replace it \
                     as the default and in roles."
                ),
                fix,
            );
        }
    }
    Ok(())
}

/// Whether the mount follows the rules of the Vault server that it was imported from, which ignores
/// a request's `not_before`. No endpoint returns this marker of the engine's `origin.rs`.
async fn follows_vault(cluster: &Inspector<'_>, mount: &Mount) -> Result<bool, NotChecked> {
    let option = mount
        .options
        .as_ref()
        .and_then(|options| options.get("source_rules"));
    if option.is_some_and(|value| value == "false") {
        return Ok(false);
    }
    let storage = MountStorage::new(cluster.sys()?.core()?.storage(), mount);
    let origin = Transaction::new(&storage)
        .read("imported-from", false)
        .await?;
    Ok(origin.is_some_and(|origin| origin.as_slice() == b"vault"))
}

pub(super) async fn backdating_roles(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let check = |role: &MountObject<'_>, findings: &mut Findings| {
        if role.text("not_before_bound") == "permit" && role.text("not_before").is_empty() {
            findings.add(
                role.full_path(),
                "Clients can backdate their certificates to any time.",
                role.command("patch", "not_before_bound=duration"),
            );
        }
    };
    for mount in Engine("pki").mounts(cluster, findings)? {
        if findings.checked(follows_vault(cluster, mount).await) == Some(false) {
            visit_folder(cluster, findings, mount, "roles", check).await;
        }
    }
    Ok(())
}
