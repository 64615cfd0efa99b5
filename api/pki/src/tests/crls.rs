//! CRLs and OCSP.

use super::*;

fn describe(files: &Files, pem: impl AsRef<[u8]>) -> String {
    files.write("crl.pem", pem);
    one_line(&files.openssl("crl -in crl.pem -noout -text"))
}

fn entries(files: &Files, mount: &TestMount<'_>, path: &str) -> usize {
    describe(files, raw(mount, path))
        .matches("Serial Number")
        .count()
}

#[test]
fn auto_rebuild_keeps_the_complete_crl_and_names_the_delta() {
    let (table, files) = (endpoints(), Files::new());
    let mount = issuing_mount(&table);
    write(
        &mount,
        "config/crl",
        json!({ "auto_rebuild": true, "enable_delta": true }),
    );
    raw(&mount, "crl");
    write(
        &mount,
        "config/urls",
        json!({ "delta_crl_distribution_points": "http://a.test/delta" }),
    );
    let before = raw(&mount, "crl/pem");
    assert_has(
        &describe(&files, &before),
        &["Freshest CRL: Full Name: URI:http://a.test/delta"],
    );
    revoke_new(&mount);
    // An ECDSA signature differs each time.
    assert_eq!(raw(&mount, "crl/pem"), before);
    assert!(!describe(&files, raw(&mount, "crl/delta/pem")).contains("Freshest"));
}

#[test]
fn a_delta_is_built_from_its_own_entries_or_those_of_level_1() {
    let (table, files) = (endpoints(), Files::new());
    let mount = issuing_mount(&table);
    write(
        &mount,
        "config/crl",
        json!({ "auto_rebuild": true, "enable_delta": true }),
    );
    for (level, want) in [(1, 1), (2, 2), (2, 3)] {
        mount.data.set_feature_level(level);
        revoke_new(&mount);
        assert_eq!(entries(&files, &mount, "crl/delta/pem"), want);
    }
    read(&mount, "crl/rotate");
    assert_eq!(entries(&files, &mount, "crl/pem"), 3);
    let serial = revoke_new(&mount).replace(':', "").to_uppercase();
    for path in stored(&mount, "listed/") {
        overwrite(&mount, &path, None);
    }
    assert_eq!(entries(&files, &mount, "crl/delta/pem"), 1);
    assert_has(&describe(&files, raw(&mount, "crl/delta/pem")), &[&serial]);
}

#[test]
fn a_crl_is_valid_after_a_clock_that_was_ahead_is_corrected() {
    const WEEK_MS: u64 = 7 * 86_400_000;
    let (table, files) = (endpoints(), Files::new());
    let mut mount = issuing_mount(&table);
    mount.now_ms = (mount.now_ms / WEEK_MS + 1) * WEEK_MS;
    let correct_ms = mount.now_ms + 60_000;
    mount.now_ms += WEEK_MS + 3_600_000;
    let crl = |mount: &TestMount<'_>| describe(&files, raw(mount, "crl/pem"));
    assert_has(&crl(&mount), &[" 01:00:00 "]);
    mount.now_ms = correct_ms;
    assert_eq!(crl(&mount).matches(" 00:00:00 ").count(), 1);
    // Its expiry.
    assert_has(&crl(&mount), &[" 00:05:00 "]);
    revoke_new(&mount);
    // The CRL's own time, and that of the revocation.
    assert_eq!(crl(&mount).matches(" 00:00:00 ").count(), 2);
}

#[test]
fn last_modified_is_sent_once_its_second_is_over() {
    let table = endpoints();
    let mut mount = TestMount::new(&table);
    root(&mount);
    let headers = |mount: &TestMount<'_>| {
        mount
            .run_blocking(Operation::Read, "crl", "{}")
            .unwrap()
            .headers
    };
    assert_eq!(headers(&mount), []);
    mount.now_ms += 1000;
    assert_eq!(
        headers(&mount),
        [("last-modified", "Tue, 14 Nov 2023 22:13:21 GMT".to_owned())]
    );
}

#[test]
fn two_revocations_in_one_second_never_share_last_modified() {
    let table = endpoints();
    for (level, path) in [(1, "crl"), (2, "crl"), (2, "crl/delta")] {
        let mut mount = issuing_mount(&table);
        mount.data.set_feature_level(level);
        write(
            &mount,
            "config/crl",
            json!({ "auto_rebuild": path != "crl" }),
        );
        let stamped = mount.now_ms;
        let mut sent = Vec::new();
        for _ in 0..2 {
            // On a node whose clock is behind, or by a request that is slow to commit.
            mount.now_ms = stamped;
            revoke_new(&mount);
            mount.now_ms += 100_000;
            sent.extend(
                mount
                    .run_blocking(Operation::Read, path, "{}")
                    .unwrap()
                    .headers,
            );
        }
        sent.dedup();
        assert_eq!(sent.len(), if level == 1 { 0 } else { 2 }, "{path}");
        mount.now_ms = stamped + 301_000;
        assert_eq!(
            mount
                .run_blocking(Operation::Read, path, "{}")
                .unwrap()
                .headers
                .len(),
            1
        );
    }
}

#[test]
fn max_crl_entries_stops_the_crl_and_never_a_revocation() {
    let (table, files) = (endpoints(), Files::new());
    let mount = issuing_mount(&table);
    let set = |limit: i64| {
        write(&mount, "config/crl", json!({ "max_crl_entries": limit }))["max_crl_entries"].take()
    };
    mount.data.set_feature_level(1);
    assert_eq!(set(100_000), -1);
    assert_has(
        &refusal(&mount, "config/crl", json!({ "max_crl_entries": 1 })),
        &["needs feature level 2"],
    );
    mount.data.set_feature_level(2);
    assert_eq!(
        [
            set(1),
            set(0),
            read(&mount, "config/crl")["max_crl_entries"].take()
        ],
        [1, 1, 1]
    );
    revoke_new(&mount);
    assert_eq!(entries(&files, &mount, "crl/pem"), 1);
    let issued = write(&mount, "issue/r", json!({ "common_name": "a" }));
    assert_has(
        &refusal(
            &mount,
            "revoke",
            json!({ "serial_number": issued["serial_number"] }),
        ),
        &["is revoked", "size (2)"],
    );
    assert_has(
        &mount
            .run_blocking(Operation::Read, "crl", "{}")
            .unwrap_err()
            .to_string(),
        &["max_crl_entries"],
    );
    assert_eq!(set(-1), -1);
    assert_eq!(entries(&files, &mount, "crl/pem"), 2);
}

#[test]
fn supplied_crls_are_signed_and_merged() {
    let (table, files) = (endpoints(), Files::new());
    let [mount, other] = [(); 2].map(|()| issuing_mount(&table));
    let sign = "issuer/default/sign-revocation-list";
    let reason = json!([{ "id": "2.5.29.21", "value": "CgEB" }]);
    let first = write(
        &mount,
        sign,
        json!({
            "crl_number": 5, "extensions": [{ "id": "1.2.3", "critical": true, "value": "BQA=" }],
            "revoked_certs": [
                { "serial_number": "8a:0b", "revocation_time": 1_600_000_000, "extensions": reason },
                { "serial_number": 10, "revocation_time": "2020-01-01T00:00:00Z" },
            ],
        }),
    );
    assert_has(
        &describe(&files, text(&first, "crl")),
        &[
            "CRL Number: 5",
            "1.2.3: critical",
            "8A0B Revocation Date: Sep 13 12:26:40 2020",
            "Key Compromise",
        ],
    );
    let older = json!([{ "serial_number": "10", "revocation_time": "2019-01-01T00:00:00Z" }]);
    let second = write(
        &mount,
        sign,
        json!({ "crl_number": 6, "delta_crl_base_number": 5, "revoked_certs": older }),
    );
    assert_has(
        &describe(&files, text(&second, "crl")),
        &["Delta CRL Indicator: critical 5"],
    );
    let request = json!({ "crl_number": 9, "crls": [first["crl"], second["crl"]] });
    let merged = describe(
        &files,
        text(
            &write(&mount, "issuer/default/resign-crls", request.clone()),
            "crl",
        ),
    );
    assert_has(
        &merged,
        &[
            "CRL Number: 9",
            "Number: 10 Revocation Date: Jan 1 00:00:00 2019",
            "Key Compromise",
        ],
    );
    assert_eq!(merged.matches("Serial Number").count(), 2);
    files.write("root.pem", raw(&mount, "ca/pem"));
    assert_has(
        &files.openssl("crl -in crl.pem -CAfile root.pem -noout"),
        &["verify OK"],
    );
    assert_has(
        &refusal(&other, "issuer/default/resign-crls", request),
        &["not signed by requested issuer"],
    );
    for (body, why) in [
        (json!({ "next_update": 0 }), "next_update"),
        (
            json!({ "extensions": [{ "id": "2.5.29.20", "value": "" }] }),
            "reserved",
        ),
        (
            json!({ "revoked_certs": [{ "serial_number": "x", "revocation_time": 1 }] }),
            "serial_number",
        ),
        (
            json!({ "revoked_certs": [{ "serial_number": "01" }] }),
            "revocation_time",
        ),
    ] {
        assert_has(&refusal(&mount, sign, body), &[why]);
    }
    patch(
        &mount,
        "issuer/default",
        json!({ "usage": "issuing-certificates" }),
    );
    assert_has(&refusal(&mount, sign, json!({})), &["crl-signing"]);
}

#[test]
fn ocsp_takes_every_sha_2_hash() {
    let (table, files) = (endpoints(), Files::new());
    let mut mount = issuing_mount(&table);
    files.write("root.pem", raw(&mount, "ca/pem"));
    let serial = revoke_new(&mount).replace(':', "");
    for hash in ["sha224", "sha256", "sha384", "sha512"] {
        let about = format!("ocsp -issuer root.pem -{hash} -serial 0x{serial} -no_nonce");
        files.openssl(&format!("{about} -reqout request.der"));
        mount.body = std::fs::read(files.0.path().join("request.der")).unwrap();
        files.write(
            "response.der",
            mount
                .run_blocking(Operation::Write, "ocsp", "{}")
                .unwrap()
                .data
                .unwrap(),
        );
        assert_has(
            &files.openssl(&format!("{about} -respin response.der -CAfile root.pem")),
            &["verify OK", ": revoked"],
        );
    }
}
