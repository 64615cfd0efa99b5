//! Creating, renewing, importing and revoking CAs.

use async_trait::async_trait;
use strongroom_kit::{
    Failure, Request,
    managed::{
        ManagedKey, ManagedKeyCipher, ManagedKeyRef, ManagedKeySigner, ManagedKeyType, ManagedKeys,
    },
};

use super::*;

const ATTRIBUTES: &str = r#"{ "common_name": "Bank-CA", "country": "CH", "organization": "Bank", "ou": "IT", "locality": "Bern", "province": "BE", "ttl": "100h" }"#;
const VAULT_ORDER: &str = "/C=CH/ST=BE/L=Bern/O=Bank/OU=IT/CN=Bank-CA";
const LEGACY_ORDER: &str = "/C=CH/O=Bank/OU=IT/L=Bern/ST=BE/CN=Bank-CA";

fn attributes(more: Value) -> Value {
    let mut fields: Value = serde_json::from_str(ATTRIBUTES).unwrap();
    fields
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    fields
}

fn subject(response: &Value) -> Vec<u8> {
    let der = strongroom_kit::pem::first(
        response["certificate"]
            .as_str()
            .unwrap_or_else(|| text(response, "csr")),
    )
    .unwrap();
    match x509::parse_certificate(&der) {
        Ok(certificate) => certificate.subject().as_raw().to_vec(),
        Err(_) => x509::VerifiedCsr::parse_and_verify(&der)
            .unwrap()
            .subject()
            .as_raw()
            .to_vec(),
    }
}

#[test]
fn a_new_subject_has_vaults_order() {
    let (table, files) = (endpoints(), Files::new());
    let mount = mount_of(&table);
    let more = json!({ "key_type": "ec", "street_address": "S", "postal_code": "1", "serial_number": "7" });
    let root = write(&mount, "root/generate/internal", attributes(more));
    let want = "Subject: C = CH, ST = BE, L = Bern, street = S, postalCode = 1, O = Bank, OU = IT, CN = Bank-CA, serialNumber = 7";
    assert_has(&files.describe(&root), &[want]);
}

#[test]
fn a_ca_is_renewed_and_cross_signed_under_its_exact_subject() {
    let (table, files) = (endpoints(), Files::new());
    for (name, strings) in [
        (LEGACY_ORDER, "default"),
        (VAULT_ORDER, "default"),
        ("/CN=Bank-CA/OU=IT/O=Bank/L=Bern/ST=BE/C=CH", "utf8only"),
    ] {
        let [mount, other] = [(); 2].map(|()| mount_of(&table));
        let old = files.request(
            strings,
            &format!("-x509 -subj {name} -addext basicConstraints=critical,CA:TRUE"),
        );
        write(
            &mount,
            "config/ca",
            json!({ "pem_bundle": old.clone() + &files.read("key.pem") }),
        );
        let want = subject(&json!({ "certificate": old }));
        write(
            &mount,
            "roles/r",
            json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" }),
        );
        files.write(
            "leaf",
            text(
                &write(&mount, "issue/r", json!({ "common_name": "a" })),
                "certificate",
            ),
        );
        let renewed = write(&mount, "root/generate/existing", attributes(json!({})));
        assert_eq!(subject(&renewed), want, "{name}");
        files.write("root", text(&renewed, "certificate"));
        assert_eq!(files.openssl("verify -CAfile root leaf"), "leaf: OK\n");
        root(&other);
        for path in ["intermediate/generate/existing", "intermediate/cross-sign"] {
            let csr = write(&mount, path, attributes(json!({})));
            assert_eq!(subject(&csr), want, "{name} {path}");
            let request = attributes(json!({ "csr": csr["csr"] }));
            assert_eq!(
                subject(&write(&mount, "root/sign-intermediate", request.clone())),
                want
            );
            // Another mount knows the encodings of Vault and of version 0.1.0. Importing another
            // one warns.
            let crossed = write(&other, "root/sign-intermediate", request);
            let is_kept = strings == "default";
            assert_eq!(subject(&crossed) == want, is_kept, "{name} {path}");
            if path.ends_with("cross-sign") {
                let warned = warnings(
                    &mount,
                    "intermediate/set-signed",
                    json!({ "certificate": crossed["certificate"] }),
                );
                assert_eq!(warned.contains("use_csr_values"), !is_kept, "{warned}");
            }
        }
    }
}

#[test]
fn an_intermediate_keeps_the_subject_that_this_mount_signed_before() {
    let (table, files) = (endpoints(), Files::new());
    let mount = mount_of(&table);
    root(&mount);
    let csr = files.request("default", &format!("-subj {LEGACY_ORDER}"));
    let old = write(
        &mount,
        "root/sign-intermediate",
        json!({ "csr": csr, "use_csr_values": true }),
    );
    let renewed = write(
        &mount,
        "root/sign-intermediate",
        attributes(json!({ "csr": files.csr("-subj /CN=x") })),
    );
    assert_eq!(subject(&renewed), subject(&old));
}

#[test]
fn an_intermediate_takes_its_common_name_and_key_usage_from_the_csr() {
    let (table, files) = (endpoints(), Files::new());
    let mount = mount_of(&table);
    root(&mount);
    let request = json!({ "common_name": "Issuing", "key_type": "ec", "key_usage": "DigitalSignature", "format": "pem_bundle" });
    let generated = write(&mount, "intermediate/generate/exported", request);
    assert!(text(&generated, "csr").starts_with(text(&generated, "private_key")));
    for (use_csr_values, usage) in [
        (false, "critical Certificate Sign"),
        (
            true,
            "critical Digital Signature, Certificate Sign, CRL Sign",
        ),
    ] {
        let signed = write(
            &mount,
            "root/sign-intermediate",
            json!({ "csr": generated["csr"], "use_csr_values": use_csr_values }),
        );
        assert_has(&files.describe(&signed), &["Subject: CN = Issuing", usage]);
    }
    for (path, body) in [
        (
            "root/sign-intermediate",
            json!({ "csr": files.csr("-subj /O=x") }),
        ),
        ("root/generate/internal", json!({ "key_type": "ec" })),
    ] {
        assert_has(&warnings(&mount, path, body), &["empty subject"]);
    }
}

#[test]
fn an_intermediate_outlives_its_issuer_only_if_both_settings_permit_it() {
    let (table, files) = (endpoints(), Files::new());
    let mount = mount_of(&table);
    let end = root(&mount)["expiration"].as_i64().unwrap();
    let csr = files.csr("-subj /CN=x");
    for (behavior, enforce, want) in [
        ("err", false, Some(end)),
        ("err", true, None),
        ("permit", false, Some(end)),
        ("permit", true, Some(end + 3600)),
        ("truncate", true, Some(end)),
        ("always_enforce_err", false, None),
    ] {
        let issuer = write(
            &mount,
            "issuer/default",
            json!({ "leaf_not_after_behavior": behavior }),
        );
        assert_eq!(issuer["leaf_not_after_behavior"], behavior);
        let request =
            json!({ "csr": csr, "ttl": "701h", "enforce_leaf_not_after_behavior": enforce });
        let signed = mount.data(Operation::Write, "root/sign-intermediate", request);
        assert_eq!(
            signed.ok().and_then(|signed| signed["expiration"].as_i64()),
            want,
            "{behavior} {enforce}"
        );
    }
    mount.data.set_feature_level(1);
    let refused = refusal(
        &mount,
        "issuer/default",
        json!({ "leaf_not_after_behavior": "always_enforce_err" }),
    );
    assert_has(&refused, &["needs feature level 2"]);
}

#[test]
fn name_constraints_are_written_and_enforced_below_them() {
    let (table, files) = (endpoints(), Files::new());
    let [top, below] = [(); 2].map(|()| mount_of(&table));
    let root = write(
        &top,
        "root/generate/internal",
        json!({
            "common_name": "Root", "key_type": "ec",
            "permitted_dns_domains": "a.test,.b.test", "excluded_dns_domains": "no.a.test",
            "permitted_ip_ranges": "10.1.2.3/8,fd00::/8", "excluded_ip_ranges": "10.9.0.0/16",
            "permitted_email_addresses": "a.test,x@c.test", "excluded_email_addresses": "bad@a.test",
            "permitted_uri_domains": "a.test,.u.test", "excluded_uri_domains": "no.u.test",
        }),
    );
    assert_has(
        &files.describe(&root),
        &[
            "Name Constraints: critical Permitted: DNS:a.test DNS:.b.test IP:10.0.0.0/255.0.0.0 IP:FD00:0:0:0:0:0:0:0/FF00:0:0:0:0:0:0:0 email:a.test email:x@c.test URI:a.test URI:.u.test",
            "Excluded: DNS:no.a.test IP:10.9.0.0/255.255.0.0 email:bad@a.test URI:no.u.test",
        ],
    );
    let csr = write(
        &below,
        "intermediate/generate/internal",
        json!({ "common_name": "Issuing CA", "key_type": "ec" }),
    );
    let request =
        json!({ "csr": csr["csr"], "format": "pem_bundle", "excluded_dns_domains": "own.b.test" });
    let signed = write(&top, "root/sign-intermediate", request);
    write(
        &below,
        "intermediate/set-signed",
        json!({ "certificate": signed["certificate"] }),
    );
    write(
        &below,
        "roles/r",
        json!({ "allow_any_name": true, "allowed_uri_sans": "*", "key_type": "ec", "ttl": "1h" }),
    );
    for (field, allowed, refused) in [
        (
            "alt_names",
            "x.b.test X.A.TEST *.x.a.test",
            "b.test xa.test x.no.a.test NO.a.test no.a.test. *.a.test own.b.test",
        ),
        ("alt_names", "a@a.test x@c.test", "bad@a.test y@c.test"),
        (
            "ip_sans",
            "10.0.0.1 fd00::1",
            "10.9.0.1 11.0.0.1 fe00::1 ::ffff:10.9.0.1",
        ),
        (
            "uri_sans",
            "http://a.test/x spiffe://x.u.test:80/",
            "http://u.test http://x.no.u.test urn:a:b http://10.0.0.1/ http://a.test@z.test",
        ),
    ] {
        for name in allowed.split(' ') {
            write(
                &below,
                "issue/r",
                json!({ "common_name": "a.test", field: name }),
            );
        }
        for name in refused.split(' ') {
            assert_has(
                &refusal(
                    &below,
                    "issue/r",
                    json!({ "common_name": "a.test", field: name }),
                ),
                &["name constraints of the CA chain forbid"],
            );
        }
    }
    for (path, arguments) in [
        ("sign-verbatim", "-subj /CN=z.test"),
        ("sign-verbatim", "-subj /CN=a.test/emailAddress=y@c.test"),
        (
            "sign-verbatim",
            "-subj /CN=a.test -addext subjectAltName=DNS:z.test",
        ),
        ("root/sign-intermediate", "-subj /CN=z.test"),
    ] {
        assert_has(
            &refusal(
                &below,
                path,
                json!({ "csr": files.csr(arguments), "ttl": "1h" }),
            ),
            &["name constraints of the CA chain forbid"],
        );
    }
    for (field, value) in [
        ("permitted_ip_ranges", "10.0.0.1"),
        ("excluded_dns_domains", "a b"),
        ("permitted_email_addresses", "@a"),
        ("excluded_uri_domains", "1.2.3.4"),
    ] {
        assert_has(
            &refusal(
                &top,
                "root/generate/internal",
                json!({ "common_name": "x", field: value }),
            ),
            &[field],
        );
    }
}

#[test]
fn a_cross_signature_with_constraints_leaves_the_other_path_open() {
    let table = endpoints();
    let [mount, other] = [(); 2].map(|()| mount_of(&table));
    root(&mount);
    write(
        &other,
        "root/generate/internal",
        json!({ "common_name": "Other", "key_type": "ec" }),
    );
    let csr = write(
        &mount,
        "intermediate/cross-sign",
        json!({ "common_name": "Root" }),
    );
    let crossed = write(
        &other,
        "root/sign-intermediate",
        json!({ "csr": csr["csr"], "permitted_dns_domains": "a.test" }),
    );
    let imported = write(
        &mount,
        "intermediate/set-signed",
        json!({ "certificate": crossed["certificate"] }),
    );
    write(
        &mount,
        "roles/r",
        json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" }),
    );
    write(&mount, "issue/r", json!({ "common_name": "z.test" }));
    let path = format!(
        "issuer/{}/issue/r",
        imported["imported_issuers"][0].as_str().unwrap()
    );
    assert_has(
        &refusal(&mount, &path, json!({ "common_name": "z.test" })),
        &["name constraints of the CA chain forbid"],
    );
}

#[test]
fn a_forged_certificate_with_a_revoked_serial_number_is_not_stored() {
    let table = endpoints();
    let [mount, other] = [(); 2].map(|()| mount_of(&table));
    let body = json!({ "common_name": "Root", "key_type": "ec", "ttl": "700h" });
    let ca = write(&other, "root/generate/exported", body);
    let body = json!({ "common_name": "I", "key_type": "ec" });
    let csr = write(&other, "intermediate/generate/internal", body);
    let body = json!({ "csr": csr["csr"], "ttl": "100h" });
    let signed = write(&other, "root/sign-intermediate", body);

    let bundle = [text(&ca, "private_key"), text(&ca, "certificate")].join("\n");
    write(
        &mount,
        "issuers/import/bundle",
        json!({ "pem_bundle": bundle }),
    );
    let bundle = json!({ "pem_bundle": signed["certificate"] });
    let imported = write(&mount, "issuers/import/cert", bundle);
    let id = imported["imported_issuers"][0].as_str().unwrap();
    write(&mount, &format!("issuer/{id}/revoke"), json!({}));

    let serial = text(&signed, "serial_number");
    let hex = serial.replace(':', "");
    let forged = Files::new().csr(&format!("-x509 -subj /CN=forged -set_serial 0x{hex}"));
    let revoked = write(&mount, "revoke", json!({ "certificate": forged }));
    assert_eq!(revoked["state"], "revoked");

    let serial = crate::cert_store::normalize_serial(serial);
    let stored = block_on(
        mount.with_transaction(&RequestFields::default(), async |cx| {
            crate::cert_store::get(cx, &serial).await
        }),
    );
    assert!(stored.unwrap().is_none());
}

#[test]
fn a_revoked_issuer_never_issues_again() {
    let table = endpoints();
    let mount = mount_of(&table);
    root(&mount);
    write(
        &mount,
        "roles/r",
        json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" }),
    );
    let csr = write(
        &mount,
        "intermediate/generate/internal",
        json!({ "common_name": "I", "key_type": "ec" }),
    );
    let signed = write(
        &mount,
        "root/sign-intermediate",
        json!({ "csr": csr["csr"] }),
    );
    let import = || {
        let imported = write(
            &mount,
            "intermediate/set-signed",
            json!({ "certificate": signed["certificate"] }),
        );
        imported["imported_issuers"][0].as_str().unwrap().to_owned()
    };
    let assert_cannot_issue = |id: &str| {
        assert_has(
            &refusal(
                &mount,
                &format!("issuer/{id}/issue/r"),
                json!({ "common_name": "a" }),
            ),
            &["may not be used for issuing-certificates"],
        );
        assert_eq!(
            read(&mount, &format!("issuer/{id}"))["usage"],
            "crl-signing,ocsp-signing,read-only"
        );
    };
    let id = import();
    let path = format!("issuer/{id}");
    write(&mount, &format!("{path}/revoke"), json!({}));
    assert_has(
        &refusal(&mount, &path, json!({ "issuer_name": "old" })),
        &["a revoked issuer"],
    );
    assert!(
        mount
            .run_blocking(
                Operation::Patch,
                &path,
                json!({ "usage": "issuing-certificates" })
            )
            .is_err()
    );
    assert_eq!(
        patch(&mount, &path, json!({ "issuer_name": "old" }))["issuer_name"],
        "old"
    );
    assert_cannot_issue(&id);
    // What a rename by version 0.1.0 has stored.
    block_on(
        mount.with_transaction(&RequestFields::default(), async |cx| {
            let mut issuer = cx
                .store
                .get_or_not_found::<crate::authorities::PkiIssuer>(&id)
                .await?;
            issuer.usage.push("issuing-certificates".to_owned());
            cx.store.put(&id, &issuer)
        }),
    )
    .unwrap();
    assert_cannot_issue(&id);
    mount.run_blocking(Operation::Delete, &path, "{}").unwrap();
    let id = import();
    assert_cannot_issue(&id);
    // Nor without its parent.
    for id in [id.as_str(), "default"] {
        let path = format!("issuer/{id}");
        mount.run_blocking(Operation::Delete, &path, "{}").unwrap();
    }
    assert_cannot_issue(&import());
}

#[test]
#[rustfmt::skip]
fn no_exclusion_is_without_effect() {
    let table = endpoints();
    let mount = mount_of(&table);
    for (field, value) in [
        ("excluded_dns_domains", "*.example.com"), ("excluded_email_addresses", "*@example.com"), ("excluded_uri_domains", "spiffe://example.com"),
    ] {
        let root = json!({ "common_name": "The Root", "key_type": "ec", field: value });
        assert_has(&refusal(&mount, "root/generate/internal", root), &[field, "contain a wildcard"]);
    }
    write(&mount, "root/generate/internal", json!({
        "common_name": "The Root", "key_type": "ec", "ttl": "700h", "excluded_dns_domains": "example.com", "excluded_email_addresses": "ceo@example.org",
    }));
    write(&mount, "roles/r", json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" }));
    let csr = write(&mount, "intermediate/generate/internal", json!({ "common_name": "The Issuer", "key_type": "ec" }));
    let signed = write(&mount, "root/sign-intermediate", json!({ "csr": csr["csr"] }));
    let imported = write(&mount, "intermediate/set-signed", json!({ "certificate": signed["certificate"] }));
    let issuer = format!("issuer/{}", imported["imported_issuers"][0].as_str().unwrap());
    patch(&mount, &issuer, json!({ "manual_chain": ["self"] }));
    let issue = format!("{issuer}/issue/r");
    write(&mount, &issue, json!({ "common_name": "a.example.org" }));
    for name in ["a.example.com", "ceo@example.org."] {
        assert_has(&refusal(&mount, &issue, json!({ "common_name": name })), &["is excluded"]);
    }
}

#[test]
fn issuer_settings_read_back_as_in_vault() {
    let table = endpoints();
    let mount = mount_of(&table);
    root(&mount);
    let field = "revocation_signature_algorithm";
    assert_eq!(read(&mount, "issuer/default")[field], "ECDSAWithSHA256");
    let issuer = patch(
        &mount,
        "issuer/default",
        json!({ "usage": ["ocsp-signing", "crl-signing"], field: "ecdsawithsha384" }),
    );
    assert_eq!(
        [&issuer["usage"], &issuer[field]],
        ["crl-signing,ocsp-signing,read-only", "ECDSAWithSHA384"]
    );
    assert_has(
        &refusal(&mount, "issuer/default", json!({ field: "SHA256WithRSA" })),
        &["cannot sign with"],
    );
    for name in ["next", ""] {
        assert_eq!(
            write(
                &mount,
                "root/rotate/internal",
                json!({ "common_name": "N", "key_type": "ec" })
            )["issuer_name"],
            name
        );
    }
}

#[test]
fn an_indented_bundle_with_ec_parameters_is_imported_with_the_usages_of_its_certificate() {
    let (table, files) = (endpoints(), Files::new());
    let mount = mount_of(&table);
    let ca = files
        .csr("-x509 -subj /CN=x -addext basicConstraints=CA:TRUE -addext keyUsage=keyCertSign");
    let key = files.read("key.pem");
    assert!(key.contains("EC PARAMETERS"));
    write(&mount, "keys/import", json!({ "pem_bundle": key }));
    let warned = warnings(
        &mount,
        "config/ca",
        json!({ "pem_bundle": (ca + &key).replace('\n', "\n    ") }),
    );
    assert_has(&warned, &["CRLSign"]);
    assert_eq!(
        read(&mount, "issuer/default")["usage"],
        "issuing-certificates,ocsp-signing,read-only"
    );
    assert_eq!(
        write(&mount, "issuer/default", json!({ "issuer_name": "a" }))["usage"],
        "issuing-certificates,ocsp-signing,read-only"
    );
    assert_has(
        &refusal(&mount, "issuer/default", json!({ "usage": "crl-signing" })),
        &["CRLSign"],
    );
}

#[test]
fn deleting_an_issuer_succeeds_only_if_it_is_gone() {
    let table = endpoints();
    for is_registry_malformed in [false, true] {
        let mount = mount_of(&table);
        let delete = |path: &str| mount.run_blocking(Operation::Delete, path, "{}");
        delete("issuer/default").unwrap();
        // The API path of an issuer is also its storage path.
        let issuer = format!("issuer/{}", text(&root(&mount), "issuer_id"));
        delete("issuer/unknown").unwrap();

        let malformed = if is_registry_malformed {
            "register"
        } else {
            &issuer
        };
        overwrite(&mount, malformed, Some(b"not JSON"));
        let failure = delete(&issuer).err();
        assert!(
            matches!(failure, Some(Failure::Internal(_))),
            "{malformed}: {failure:?}"
        );
        assert_eq!(stored(&mount, "issuer/"), [issuer]);
    }
}

/// A managed P-256 key that is found under every name, and whose signatures are not valid.
#[derive(Clone)]
struct FakeManagedKey {
    public_key_der: Vec<u8>,
}

#[async_trait]
impl ManagedKeys for FakeManagedKey {
    async fn find(&self, _: ManagedKeyRef<'_>) -> Result<ManagedKey, Failure> {
        Ok(ManagedKey {
            id: "managed-key-id".to_owned(),
            key_type: ManagedKeyType::Ec(256),
            public: self.public_key_der.clone(),
            signer: Box::new(self.clone()),
        })
    }

    async fn find_cipher(
        &self,
        _: ManagedKeyRef<'_>,
    ) -> Result<Option<Box<dyn ManagedKeyCipher>>, Failure> {
        Ok(None)
    }
}

#[async_trait]
impl ManagedKeySigner for FakeManagedKey {
    async fn sign(&self, _digest: &[u8], _pss: bool) -> Result<Vec<u8>, Failure> {
        Ok(vec![1; 64])
    }
}

#[test]
fn a_managed_key_is_linked_to_an_issuer_that_was_imported_before_it() {
    assert_links_imported_issuer("keys/generate/kms", json!({ "managed_key_name": "hsm" }));
}

#[test]
fn a_csr_for_a_managed_key_links_an_issuer_that_was_imported_before_it() {
    let body = json!({ "managed_key_name": "hsm", "common_name": "I" });
    assert_links_imported_issuer("intermediate/generate/kms", body);
}

/// Imports an issuer without its key, and checks that a write to `path`, which adds that key as a
/// managed key, links the two.
fn assert_links_imported_issuer(path: &str, body: Value) {
    let table = endpoints();
    let [mount, other] = [(); 2].map(|()| mount_of(&table));
    let ca = root(&other);
    let bundle = json!({ "pem_bundle": ca["certificate"] });
    let imported = write(&mount, "issuers/import/cert", bundle);
    let issuer = format!(
        "issuer/{}",
        imported["imported_issuers"][0].as_str().unwrap()
    );
    assert_eq!(read(&mount, &issuer)["key_id"], "");

    let der = x509::first_certificate_der(text(&ca, "certificate")).unwrap();
    let certificate = x509::parse_certificate(&der).unwrap();
    let managed_key = FakeManagedKey {
        public_key_der: certificate.public_key().raw.to_vec(),
    };
    let fields = RequestFields::from(body.as_object().unwrap().clone());
    let response = block_on(mount.with_transaction(&fields, async |cx| {
        let request = Request {
            path,
            managed_keys: &managed_key,
            ..*cx.request
        };
        table.handle_request(&(), cx.store, &request).await
    }));

    let key: Value = serde_json::from_slice(&response.unwrap().data.unwrap()).unwrap();
    assert_eq!(read(&mount, &issuer)["key_id"], text(&key, "key_id"));
}
