//! What all pages have in common: they never present a read that failed as an absence of data.

use serde_json::{Value, json};

use crate::{
    client::api::ApiMethod::{self, Get, List, Post},
    testing::{MockConsoleApi, send_as_browser},
};

const INCOMPLETE: &str = "This page is incomplete.";

/// A request and its response. A number is an error status.
type Canned<'a> = (ApiMethod, &'a str, Value);

/// An API with a mount of each type at its default path.
fn api_with(responses: &[Canned<'_>]) -> MockConsoleApi {
    let mounts = |types: &[&str]| -> Value {
        let mount = |kind: &&str| {
            let settings = json!({ "type": kind, "options": { "version": "2" } });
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
