//! Explains each value in which two outcomes differ, or fails to.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::cases::{Case, Revocation, Target};
use crate::oracle::harness::Verdict;

struct Outcome<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Outcome<'a> {
    fn parse(line: &'a str) -> Self {
        let pairs = line.split_whitespace();
        Self(pairs.map(|pair| pair.split_once('=').unwrap()).collect())
    }

    fn get(&self, name: &str) -> &'a str {
        self.0.get(name).copied().unwrap_or_default()
    }

    /// `None`: no limit.
    fn hours(&self, name: &str) -> Option<u64> {
        self.get(name).parse().ok()
    }
}

pub(super) fn outcomes(case: &Case, vault: &str, ours: &str) -> Verdict {
    let (vault, ours) = (Outcome::parse(vault), Outcome::parse(ours));
    // A case ends at the first of these that is refused.
    for step in ["role", "create"] {
        match (vault.get(step), ours.get(step)) {
            ("", "") => {}
            (_, "") => return Verdict::Laxer,
            ("", "400") => return refusal(case, step, &vault),
            // The request has a second fault, which each server finds first.
            ("403", "400") if case.request["entity_alias"] == "off" => return Verdict::Equivalent,
            (vault, ours) => return status(vault, ours),
        }
    }
    let names: BTreeSet<_> = vault.0.keys().chain(ours.0.keys()).collect();
    let differing = names
        .into_iter()
        .filter(|name| vault.get(name) != ours.get(name));
    let verdicts = differing.map(|name| value(case, name, &vault, &ours));
    let worst = verdicts.max_by_key(|verdict| match verdict {
        Verdict::Equivalent => 0,
        Verdict::Stricter(_) => 1,
        Verdict::Unexplained => 2,
        Verdict::Laxer => 3,
    });
    worst.unwrap_or(Verdict::Equivalent)
}

/// Why Strongroom refuses a role or a token that Vault accepts.
fn refusal(case: &Case, step: &str, vault: &Outcome<'_>) -> Verdict {
    let (role, request) = (&case.role, &case.request);
    let is_set = |number: &Value| number.as_i64().is_some_and(|number| number != 0);
    let counts_uses = is_set(&role["token_num_uses"]);
    let prefers_batch = role["token_type"] == "batch" || role["token_type"] == "default-batch";
    let needs_storage = counts_uses
        || is_set(&request["num_uses"])
        || request["id"].is_string()
        || hours(&request["period"]).is_some();
    let is_entity_with_policies = matches!(vault.get("entity"), "ann" | "boss");
    match step {
        "role" if role["path_suffix"].to_string().contains('/') => {
            Verdict::Stricter("token-path-suffix")
        }
        "role" if prefers_batch && (counts_uses || role_limit(role, "period").is_some()) => {
            Verdict::Stricter("token-batch-limits")
        }
        "create" if vault.get("batch") == "y" && needs_storage => {
            Verdict::Stricter("token-batch-limits")
        }
        "create" if vault.get("policies") == "root" && is_entity_with_policies => {
            Verdict::Stricter("token-root-entity")
        }
        _ => Verdict::Unexplained,
    }
}

/// Both refuse. Vault reports some of a client's mistakes as its own.
fn status(vault: &str, ours: &str) -> Verdict {
    if (vault, ours) == ("500", "400") {
        Verdict::Equivalent
    } else {
        Verdict::Unexplained
    }
}

fn value(case: &Case, name: &str, vault: &Outcome<'_>, ours: &Outcome<'_>) -> Verdict {
    let role_max = role_limit(&case.role, "explicit_max_ttl");
    let role_period = role_limit(&case.role, "period");
    // Whether ours is exactly Vault's, capped by these limits.
    let is_capped = |limits: &[Option<u64>]| {
        let all = limits.iter().copied().chain([vault.hours(name)]);
        ours.hours(name) == all.flatten().min()
    };
    let lacks_only_default = || {
        let names = vault.get(name).split('+').filter(|name| *name != "default");
        names.collect::<Vec<_>>().join("+") == ours.get(name)
    };
    let both_have_it = !vault.get(name).is_empty() && !ours.get(name).is_empty();
    let is_root_without_ttl = vault.get("policies") == "root" && vault.get("ttl").is_empty();
    let is_bound_only_here = (is_root_without_ttl || inherits_from_root_without_ttl(case))
        && vault.get("cidrs").is_empty()
        && !ours.get("cidrs").is_empty();
    // Vault takes what follows a dot in a lease ID for a namespace. No such lease exists.
    let names_no_lease = case.role["path_suffix"] == "a.b"
        && matches!(
            case.revocation,
            Revocation::InPath(
                "leases/revoke" | "revoke",
                Target::Path | Target::PartialPath
            )
        );
    let id = match name {
        // Vault's lookup leaves out the role's limits, which it applies all the same.
        "max" if is_capped(&[role_max]) => return Verdict::Equivalent,
        "period" if is_capped(&[role_period]) => return Verdict::Equivalent,
        "renew0" | "renew1" if both_have_it && ours.get(name) != "403" => {
            return status(vault.get(name), ours.get(name));
        }
        "revoke" if names_no_lease && ours.get(name) == "204" => return Verdict::Equivalent,
        "cidrs" if is_bound_only_here => "token-root-cidrs",
        "remote" | "child" | "renew0" | "renew1" | "revoke"
            if is_bound_only_here && ours.get(name) == "403" =>
        {
            "token-root-cidrs"
        }
        // A refused request takes no use, creates no child and revokes nothing.
        "alive"
            if is_bound_only_here
                && (ours.get("child") == "403" || ours.hours("uses").is_some()) =>
        {
            "token-root-cidrs"
        }
        "policies" if case.role["token_no_default_policy"] == true && lacks_only_default() => {
            "token-no-default-policy"
        }
        "ttl" if ours.get("batch") == "y" && is_capped(&[role_max, role_period]) => {
            "token-batch-limits"
        }
        "ttl0" | "ttl1" if both_have_it && is_capped(&[ours.hours("max")]) => {
            "token-explicit-max-ttl"
        }
        "revoke" | "alive"
            if case.revocation == Revocation::TwoLeaseIds && ours.get("revoke") == "400" =>
        {
            "token-two-lease-ids"
        }
        // Not known to be stricter.
        _ => return Verdict::Laxer,
    };
    Verdict::Stricter(id)
}

/// Whether the token's bound CIDRs come from a parent that has none in Vault.
fn inherits_from_root_without_ttl(case: &Case) -> bool {
    let parent = &case.parent;
    let policies = parent["policies"].as_array().unwrap();
    let limits = ["ttl", "explicit_max_ttl", "period"];
    case.role.is_null()
        && case.parent_role == "bound"
        && policies.contains(&"root".into())
        && limits.iter().all(|name| parent[name].is_null())
}

/// A role's limit in hours, under its current or its deprecated name.
fn role_limit(role: &Value, field: &str) -> Option<u64> {
    hours(role.get(format!("token_{field}")).unwrap_or(&role[field]))
}

/// The hours of a generated duration; `None` for none and for 0.
fn hours(duration: &Value) -> Option<u64> {
    duration.as_str()?.strip_suffix('h')?.parse().ok()
}
