//! Checks that the token can finish a replacement, with requests that change nothing.
//!
//! It does not use `sys/capabilities-self`, which needs the default policy, and which a DR secondary
//! does not serve.

use http::StatusCode;

use super::error::StepError;
use crate::api::CliClient;

pub(super) const REMOVE_PEER_PATH: &str = "sys/storage/raft/remove-peer";

pub(super) fn check(api: &mut CliClient, pairs: &[(String, String)]) -> Result<(), StepError> {
    for (old, new) in pairs {
        // The restart check requests unseal trials with the caller's token.
        for endpoint in ["restart-check", "unseal-trial"] {
            let path = format!("sys/nodes/{new}/{endpoint}");
            // Other errors are expected, because the node may not have joined.
            if api
                .get(&path)
                .is_err_and(|error| error.status() == Some(StatusCode::FORBIDDEN))
            {
                return Err(StepError::MissingCapability {
                    capability: "read",
                    path,
                });
            }
        }

        // Versions up to 0.3.0 do not report this. The successor, once it runs, knows the token's
        // capabilities too, and normally has the same `leave_on_shutdown`.
        let is_removable = [old, new].into_iter().find_map(|node| {
            let report = api.get(&format!("sys/nodes/{node}")).ok()??;
            report.pointer("/data/removable")?.as_bool()
        });
        if is_removable == Some(false) {
            return Err(StepError::MissingCapability {
                capability: "update",
                path: REMOVE_PEER_PATH.to_owned(),
            });
        }
    }
    Ok(())
}
