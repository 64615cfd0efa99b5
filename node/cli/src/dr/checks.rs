//! What a switchover checks before the demotion. No check changes anything.
//!
//! A *switchover* swaps the roles of a DR primary (`old`) and its secondary (`new`). The *operator
//! token* is a batch token that both clusters accept.

use std::time::Duration;

use http::StatusCode;
use serde_json::{Value, json};
use strongroom_core::ports::replication::{
    DrConnection, DrMode, DrSealProtection, DrState, DrStatus,
};
use strongroom_responses::conditions::{Condition, ConditionKind};
use url::Url;

use super::{
    site::{self, ELECTION_TIMEOUT, FailureEffect, SiteClient, SiteError, poll, retry, strings},
    status::{NO_AUDIT_DEVICE, why_not_promotable},
};
use crate::{api::KnownServerError, wait::has_left};

pub(super) const UPDATE: &[&str] = &["update"];
pub(super) const SUDO: &[&str] = &["update", "sudo"];

/// The results of the checks.
#[derive(Default)]
pub(super) struct SiteChecks {
    /// Each prevents the switchover.
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// Why each check that did not run was skipped.
    pub(super) skipped: Vec<String>,
}

impl SiteChecks {
    /// Checks that `new` is an up-to-date secondary of `old`. Returns whether it receives the
    /// changes of `old`.
    pub(super) fn replication(
        &mut self,
        old: &DrStatus,
        new: &DrStatus,
        max_lag: Duration,
    ) -> bool {
        let before = self.problems.len();
        if old.mode != DrMode::Primary {
            self.problem("the cluster at -address (VAULT_ADDR) is not a DR primary");
        }
        if new.mode != DrMode::Secondary {
            self.problem("the cluster at -secondary-address is not a DR secondary");
        }
        if self.problems.len() > before {
            return false;
        } else if old.cluster_id != new.cluster_id {
            self.problem("the secondary belongs to another replication set");
            return false;
        }

        if old.fenced {
            self.problem("the primary is fenced; see \"strongroom operator dr status\"");
        }
        let (own, others): (Vec<_>, Vec<_>) = old
            .secondaries
            .iter()
            .partition(|peer| peer.node_id == new.secondary_id);
        match own.first() {
            None => self.problem("the secondary is not one of this primary's secondaries"),
            Some(peer) if peer.connection_status != DrConnection::Connected => {
                self.problem("the primary reports that the secondary is not connected");
            }
            Some(_) => {}
        }

        if old.epoch != new.epoch {
            self.problems.push(format!(
                "the primary is at epoch {}, and the secondary at epoch {}",
                old.epoch, new.epoch
            ));
        }
        if let Some(why) = why_not_promotable(new) {
            self.problems.push(why);
        }
        if new.state != DrState::StreamWals {
            let state = json!(new.state);
            self.problems.push(format!(
                "the secondary's state is {state}, not \"stream-wals\""
            ));
        }

        for (role, status) in [("primary", old), ("secondary", new)] {
            if !status.last_error.is_empty() {
                self.problems
                    .push(format!("the {role} reports: {}", status.last_error));
            }
        }
        let is_streaming = self.problems.len() == before;

        if !new.verification_error.is_empty() {
            self.problems.push(format!(
                "{}; correct that, and compare the data again at sys/replication/merkle-check",
                new.verification_error
            ));
        }
        let lag = own.first().map_or(0, |peer| peer.lag_ms).max(new.lag_ms);
        if Duration::from_millis(lag) > max_lag {
            self.problems.push(format!(
                "the secondary is {lag} ms behind, which is more than -max-lag; a difference between the clocks of the sites counts as lag"
            ));
        }

        if !others.is_empty() {
            let ids: Vec<_> = others.iter().map(|peer| peer.node_id.as_str()).collect();
            self.warnings.push(format!(
                "after the switchover, these secondaries receive no changes until each gets an activation token from the new primary at \
                 {}: {}",
                site::UPDATE_PRIMARY,
                ids.join(", ")
            ));
        }
        if new.lacks_audit_device {
            self.warnings
                .push(format!("the secondary {NO_AUDIT_DEVICE}"));
        }
        if old.former_primary_unconfirmed {
            let warning = "the primary's own former primary has not confirmed that it has stopped serving clients";
            self.warnings.push(warning.to_owned());
        }
        is_streaming
    }

    /// Checks that the address of `primary` is that of one node. A load balancer sends no requests
    /// to a demoted cluster, so a rollback could not promote it again.
    pub(super) fn direct_address(&mut self, primary: &mut SiteClient, token: &str) {
        let response = retry(ELECTION_TIMEOUT, || {
            primary.get(Some(token), site::HA_STATUS)
        });
        let Some(response) = self.optional("primary", response) else {
            return;
        };
        let nodes = response.pointer("/data/nodes").and_then(Value::as_array);
        let addresses: Vec<_> = nodes
            .into_iter()
            .flatten()
            .filter_map(|node| node.get("api_address")?.as_str())
            .collect();
        let origin = |address: &str| Url::parse(address).ok().map(|url| url.origin());
        let given = origin(&primary.address);
        if addresses.iter().filter(|it| origin(it) == given).count() != 1 {
            self.problems.push(format!(
                "-address (VAULT_ADDR) is not the api_addr of a single node ({}), and a load balancer sends no requests to a demoted \
                 cluster; use a node's address, or pass -direct-address if this one does not depend on a health check",
                addresses.join(", ")
            ));
        }
    }

    /// Checks that `token` has the `needed` capabilities, and stays valid for `lifetime`. Policies
    /// and tokens are replicated, so the primary's response holds for both clusters. Returns
    /// whether the checks passed.
    pub(super) fn token(
        &mut self,
        primary: &mut SiteClient,
        (name, token): (&str, &str),
        needed: &[(&str, &[&str])],
        lifetime: Duration,
    ) -> bool {
        let before = self.problems.len();
        let paths: Vec<_> = needed.iter().map(|(path, _)| *path).collect();
        let request = json!({ "paths": paths });
        let responses = retry(ELECTION_TIMEOUT, || {
            let granted = primary.put(token, site::CAPABILITIES, &request)?;
            Ok((granted, primary.get(Some(token), site::LOOKUP)?))
        });
        let (granted, lookup) = match responses {
            Ok(responses) => responses,
            Err(error) => {
                let hint = if error.is_denied() {
                    " (it must be valid, and have the default policy or its rules for this path)"
                } else {
                    ""
                };
                self.problems
                    .push(format!("{name} cannot be checked{hint}: {error}"));
                return false;
            }
        };

        for (path, capabilities) in needed {
            let granted = strings(granted.get("data").and_then(|data| data.get(*path)));
            let has = |capability: &str| granted.iter().any(|it| it == capability);
            if !has("root") && !capabilities.iter().all(|capability| has(capability)) {
                self.problems.push(format!(
                    "{name} needs {} on {path}",
                    capabilities.join(" and ")
                ));
            }
        }

        let number = |pointer: &str| lookup.pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
        let ttl = number("/data/ttl");
        let expires = lookup.pointer("/data/expire_time");
        if expires.is_some_and(Value::is_string) && ttl < lifetime.as_secs() {
            self.problems.push(format!(
                "{name} expires in {ttl} s, and must be valid for {} s with this -timeout",
                lifetime.as_secs()
            ));
        }
        if number("/data/num_uses") > 0 {
            self.problems
                .push(format!("{name} has a limited number of uses"));
        }
        self.problems.len() == before
    }

    /// Checks that the secondary accepts and audits requests with `operator_token`, whose policy
    /// may take `max_lag` to be replicated there. Returns whether it does.
    pub(super) fn access(
        &mut self,
        secondary: &mut SiteClient,
        operator_token: &str,
        max_lag: Duration,
    ) -> bool {
        let accepted = poll(
            ELECTION_TIMEOUT + max_lag,
            |_| false,
            || probe(secondary, operator_token),
        );
        if let Err(error) = &accepted {
            let hint = if error.is_denied() {
                "it must be a batch token of the primary, and allow this client's address"
            } else {
                "audit devices are replicated, and must work on the secondary's nodes too"
            };
            self.problems.push(format!(
                "the secondary does not accept requests with the operator token ({hint}): {error}"
            ));
        }
        accepted.is_ok()
    }

    /// Checks the nodes and the seal of a cluster. Returns its feature level.
    pub(super) fn health(
        &mut self,
        cluster: &mut SiteClient,
        mode: DrMode,
        token: &str,
    ) -> Option<u64> {
        let role = if mode == DrMode::Primary {
            "primary"
        } else {
            "secondary"
        };
        let read = |path: &str| {
            let response = retry(ELECTION_TIMEOUT, || cluster.get(Some(token), path));
            self.optional(role, response)?
                .get_mut("data")
                .map(Value::take)
        };
        let [autopilot, nodes, rewrap, level] = [
            site::AUTOPILOT,
            site::NODES,
            site::REWRAP,
            site::FEATURE_LEVEL,
        ]
        .map(read);
        let mut node_faults = Vec::new();
        let mut has_working_node = false;
        let mut has_seal_fault = false;
        for (id, server) in members(autopilot.as_ref(), "servers") {
            if flag(server, "/healthy") != Some(true) && !has_left(server) {
                node_faults.push(format!(
                    "autopilot reports that the {role}'s node {id:?} is not healthy"
                ));
            }
        }

        let seal = retry(ELECTION_TIMEOUT, || cluster.get(None, site::SEAL_STATUS));
        let seal = self.optional(role, seal).unwrap_or_default();
        // A Shamir seal is never reported as available.
        let auto_unseals = flag(&seal, "/recovery_seal") == Some(true);
        for (id, node) in members(nodes.as_ref(), "nodes") {
            let error = node.get("error").and_then(Value::as_str);
            let known_error = error.and_then(KnownServerError::from_message);
            if known_error == Some(KnownServerError::NodeReportDenied) {
                self.skipped.push(format!(
                    "a check of the {role}'s node {id:?} was skipped: it requires read on {}",
                    site::SINGLE_NODE_PATH_PATTERN
                ));
            } else if flag(node, "/unsealed") != Some(true) {
                let error = error.unwrap_or("the node is sealed");
                node_faults.push(format!(
                    "the {role}'s node {id:?} is not available: {error}"
                ));
            } else if auto_unseals && flag(node, "/hsm/available") == Some(false) {
                node_faults.push(format!("the {role}'s node {id:?} cannot use its seal"));
                has_seal_fault = true;
            } else {
                has_working_node = true;
            }
            if mode != DrMode::Primary {
                self.warnings.extend(unavailable_plugins(id, node));
            }
        }
        // A lost node is a reason to leave a site, as long as the site can store its demotion.
        if mode == DrMode::Primary && (has_working_node || !has_seal_fault) {
            self.warnings.append(&mut node_faults);
        } else {
            self.problems.append(&mut node_faults);
        }

        let rewrap = rewrap.unwrap_or_default();
        if !seal_types(&rewrap, "prepared").is_empty() {
            self.problems.push(format!(
                "a seal key rotation is in progress on the {role}; {} shows its progress",
                site::REWRAP
            ));
        } else if flag(&rewrap, "/is_running") == Some(true)
            && !seal_types(&rewrap, "decrypt-only").is_empty()
        {
            // Only a warning: every promotion starts a rewrap (a re-encryption of stored values),
            // which must not prevent a switchover in the opposite direction.
            self.warnings.push(format!(
                "a rewrap is in progress on the {role}; keep its older seal keys until {} allows their destruction",
                site::REWRAP
            ));
        }
        level?.get("active")?.as_u64()
    }

    /// Checks that the new primary will accept the old one as a secondary: a primary with an HSM
    /// rejects a secondary without one.
    pub(super) fn hsm(
        &mut self,
        old: (&mut SiteClient, Option<&str>),
        new: (&mut SiteClient, Option<&str>),
    ) {
        match (has_hsm(old), has_hsm(new)) {
            (Ok(false), Ok(true)) => self.problem(
                "the secondary has an HSM and the primary has none, so the primary could not follow it after the switchover; to allow \
                 that, pass -allow-without-hsm",
            ),
            (Ok(_), Ok(_)) => {}
            (Err(error), _) | (_, Err(error)) => self.problems.push(error.to_string()),
        }
    }

    /// As [`Self::hsm`], for a break-glass key. A secondary that does not report its seal is
    /// assumed to have no break-glass key.
    pub(super) fn break_glass(&mut self, old: &DrStatus, new: &DrStatus) {
        use DrSealProtection::{BreakGlass, Hsm, Unknown};
        if old.seal_protection == BreakGlass && matches!(new.seal_protection, Hsm | Unknown) {
            self.problem(
                "the primary has a break-glass key and the secondary reports none, so the primary could not follow it after the \
                 switchover; to allow that, pass -allow-without-hsm",
            );
        }
    }

    /// Tests on the secondary each managed key, whose key material replication does not copy. A key
    /// that fails on the primary too does not prevent the switchover.
    pub(super) fn managed_keys(
        &mut self,
        old: (&mut SiteClient, &str),
        new: (&mut SiteClient, &str),
    ) {
        let (primary, primary_token) = old;
        let (secondary, operator_token) = new;
        let names = retry(ELECTION_TIMEOUT, || {
            primary.list(primary_token, site::MANAGED_KEYS)
        });

        for name in self.optional("primary", names).unwrap_or_default() {
            let Err(error) = test_managed_key(secondary, operator_token, &name) else {
                continue;
            };
            // Version 0.2.0 disables the test endpoints of managed keys on a secondary.
            if error.is_denied() || error.known_error == Some(KnownServerError::DisabledOnSecondary)
            {
                self.skipped.push(format!(
                    "the test of the managed key {name:?} on the secondary was skipped: {error}"
                ));
            } else if test_managed_key(primary, primary_token, &name)
                .is_err_and(|it| !it.is_denied())
            {
                self.warnings.push(format!(
                    "the managed key {name:?} works on neither cluster: {error}"
                ));
            } else {
                self.problems.push(format!(
                    "the managed key {name:?} does not work on the secondary: {error}"
                ));
            }
        }
    }

    /// Checks that the primary can connect to the secondary `id` at the cluster `addresses`, from
    /// which it will replicate after the switchover.
    pub(super) fn reverse_link(
        &mut self,
        (primary, token): (&mut SiteClient, &str),
        id: &str,
        addresses: &[String],
    ) {
        let request = json!({ "id": id, "addresses": addresses });
        match retry(ELECTION_TIMEOUT, || primary.put(token, site::CHECK_SECONDARY, &request)) {
            Ok(response) => {
                for (address, why) in members(response.get("data"), "unreachable") {
                    self.problems.push(format!(
                        "the primary could not follow the secondary after the switchover, because it does not reach {address}: {}",
                        why.as_str().unwrap_or_default()
                    ));
                }
            }
            // The token's policies deny the check, or the cluster is below feature level 3.
            Err(error) if error.is_rejected() => self.skipped.push(format!(
                "the check that the primary reaches the secondary's cluster port was skipped: {error}"
            )),
            Err(error) => self
                .problems
                .push(format!("a check of the primary failed: {error}")),
        }
    }

    /// The cluster addresses of the secondary's nodes. Empty if `token` may not read them. They do
    /// not come from `sys/ha-status`, where version 0.4.0 includes members that have left.
    pub(super) fn cluster_addresses(
        &mut self,
        secondary: &mut SiteClient,
        token: &str,
    ) -> Vec<String> {
        let response = retry(ELECTION_TIMEOUT, || {
            secondary.get(Some(token), site::AUTOPILOT)
        });
        let response = self.optional("secondary", response).unwrap_or_default();
        members(response.get("data"), "servers")
            .into_iter()
            .filter(|(_, server)| !has_left(server))
            .filter_map(|(_, server)| Some(server.get("address")?.as_str()?.to_owned()))
            .collect()
    }

    /// Returns the response of a check for which the token need not have permission. A denied
    /// request is recorded as a skipped check, and any other failure as a problem.
    fn optional<T>(&mut self, role: &str, response: Result<T, SiteError>) -> Option<T> {
        match &response {
            Ok(_) => {}
            Err(error) if error.is_denied() => self
                .skipped
                .push(format!("a check of the {role} was skipped: {error}")),
            Err(error) => self
                .problems
                .push(format!("a check of the {role} failed: {error}")),
        }
        response.ok()
    }

    pub(super) fn problem(&mut self, text: &str) {
        self.problems.push(text.to_owned());
    }
}

/// Whether a secondary accepts `operator_token`. Sends an empty `update-primary` request, which
/// changes nothing: the leader rejects it as invalid, but only after authorizing and auditing it.
pub(super) fn probe(secondary: &mut SiteClient, operator_token: &str) -> Result<(), SiteError> {
    match secondary.put(operator_token, site::UPDATE_PRIMARY, &json!({})) {
        Err(error)
            if error.outcome == FailureEffect::Rejected(StatusCode::BAD_REQUEST)
                && error.known_error == Some(KnownServerError::MissingPrimary) =>
        {
            Ok(())
        }
        response => response.map(drop),
    }
}

/// Not retried, because the HSM may have rejected the key's PIN.
fn test_managed_key(cluster: &mut SiteClient, token: &str, name: &str) -> Result<(), SiteError> {
    let mut test = |path: &str| cluster.put(token, &path.replace('+', name), &json!({}));
    match test(site::TEST_ENCRYPT) {
        // The key is a signing key pair. The server rejected the request without using the HSM.
        Err(error) if error.known_error == Some(KnownServerError::KeyCannotEncrypt) => {
            test(site::TEST_SIGN).map(drop)
        }
        tested => tested.map(drop),
    }
}

fn flag(value: &Value, pointer: &str) -> Option<bool> {
    value.pointer(pointer)?.as_bool()
}

fn members<'v>(data: Option<&'v Value>, name: &str) -> Vec<(&'v String, &'v Value)> {
    let members = data.and_then(|data| data.get(name)?.as_object());
    members.into_iter().flatten().collect()
}

/// A warning for each plugin that the secondary's node `id` cannot run, according to its `report`.
fn unavailable_plugins(id: &str, report: &Value) -> Vec<String> {
    let conditions = report.get("conditions").cloned().unwrap_or_default();
    let conditions: Vec<Condition> = serde_json::from_value(conditions).unwrap_or_default();
    let conditions = conditions.into_iter();
    conditions
        .filter(|condition| condition.kind == ConditionKind::PluginUnavailable)
        .filter_map(|condition| condition.detail)
        .map(|cause| format!("the secondary's node {id:?} cannot run the plugin {cause}"))
        .collect()
}

/// The seal type of each seal key in `state`.
fn seal_types<'v>(rewrap: &'v Value, state: &str) -> Vec<&'v str> {
    let keys = rewrap.get("seal_keys").and_then(Value::as_array);
    let keys = keys.into_iter().flatten();
    keys.filter(|key| key.get("state").and_then(Value::as_str) == Some(state))
        .filter_map(|key| key.get("type")?.as_str())
        .collect()
}

/// Whether all seals are HSMs. Without a token that can read the seal keys, only the first seal is
/// known.
pub(super) fn has_hsm(
    (cluster, token): (&mut SiteClient, Option<&str>),
) -> Result<bool, SiteError> {
    let status = retry(ELECTION_TIMEOUT, || cluster.get(None, site::SEAL_STATUS))?;
    let rewrap = match token
        .map(|token| retry(ELECTION_TIMEOUT, || cluster.get(Some(token), site::REWRAP)))
    {
        Some(Ok(rewrap)) => rewrap,
        Some(Err(error)) if !error.is_rejected() => return Err(error),
        Some(Err(_)) | None => Value::Null,
    };
    let mut types = seal_types(rewrap.get("data").unwrap_or(&Value::Null), "active");
    types.push(site::text(&status, "/type")?);
    Ok(types.iter().all(|kind| *kind == "pkcs11"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plugin_that_a_node_cannot_run_becomes_a_warning() {
        let condition = |kind: &str| json!({"kind": kind, "severity": "warning", "message": "", "detail": "secret/a: why"});
        let conditions = ["plugin-unavailable", "plugins-unconfined"].map(condition);
        assert_eq!(
            unavailable_plugins("n", &json!({ "conditions": conditions })),
            [r#"the secondary's node "n" cannot run the plugin secret/a: why"#]
        );
        assert!(unavailable_plugins("n", &json!({})).is_empty());
    }
}
