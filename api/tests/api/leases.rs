//! Leases: every credential that an engine creates is eventually revoked, despite faults.
//!
//! The test engine `things` creates its credentials ("things") in a mock external system.

use std::{
    collections::BTreeMap,
    sync::{LazyLock, Mutex},
    time::Duration,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strongroom_api::engines;
use strongroom_kit::{Cx, Endpoints, Failure, Lease, Placement, Response, Seconds, read, write};

use crate::{
    bulk::{MANY, scanned},
    support::{
        Fault, TestResponse,
        lab::{Lab, issued_token, policy_body},
    },
};

/// The other system, as a mount knows it.
#[derive(Default)]
struct ExternalSystem {
    things: Vec<String>,
    /// The error with which revocations fail.
    revocation_error: Option<Failure>,
    /// Rounds of regular work.
    periodic_runs: usize,
    /// The TTL that the last renewal has set there.
    renewed_ttl: Option<u64>,
}

/// By the mount's accessor.
static EXTERNAL_SYSTEMS: LazyLock<Mutex<BTreeMap<String, ExternalSystem>>> =
    LazyLock::new(Mutex::default);

fn external<T>(accessor: &str, inspect: impl FnOnce(&mut ExternalSystem) -> T) -> T {
    let mut external = EXTERNAL_SYSTEMS.lock().unwrap();
    inspect(external.entry(accessor.to_owned()).or_default())
}

/// The numbers of live credentials and of periodic task runs of the mount with this accessor.
pub(crate) fn credentials_and_periodic_runs(accessor: &str) -> (usize, usize) {
    external(accessor, |external| {
        (external.things.len(), external.periodic_runs)
    })
}

/// Registers the test engine `things`.
pub(crate) fn add_engine() {
    engines::add_for_tests(|kind| (kind == "things").then_some(&*TABLE));
}

static TABLE: LazyLock<Endpoints> = LazyLock::new(|| {
    Endpoints::new(
        "things",
        "Things elsewhere",
        [
            read("thing", issue, "Makes a thing").issues_credentials(),
            read(
                "slip",
                issue_without_provisional_lease,
                "A thing that needs no other system",
            ),
            write("fail", fail, "Makes a thing and fails").runs_on(Placement::Leader),
            write("once", store_value, "Stores a value").not_idempotent(),
            write("leader-once", store_value, "Stores a value")
                .runs_on(Placement::Leader)
                .not_idempotent(),
        ],
    )
    .on_lease_revocation(revoke)
    .on_lease_renewal(renew)
    .with_periodic_task(Duration::from_secs(5), periodic_task)
});

#[derive(Serialize, Deserialize, JsonSchema)]
struct Thing {
    name: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct IssueRequest {
    ttl: Seconds,
}

async fn issue(cx: Cx<'_>, params: IssueRequest) -> Result<Response, Failure> {
    let name = strongroom_kit::random::uuid()?;
    let thing = Thing { name };
    let lease = Lease::new(&thing)?.with_ttl(params.ttl.or(100), 1000);
    cx.store.commit_provisional_lease(&lease).await?;
    let accessor = cx.request.mount.accessor;
    external(accessor, |external| {
        external.things.push(thing.name.clone())
    });
    Ok(Response::from_data(&thing)?.with_lease(lease))
}

async fn issue_without_provisional_lease(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let name = strongroom_kit::random::uuid()?;
    let thing = Thing { name };
    let accessor = cx.request.mount.accessor;
    external(accessor, |external| {
        external.things.push(thing.name.clone())
    });
    Ok(Response::from_data(&thing)?.with_lease(Lease::new(&thing)?))
}

async fn fail(cx: Cx<'_>, params: IssueRequest) -> Result<Response, Failure> {
    issue(cx, params).await?;
    Err(Failure::Refused("no more".to_owned()))
}

async fn store_value(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    cx.store
        .write("value".to_owned(), Some(vec![1].into()), false);
    Ok(())
}

async fn revoke(cx: Cx<'_>, thing: Thing) -> Result<(), Failure> {
    external(cx.request.mount.accessor, |external| {
        if let Some(failure) = &external.revocation_error {
            return Err(failure.clone());
        }
        external.things.retain(|name| *name != thing.name);
        Ok(())
    })
}

async fn renew(cx: Cx<'_>, thing: Thing) -> Result<Lease, Failure> {
    external(cx.request.mount.accessor, |external| {
        external.renewed_ttl = cx.lease_ttl(200, 1000).ok();
    });
    Ok(Lease::new(&thing)?.with_ttl(200, 1000))
}

async fn periodic_task(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let path = cx.request.mount.path.to_owned();
    external(cx.request.mount.accessor, |external| {
        external.periodic_runs += 1
    });
    if path == "stuck/" {
        std::future::pending::<()>().await;
    }
    Ok(())
}

/// A cluster with a mount of this engine.
struct LeaseFixture {
    lab: Lab,
    accessor: String,
}

impl LeaseFixture {
    async fn new(nodes: usize) -> Self {
        add_engine();
        let lab = Lab::new(nodes).await;
        lab.set("sys/mounts/things", json!({ "type": "things" }))
            .await;
        let all = policy_body("things/*", &["read", "update"]);
        lab.set("sys/policies/acl/things", all).await;
        let accessor = accessor(&lab, "things").await;
        // Expiry is tracked from the first sweep on.
        lab.sweep().await;
        Self { lab, accessor }
    }

    fn credential_count(&self) -> usize {
        external(&self.accessor, |external| external.things.len())
    }

    fn set_revocation_error(&self, revocation_error: Option<Failure>) {
        external(&self.accessor, |external| {
            external.revocation_error = revocation_error
        });
    }

    async fn token(&self, mut params: Value) -> String {
        params["policies"] = "things".into();
        self.lab.token(params).await
    }

    async fn thing(&self, token: &str) -> TestResponse {
        self.lab
            .call(0, "GET things/thing", token, Value::Null)
            .await
    }

    /// Issues a credential, and returns its lease ID.
    async fn lease(&self, token: &str) -> String {
        let created = self.thing(token).await;
        assert_eq!(created.code(), 200, "{created:?}");
        created.json()["lease_id"].as_str().unwrap().to_owned()
    }

    async fn post(&self, path: &str, body: Value) -> TestResponse {
        let request_line = format!("POST sys/leases/{path}");
        self.lab.call(0, &request_line, &self.lab.root, body).await
    }

    /// Time passes, and the leader has looked at it.
    async fn advance_secs(&self, seconds: u64) {
        self.lab.cluster.advance_secs(seconds);
        // A lease that expires in one sweep is revoked in that one or the next.
        for _ in 0..2 {
            self.lab.sweep().await;
        }
    }

    async fn irrevocable_leases(&self) -> Value {
        let request_line = "GET sys/leases?type=irrevocable";
        let response = self.lab.as_root(0, request_line).await;
        response.json()["data"]["leases"].clone()
    }

    /// Nothing is kept about leases that are over.
    fn assert_no_lease_records(&self) {
        for folder in ["sys/lease/things/", "sys/debt", "sys/token/lease/"] {
            assert_eq!(self.lab.stored(folder), [""; 0], "{folder}");
        }
    }
}

async fn accessor(lab: &Lab, path: &str) -> String {
    let request_line = format!("GET sys/mounts/{path}");
    let mount = lab.as_root(0, &request_line).await;
    mount.json()["accessor"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_lease_is_shown_renewed_and_revoked() {
    let things = LeaseFixture::new(2).await;
    // Through a follower, which cannot do it itself.
    let created = things.lab.as_root(1, "GET things/thing").await;
    let created = created.json();
    assert_eq!(
        (&created["lease_duration"], &created["renewable"]),
        (&json!(100), &json!(true))
    );
    let lease = json!({ "lease_id": created["lease_id"] });
    let id = created["lease_id"].as_str().unwrap();
    assert!(
        id.starts_with("things/thing/") && id.len() == "things/thing/".len() + 24,
        "{id}"
    );
    let looked_up = things.post("lookup", lease.clone()).await.json();
    assert_eq!(looked_up["data"]["ttl"], 100);
    assert_eq!(looked_up["data"]["path"], "things/thing");
    let names = things
        .lab
        .as_root(0, "LIST sys/leases/lookup/things/thing")
        .await;
    assert_eq!(names.json()["data"]["keys"].as_array().unwrap().len(), 1);
    things.advance_secs(90).await;
    let renewed = things.post("renew", lease.clone()).await.json();
    assert_eq!(
        (&renewed["lease_duration"], &renewed["lease_id"]),
        (&json!(200), &created["lease_id"])
    );
    things.advance_secs(190).await;
    assert_eq!(things.credential_count(), 1);
    // 280 seconds are over of 1,000.
    let asked = json!({ "lease_id": id, "increment": 5000 });
    let renewed = things.post("renew", asked).await.json();
    assert_eq!(renewed["lease_duration"], 720, "{renewed}");
    assert_eq!(things.post("revoke", lease.clone()).await.code(), 204);
    assert_eq!(things.credential_count(), 0);
    for (what, error) in [("renew", "lease not found"), ("lookup", "invalid lease")] {
        assert_eq!(things.post(what, lease.clone()).await.errors(), [error]);
    }
    assert_eq!(things.post("revoke", lease).await.code(), 204);
    things.assert_no_lease_records();
}

#[tokio::test]
async fn a_prefix_that_is_a_whole_lease_id_revokes_that_lease() {
    let things = LeaseFixture::new(1).await;
    things.lease(&things.lab.root).await;
    for endpoint in ["revoke-prefix", "revoke-force"] {
        let id = things.lease(&things.lab.root).await;
        let revoked = things.post(&format!("{endpoint}/{id}"), Value::Null).await;
        assert_eq!(
            (revoked.code(), things.credential_count()),
            (204, 1),
            "{endpoint}"
        );
        let found = things.post("lookup", json!({ "lease_id": id })).await;
        assert_eq!(found.errors(), ["invalid lease"]);
    }
}

#[tokio::test]
async fn the_older_paths_renew_and_revoke_and_tidying_spares_what_lives() {
    let things = LeaseFixture::new(1).await;
    let (lab, token) = (&things.lab, things.token(json!({})).await);
    let lease = things.lease(&token).await;
    for path in ["sys/leases/tidy", "auth/token/tidy"] {
        assert!(lab.set(path, Value::Null).await["warnings"].is_array());
    }
    things.advance_secs(90).await;
    let renewed = lab.set(&format!("sys/renew/{lease}"), Value::Null).await;
    assert_eq!(renewed["lease_duration"], 200);
    assert_eq!(things.credential_count(), 1);
    lab.set("sys/revoke", json!({ "lease_id": lease })).await;
    assert_eq!(things.credential_count(), 0);
}

/// As when its request was slow, or the clock was behind between two sweeps.
#[tokio::test]
async fn a_lease_whose_time_has_been_swept_already_still_ends() {
    let things = LeaseFixture::new(1).await;
    let cluster = &things.lab.cluster;
    cluster
        .clock
        .fetch_sub(300_000, std::sync::atomic::Ordering::SeqCst);
    things.lease(&things.lab.root).await;
    cluster.advance_secs(300);
    things.advance_secs(600).await;
    assert_eq!(things.credential_count(), 0);
    things.assert_no_lease_records();
}

#[tokio::test]
async fn what_was_issued_is_revoked_when_its_time_or_its_token_ends() {
    let things = LeaseFixture::new(1).await;
    let lab = &things.lab;
    let token = things.token(json!({})).await;
    things.lease(&token).await;
    things.advance_secs(95).await;
    assert_eq!(things.credential_count(), 1);
    things.advance_secs(20).await;
    assert_eq!(things.credential_count(), 0);
    // With the token itself, with the one above it, and with the one above a batch token.
    let parent = things.token(json!({})).await;
    let policy = json!({ "policies": "things", "ttl": 50 });
    lab.set(
        "sys/policies/acl/things",
        json!({ "policy": r#"path "*" { capabilities = ["read", "update", "sudo"] }"# }),
    )
    .await;
    let child = lab.call(0, "POST auth/token/create", &parent, policy).await;
    let child = issued_token(&child.json());
    let batch = json!({ "type": "batch", "ttl": 50, "policies": "things" });
    let batch = lab.call(0, "POST auth/token/create", &parent, batch).await;
    let batch = issued_token(&batch.json());
    for token in [&parent, &child] {
        things.lease(token).await;
    }
    let created = things.thing(&batch).await.json();
    assert_eq!(
        (&created["lease_duration"], &created["renewable"]),
        (&json!(50), &json!(false))
    );
    assert_eq!(things.credential_count(), 3);
    let revoked = lab
        .call(0, "POST auth/token/revoke-self", &parent, json!({}))
        .await;
    assert_eq!(revoked.code(), 204);
    for _ in 0..3 {
        things.advance_secs(0).await;
    }
    assert_eq!(things.credential_count(), 0);
    things.assert_no_lease_records();
}

#[tokio::test]
async fn a_mount_goes_when_it_has_revoked_everything() {
    let things = LeaseFixture::new(1).await;
    let lab = &things.lab;
    for _ in 0..3 {
        things.lease(&lab.root).await;
    }
    let moved = json!({ "from": "things", "to": "other" });
    lab.set("sys/remount", moved).await;
    things.advance_secs(0).await;
    assert_eq!(things.credential_count(), 0);
    let created = lab.as_root(0, "GET other/thing").await;
    assert_eq!(created.code(), 200);
    things.set_revocation_error(Some(Failure::Refused("not now".to_owned())));
    let disabled = lab.as_root(0, "DELETE sys/mounts/other").await;
    assert_eq!(disabled.code(), 400);
    assert!(disabled.error().contains("not now"), "{disabled:?}");
    let created = lab.as_root(0, "GET other/thing").await;
    assert_eq!(created.code(), 404);
    assert_eq!(things.credential_count(), 1);
    things.set_revocation_error(None);
    let disabled = lab.as_root(0, "DELETE sys/mounts/other").await;
    assert_eq!((disabled.code(), things.credential_count()), (204, 0));
    things.assert_no_lease_records();
}

#[tokio::test]
async fn an_irrevocable_lease_is_discarded_only_after_the_delay_and_many_attempts() {
    let delay = crate::support::IRREVOCABLE_LEASE_REMOVAL.as_secs();
    for (error, kept_through, gone_after) in [
        (Failure::Refused("no".to_owned()), vec![700; 8], vec![delay]),
        (Failure::Away("no".to_owned()), vec![delay], vec![700; 8]),
    ] {
        let things = LeaseFixture::new(1).await;
        let lease = things.lease(&things.lab.root).await;
        things.set_revocation_error(Some(error));
        things.post("revoke", json!({ "lease_id": lease })).await;
        for seconds in kept_through {
            things.advance_secs(seconds).await;
        }
        assert_eq!(things.irrevocable_leases().await[0]["lease_id"], lease);
        for seconds in gone_after {
            things.advance_secs(seconds).await;
        }
        things.assert_no_lease_records();
        assert_eq!(things.credential_count(), 1);
    }
}

#[tokio::test]
async fn the_production_check_reports_a_lease_until_it_is_revoked() {
    let things = LeaseFixture::new(1).await;
    let reported_mounts = async || {
        let report = things.lab.as_root(0, "GET sys/check").await.json();
        let findings = report["data"]["findings"].as_array().unwrap().iter();
        findings
            .filter(|finding| finding["id"] == "lease-irrevocable")
            .map(|finding| finding["subject"].clone())
            .collect::<Vec<_>>()
    };
    let lease = things.lease(&things.lab.root).await;
    assert_eq!(reported_mounts().await, [""; 0]);

    things.set_revocation_error(Some(Failure::Refused("no".to_owned())));
    things.post("revoke", json!({ "lease_id": lease })).await;
    things.advance_secs(700).await;
    assert_eq!(reported_mounts().await, ["things/"]);

    let disabled = things.lab.as_root(0, "DELETE sys/mounts/things").await;
    assert_eq!(disabled.code(), 400);
    assert_eq!(reported_mounts().await, ["things/"]);

    things.set_revocation_error(None);
    things.advance_secs(700).await;
    assert_eq!(reported_mounts().await, [""; 0]);
}

#[tokio::test]
async fn an_hsm_outage_discards_no_lease() {
    let things = LeaseFixture::new(1).await;
    let lease = things.lease(&things.lab.root).await;
    things.set_revocation_error(Some(Failure::Unavailable("no HSM".to_owned())));
    things.lab.cluster.set_short_timeout(true);
    things.post("revoke", json!({ "lease_id": lease })).await;
    things.lab.cluster.set_short_timeout(false);
    let delay = crate::support::IRREVOCABLE_LEASE_REMOVAL.as_secs();
    for seconds in [delay].into_iter().chain([700; 8]) {
        things.advance_secs(seconds).await;
    }
    things.set_revocation_error(None);
    things.advance_secs(700).await;
    assert_eq!(things.credential_count(), 0);
}

#[tokio::test]
async fn what_cannot_be_revoked_is_tried_again_and_can_be_given_up() {
    for revocation_error in [
        Failure::Refused("no".to_owned()),
        Failure::Away("no".to_owned()),
    ] {
        let things = LeaseFixture::new(1).await;
        let lease = things.lease(&things.lab.root).await;
        things.set_revocation_error(Some(revocation_error));
        let asked = json!({ "lease_id": lease });
        let revoked = things.post("revoke", asked.clone()).await;
        assert_eq!(
            (revoked.code(), revoked.errors()),
            (500, vec!["no".to_owned()])
        );
        // For clients, the lease no longer exists.
        assert_eq!(
            things.post("lookup", asked).await.errors(),
            ["invalid lease"]
        );
        let left = things.irrevocable_leases().await;
        let want = json!([{ "lease_id": lease, "error": "no", "mount_id": things.accessor }]);
        assert_eq!(left, want);
        things.advance_secs(30).await;
        assert_eq!(things.credential_count(), 1);
        things.set_revocation_error(None);
        things.advance_secs(60).await;
        assert_eq!(
            (things.credential_count(), things.irrevocable_leases().await),
            (0, json!([]))
        );
        things.assert_no_lease_records();
        things.lease(&things.lab.root).await;
        things.set_revocation_error(Some(Failure::Refused("never".to_owned())));
        let by_prefix = things.post("revoke-prefix/things/thing", json!({})).await;
        assert_eq!(by_prefix.code(), 500);
        let forced = things.post("revoke-force/things/thing", json!({})).await;
        assert_eq!(
            (forced.code(), things.irrevocable_leases().await),
            (204, json!([]))
        );
        things.assert_no_lease_records();
    }
}

/// Each fault interrupts the request after the credential was created.
#[tokio::test]
async fn nothing_is_left_that_was_not_issued() {
    // The first fault is for the provisional lease, the second for the final commit.
    for faults in [
        [Fault::None, Fault::NotLeader],
        [Fault::None, Fault::AppliedButUnknown],
        [Fault::None, Fault::LostAndUnknown],
        [Fault::AppliedButUnknown, Fault::None],
        [Fault::LostAndUnknown, Fault::None],
        [Fault::NotLeader, Fault::None],
    ] {
        let things = LeaseFixture::new(2).await;
        things.lab.cluster.fail_next_commits(&faults);
        let created = things.thing(&things.lab.root).await;
        // Some requests have succeeded in a retry.
        let given = usize::from(created.code() == 200);
        let lease = created.json()["lease_id"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        things.lab.cluster.set_leader(Some(0));
        things.advance_secs(70).await;
        let stored = things.lab.stored("sys/lease/things/").len();
        assert_eq!(
            (things.credential_count(), stored),
            (given, given),
            "{faults:?} {created:?}"
        );
        if given == 1 {
            let found = things.post("lookup", json!({ "lease_id": lease })).await;
            assert_eq!(found.code(), 200, "{faults:?}");
        }
    }
}

#[tokio::test]
async fn a_failed_request_leaves_no_credential() {
    let things = LeaseFixture::new(1).await;
    let lab = &things.lab;
    let failed = lab.call(0, "POST things/fail", &lab.root, json!({})).await;
    assert_eq!(failed.errors(), ["no more"]);
    things.advance_secs(0).await;
    assert_eq!(things.credential_count(), 0);
    // A token that ends with this request would end the lease too.
    let once = things.token(json!({ "num_uses": 1 })).await;
    assert_eq!(things.thing(&once).await.code(), 400);
    let quota = json!({ "path": "things/", "max_leases": 2 });
    lab.set("sys/quotas/lease-count/few", quota).await;
    let codes = [
        things.thing(&lab.root).await.code(),
        lab.as_root(0, "GET things/slip").await.code(),
        things.thing(&lab.root).await.code(),
    ];
    assert_eq!((codes, things.credential_count()), ([200, 200, 429], 2));
}

#[tokio::test]
async fn each_mount_has_its_regular_work_done_whatever_others_do() {
    let things = LeaseFixture::new(1).await;
    let lab = &things.lab;
    let stuck = json!({ "type": "things" });
    lab.set("sys/mounts/stuck", stuck).await;
    let stuck = accessor(lab, "stuck").await;
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    let mut sweeper = strongroom_api::ExpirySweeper::default();
    let periodic_runs = |accessor: &str| external(accessor, |external| external.periodic_runs);
    while periodic_runs(&things.accessor) < 1 || periodic_runs(&stuck) < 1 {
        sweeper.sweep(&core, lab.cluster.now_ms()).await.unwrap();
        tokio::task::yield_now().await;
    }
    // A new leader does not continue its predecessor's backoff.
    let mut next = strongroom_api::ExpirySweeper::default();
    while periodic_runs(&things.accessor) < 2 {
        next.sweep(&core, lab.cluster.now_ms()).await.unwrap();
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_namespace_goes_only_when_all_is_revoked_or_given_up() {
    for gives_up in [false, true] {
        let mut things = LeaseFixture::new(1).await;
        let (lab, root) = (&things.lab, &things.lab.root);
        let id = lab.set("sys/namespaces/a", Value::Null).await["data"]["id"].take();
        lab.set("a/sys/mounts/things", json!({ "type": "things" }))
            .await;
        let send = async |request_line: &str| lab.call(0, request_line, root, Value::Null).await;
        let mount = send("GET a/sys/mounts/things").await.json();
        things.accessor = mount["accessor"].as_str().unwrap().to_owned();

        // A lease is found without its namespace being named.
        let lease = send("GET a/things/thing").await.json()["lease_id"].take();
        let text = lease.as_str().unwrap();
        assert!(text.starts_with("things/thing/") && text.ends_with(id.as_str().unwrap()));
        let renewed = things.post("renew", json!({ "lease_id": lease })).await;
        assert_eq!(renewed.json()["lease_id"], lease);
        things.post(&format!("revoke/{text}"), Value::Null).await;
        assert_eq!(things.credential_count(), 0);

        send("GET a/things/thing").await;
        things.set_revocation_error(Some(Failure::Away("no answer".to_owned())));
        send("DELETE sys/namespaces/a").await;
        things.advance_secs(1).await;
        let left = send("GET a/sys/leases?type=irrevocable").await.json();
        assert_eq!(left["data"]["leases"][0]["error"], "no answer", "{left}");
        assert_eq!(things.irrevocable_leases().await, json!([]));
        if gives_up {
            lab.set("a/sys/leases/revoke-force/things", Value::Null)
                .await;
        } else {
            things.set_revocation_error(None);
        }
        things.advance_secs(1).await;
        assert_eq!(send("GET sys/namespaces/a").await.code(), 404);
        assert_eq!(things.credential_count(), usize::from(gives_up));
        things.assert_no_lease_records();
    }
}

#[tokio::test]
async fn many_leases_are_revoked_in_linear_time() {
    for cause in ["prefix", "expiry", "token"] {
        let things = LeaseFixture::new(1).await;
        let (lab, token) = (&things.lab, things.token(json!({})).await);
        for _ in 0..MANY {
            things.lease(&token).await;
        }
        let keys = scanned(lab, async {
            if cause == "prefix" {
                lab.set("sys/leases/revoke-prefix/things", Value::Null)
                    .await;
                return;
            }
            if cause == "token" {
                lab.set("auth/token/revoke", json!({ "token": token }))
                    .await;
            } else {
                lab.cluster.advance_secs(120);
            }
            lab.sweep().await;
        });
        let keys = keys.await;
        assert!(keys < 9 * MANY, "{cause}: {keys}");
        assert_eq!(things.credential_count(), 0, "{cause}");
        things.assert_no_lease_records();
    }
}

#[tokio::test]
async fn revoking_one_lease_scans_no_pending_revocations() {
    let things = LeaseFixture::new(1).await;
    let lab = &things.lab;
    let queued = things.lease(&lab.root).await;
    for _ in 0..250 {
        things.lease(&lab.root).await;
    }
    let in_background = json!({ "sync": false });
    things.post("revoke-prefix/things", in_background).await;
    let live = things.lease(&lab.root).await;
    for (id, left) in [(live, 251), (queued, 250)] {
        let keys = scanned(lab, async {
            lab.set("sys/leases/revoke", json!({ "lease_id": id }))
                .await;
        });
        let keys = keys.await;
        assert!(keys < 10, "{keys}");
        assert_eq!(things.credential_count(), left);
    }
    things.set_revocation_error(Some(Failure::Away("no answer".to_owned())));
    lab.cluster.advance_secs(120);
    let count = "GET sys/leases/count?type=irrevocable";
    let count = lab.as_root(0, count).await.json();
    assert_eq!(count["data"]["counts"][&things.accessor], 250);
    lab.set("sys/leases/revoke-force/things", Value::Null).await;
    things.assert_no_lease_records();
}

#[tokio::test]
async fn the_lease_of_a_batch_token_is_renewable_until_the_token_expires() {
    let things = LeaseFixture::new(1).await;
    let lab = &things.lab;
    lab.raise_level(3);
    let batch = json!({ "type": "batch", "ttl": 300, "policies": "all" });
    let issued = things.thing(&lab.token(batch).await).await.json();
    assert_eq!(issued["renewable"], true);
    things.advance_secs(50).await;
    for (increment, granted) in [(150, 150_u64), (900, 250)] {
        let body = json!({ "lease_id": issued["lease_id"], "increment": increment });
        let renewed = lab.set("sys/leases/renew", body).await;
        assert_eq!(renewed["lease_duration"], granted);
        let external_ttl = external(&things.accessor, |external| external.renewed_ttl);
        assert_eq!(external_ttl, Some(granted));
    }
}
