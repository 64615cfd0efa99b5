//! Rules about root tokens and logins.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use strongroom_kit::{Failure, Operation, time};

use super::fixes::CLUSTER;
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, operand, quoted},
    },
    state::{namespaces::ROOT, token},
};

/// Each takes an HSM call, unless it is cached.
const MAX_ROOT_TOKENS: usize = 200;

/// Root tokens have their own folder, so the number of other tokens does not matter.
pub(super) async fn root_tokens(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    cluster.require(&ROOT, Operation::List, "auth/token/accessors")?;
    cluster.require(&ROOT, Operation::Write, "auth/token/lookup-accessor")?;
    let import = cluster.mounts()?.import_state();
    let storage = cluster.sys()?.core()?.storage();
    let ids = storage.list_up_to(token::ROOT_TOKENS_FOLDER, MAX_ROOT_TOKENS);
    let ids = ids.await.map_err(Failure::from)?;
    if ids.len() >= MAX_ROOT_TOKENS {
        findings.not_checked(&format!("only {MAX_ROOT_TOKENS} root tokens were examined"));
    }
    for id in ids {
        let stored = token::read(storage, &id).await;
        let stored = findings.checked(stored.map_err(|error| Failure::from(error).into()));
        let Some(entry) = stored.flatten().map(|stored| stored.entry) else {
            continue;
        };
        let is_live = token::is_live(storage, &entry, cluster.now_ms()).await;
        if is_live.map_err(Failure::from)? && !entry.is_invalidated_by(import) {
            let (issued, accessor) = (time::rfc3339(entry.issued_ms), operand(&entry.accessor));
            // Applications may use the children, above all those of an imported root token.
            let children = format!("{}/{id}", token::CHILDREN_FOLDER);
            let children = storage.list_up_to(&children, 1).await;
            let mode = if children.map_err(Failure::from)?.is_empty() {
                ""
            } else {
                "-mode=orphan "
            };
            findings.add(
                &entry.accessor,
                format!("A root token from {issued} is valid, and no policy limits its holder."),
                format!("strongroom token revoke {mode}-accessor {accessor}  # once administrators can log in; also revokes its leases and batch tokens"),
            );
        }
    }
    Ok(())
}

pub(super) async fn no_auth_method(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    cluster.mounts()?;
    let methods: BTreeMap<String, IgnoredAny> = cluster.status("sys/auth").await?;
    if methods.keys().all(|path| path == "token/") {
        findings.add(
            CLUSTER,
            "The root namespace has no auth method, so administrators depend on tokens that name nobody.",
            "strongroom auth enable METHOD",
        );
    }
    Ok(())
}

pub(super) async fn unlimited_logins(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    const QUOTAS: &str = "sys/quotas/rate-limit";
    for name in cluster.list_in(&ROOT, QUOTAS).await? {
        cluster.require(&ROOT, Operation::Read, &format!("{QUOTAS}/{name}"))?;
    }
    let table = cluster.mounts()?;
    for mount in cluster.visible_mounts(findings, true)? {
        let login = match mount.kind.as_str() {
            "token" => continue,
            "ldap" | "userpass" => "login/*",
            _ => "login",
        };
        // The command that limits `scope`, unless a quota does. It covers only logins, because a
        // quota on the whole mount would also count and block its administration.
        let fix = |scope: &str, name_suffix: &str| {
            let sample = scope.replace('*', "any-user");
            let path = format!("{}{sample}", mount.path);
            let request = (path.as_str(), mount.accessor.as_str(), sample.as_str(), "");
            let quota = quoted(&format!("{QUOTAS}/{}{name_suffix}", mount.accessor));
            // Without the slash, the CLI would read a file for a path that starts with `@`.
            let scope = quoted(&format!("/{}{scope}", mount.path));
            let is_unlimited = table.quotas().rate_limit_for(table, request).is_none();
            is_unlimited
                .then(|| format!("strongroom write {quota} path={scope} rate=REQUESTS_PER_SECOND"))
        };
        if let Some(command) = fix(login, "") {
            let has_oidc = matches!(mount.kind.as_str(), "jwt" | "oidc");
            let commands = [Some(command), fix("oidc/*", "-oidc").filter(|_| has_oidc)];
            findings.add(
                &mount.path,
                "Logins have no rate limit, so a client without a token can fill the audit log.",
                commands
                    .into_iter()
                    .flatten()
                    .collect::<Vec<_>>()
                    .join(" && "),
            );
        }
    }
    Ok(())
}
