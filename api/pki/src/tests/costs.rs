//! What operations read, at two sizes of a mount, and that the shortcuts behind that omit nothing.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use strongroom_kit::{
    Cx, Failure, Lease, ReadWriteSet, Request, Response, StorageView, StoredValue, Transaction,
    testing::MemoryStorageView,
};
use x509_parser::{prelude::FromDer as _, revocation_list::CertificateRevocationList};

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Counts the values that are read and the names that are listed.
struct Counting<'a>(&'a MemoryStorageView, AtomicUsize);

#[async_trait::async_trait]
impl StorageView for Counting<'_> {
    async fn get(&self, path: &str, wrapped: bool) -> Result<Option<StoredValue>, Failure> {
        self.1.fetch_add(1, Relaxed);
        self.0.get(path, wrapped).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let names = self.0.list(folder).await?;
        // How many folders a few times take depends on the clock.
        let values = names.iter().filter(|name| !name.ends_with('/'));
        self.1.fetch_add(values.count(), Relaxed);
        Ok(names)
    }

    fn feature_level(&self) -> u32 {
        self.0.feature_level()
    }

    async fn commit(&self, gathered: ReadWriteSet, lease: Option<&Lease>) -> Result<(), Failure> {
        // As a real commit does, it lets concurrent requests run.
        tokio::task::yield_now().await;
        StorageView::commit(self.0, gathered, lease).await
    }
}

/// Executes a request. Returns its response, and how many values and names it has read.
pub(crate) async fn measure(
    mount: &TestMount<'_>,
    operation: Operation,
    path: &str,
    body: Value,
) -> (Response, usize) {
    let rows = Counting(&mount.data, AtomicUsize::new(0));
    let fields = RequestFields::from(body.as_object().unwrap().clone());
    let work = mount.with_transaction(&fields, async |cx: Cx<'_>| {
        let store = Transaction::new(&rows);
        let request = Request {
            operation,
            path,
            ..*cx.request
        };
        let answer = mount.table.handle_request(&(), &store, &request).await?;
        store.commit_now().await?;
        Ok(answer)
    });
    let answer = work.await.unwrap();
    (answer, rows.1.load(Relaxed))
}

/// The serial numbers on a CRL, and the cost of fetching it.
fn fetch(mount: &TestMount<'_>, path: &str) -> (Vec<String>, usize) {
    let (answer, cost) = block_on(measure(mount, Operation::Read, path, json!({})));
    let der = answer.data.unwrap();
    let (_, crl) = CertificateRevocationList::from_der(&der).unwrap();
    let entries = crl.iter_revoked_certificates();
    (
        entries.map(|it| x509::colon_hex(it.raw_serial())).collect(),
        cost,
    )
}

fn cost_of(mount: &TestMount<'_>, path: &str, body: Value) -> usize {
    block_on(measure(mount, Operation::Write, path, body)).1
}

fn issue(mount: &TestMount<'_>, ttl: &str) -> Value {
    let request = json!({ "common_name": "a", "ttl": ttl });
    json!({ "serial_number": write(mount, "issue/r", request)["serial_number"] })
}

fn revoke_many(mount: &TestMount<'_>, count: usize) -> Vec<String> {
    (0..count).map(|_| revoke_new(mount)).collect()
}

fn tidy_all() -> Value {
    json!({ "tidy_cert_store": true, "tidy_revoked_certs": true, "safety_buffer": 1 })
}

#[test]
fn revoking_and_fetching_crls_read_the_same_at_any_size() {
    let table = endpoints();
    let costs = |size| {
        let mut mount = issuing_mount(&table);
        write(&mount, "config/crl", json!({ "max_crl_entries": 1000 }));
        revoke_many(&mount, size);
        let mut costs = vec![cost_of(&mount, "revoke", issue(&mount, "9h"))];
        assert_eq!(fetch(&mount, "crl").0.len(), size + 1);
        costs.push(fetch(&mount, "crl").1);
        revoke_new(&mount);
        let (serials, cost) = fetch(&mount, "crl");
        assert_eq!(serials.len(), size + 2);
        costs.push(cost);

        write(
            &mount,
            "config/crl",
            json!({ "auto_rebuild": true, "enable_delta": true }),
        );
        let mut newer = revoke_many(&mount, 3);
        // This node has never built the delta.
        let (serials, cost) = fetch(&mount, "crl/delta");
        assert_eq!(serials, newer);
        costs.push(cost);
        newer.push(revoke_new(&mount));
        let (serials, next_cost) = fetch(&mount, "crl/delta");
        assert_eq!((serials, next_cost), (newer, cost - 2));

        // The complete CRL is due.
        mount.now_ms += 71 * HOUR_MS;
        let (serials, cost) = fetch(&mount, "crl");
        assert_eq!(serials.len(), size + 6);
        costs.push(cost);
        assert_eq!(fetch(&mount, "crl/delta").0, [""; 0]);
        costs
    };
    assert_eq!(costs(3), costs(300));
}

#[test]
fn a_cached_crl_follows_tidy_and_changes_at_level_1() {
    let table = endpoints();
    let mut mount = issuing_mount(&table);
    revoke_many(&mount, 2);
    let lasting = issue(&mount, "9h");
    write(&mount, "revoke", lasting.clone());
    assert_eq!(fetch(&mount, "crl").0.len(), 3);
    revoke_new(&mount);
    mount.now_ms += 2 * HOUR_MS;
    write(&mount, "tidy", tidy_all());
    let mut want = vec![text(&lasting, "serial_number").to_owned()];
    assert_eq!(fetch(&mount, "crl").0, want);
    for level in [1, 2] {
        mount.data.set_feature_level(level);
        want.push(revoke_new(&mount));
    }
    assert_eq!(fetch(&mount, "crl").0, want);
    // Their number is unknown since level 1.
    write(&mount, "config/crl", json!({ "max_crl_entries": 5 }));
    let [first, second] = [(); 2].map(|()| cost_of(&mount, "revoke", issue(&mount, "1h")));
    assert_eq!(first, second + 3);
    assert_has(
        &refusal(&mount, "revoke", issue(&mount, "1h")),
        &["size (6)"],
    );
}

#[test]
fn a_crl_cached_before_a_restore_omits_no_later_revocation() {
    let table = endpoints();
    // The clock stands still, so both histories have the same numbers and times.
    for later in [1, 2, 3] {
        let mount = issuing_mount(&table);
        let mut want = revoke_many(&mount, 1);
        let paths = mount
            .data
            .paths()
            .into_iter()
            .filter(|(_, wrapped)| !wrapped);
        let value = |path: &str| {
            block_on(mount.data.get(path, false))
                .unwrap()
                .unwrap()
                .value
        };
        let snapshot: Vec<_> = paths.map(|(path, _)| (value(&path), path)).collect();
        revoke_many(&mount, 2);
        assert_eq!(fetch(&mount, "crl").0.len(), 3);
        for (path, wrapped) in mount.data.paths() {
            if !wrapped {
                overwrite(&mount, &path, None);
            }
        }
        for (value, path) in &snapshot {
            overwrite(&mount, path, Some(value.as_slice()));
        }
        want.extend(revoke_many(&mount, later));
        assert_eq!(fetch(&mount, "crl").0, want);
    }
}

#[test]
fn a_crl_after_lost_changes_has_a_higher_number() {
    let number = |mount: &TestMount<'_>, path: &str| -> u64 {
        let der = raw(mount, path);
        let (_, crl) = CertificateRevocationList::from_der(&der).unwrap();
        crl.crl_number().unwrap().to_string().parse().unwrap()
    };
    let table = endpoints();
    let mut mount = mount_of(&table);
    mount.data.set_feature_level(2);
    root(&mount);
    read(&mount, "crl/rotate");
    assert!(number(&mount, "crl") < 10);
    let path = stored(&mount, "crl/").remove(0);
    let replicated = block_on(mount.data.get(&path, false)).unwrap().unwrap();

    mount.data.set_feature_level(3);
    let mut published = 0;
    for _ in 0..3 {
        read(&mount, "crl/rotate");
        let next = number(&mount, "crl");
        assert!(next > published);
        published = next;
    }

    overwrite(&mount, &path, Some(replicated.value.as_slice()));
    mount.now_ms += 1000;
    read(&mount, "crl/rotate");
    assert!(number(&mount, "crl") > published);
    assert_eq!(number(&mount, "crl/delta"), number(&mount, "crl"));
}

#[test]
fn tidy_reads_only_the_kind_that_is_due() {
    let table = endpoints();
    let costs = |size, is_revoked: bool| {
        let mut mount = issuing_mount(&table);
        let add = |ttl, is_revoked| {
            let certificate = issue(&mount, ttl);
            if is_revoked {
                write(&mount, "revoke", certificate);
            }
        };
        add("1h", is_revoked);
        for _ in 0..size {
            add("1h", !is_revoked);
            add("121m", is_revoked);
        }
        mount.now_ms += 2 * HOUR_MS;
        let request = json!({ "tidy_cert_store": !is_revoked, "tidy_revoked_certs": is_revoked, "safety_buffer": "1s" });
        [1, 0].map(|removed| {
            let cost = cost_of(&mount, "tidy", request.clone());
            assert_eq!(
                read(&mount, "tidy-status")["cert_store_deleted_count"],
                removed
            );
            cost
        })
    };
    for is_revoked in [false, true] {
        assert_eq!(costs(2, is_revoked), costs(20, is_revoked));
    }
}

#[test]
fn a_tidy_that_reaches_its_limit_continues_unless_it_is_cancelled() {
    let table = endpoints();
    for (is_cancelled, state, removed) in [(false, "Finished", 5), (true, "Cancelled", 2)] {
        let mut mount = issuing_mount(&table);
        revoke_many(&mount, 5);
        mount.now_ms += 2 * HOUR_MS;
        let limits = crate::tidy_bounds::TidyLimits {
            max_removals: 2,
            max_backfill: 2,
        };
        let (request, fields) = (
            serde_json::from_value(tidy_all()).unwrap(),
            RequestFields::default(),
        );
        block_on(mount.with_transaction(&fields, async |cx| {
            crate::tidy::start_with_limits(cx, &request, limits).await
        }))
        .unwrap();
        assert_eq!(read(&mount, "tidy-status")["state"], "Running");
        if is_cancelled {
            write(&mount, "tidy-cancel", json!({}));
        }
        block_on(mount.with_transaction(&fields, async |cx| table.run_periodic_task(cx).await))
            .unwrap();
        let status = read(&mount, "tidy-status");
        assert_eq!(status["state"], state);
        assert_eq!(status["revoked_cert_deleted_count"], removed);
        assert_eq!(fetch(&mount, "crl").0.len(), 5 - removed);
        assert_eq!(stored(&mount, "tidy-pending"), [""; 0]);
    }
}

#[test]
fn concurrent_revocations_and_tidy_succeed_at_the_first_attempt() {
    let table = endpoints();
    let mut mount = issuing_mount(&table);
    revoke_many(&mount, 2);
    mount.now_ms += 2 * HOUR_MS;
    let call = |path: &'static str, body| Box::pin(measure(&mount, Operation::Write, path, body));
    let [first, second, third] = [(); 3].map(|()| call("revoke", issue(&mount, "1h")));
    let tidy = call("tidy", tidy_all());
    block_on(async {
        tokio::join!(first, tidy, second, third);
    });
    assert_eq!(fetch(&mount, "crl").0.len(), 3);
    assert_eq!(read(&mount, "tidy-status")["revoked_cert_deleted_count"], 2);
}

#[test]
fn a_cancellation_stops_the_step_in_progress() {
    let table = endpoints();
    let mut mount = issuing_mount(&table);
    revoke_many(&mount, 5);
    mount.now_ms += 2 * HOUR_MS;
    let limits = crate::tidy_bounds::TidyLimits {
        max_removals: 2,
        max_backfill: 2,
    };
    let (request, fields) = (
        serde_json::from_value(tidy_all()).unwrap(),
        RequestFields::default(),
    );
    block_on(mount.with_transaction(&fields, async |cx| {
        crate::tidy::start_with_limits(cx, &request, limits).await
    }))
    .unwrap();
    let lock = mount.with_transaction(&fields, async |cx| Ok(crate::crl_lock::acquire(cx).await));
    let guard = block_on(lock).unwrap();
    let mut work =
        Box::pin(mount.with_transaction(&fields, async |cx| table.run_periodic_task(cx).await));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(work.as_mut().poll(&mut context).is_pending());
    write(&mount, "tidy-cancel", json!({}));
    drop(guard);
    block_on(work).unwrap();
    assert_eq!(read(&mount, "tidy-status")["state"], "Cancelled");
    assert_eq!(fetch(&mount, "crl").0.len(), 3);
}

#[test]
fn level_1_stores_nothing_new_about_crls() {
    let table = endpoints();
    let mut mount = mount_of(&table);
    mount.data.set_feature_level(1);
    root(&mount);
    write(
        &mount,
        "roles/r",
        json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" }),
    );
    assert_eq!(revoke_many(&mount, 2), fetch(&mount, "crl").0);
    mount.now_ms += 2 * HOUR_MS;
    write(&mount, "tidy", tidy_all());
    assert_eq!(fetch(&mount, "crl").0, [""; 0]);
    for prefix in ["crl-", "expiry", "tidy-"] {
        assert_eq!(stored(&mount, prefix), [""; 0]);
    }
    let list = block_on(mount.data.get(&stored(&mount, "crl/")[0], false));
    let list: Value = serde_json::from_slice(&list.unwrap().unwrap().value).unwrap();
    assert_eq!(list.as_object().unwrap().len(), 4, "{list}");
}

#[test]
fn rsa_issuers_sign_certificates_csrs_and_crls() {
    let (table, files) = (endpoints(), Files::new());
    let mount = mount_of(&table);
    let call = |path: &str, body: Value| -> Value {
        let (response, _) = block_on(measure(&mount, Operation::Write, path, body));
        response
            .data
            .map_or(Value::Null, |data| serde_json::from_slice(&data).unwrap())
    };
    let root = call(
        "root/generate/exported",
        json!({ "common_name": "Root", "ttl": "700h" }),
    );
    let imported = call("keys/import", json!({ "pem_bundle": root["private_key"] }));
    assert_eq!(imported["key_id"], root["key_id"]);
    let csr = call(
        "intermediate/generate/existing",
        json!({ "common_name": "a" }),
    );
    let leaf = call("sign-verbatim", json!({ "csr": csr["csr"], "ttl": "1h" }));
    call(
        "revoke-with-key",
        json!({ "serial_number": leaf["serial_number"], "private_key": root["private_key"] }),
    );
    let (crl, _) = block_on(measure(&mount, Operation::Read, "crl/pem", json!({})));
    files.write("crl.pem", crl.data.unwrap());
    files.write("root.pem", text(&root, "certificate"));
    files.write("leaf.pem", text(&leaf, "certificate"));
    assert_has(
        &files.openssl("verify -CAfile root.pem -crl_check -CRLfile crl.pem leaf.pem"),
        &["certificate revoked"],
    );
}

#[test]
fn a_large_crl_is_signed_and_merged() {
    let (table, files) = (endpoints(), Files::new());
    let mount = issuing_mount(&table);
    let call = |path: &str, body: Value| -> Value {
        let (response, _) = block_on(measure(&mount, Operation::Write, path, body));
        serde_json::from_slice(&response.data.unwrap()).unwrap()
    };
    let entries = (1..=2000)
        .map(|serial| json!({ "serial_number": format!("{serial:08x}"), "revocation_time": "1" }));
    let entries: Vec<_> = entries.collect();
    let signed = call(
        "issuer/default/sign-revocation-list",
        json!({ "revoked_certs": entries }),
    );
    let merged = call(
        "issuer/default/resign-crls",
        json!({ "crls": [signed["crl"]] }),
    );
    files.write("crl.pem", text(&merged, "crl"));
    files.write("root.pem", raw(&mount, "ca/pem"));
    let described = files.openssl("crl -in crl.pem -CAfile root.pem -noout -text");
    assert!(described.contains("verify OK"));
    assert_eq!(described.matches("Serial Number").count(), 2000);
}
