//! What many pages have in common: a read that failed is never shown as an absence of data, and the
//! deletion of a user, role or entity offers to revoke its tokens.

use serde_json::{Value, json};

use crate::{
    client::api::ApiMethod::{self, Delete, Get, List, Post},
    testing::{MockConsoleApi, send_as_browser},
};

const INCOMPLETE: &str = "This page is incomplete.";

/// A request and its response. A number is an error status.
type Canned<'a> = (ApiMethod, &'a str, Value);

/// An API with a mount of each type at its default path.
fn api_with(responses: &[Canned<'_>]) -> MockConsoleApi {
    let mounts = |types: &[&str]| -> Value {
        let mount = |kind: &&str| {
            let settings = json!({
                "type": kind,
                "options": { "version": "2" },
                "running_plugin_version": "v1+builtin",
            });
            (format!("{kind}/"), settings)
        };
        types.iter().map(mount).collect()
    };
    let mounts = json!({ "data": {
        "auth": mounts(&["userpass", "approle", "jwt", "kubernetes", "ldap", "token"]),
        "secret": mounts(&["kv", "pki", "kmip", "ldap"]),
    } });
    let api = MockConsoleApi::default().with_response(Get, "sys/internal/ui/mounts", mounts);
    responses.iter().fold(api, |api, (method, path, body)| {
        api.with_response(*method, path, body.clone())
    })
}

async fn show(url: &str, responses: &[Canned<'_>]) -> String {
    send_as_browser(api_with(responses), "GET", url, "").await.1
}

fn keys(names: &[&str]) -> Value {
    json!({ "data": { "keys": names } })
}

#[tokio::test]
async fn a_row_says_that_its_read_failed() {
    let schedules = "sys/storage/raft/snapshot-auto/config";
    let schedule_status = "sys/storage/raft/snapshot-auto/status/a";
    #[rustfmt::skip]
    let pages = [
        ("/ui/tasks/auth/userpass/users", "auth/userpass/users/", Get, "auth/userpass/users/a", "Its settings"),
        ("/ui/tasks/auth/approle/roles/r", "auth/approle/role/r/secret-id/", Post, "auth/approle/role/r/secret-id-accessor/lookup", "Its details"),
        ("/ui/tasks/pki/issuers", "pki/issuers/", Get, "pki/issuer/a/json", "The certificate"),
        ("/ui/tasks/kmip/scope/s/role/r", "kmip/scope/s/role/r/credential/", Get, "kmip/scope/s/role/r/credential/lookup", "The certificate"),
        ("/ui/cluster/quotas", "sys/quotas/rate-limit", Get, "sys/quotas/rate-limit/a", "The quota"),
        ("/ui/cluster/snapshots", schedules, Get, schedule_status, "The status"),
        ("/ui/cluster/leases", "sys/leases/lookup", Get, "sys/leases", "The list of failed revocations"),
    ];
    for (url, folder, method, path, subject) in pages {
        for status in [403, 429, 500, 503] {
            let responses = [(List, folder, keys(&["a"])), (method, path, json!(status))];
            let page = show(url, &responses).await;
            let message = format!("{subject} could not be read. </b>not now");
            assert!(page.contains(&message), "{url}, {status}: {page}");
            for invented in ["all paths", "No snapshot yet", "Unlimited"] {
                assert!(!page.contains(invented), "{url}, {status}: {invented}");
            }
        }
    }
}

#[tokio::test]
async fn a_denied_section_is_not_omitted() {
    let responses = [
        (List, "pki/issuers/", keys(&["a"])),
        (List, "sys/quotas/rate-limit", json!(404)),
        (List, "kv/metadata/", keys(&["a", "hidden/"])),
        (Get, "sys/sealwrap/rewrap", json!({ "data": {} })),
    ];
    #[rustfmt::skip]
    let pages = [
        ("/ui/tasks/auth/approle/roles/r", "<code>auth/approle/role/r/secret-id</code>"),
        ("/ui/tasks/kmip/scope/s/role/r", "<code>kmip/scope/s/role/r/credential</code>"),
        ("/ui/tasks/pki/overview", "<code>pki/certs/detailed</code>"),
        ("/ui/tasks/ldap/library/a", "The status of the accounts could not be read."),
        ("/ui/cluster/quotas", "These quotas could not be read."),
        ("/ui/cluster/snapshots", "do not allow reading the status of continuous backup"),
        ("/ui/cluster/keys", "The health of the seals could not be read."),
        ("/ui/secrets/kv/a", "The versions and the custom metadata could not be read."),
        ("/ui/secrets/kv/?find=a", "because you cannot list them: 1"),
    ];
    for (url, text) in pages {
        let page = show(url, &responses).await;
        assert!(page.contains(text), "{url}: {page}");
        assert!(!page.contains(INCOMPLETE), "{url}");
    }
}

#[tokio::test]
async fn any_page_names_a_read_that_the_cluster_could_not_serve() {
    for (url, method, path) in [
        (
            "/ui/tasks/auth/userpass/users?do=create",
            Get,
            "sys/policies/acl/",
        ),
        ("/ui/secrets/kv/a", Get, "kv/metadata/a"),
        ("/ui/secrets/kv/", Get, "auth/token/lookup-self"),
        ("/ui/secrets/kv/", Post, "sys/capabilities-self"),
    ] {
        for (status, is_named) in [(403, false), (404, false), (429, true), (503, true)] {
            let page = show(url, &[(method, path, json!(status))]).await;
            let message = format!("{path}</span> failed: not now");
            assert_eq!(page.contains(&message), is_named, "{path}, {status}");
        }
    }
    // An error page already says it.
    let failed = [(List, "auth/userpass/users/", json!(429))];
    let page = show("/ui/tasks/auth/userpass/users", &failed).await;
    assert!(page.contains("not now") && !page.contains(INCOMPLETE));
}

/// The page of an owner, its API path, and the path that revokes its tokens.
#[rustfmt::skip]
const OWNERS: [(&str, &str, &str); 6] = [
    ("auth/userpass/users/a", "auth/userpass/users/a", "user/auth/userpass/a"),
    ("auth/ldap/users/a", "auth/ldap/users/a", "user/auth/ldap/a"),
    ("auth/approle/roles/a", "auth/approle/role/a", "role/auth/approle/a"),
    ("auth/jwt/roles/a", "auth/jwt/role/a", "role/auth/jwt/a"),
    ("auth/kubernetes/roles/a", "auth/kubernetes/role/a", "role/auth/kubernetes/a"),
    ("identity/entities/a", "identity/entity/id/e1", "entity/e1"),
];

fn entity() -> Canned<'static> {
    let body = json!({ "data": { "id": "e1", "name": "a" } });
    (Get, "identity/entity/name/a", body)
}

#[tokio::test]
async fn a_deletion_offers_the_revocation_only_to_those_who_may_revoke() {
    for (page, _, owner) in OWNERS {
        let path = format!("sys/leases/revoke-{owner}");
        for (granted, is_offered) in [
            (json!(["update", "sudo"]), true),
            (json!(["update"]), false),
        ] {
            let capabilities = (
                Post,
                "sys/capabilities-self",
                json!({ "data": { &path: granted } }),
            );
            let url = format!("/ui/tasks/{page}?do=delete");
            let page = show(&url, &[entity(), capabilities]).await;
            assert_eq!(
                page.contains("Delete and revoke tokens"),
                is_offered,
                "{url}"
            );
            assert_eq!(
                page.contains(&format!("<code>{path}")),
                !is_offered,
                "{url}"
            );
        }
    }
    let group = show("/ui/tasks/auth/ldap/groups/a?do=delete", &[]).await;
    assert!(group.contains("Delete group a?") && !group.contains("revoke tokens"));
}

#[tokio::test]
async fn a_deletion_with_revocation_stops_at_a_failure_and_reports_each_step() {
    for (page, path, owner) in OWNERS {
        let revoke = format!("sys/leases/revoke-{owner}");
        let order = match owner.starts_with("entity") {
            true => [revoke.as_str(), path],
            false => [path, revoke.as_str()],
        };
        // The form, the number of steps that succeed, and the number that are attempted.
        for (form, succeeding, attempted) in [
            ("revoke=true", 2, 2),
            ("revoke=true", 1, 2),
            ("revoke=true", 0, 1),
            ("", 2, 0),
        ] {
            let succeeds = |step: &str| order[..succeeding].contains(&step);
            let response = |step| match succeeds(step) {
                true => json!({ "data": { "tokens": 2 } }),
                false => json!(503),
            };
            let api = api_with(&[
                entity(),
                (Delete, path, response(path)),
                (Post, &revoke, response(&revoke)),
            ]);
            let url = format!("/ui/tasks/{page}?do=delete");
            let (_, page, api) = send_as_browser(api, "POST", &url, form).await;
            let requests = api.requests.lock().unwrap();
            let steps = requests
                .iter()
                .filter(|(method, path, _)| *method == Delete || *path == revoke);
            let steps: Vec<_> = steps.map(|(_, path, _)| path.as_str()).collect();
            if form.is_empty() {
                assert_eq!(steps, [path], "{url}");
                continue;
            }
            assert_eq!(steps, order[..attempted], "{url}");
            for (text, is_shown) in [
                ("Deleted.", succeeds(path)),
                ("The deletion failed.", !succeeds(path)),
                ("Revoked 2 service tokens", succeeds(&revoke)),
                ("tokens may still be valid", !succeeds(&revoke)),
                ("/ui/revoke?", succeeds(path) && !succeeds(&revoke)),
            ] {
                assert_eq!(page.contains(text), is_shown, "{url}, {succeeding}: {text}");
            }
        }
    }
}

#[tokio::test]
async fn the_seal_report_names_the_mounts_without_seal_wrap() {
    let group = json!({ "contents": "bind credentials", "layer": "barrier" });
    let report = json!({ "data": { "mounts": [{ "path": "auth/ldap/", "groups": [group] }] } });
    let page = show(
        "/ui/cluster/seal-report",
        &[(Get, "sys/sealwrap/report", report)],
    )
    .await;
    assert!(
        page.contains("only the barrier encrypts: auth/ldap/."),
        "{page}"
    );
}

#[tokio::test]
async fn a_report_on_access_says_what_is_missing_and_shows_names_as_text() {
    const PATH: &str = "sys/policies/who-can";
    const URL: &str = "/ui/access/who-can?path=kv/a";
    let rule = json!({ "policy": "p", "line": 1, "path": "kv/*", "groups": ["inner", "outer"] });
    let report = json!({ "data": {
        "path": "kv/data/a", "capability": "read", "complete": false, "denied": [], "notes": [],
        "granted": [{ "kind": "entity", "name": "<b>\u{202e}", "rules": [rule] }],
        "not_checked": ["the token needs read on sys/auth"],
    } });
    let page = show(URL, &[(Get, PATH, report)]).await;
    for text in [
        "report is incomplete",
        "read on sys/auth",
        "&lt;b&gt;\\u{202e}",
        "inner &gt; outer",
    ] {
        assert!(page.contains(text), "{text}: {page}");
    }
    let page = show(URL, &[(Get, PATH, json!(400))]).await;
    assert!(
        page.contains("not now") && !page.contains("The report is"),
        "{page}"
    );
}
