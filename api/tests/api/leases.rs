//! What an engine gives out for a time: it is revoked, whatever happens, and nothing is made that
//! is never revoked.
//!
//! The engine of these tests makes things in the memory of the process, which stands for another
//! system.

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
        Answer as Answered, Fault,
        lab::{Lab, may, token_in},
    },
};

/// The other system, as a mount knows it.
#[derive(Default)]
struct Outside {
    things: Vec<String>,
    /// The answer to an attempt to revoke something.
    mood: Option<Failure>,
    /// Rounds of regular work.
    rounds: usize,
}

/// By the mount's accessor.
static OUTSIDE: LazyLock<Mutex<BTreeMap<String, Outside>>> = LazyLock::new(Mutex::default);

fn outside<T>(accessor: &str, look: impl FnOnce(&mut Outside) -> T) -> T {
    let mut outside = OUTSIDE.lock().unwrap();
    look(outside.entry(accessor.to_owned()).or_default())
}

/// How many things the mount with this accessor has elsewhere, and how many rounds of regular work
/// it has done.
pub(crate) fn things_and_rounds(accessor: &str) -> (usize, usize) {
    outside(accessor, |outside| (outside.things.len(), outside.rounds))
}

/// Makes the engine `things` available.
pub(crate) fn add_engine() {
    engines::add_for_tests(|kind| (kind == "things").then_some(&*TABLE));
}

static TABLE: LazyLock<Endpoints> = LazyLock::new(|| {
    Endpoints::new(
        "things",
        "Things elsewhere",
        [
            read("thing", make, "Makes a thing").issues_credentials(),
            read("slip", slip, "A thing that needs no other system"),
            write("fail", fail, "Makes a thing and fails").runs_on(Placement::Leader),
            write("once", store_value, "Stores a value").not_idempotent(),
            write("leader-once", store_value, "Stores a value")
                .runs_on(Placement::Leader)
                .not_idempotent(),
        ],
    )
    .on_lease_revocation(revoke)
    .on_lease_renewal(renew)
    .with_periodic_task(Duration::from_secs(5), regularly)
});

#[derive(Serialize, Deserialize, JsonSchema)]
struct Thing {
    name: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Wanted {
    ttl: Seconds,
}

async fn make(cx: Cx<'_>, wanted: Wanted) -> Result<Response, Failure> {
    let name = strongroom_kit::random::uuid()?;
    let thing = Thing { name };
    let lease = Lease::new(&thing)?.with_ttl(wanted.ttl.or(100), 1000);
    cx.store.commit_provisional_lease(&lease).await?;
    let accessor = cx.request.mount.accessor;
    outside(accessor, |outside| outside.things.push(thing.name.clone()));
    Ok(Response::from_data(&thing)?.with_lease(lease))
}

async fn slip(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let name = strongroom_kit::random::uuid()?;
    let thing = Thing { name };
    let accessor = cx.request.mount.accessor;
    outside(accessor, |outside| outside.things.push(thing.name.clone()));
    Ok(Response::from_data(&thing)?.with_lease(Lease::new(&thing)?))
}

async fn fail(cx: Cx<'_>, wanted: Wanted) -> Result<Response, Failure> {
    make(cx, wanted).await?;
    Err(Failure::Refused("no more".to_owned()))
}

async fn store_value(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    cx.store
        .write("value".to_owned(), Some(vec![1].into()), false);
    Ok(())
}

async fn revoke(cx: Cx<'_>, thing: Thing) -> Result<(), Failure> {
    outside(cx.request.mount.accessor, |outside| {
        if let Some(failure) = &outside.mood {
            return Err(failure.clone());
        }
        outside.things.retain(|name| *name != thing.name);
        Ok(())
    })
}

async fn renew(_: Cx<'_>, thing: Thing) -> Result<Lease, Failure> {
    Ok(Lease::new(&thing)?.with_ttl(200, 1000))
}

async fn regularly(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let path = cx.request.mount.path.to_owned();
    outside(cx.request.mount.accessor, |outside| outside.rounds += 1);
    if path == "stuck/" {
        std::future::pending::<()>().await;
    }
    Ok(())
}

/// A cluster with a mount of this engine.
struct Things {
    lab: Lab,
    accessor: String,
}

impl Things {
    async fn new(nodes: usize) -> Self {
        add_engine();
        let lab = Lab::new(nodes).await;
        lab.set("sys/mounts/things", json!({ "type": "things" }))
            .await;
        let all = may("things/*", &["read", "update"]);
        lab.set("sys/policies/acl/things", all).await;
        let accessor = accessor(&lab, "things").await;
        // What ends is looked for from the first round on.
        lab.sweep().await;
        Self { lab, accessor }
    }

    fn there(&self) -> usize {
        outside(&self.accessor, |outside| outside.things.len())
    }

    fn mood(&self, mood: Option<Failure>) {
        outside(&self.accessor, |outside| outside.mood = mood);
    }

    async fn token(&self, mut wanted: Value) -> String {
        wanted["policies"] = "things".into();
        self.lab.token(wanted).await
    }

    async fn thing(&self, token: &str) -> Answered {
        self.lab
            .ask(0, "GET things/thing", token, Value::Null)
            .await
    }

    /// Gives one out; its lease.
    async fn lease(&self, token: &str) -> String {
        let made = self.thing(token).await;
        assert_eq!(made.code(), 200, "{made:?}");
        made.json()["lease_id"].as_str().unwrap().to_owned()
    }

    async fn post(&self, path: &str, body: Value) -> Answered {
        let what = format!("POST sys/leases/{path}");
        self.lab.ask(0, &what, &self.lab.root, body).await
    }

    /// Time passes, and the leader has looked at it.
    async fn pass(&self, seconds: u64) {
        self.lab.cluster.pass(seconds);
        // What ends in one round is revoked in it, or in the next.
        for _ in 0..2 {
            self.lab.sweep().await;
        }
    }

    async fn left(&self) -> Value {
        let what = "GET sys/leases?type=irrevocable";
        let answer = self.lab.ask(0, what, &self.lab.root, Value::Null).await;
        answer.json()["data"]["leases"].clone()
    }

    /// Nothing is kept about leases that are over.
    fn has_no_traces(&self) {
        for folder in ["sys/lease/things/", "sys/debt", "sys/token/lease/"] {
            assert_eq!(self.lab.stored(folder), [""; 0], "{folder}");
        }
    }
}

async fn accessor(lab: &Lab, path: &str) -> String {
    let what = format!("GET sys/mounts/{path}");
    let mount = lab.ask(0, &what, &lab.root, Value::Null).await;
    mount.json()["accessor"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_lease_is_shown_renewed_and_revoked() {
    let things = Things::new(2).await;
    // Through a follower, which cannot do it itself.
    let made = things
        .lab
        .ask(1, "GET things/thing", &things.lab.root, Value::Null)
        .await;
    let made = made.json();
    assert_eq!(
        (&made["lease_duration"], &made["renewable"]),
        (&json!(100), &json!(true))
    );
    let lease = json!({ "lease_id": made["lease_id"] });
    let id = made["lease_id"].as_str().unwrap();
    assert!(
        id.starts_with("things/thing/") && id.len() == "things/thing/".len() + 24,
        "{id}"
    );
    let looked_up = things.post("lookup", lease.clone()).await.json();
    assert_eq!(looked_up["data"]["ttl"], 100);
    assert_eq!(looked_up["data"]["path"], "things/thing");
    let names = things
        .lab
        .ask(
            0,
            "LIST sys/leases/lookup/things/thing",
            &things.lab.root,
            Value::Null,
        )
        .await;
    assert_eq!(names.json()["data"]["keys"].as_array().unwrap().len(), 1);
    things.pass(90).await;
    let renewed = things.post("renew", lease.clone()).await.json();
    assert_eq!(
        (&renewed["lease_duration"], &renewed["lease_id"]),
        (&json!(200), &made["lease_id"])
    );
    things.pass(190).await;
    assert_eq!(things.there(), 1);
    // 280 seconds are over of 1,000.
    let asked = json!({ "lease_id": id, "increment": 5000 });
    let renewed = things.post("renew", asked).await.json();
    assert_eq!(renewed["lease_duration"], 720, "{renewed}");
    assert_eq!(things.post("revoke", lease.clone()).await.code(), 204);
    assert_eq!(things.there(), 0);
    for (what, error) in [("renew", "lease not found"), ("lookup", "invalid lease")] {
        assert_eq!(things.post(what, lease.clone()).await.errors(), [error]);
    }
    assert_eq!(things.post("revoke", lease).await.code(), 204);
    things.has_no_traces();
}

#[tokio::test]
async fn a_prefix_that_is_a_whole_lease_id_revokes_that_lease() {
    let things = Things::new(1).await;
    things.lease(&things.lab.root).await;
    for endpoint in ["revoke-prefix", "revoke-force"] {
        let id = things.lease(&things.lab.root).await;
        let revoked = things.post(&format!("{endpoint}/{id}"), Value::Null).await;
        assert_eq!((revoked.code(), things.there()), (204, 1), "{endpoint}");
        let found = things.post("lookup", json!({ "lease_id": id })).await;
        assert_eq!(found.errors(), ["invalid lease"]);
    }
}

#[tokio::test]
async fn the_older_paths_renew_and_revoke_and_tidying_spares_what_lives() {
    let things = Things::new(1).await;
    let (lab, token) = (&things.lab, things.token(json!({})).await);
    let lease = things.lease(&token).await;
    for path in ["sys/leases/tidy", "auth/token/tidy"] {
        assert!(lab.set(path, Value::Null).await["warnings"].is_array());
    }
    things.pass(90).await;
    let renewed = lab.set(&format!("sys/renew/{lease}"), Value::Null).await;
    assert_eq!(renewed["lease_duration"], 200);
    assert_eq!(things.there(), 1);
    lab.set("sys/revoke", json!({ "lease_id": lease })).await;
    assert_eq!(things.there(), 0);
}

/// As when its request was slow, or the clock was behind between two sweeps.
#[tokio::test]
async fn a_lease_whose_time_has_been_swept_already_still_ends() {
    let things = Things::new(1).await;
    let cluster = &things.lab.cluster;
    cluster
        .clock
        .fetch_sub(300_000, std::sync::atomic::Ordering::SeqCst);
    things.lease(&things.lab.root).await;
    cluster.pass(300);
    things.pass(600).await;
    assert_eq!(things.there(), 0);
    things.has_no_traces();
}

#[tokio::test]
async fn what_was_given_out_is_revoked_when_its_time_or_its_token_ends() {
    let things = Things::new(1).await;
    let lab = &things.lab;
    let token = things.token(json!({})).await;
    things.lease(&token).await;
    things.pass(95).await;
    assert_eq!(things.there(), 1);
    things.pass(20).await;
    assert_eq!(things.there(), 0);
    // With the token itself, with the one above it, and with the one above a batch token.
    let parent = things.token(json!({})).await;
    let policy = json!({ "policies": "things", "ttl": 50 });
    lab.set(
        "sys/policies/acl/things",
        json!({ "policy": r#"path "*" { capabilities = ["read", "update", "sudo"] }"# }),
    )
    .await;
    let child = lab.ask(0, "POST auth/token/create", &parent, policy).await;
    let child = token_in(&child.json());
    let batch = json!({ "type": "batch", "ttl": 50, "policies": "things" });
    let batch = lab.ask(0, "POST auth/token/create", &parent, batch).await;
    let batch = token_in(&batch.json());
    for token in [&parent, &child] {
        things.lease(token).await;
    }
    let made = things.thing(&batch).await.json();
    assert_eq!(
        (&made["lease_duration"], &made["renewable"]),
        (&json!(50), &json!(false))
    );
    assert_eq!(things.there(), 3);
    let revoked = lab
        .ask(0, "POST auth/token/revoke-self", &parent, json!({}))
        .await;
    assert_eq!(revoked.code(), 204);
    for _ in 0..3 {
        things.pass(0).await;
    }
    assert_eq!(things.there(), 0);
    things.has_no_traces();
}

#[tokio::test]
async fn a_mount_goes_when_it_has_revoked_everything() {
    let things = Things::new(1).await;
    let lab = &things.lab;
    for _ in 0..3 {
        things.lease(&lab.root).await;
    }
    let moved = json!({ "from": "things", "to": "other" });
    lab.set("sys/remount", moved).await;
    things.pass(0).await;
    assert_eq!(things.there(), 0);
    let made = lab.ask(0, "GET other/thing", &lab.root, Value::Null).await;
    assert_eq!(made.code(), 200);
    things.mood(Some(Failure::Refused("not now".to_owned())));
    let disabled = lab
        .ask(0, "DELETE sys/mounts/other", &lab.root, Value::Null)
        .await;
    assert_eq!(disabled.code(), 400);
    assert!(disabled.error().contains("not now"), "{disabled:?}");
    let made = lab.ask(0, "GET other/thing", &lab.root, Value::Null).await;
    assert_eq!(made.code(), 404);
    assert_eq!(things.there(), 1);
    things.mood(None);
    let disabled = lab
        .ask(0, "DELETE sys/mounts/other", &lab.root, Value::Null)
        .await;
    assert_eq!((disabled.code(), things.there()), (204, 0));
    things.has_no_traces();
}

#[tokio::test]
async fn what_cannot_be_revoked_is_tried_again_and_can_be_given_up() {
    for mood in [
        Failure::Refused("no".to_owned()),
        Failure::Away("no".to_owned()),
    ] {
        let things = Things::new(1).await;
        let lease = things.lease(&things.lab.root).await;
        things.mood(Some(mood));
        let asked = json!({ "lease_id": lease });
        let revoked = things.post("revoke", asked.clone()).await;
        assert_eq!(
            (revoked.code(), revoked.errors()),
            (500, vec!["no".to_owned()])
        );
        // For everybody else it is over.
        assert_eq!(
            things.post("lookup", asked).await.errors(),
            ["invalid lease"]
        );
        let left = things.left().await;
        let want = json!([{ "lease_id": lease, "error": "no", "mount_id": things.accessor }]);
        assert_eq!(left, want);
        things.pass(30).await;
        assert_eq!(things.there(), 1);
        things.mood(None);
        things.pass(60).await;
        assert_eq!((things.there(), things.left().await), (0, json!([])));
        things.has_no_traces();
        things.lease(&things.lab.root).await;
        things.mood(Some(Failure::Refused("never".to_owned())));
        let by_prefix = things.post("revoke-prefix/things/thing", json!({})).await;
        assert_eq!(by_prefix.code(), 500);
        let forced = things.post("revoke-force/things/thing", json!({})).await;
        assert_eq!((forced.code(), things.left().await), (204, json!([])));
        things.has_no_traces();
    }
}

/// The request is cut off after the thing was made, in every way there is.
#[tokio::test]
async fn nothing_is_left_that_was_not_given_out() {
    // Each is for the note, and for the answer.
    for faults in [
        [Fault::None, Fault::NotLeader],
        [Fault::None, Fault::AppliedButUnknown],
        [Fault::None, Fault::LostAndUnknown],
        [Fault::AppliedButUnknown, Fault::None],
        [Fault::LostAndUnknown, Fault::None],
        [Fault::NotLeader, Fault::None],
    ] {
        let things = Things::new(2).await;
        things.lab.cluster.fail_next_commits(&faults);
        let made = things.thing(&things.lab.root).await;
        // Some were answered in the end, by whoever led.
        let given = usize::from(made.code() == 200);
        let lease = made.json()["lease_id"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        things.lab.cluster.set_leader(Some(0));
        things.pass(70).await;
        let stored = things.lab.stored("sys/lease/things/").len();
        assert_eq!(
            (things.there(), stored),
            (given, given),
            "{faults:?} {made:?}"
        );
        if given == 1 {
            let found = things.post("lookup", json!({ "lease_id": lease })).await;
            assert_eq!(found.code(), 200, "{faults:?}");
        }
    }
}

#[tokio::test]
async fn who_gets_nothing_leaves_nothing() {
    let things = Things::new(1).await;
    let lab = &things.lab;
    let failed = lab.ask(0, "POST things/fail", &lab.root, json!({})).await;
    assert_eq!(failed.errors(), ["no more"]);
    things.pass(0).await;
    assert_eq!(things.there(), 0);
    // A token that ends with this request would end the lease too.
    let once = things.token(json!({ "num_uses": 1 })).await;
    assert_eq!(things.thing(&once).await.code(), 400);
    let quota = json!({ "path": "things/", "max_leases": 2 });
    lab.set("sys/quotas/lease-count/few", quota).await;
    let codes = [
        things.thing(&lab.root).await.code(),
        lab.ask(0, "GET things/slip", &lab.root, Value::Null)
            .await
            .code(),
        things.thing(&lab.root).await.code(),
    ];
    assert_eq!((codes, things.there()), ([200, 200, 429], 2));
}

#[tokio::test]
async fn each_mount_has_its_regular_work_done_whatever_others_do() {
    let things = Things::new(1).await;
    let lab = &things.lab;
    let stuck = json!({ "type": "things" });
    lab.set("sys/mounts/stuck", stuck).await;
    let stuck = accessor(lab, "stuck").await;
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    let mut broom = strongroom_api::ExpirySweeper::default();
    let rounds = |accessor: &str| outside(accessor, |outside| outside.rounds);
    while rounds(&things.accessor) < 1 || rounds(&stuck) < 1 {
        broom.sweep(&core, lab.cluster.now_ms()).await.unwrap();
        tokio::task::yield_now().await;
    }
    // Who leads next does not wait for the time that its predecessor would have waited for.
    let mut next = strongroom_api::ExpirySweeper::default();
    while rounds(&things.accessor) < 2 {
        next.sweep(&core, lab.cluster.now_ms()).await.unwrap();
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_namespace_goes_only_when_all_is_revoked_or_given_up() {
    for gives_up in [false, true] {
        let mut things = Things::new(1).await;
        let (lab, root) = (&things.lab, &things.lab.root);
        let id = lab.set("sys/namespaces/a", Value::Null).await["data"]["id"].take();
        lab.set("a/sys/mounts/things", json!({ "type": "things" }))
            .await;
        let ask = async |what: &str| lab.ask(0, what, root, Value::Null).await;
        let mount = ask("GET a/sys/mounts/things").await.json();
        things.accessor = mount["accessor"].as_str().unwrap().to_owned();

        // A lease is found without its namespace being named.
        let lease = ask("GET a/things/thing").await.json()["lease_id"].take();
        let text = lease.as_str().unwrap();
        assert!(text.starts_with("things/thing/") && text.ends_with(id.as_str().unwrap()));
        let renewed = things.post("renew", json!({ "lease_id": lease })).await;
        assert_eq!(renewed.json()["lease_id"], lease);
        things.post(&format!("revoke/{text}"), Value::Null).await;
        assert_eq!(things.there(), 0);

        ask("GET a/things/thing").await;
        things.mood(Some(Failure::Away("no answer".to_owned())));
        ask("DELETE sys/namespaces/a").await;
        things.pass(1).await;
        let left = ask("GET a/sys/leases?type=irrevocable").await.json();
        assert_eq!(left["data"]["leases"][0]["error"], "no answer", "{left}");
        assert_eq!(things.left().await, json!([]));
        if gives_up {
            lab.set("a/sys/leases/revoke-force/things", Value::Null)
                .await;
        } else {
            things.mood(None);
        }
        things.pass(1).await;
        assert_eq!(ask("GET sys/namespaces/a").await.code(), 404);
        assert_eq!(things.there(), usize::from(gives_up));
        things.has_no_traces();
    }
}

#[tokio::test]
async fn many_leases_are_revoked_in_linear_time() {
    for cause in ["prefix", "expiry", "token"] {
        let things = Things::new(1).await;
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
                lab.cluster.pass(120);
            }
            lab.sweep().await;
        });
        let keys = keys.await;
        assert!(keys < 9 * MANY, "{cause}: {keys}");
        assert_eq!(things.there(), 0, "{cause}");
        things.has_no_traces();
    }
}

#[tokio::test]
async fn revoking_one_lease_scans_no_pending_revocations() {
    let things = Things::new(1).await;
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
        assert_eq!(things.there(), left);
    }
    things.mood(Some(Failure::Away("no answer".to_owned())));
    lab.cluster.pass(120);
    let count = "GET sys/leases/count?type=irrevocable";
    let count = lab.ask(0, count, &lab.root, Value::Null).await.json();
    assert_eq!(count["data"]["counts"][&things.accessor], 250);
    lab.set("sys/leases/revoke-force/things", Value::Null).await;
    things.has_no_traces();
}
