//! Compares reports on random policies, groups and users with the results of real requests.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::Bank;
use crate::{oracle::harness::Rng, support::lab::issued_token};

const SEEDS: u64 = 6;
const POLICIES: [&str; 6] = ["p0", "p1", "p2", "p3", "p4", "p5"];
const SECRETS: [&str; 3] = ["a/b", "u0/b", "u1"];
/// Below `secret/`.
#[rustfmt::skip]
const RULE_PATHS: [&str; 17] = [
    "*", "+/a/*", "+/+/b", "+/u*", "data/*", "data/a/b", "data/+", "data/+/b", "data/u0/*", "a/b",
    "metadata/*", "metadata/a/b/", "metadata/a/b/*", "metadata/+",
    "+/{{identity.entity.name}}/*", "data/{{identity.entity.name}}*", "+/{{identity.groups.names.g0.metadata.folder}}/b",
];
/// `create` is last, because it needs the secret to be absent.
const REQUESTS: [(&str, &str); 6] = [
    ("read", "GET"),
    ("list", "LIST"),
    ("update", "POST"),
    ("patch", "PATCH"),
    ("delete", "DELETE"),
    ("create", "POST"),
];

/// Something that a report can list, and a token that has its policies.
struct Probe {
    /// As in [`super::outline`], without conditions.
    entry: String,
    token: String,
    /// Whether the report knows the token's entity, and so the values of its templates.
    has_known_entity: bool,
}

async fn write_policies(bank: &Bank, rng: &mut Rng, namespace: &str) {
    let capabilities = REQUESTS.map(|(capability, _)| capability);
    for name in POLICIES {
        let mut rules = Vec::new();
        for _ in 0..rng.between(1, 4) {
            let prefix = match namespace {
                "" => rng.pick(&["team/", "team/", "+/", ""]),
                _ => "",
            };
            let granted = if rng.chance(15) {
                vec!["deny"]
            } else {
                rng.subset(&capabilities, 60)
            };
            let path = format!("{prefix}secret/{}", rng.pick(&RULE_PATHS));
            rules.push((path, format!("capabilities = {}", json!(granted))));
        }
        let rules: Vec<_> = rules
            .iter()
            .map(|(path, it)| (path.as_str(), it.as_str()))
            .collect();
        bank.policy(namespace, name, &rules).await;
        if name == "p0" && rng.chance(30) {
            bank.policy(namespace, "default", &rules).await;
        }
    }
}

async fn populate(bank: &Bank, rng: &mut Rng, namespace: &str) -> Vec<Probe> {
    write_policies(bank, rng, namespace).await;
    let mut probes = Vec::new();
    let mut add = |kind: &str, name: &str, token: &str, has_known_entity| {
        probes.push(Probe {
            entry: format!("{kind} {namespace}{name}"),
            token: token.to_owned(),
            has_known_entity,
        });
    };
    let issue = async |path: &str, body: Value| {
        issued_token(&bank.0.set(&format!("{namespace}auth/{path}"), body).await)
    };
    for name in POLICIES {
        let body = json!({ "policies": [name], "no_default_policy": true });
        add("policy", name, &issue("token/create", body).await, false);
    }

    let mut entities = Vec::new();
    for name in ["u0", "u1"] {
        bank.user(namespace, name, &rng.subset(&POLICIES, 25)).await;
        let settings = json!({ "policies": rng.subset(&POLICIES, 20) });
        entities.push(bank.entity(namespace, name, "userpass", settings).await);
        let token = issue(
            &format!("userpass/login/{name}"),
            json!({ "password": "p" }),
        )
        .await;
        add("user", &format!("auth/userpass/users/{name}"), &token, true);
        add("entity", name, &token, true);
    }
    if rng.chance(15) {
        let path = format!("{namespace}identity/entity/name/u1");
        bank.set(&path, json!({ "disabled": true })).await;
    }

    // Each group has a member whose token gets policies only from there.
    let role = json!({ "allowed_entity_aliases": "*", "allowed_policies": "none", "token_no_default_policy": true });
    bank.set(&format!("{namespace}auth/token/roles/member"), role)
        .await;
    let mut groups = Vec::new();
    for name in ["g0", "g1", "g2", "g3"] {
        let member = format!("member-{name}");
        let mut members = rng.subset(&entities, 30);
        members.push(bank.entity(namespace, &member, "token", json!({})).await);
        let group = json!({
            "policies": rng.subset(&POLICIES, 20),
            "metadata": { "folder": "a" },
            "member_entity_ids": members,
            "member_group_ids": rng.subset(&groups, 40),
        });
        groups.push(
            bank.identity(&format!("{namespace}identity/group/name/{name}"), group)
                .await,
        );
        let token = issue("token/create/member", json!({ "entity_alias": member })).await;
        add("group", name, &token, false);
        add("entity", &member, &token, true);
    }

    bank.enable(namespace, "approle").await;
    for name in ["r0", "r1"] {
        let role = json!({
            "role_id": name,
            "bind_secret_id": false,
            "secret_id_bound_cidrs": "127.0.0.1",
            "token_policies": rng.subset(&POLICIES, 40),
            "token_no_default_policy": rng.chance(50),
        });
        let path = format!("auth/approle/role/{name}");
        bank.set(&format!("{namespace}{path}"), role).await;
        add(
            "role",
            &path,
            &issue("approle/login", json!({ "role_id": name })).await,
            false,
        );
    }
    probes
}

/// Compares one report with a request by each probe. Returns how many requests were allowed.
async fn compare(
    bank: &Bank,
    probes: &[Probe],
    secret: &str,
    request: (&str, &str),
    seed: u64,
) -> usize {
    let (capability, method) = request;
    let report = bank
        .report(&format!("team/secret/{secret}&capability={capability}"))
        .await;
    let granted = BTreeSet::from_iter(super::outline(&report["granted"]));
    let path = match method {
        "LIST" => format!("team/secret/metadata/{secret}/"),
        _ => format!("team/secret/data/{secret}"),
    };
    let line = format!("{method} {path}");
    let body = match method {
        "POST" | "PATCH" => r#"{"data":{"a":"b"}}"#,
        _ => "",
    };
    let mut allowed_count = 0;
    for probe in probes {
        if capability == "create" {
            bank.0
                .as_root(0, &format!("DELETE team/secret/metadata/{secret}"))
                .await;
        }
        let mut request = crate::support::request(method, &path, &probe.token, body);
        if method == "PATCH" {
            let merge_patch = "application/merge-patch+json".parse().unwrap();
            request.headers_mut().insert("content-type", merge_patch);
        }
        let status = bank.0.nodes[0].send(request).await.code();
        assert!(matches!(status, 200 | 204 | 403 | 404), "{line}: {status}");
        let is_allowed = status != 403;
        allowed_count += usize::from(is_allowed);

        let prefix = format!("{} ", probe.entry);
        let listed = granted
            .iter()
            .find(|it| **it == probe.entry || it.starts_with(&prefix));
        let is_uncertain =
            !probe.has_known_entity && listed.is_some_and(|it| it.contains(" template"));
        assert!(
            is_uncertain || listed.is_some() == is_allowed,
            "seed {seed}: {line} by {} returned {status}: {report:#}",
            probe.entry
        );
    }
    allowed_count
}

#[tokio::test]
async fn a_report_lists_exactly_those_whose_requests_are_allowed() {
    let (mut allowed, mut total) = (0, 0);
    for seed in 0..SEEDS {
        let mut rng = Rng::new(seed);
        let bank = Bank::new().await;
        let mut probes = populate(&bank, &mut rng, "").await;
        probes.extend(populate(&bank, &mut rng, "team/").await);
        for secret in SECRETS {
            let path = format!("team/secret/data/{secret}");
            bank.set(&path, json!({ "data": { "a": "b" } })).await;
            for request in REQUESTS {
                allowed += compare(&bank, &probes, secret, request, seed).await;
                total += probes.len();
            }
        }
    }
    // Otherwise the comparison would show little.
    assert!(
        allowed > total / 10 && allowed < total * 9 / 10,
        "{allowed} of {total}"
    );
}
