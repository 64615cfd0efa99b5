//! EC2 logins whose nonce the server has generated. Only the token of such a login shows that, so
//! the finding ends when that token does.

use strongroom_kit::{Failure, Operation, Page};
use tokio::task::coop::consume_budget;

use super::objects::{MountTypes::Auth, command};
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, operand, strongroom},
    },
    state::{
        mounts::Mount,
        token::{self, LEASES_FOLDER, TokenEntry},
    },
};

const PAGE_SIZE: usize = 1000;

pub(super) async fn readable_nonces(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    for mount in Auth(&["aws"]).mounts(cluster, findings)? {
        let result = check_tokens(cluster, findings, mount).await;
        findings.checked(result);
    }
    Ok(())
}

async fn check_tokens(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
    mount: &Mount,
) -> Result<(), NotChecked> {
    let access_list = format!("{}identity-accesslist", mount.local_path());
    if cluster
        .list_in(&mount.namespace, &access_list)
        .await?
        .is_empty()
    {
        return Ok(());
    }
    let leases = format!("sys/leases/lookup/{}login/", mount.local_path());
    cluster.require(&mount.namespace, Operation::List, &leases)?;

    let storage = cluster.sys()?.core()?.storage();
    let folder = format!("{LEASES_FOLDER}/{}login", mount.path);
    let mut page = Page {
        after: String::new(),
        limit: Some(PAGE_SIZE),
    };
    loop {
        let names = storage.page(&folder, &page).await.map_err(Failure::from)?;
        if names.is_empty() {
            return Ok(());
        }
        for name in names {
            consume_budget().await;
            if let Some(id) = name.strip_prefix('h')
                && let Some(stored) = token::read(storage, id).await.map_err(Failure::from)?
                && !stored.entry.is_expired(cluster.now_ms())
            {
                check_token(findings, mount, &stored.entry, id);
            }
            page.after = name;
        }
    }
}

fn check_token(findings: &mut Findings, mount: &Mount, entry: &TokenEntry, id: &str) {
    if entry.metadata.contains_key("nonce")
        && let Some(instance) = entry.internal.get("instance_id")
    {
        let path = format!("identity-accesslist/{instance}");
        let lease = operand(&mount.namespace.lease_id(&token::lease_id(entry, id)));
        let revoke = strongroom(&mount.namespace, "lease revoke");
        findings.add(
            format!("{}{path}", mount.path),
            "The instance's nonce is readable in audit logs and token lookups, because the server \
             generated it, so the instance should log in again with its own.",
            format!("{} && {revoke} {lease}", command(mount, "delete", &path)),
        );
    }
}
