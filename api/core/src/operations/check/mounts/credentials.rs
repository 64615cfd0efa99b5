//! Credentials in other systems that an engine could not revoke or rotate.

use std::collections::BTreeMap;

use serde::Deserialize;
use strongroom_kit::Operation;

use super::objects::command;
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, strongroom},
    },
    state::mounts::Mount,
};

/// The engines that list `rotation-failures`.
const ROTATING_ENGINES: [&str; 4] = ["aws", "database", "ldap", "openldap"];

#[derive(Deserialize)]
struct IrrevocableLeases {
    /// By mount accessor.
    counts: BTreeMap<String, usize>,
}

pub(super) async fn irrevocable_leases(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    // A failed revocation keeps a disabled mount from being removed, so such mounts count too.
    let mut mounts = cluster.visible_mounts_where(findings, |mount| !mount.is_auth())?;
    mounts.sort_by_key(|mount| mount.namespace.path());
    let in_one_namespace = |a: &&Mount, b: &&Mount| a.namespace.path() == b.namespace.path();
    for mounts in mounts.chunk_by(in_one_namespace) {
        let Some(namespace) = mounts.first().map(|mount| &mount.namespace) else {
            continue;
        };
        let parameters = [("type", "irrevocable")];
        let leases = cluster.query(namespace, Operation::Read, "sys/leases/count", &parameters);
        let Some(IrrevocableLeases { counts }) = findings.checked(leases.await).flatten() else {
            continue;
        };
        for mount in mounts {
            if let Some(count) = counts.get(&mount.accessor) {
                findings.add(
                    &mount.path,
                    format!("The credentials of ended leases may still work, because the engine could not revoke {count} of them."),
                    format!("{} sys/leases type=irrevocable", strongroom(namespace, "read -format=json")),
                );
            }
        }
    }
    Ok(())
}

pub(super) async fn failing_rotations(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    for mount in cluster.visible_mounts(findings, false)? {
        if !ROTATING_ENGINES.contains(&mount.kind.as_str()) {
            continue;
        }
        let path = format!("{}rotation-failures", mount.local_path());
        let failures = cluster.list_in(&mount.namespace, &path).await;
        if findings
            .checked(failures)
            .is_some_and(|keys| !keys.is_empty())
        {
            findings.add(
                &mount.path,
                "A credential could not be rotated, so it stays valid for too long, or the stored one is outdated.",
                command(mount, "list -detailed", "rotation-failures"),
            );
        }
    }
    Ok(())
}
