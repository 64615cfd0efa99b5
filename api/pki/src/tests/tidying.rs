//! Tidy, its index and its settings.

use super::*;

const HOUR_MS: u64 = 3_600_000;

fn issue(mount: &TestMount<'_>, ttl: &str) -> String {
    text(
        &write(mount, "issue/r", json!({ "common_name": "a", "ttl": ttl })),
        "serial_number",
    )
    .to_owned()
}

/// The numbers of removed certificates and revocations.
fn tidy(mount: &TestMount<'_>, operation: &str) -> [u64; 2] {
    write(
        mount,
        "tidy",
        json!({ operation: true, "safety_buffer": "1h" }),
    );
    let status = read(mount, "tidy-status");
    ["cert_store_deleted_count", "revoked_cert_deleted_count"]
        .map(|count| status[count].as_u64().unwrap())
}

#[test]
fn tidy_reads_no_certificate_that_is_still_valid() {
    let table = endpoints();
    let mut mount = issuing_mount(&table);
    issue(&mount, "1h");
    revoke_new(&mount);
    overwrite(
        &mount,
        &format!("certs/{}", issue(&mount, "100h")),
        Some(b"reading this fails"),
    );
    mount.now_ms += 2 * HOUR_MS;
    assert_eq!(tidy(&mount, "tidy_cert_store"), [0, 0]);
    mount.now_ms += 1000;
    assert_eq!(tidy(&mount, "tidy_cert_store"), [1, 0]);
    assert_eq!(tidy(&mount, "tidy_revoked_certs"), [1, 1]);
    assert_eq!(
        [
            stored(&mount, "certs/").len(),
            stored(&mount, "expiry/").len()
        ],
        [2, 2]
    );
    mount.data.set_feature_level(1);
    assert_eq!(tidy(&mount, "tidy_acme"), [0, 0]);
}

#[test]
fn certificates_from_level_1_are_tidied_before_and_after_they_are_indexed() {
    let table = endpoints();
    let mut mount = mount_of(&table);
    mount.data.set_feature_level(1);
    root(&mount);
    write(
        &mount,
        "roles/r",
        json!({ "allow_any_name": true, "key_type": "ec" }),
    );
    for ttl in ["1h", "4h", "4h", "7h", "100h"] {
        issue(&mount, ttl);
    }
    mount.now_ms += 3 * HOUR_MS;
    assert_eq!(tidy(&mount, "tidy_cert_store"), [1, 0]);
    assert_eq!(stored(&mount, "expiry"), [""; 0]);
    mount.data.set_feature_level(2);
    // An interrupted backfill continues where it stopped.
    for indexed in [2, 4] {
        let fields = RequestFields::default();
        let backfill =
            mount.with_transaction(&fields, async |cx| crate::expiry::backfill(cx, 2).await);
        assert!(!block_on(backfill).unwrap());
        assert_eq!(stored(&mount, "expiry/").len(), indexed);
    }
    for removed in [2, 1] {
        mount.now_ms += 3 * HOUR_MS;
        assert_eq!(tidy(&mount, "tidy_cert_store"), [removed, 0]);
    }
    assert_eq!(
        [
            stored(&mount, "certs/").len(),
            stored(&mount, "expiry/").len()
        ],
        [2, 2]
    );
}

#[test]
fn one_safety_buffer_covers_revoked_certificates_unless_they_have_their_own() {
    let table = endpoints();
    let mount = mount_of(&table);
    for (field, hours, want) in [
        ("safety_buffer", 8760, 8760),
        ("safety_buffer", 1, 1),
        ("revoked_safety_buffer", 5, 5),
        ("safety_buffer", 9, 5),
    ] {
        let auto = write(
            &mount,
            "config/auto-tidy",
            json!({ field: format!("{hours}h") }),
        );
        assert_eq!(auto["revoked_safety_buffer"], want * 3600);
    }
}

#[test]
#[ignore = "needs a process of its own, from whose first poll the backoff counts"]
fn the_startup_backoff_reads_back_and_delays_tidy() {
    let table = endpoints();
    let mut mount = mount_of(&table);
    let (min, max) = (
        "min_startup_backoff_duration",
        "max_startup_backoff_duration",
    );
    let settings = json!({ "enabled": true, "tidy_cert_store": true, "tidy_revocation_queue": true, min: "5000h", max: "6000h" });
    mount.data.set_feature_level(1);
    assert_has(
        &warnings(&mount, "config/auto-tidy", settings.clone()),
        &[min, max, "tidy_revocation_queue"],
    );
    let auto = read(&mount, "config/auto-tidy");
    assert_eq!(
        [
            &auto[min],
            &auto[max],
            &auto["revocation_queue_safety_buffer"]
        ],
        [300, 900, 172_800]
    );
    mount.data.set_feature_level(2);
    assert_eq!(warnings(&mount, "config/auto-tidy", settings), "");
    let auto = read(&mount, "config/auto-tidy");
    assert_eq!(
        (&auto[min], &auto["tidy_revocation_queue"]),
        (&json!(18_000_000), &json!(true))
    );
    assert_has(
        &refusal(&mount, "config/auto-tidy", json!({ max: "1h" })),
        &["must be greater or equal"],
    );
    for (hours, state) in [(0, "Inactive"), (4900, "Inactive"), (1200, "Finished")] {
        mount.now_ms += hours * HOUR_MS;
        block_on(
            mount.with_transaction(&RequestFields::default(), async |cx| {
                table.run_periodic_task(cx).await
            }),
        )
        .unwrap();
        assert_eq!(read(&mount, "tidy-status")["state"], state);
    }
}

#[test]
fn the_status_counts_certificates_on_request() {
    let table = endpoints();
    let mount = issuing_mount(&table);
    issue(&mount, "1h");
    revoke_new(&mount);
    let counts = || {
        let status = read(&mount, "tidy-status");
        ["current_cert_store_count", "current_revoked_cert_count"].map(|name| status[name].as_u64())
    };
    assert_eq!(counts(), [None, None]);
    write(
        &mount,
        "config/auto-tidy",
        json!({ "maintain_stored_certificate_counts": true }),
    );
    assert_eq!(counts(), [Some(3), Some(1)]);
}
