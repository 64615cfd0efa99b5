//! Activation extends what was valid when the outage began, once, and within its maximum TTL.

use serde_json::{Value, json};
use strongroom_api::{
    VERSION,
    import::{ImportItem, ImportedCredential, ImportedLease, ImportedToken},
    mounts::Mount,
    token::TokenEntry,
};

use super::{LOOKUP_SELF, SHA256, assert_refused, empty, finish, get, mount, post, send};
use crate::{
    leases::add_engine,
    support::{Fault, TestResponse, lab::Lab},
};

async fn begin_at(lab: &Lab, start_ms: u64) -> TestResponse {
    let body = json!({ "version": VERSION, "outage_start_ms": start_ms });
    post(lab, &format!("begin/{SHA256}"), body).await
}

async fn import_at(lab: &Lab, start_ms: u64, items: &[ImportItem]) {
    let begun = begin_at(lab, start_ms).await.json();
    let id = begun["data"]["id"].as_str().unwrap();
    assert_eq!(send(lab, id, 0, items).await.code(), 204);
    assert_eq!(finish(lab, id, items.len()).await.code(), 200);
}

/// A token with a TTL of 100 seconds, whose ID and accessor are `name`.
fn token(name: &str, issued_ms: u64, explicit_max_ttl: u64) -> ImportItem {
    let mut entry = TokenEntry::default();
    entry.accessor = name.to_owned();
    entry.path = "auth/token/create".to_owned();
    entry.policies = vec!["default".to_owned()];
    entry.issued_ms = issued_ms;
    entry.expires_ms = issued_ms + 100_000;
    entry.explicit_max_ttl = explicit_max_ttl;
    let token = ImportedToken {
        token: name.to_owned().into(),
        parent: None,
        has_children: false,
        entry,
    };
    ImportItem::Credential(Box::new(ImportedCredential::Token(Box::new(token))))
}

fn lease_id(owner: &str) -> String {
    format!("things/thing/{owner:x<24}")
}

fn lease(things: &Mount, owner: &str, issued_ms: u64) -> ImportItem {
    let lease = ImportedLease {
        id: lease_id(owner),
        mount: things.uuid.clone(),
        system: "-".to_owned(),
        token: Some(owner.to_owned().into()),
        issued_ms,
        expires_ms: issued_ms + 100_000,
        renewed_ms: 0,
        ended_ms: None,
        ttl: 100,
        max_ttl: 1000,
        renewable: true,
        internal: json!({ "name": owner }).as_object().unwrap().clone(),
    };
    ImportItem::Credential(Box::new(ImportedCredential::Lease(Box::new(lease))))
}

#[tokio::test]
async fn credentials_get_back_the_ttl_that_they_had() {
    add_engine();
    let lab = empty(1, 3).await;
    let start_ms = lab.cluster.now_ms();
    let things = Mount::new("things/", "things", "");
    let items = [
        mount(&things),
        token("valid", start_ms, 0),
        token("capped", start_ms, 330),
        token("ended", start_ms, 200),
        token("revoked", start_ms, 0),
        token("parent", start_ms, 0),
        token("expired", start_ms - 100_000, 0),
        lease(&things, "valid", start_ms),
        lease(&things, "ended", start_ms),
    ];
    import_at(&lab, start_ms, &items).await;
    lab.cluster.advance_secs(300);
    lab.sweep().await;
    assert_eq!(lab.codes(LOOKUP_SELF, "valid").await, [403]);
    lab.set(
        "auth/token/revoke-accessor",
        json!({ "accessor": "revoked" }),
    )
    .await;
    lab.set("auth/token/revoke-orphan", json!({ "token": "parent" }))
        .await;
    let later = lab
        .token(json!({ "policies": ["default"], "ttl": 50 }))
        .await;
    lab.sweep().await;
    assert_eq!(post(&lab, "activate", Value::Null).await.code(), 200);

    // Each sweeper is a new leader's. The first does not learn that it has extended the tokens.
    lab.cluster.fail_next_commits(&[Fault::AppliedButUnknown]);
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    let mut sweeper = strongroom_api::ExpirySweeper::default();
    let _ = sweeper.sweep(&core, lab.cluster.now_ms()).await;
    while get(&lab, "sys/import").await["extension_pending"] == true {
        lab.sweep().await;
    }
    lab.sweep().await;

    for (name, ttl) in [
        ("valid", Some(100)),
        ("capped", Some(30)),
        (later.as_str(), Some(50)),
        ("ended", None),
        ("revoked", None),
        ("parent", None),
        ("expired", None),
    ] {
        let response = lab.call(0, LOOKUP_SELF, name, Value::Null).await;
        assert_eq!(response.json()["data"]["ttl"].as_u64(), ttl, "{name}");
    }
    for (owner, ttl) in [("valid", Some(100)), ("ended", None)] {
        let body = json!({ "lease_id": lease_id(owner) });
        let response = lab.call(0, "POST sys/leases/lookup", &lab.root, body).await;
        assert_eq!(response.json()["data"]["ttl"].as_u64(), ttl, "{owner}");
    }
}

#[tokio::test]
async fn it_needs_level_3_and_plausible_clocks() {
    let lab = empty(1, 2).await;
    let now_ms = lab.cluster.now_ms();
    assert_refused(&begin_at(&lab, now_ms).await, 400, "feature level 3");
    lab.raise_level(3);
    for start_ms in [0, now_ms + 3_600_000] {
        assert_refused(&begin_at(&lab, start_ms).await, 400, "both clocks");
    }
    import_at(&lab, now_ms, &[]).await;
    lab.cluster.advance_secs(25 * 3600);
    assert_refused(&post(&lab, "activate", Value::Null).await, 400, "24 hours");
    let activated = post(&lab, "activate", json!({ "outage": 0 })).await;
    assert_eq!(activated.json()["data"]["extension_pending"], false);
}
