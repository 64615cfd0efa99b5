//! Users who are locked out after failed logins. Each record has the time of the last one, in seconds.

use strongroom_kit::{Cx, lockout};

use super::outside;
use crate::{
    Error,
    job::Job,
    source::{Fate, compression::decompress},
};

const FOLDER: &str = "core/login/lockedUsers/";

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let (context, namespace) = (job.context, job.namespace);
    let all = context.source.folder("");
    // OpenBao's layout, and that of Vault and older versions of OpenBao.
    let folders = [
        format!("{}{FOLDER}", namespace.folder),
        format!("{FOLDER}{}/", namespace.id),
    ];
    for mount in namespace.mounts.iter().filter(|it| it.target.is_auth()) {
        let method = Job::new(context, namespace, mount);
        for folder in &folders {
            let prefix = format!("{folder}{}/", mount.target.accessor);
            for name in all.names(&prefix) {
                let path = [prefix.as_str(), name].concat();
                // The name is no subject: it may be a role ID, or a password in the wrong field.
                outside(&method, &path, "locked users", |value| {
                    let last: u64 = serde_json::from_slice(&decompress(value)?)?;
                    if !matches!(mount.target.kind.as_str(), "userpass" | "ldap") {
                        method.changed(
                            "locked users",
                            "a lockout is lifted, because this auth method has none in Strongroom",
                        );
                    } else if !name.split('/').any(str::is_empty) {
                        let last_ms = last.saturating_mul(1000);
                        method.run_once(async |cx: Cx<'_>| lockout::lock(cx, name, last_ms))?;
                    }
                    Ok(())
                })?;
            }
        }
    }
    // The others belong to auth methods that are gone or left out, or to a namespace whose turn is yet to come.
    for record in context
        .source
        .records(&[namespace.folder.as_str(), FOLDER].concat())
    {
        context.source.mark(record, Fate::Unneeded);
    }
    Ok(())
}
