//! Roles, CSRs and the content of leaf certificates.

use super::*;

#[test]
fn a_name_or_time_that_cannot_be_issued_is_refused_and_not_dropped() {
    let (table, files) = (endpoints(), Files::new());
    let mount = issuing_mount(&table);
    for (field, value, reason) in [
        (
            "alt_names",
            "b.example.com c.example.com",
            "not a valid DNS name",
        ),
        ("alt_names", "a_b.example.com", "not allowed by this role"),
        ("uri_sans", "%%zz://[", "not a valid URI"),
        (
            "not_after",
            "2001-01-01T00:00:00Z",
            "notAfter before notBefore",
        ),
    ] {
        assert_has(
            &refusal(
                &mount,
                "issue/r",
                json!({ "common_name": "a", field: value }),
            ),
            &[reason],
        );
    }
    let issued = write(
        &mount,
        "issue/r",
        json!({ "common_name": "f*.example.com", "alt_names": "b.example.com," }),
    );
    assert_has(
        &files.describe(&issued),
        &["DNS:f*.example.com, DNS:b.example.com"],
    );
    for (field, value) in [
        ("not_before", "2001-01-01T00:00:00Z"),
        ("issuer_ref", "other"),
        ("cert_metadata", "YQ=="),
    ] {
        assert_has(
            &warnings(
                &mount,
                "issue/r",
                json!({ "common_name": "a", field: value }),
            ),
            &[field],
        );
    }
    assert_eq!(
        warnings(
            &mount,
            "issue/r",
            json!({ "common_name": "a", "issuer_ref": "default" })
        ),
        ""
    );
    assert_has(
        &refusal(
            &mount,
            "keys/generate/internal",
            json!({ "external_key_ref": "a" }),
        ),
        &["not supported"],
    );
}

#[test]
fn csrs_of_older_tools_are_signed() {
    let (table, files) = (endpoints(), Files::new());
    let mount = issuing_mount(&table);
    patch(&mount, "roles/r", json!({ "key_type": "any" }));
    files.openssl("genrsa -out rsa.pem 2048");
    for csr in [
        files.csr("-subj /CN=a.test -sha1"),
        files.csr("-subj /CN=a.test -sha1 -key rsa.pem"),
        // BMPString and T61String.
        files.request("MASK:0x800", "-subj /CN=a.test"),
        files.request("MASK:0x4", "-subj /CN=a.test"),
        files.csr("-subj /CN=a.test").replace('\n', "\n\t"),
    ] {
        assert_has(
            &files.describe(&write(&mount, "sign/r", json!({ "csr": csr }))),
            &["Subject: CN = a.test"],
        );
        let mut der = strongroom_kit::pem::first(&csr).unwrap();
        *der.last_mut().unwrap() ^= 1;
        let forged = json!({ "csr": x509::encode_pem("CERTIFICATE REQUEST", &der) });
        assert_eq!(
            refusal(&mount, "sign/r", forged),
            "request signature invalid"
        );
    }
}

#[test]
fn sign_verbatim_adds_no_name_and_issues_no_ca() {
    let (table, files) = (endpoints(), Files::new());
    let mount = issuing_mount(&table);
    for (is_ca, is_kept) in [("FALSE", true), ("TRUE", false)] {
        let request = json!({ "csr": files.csr(&format!("-subj /CN=a.test -addext basicConstraints=CA:{is_ca}")), "ttl": "1h" });
        let described = files.describe(&write(&mount, "sign-verbatim", request.clone()));
        assert!(
            !described.contains("DNS:") && !described.contains("CA:TRUE"),
            "{described}"
        );
        assert_eq!(described.contains("CA:FALSE"), is_kept);
        assert_eq!(
            warnings(&mount, "sign-verbatim", request).is_empty(),
            is_kept
        );
    }
}

#[test]
fn a_role_reads_back_as_terraform_wrote_it() {
    let (table, files) = (endpoints(), Files::new());
    let mount = issuing_mount(&table);
    let policies =
        r#"[{"oid":"1.2.3","cps":""}, {"notice":"a, b","oid":"1.2.4","cps":"http://a"}]"#;
    patch(
        &mount,
        "roles/r",
        json!({ "policy_identifiers": policies, "cn_validations": ["hostname", "email"], "key_type": "ed25519", "key_bits": 2048 }),
    );
    let role = read(&mount, "roles/r");
    assert_eq!(
        role["policy_identifiers"],
        json!([
            r#"{"oid":"1.2.3"}"#,
            r#"{"oid":"1.2.4","cps":"http://a","notice":"a, b"}"#
        ])
    );
    assert_eq!(role["cn_validations"], json!(["hostname", "email"]));
    assert_eq!(
        (&role["key_bits"], &role["serial_number_source"]),
        (&json!(2048), &json!("json-csr"))
    );
    assert_eq!(write(&mount, "roles/r", role.clone()), role);
    let issued = write(&mount, "issue/r", json!({ "common_name": "a" }));
    assert_has(
        &files.describe(&issued),
        &[
            "Policy: 1.2.3 Policy: 1.2.4 CPS: http://a",
            "Explicit Text: a, b",
        ],
    );
    for bad in [
        r#"[{"cps":"http://a"}]"#,
        "[1.2.3",
        r#"[{"oid":"1.2","cps":"http://é"}]"#,
    ] {
        assert_has(
            &refusal(&mount, "roles/r", json!({ "policy_identifiers": bad })),
            &["policy"],
        );
    }
    let reset = patch(
        &mount,
        "roles/r",
        json!({ "allow_any_name": null, "policy_identifiers": null }),
    );
    assert_eq!(
        (&reset["allow_any_name"], &reset["policy_identifiers"]),
        (&json!(false), &json!([]))
    );
}

#[test]
fn responses_name_the_issuer() {
    let table = endpoints();
    let mount = issuing_mount(&table);
    let key_id = &read(&mount, "key/default")["subject_key_id"];
    let issued = write(&mount, "issue/r", json!({ "common_name": "a" }));
    write(
        &mount,
        "revoke",
        json!({ "serial_number": issued["serial_number"] }),
    );
    let stored = read(&mount, &format!("cert/{}", text(&issued, "serial_number")));
    for response in [&issued, &stored, &read(&mount, "cert/ca")] {
        assert_eq!(response["authority_key_id"], *key_id);
    }
    assert_eq!(
        stored["issuer_id"],
        read(&mount, "issuer/default")["issuer_id"]
    );
}

#[test]
fn listings_are_paginated() {
    let table = endpoints();
    let mount = issuing_mount(&table);
    for name in ["a", "b", "c"] {
        revoke_new(&mount);
        write(&mount, &format!("roles/{name}"), json!({}));
        root(&mount);
    }
    for path in [
        "certs",
        "certs/detailed",
        "certs/revoked",
        "roles",
        "issuers",
        "keys",
    ] {
        let all = mount.data(Operation::List, path, "{}").unwrap()["keys"].take();
        let page = mount.data(
            Operation::List,
            path,
            json!({ "after": all[0], "limit": "1" }),
        );
        assert_eq!(page.unwrap()["keys"], json!([all[1]]), "{path}");
    }
}
