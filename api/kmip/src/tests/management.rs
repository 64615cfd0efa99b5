use serde_json::json;
use strongroom_kit::{Cx, Failure, Operation, RequestFields, pem};

use super::{id, outcomes};
use crate::{
    spec::{operation, reason, tag},
    testing::{Server, aes_key, named, ready, request},
    ttlv::{self, Item},
};

const ROLE: &str = "scope/main/role/client";
const DAY_MS: u64 = 24 * 3600 * 1000;

impl Server {
    fn read(&self, path: &str) -> serde_json::Value {
        self.mount.data(Operation::Read, path, "{}").unwrap()
    }

    fn refusal(&self, operation: Operation, path: &str, fields: &serde_json::Value) -> String {
        match self.mount.data(operation, path, fields) {
            Err(Failure::BadRequest(message)) => message,
            other => panic!("{path}: {other:?}"),
        }
    }

    fn is_locked_out(&self) -> bool {
        let reply = self.exchange(&ttlv::encode(&request(
            4,
            &[],
            &[(operation::QUERY, vec![])],
        )));
        assert_eq!(
            reply.closes,
            outcomes(&reply.message) == [Err(reason::AUTHENTICATION_NOT_SUCCESSFUL)]
        );
        reply.closes
    }
}

#[test]
fn a_scope_never_sees_the_objects_of_another() {
    let mut server = Server::new();
    let key = server.create(&[named("disk")]);
    server.connect_as("other", &json!({ "operation_all": true }));
    assert!(server.locate(&[]).is_empty() && server.locate(&[named("disk")]).is_empty());
    for operation in [
        operation::GET,
        operation::GET_ATTRIBUTES,
        operation::REKEY,
        operation::DESTROY,
    ] {
        assert_eq!(
            server.run(operation, &[id(&key)]),
            Err(reason::ITEM_NOT_FOUND)
        );
    }
}

#[test]
fn a_role_allows_only_its_operations_and_an_update_applies_at_once() {
    let server = Server::new();
    let query = || {
        server
            .run(
                operation::QUERY,
                &[Item::enumeration(tag::QUERY_FUNCTION, 1)],
            )
            .map(drop)
    };
    let denied = Err(reason::PERMISSION_DENIED);
    for (update, shown, expected) in [
        (
            json!({ "operation_get": true }),
            json!({ "operation_get": true }),
            denied,
        ),
        (
            json!({ "operation_query": "true" }),
            json!({ "operation_get": true, "operation_query": true }),
            Ok(()),
        ),
        (
            json!({ "operation_get": false, "tls_client_ttl": "1m" }),
            json!({ "operation_query": true, "tls_client_ttl": 60 }),
            Ok(()),
        ),
        (
            json!({ "operation_none": true, "tls_client_ttl": 0 }),
            json!({ "operation_none": true }),
            denied,
        ),
        (
            json!({ "operation_all": true }),
            json!({ "operation_all": true }),
            Ok(()),
        ),
    ] {
        server.write(ROLE, &update);
        assert_eq!((server.read(ROLE), query()), (shown, expected));
    }
    server.refusal(
        Operation::Write,
        ROLE,
        &json!({ "operation_all": true, "operation_destroy": false }),
    );
    server.refusal(
        Operation::Write,
        ROLE,
        &json!({ "tls_client_key_type": "rsa", "tls_client_key_bits": 521 }),
    );
    for (field, value) in [("deactivated_object_operations", "get"), ("ca", "other")] {
        let refusal = server.refusal(Operation::Write, ROLE, &json!({ field: value }));
        assert!(refusal.contains(field), "{refusal}");
        server.write(ROLE, &json!({ field: "" }));
    }
    server.write(ROLE, &json!({ "operation_query": false }));
    assert_eq!((query(), server.locate(&[])), (denied, vec![]));
}

#[test]
fn a_certificate_ends_with_its_revocation_expiry_role_or_scope() {
    let ends: [fn(&mut Server, &serde_json::Value); 5] = [
        |server, issued| {
            drop(server.write(
                &format!("{ROLE}/credential/revoke"),
                &json!({ "serial_number": issued["serial_number"] }),
            ))
        },
        |server, issued| {
            drop(server.write(
                &format!("{ROLE}/credential/revoke"),
                &json!({ "certificate": issued["certificate"] }),
            ))
        },
        |server, _| server.mount.now_ms += 14 * DAY_MS + 1000,
        |server, _| drop(server.mount.data(Operation::Delete, ROLE, "{}").unwrap()),
        |server, _| {
            drop(
                server
                    .mount
                    .data(Operation::Delete, "scope/main", "{}")
                    .unwrap(),
            )
        },
    ];
    for end in ends {
        let mut server = Server::new();
        let issued = server.connect_as("main", &json!({}));
        assert!(!server.is_locked_out());
        end(&mut server, &issued);
        server.write("scope/main", &json!({}));
        server.write(ROLE, &json!({ "operation_all": true }));
        assert!(server.is_locked_out());
    }

    let mut server = Server::new();
    server.refusal(
        Operation::Write,
        &format!("{ROLE}/credential/revoke"),
        &json!({ "serial_number": "1" }),
    );
    // The same names and serial number, with another signature.
    *server.mount.certificates[0].last_mut().unwrap() ^= 1;
    assert!(server.is_locked_out());
}

#[test]
fn a_scope_with_keys_is_deleted_only_by_force_and_leaves_nothing() {
    let server = Server::new();
    let (_, deletion) = ready(
        server
            .mount
            .run_uncommitted(Operation::Write, "scope/main", "{}"),
    )
    .unwrap();
    assert!(deletion.writes.is_empty(), "writing a scope again keeps it");
    server.batch(
        4,
        &[],
        &Vec::from_iter((0..300).map(|n| (operation::CREATE, aes_key(&[named(&n.to_string())])))),
    );
    assert!(
        server
            .refusal(Operation::Delete, "scope/main", &json!({}))
            .contains("(300)")
    );
    server
        .mount
        .data(Operation::Delete, "scope/main", json!({ "force": "true" }))
        .unwrap();
    let left = Vec::from_iter(server.mount.data.paths().into_iter().map(|(path, _)| path));
    assert_eq!(left, ["authority", "config", "server"]);
}

#[test]
fn the_periodic_task_finishes_a_purge_and_forgets_long_expired_certificates() {
    let mut server = Server::new();
    server.create(&[]);
    let fields = RequestFields::default();
    let interrupted = async |cx: Cx<'_>| {
        cx.store.put(
            "a",
            &crate::records::Purge {
                folders: vec!["key".to_owned()],
            },
        )
    };
    ready(server.mount.with_transaction(&fields, interrupted)).unwrap();
    for (days, credentials) in [(43, 1), (2, 0)] {
        server.mount.now_ms += days * DAY_MS;
        ready(server.mount.with_transaction(&fields, async |cx| {
            crate::table().run_periodic_task(cx).await
        }))
        .unwrap();
        assert_eq!(
            ["key/", "purge/", "credential/"].map(|it| server.count(it)),
            [0, 0, credentials]
        );
    }
}

#[test]
fn writing_the_config_never_locks_clients_out() {
    let mut server = Server::new();
    let first = server.read("protocol/tls");
    server.write("config", &json!({ "tls_min_version": "tls13" }));
    assert_eq!(
        server.read("protocol/tls")["certificate"],
        first["certificate"]
    );
    server.write("config", &json!({ "server_hostnames": "kmip.example.com" }));
    assert_ne!(
        server.read("protocol/tls")["certificate"],
        first["certificate"]
    );
    assert!(
        server
            .refusal(
                Operation::Write,
                "config",
                &json!({ "tls_ca_key_bits": 384 })
            )
            .contains("lock out")
    );
    for invalid in [
        json!({ "server_ips": "host" }),
        json!({ "server_hostnames": "a:1" }),
        json!({ "default_tls_client_key_bits": 224 }),
    ] {
        server.refusal(Operation::Write, "config", &invalid);
    }
    assert_eq!(server.read("ca")["ca_pem"], first["ca"]);

    server.mount.now_ms += 3400 * DAY_MS;
    server.connect_as("main", &json!({}));
    server.write("config", &json!({}));
    let summary = |ca: &serde_json::Value| pem::summaries(ca.as_str().unwrap()).unwrap().remove(0);
    let (old, renewed) = (summary(&first["ca"]), summary(&server.read("ca")["ca_pem"]));
    assert!(
        old.subject == renewed.subject
            && old.not_after < renewed.not_after
            && !server.is_locked_out()
    );
}

#[test]
fn the_periodic_task_adds_the_alternative_certificates_once_and_changes_nothing_else() {
    let server = Server::new();
    let keys = |tls: &serde_json::Value| tls["private_key"].as_str().unwrap().to_owned();
    let configured = server.read("protocol/tls");
    // As release 0.4.0 stores it.
    let main_key = pem::encode("PRIVATE KEY", &pem::first(&keys(&configured)).unwrap());
    let record = crate::records::Server {
        certificate: configured["certificate"].as_str().unwrap().to_owned(),
        private_key: main_key.clone().into(),
    };
    let fields = RequestFields::default();
    ready(
        server
            .mount
            .with_transaction(&fields, async |cx| cx.store.put("", &record)),
    )
    .unwrap();

    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let [first, second] = [(); 2].map(|()| {
        let task = async |cx: Cx<'_>| crate::table().run_periodic_task(cx).await;
        runtime
            .block_on(server.mount.with_transaction(&fields, task))
            .unwrap();
        server.read("protocol/tls")
    });
    assert_eq!(first, second);
    assert_eq!(pem::certificates(&keys(&first)).unwrap().len(), 1);
    assert_eq!(pem::private_key(&keys(&first)), pem::private_key(&main_key));
    for field in ["certificate", "ca"] {
        assert_eq!(first[field], configured[field]);
    }
    assert!(!server.is_locked_out());
}

#[test]
fn a_csr_with_the_roles_key_is_signed() {
    let mut server = Server::new();
    let path = format!("{ROLE}/credential/sign");
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA256).unwrap();
    let mut csr = rcgen::CertificateParams::default()
        .serialize_request(&key)
        .unwrap()
        .der()
        .to_vec();
    let fields =
        |csr: &[u8]| json!({ "csr": *pem::encode("CERTIFICATE REQUEST", csr), "format": "der" });
    assert!(
        server
            .refusal(Operation::Write, &path, &fields(&csr))
            .contains("ec with 521 bits")
    );

    server.write(ROLE, &json!({ "tls_client_key_bits": 521 }));
    let issued = server.write(&path, &fields(&csr));
    let der = strongroom_kit::encoding::base64(issued["certificate"].as_str().unwrap()).unwrap();
    server.mount.certificates = vec![der.to_vec()];
    assert!(issued.get("private_key").is_none() && !server.is_locked_out());
    let lookup = json!({ "serial_number": issued["serial_number"], "format": "der" });
    assert_eq!(
        server.mount.data(
            Operation::Read,
            &format!("{ROLE}/credential/lookup"),
            lookup
        ),
        Ok(issued)
    );

    *csr.last_mut().unwrap() ^= 1;
    assert!(
        server
            .refusal(Operation::Write, &path, &fields(&csr))
            .contains("signature")
    );
}

/// From `openssl req -new -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest`.
const RSA_PSS_CSR: &str = "\
-----BEGIN CERTIFICATE REQUEST-----
MIICijCCAT4CAQAwETEPMA0GA1UEAwwGY2xpZW50MIIBIjANBgkqhkiG9w0BAQEF
AAOCAQ8AMIIBCgKCAQEAni1ar1mYqFD7ljHRLl0wxbaGP4SLey3Ihae97w2TjPPb
cy7DXif3NNROmuep7EJz7BsOLv4sSCzmcC4XKbfinG9okzX34KeN3jDwuy3HUWgD
gC7onc+HnvHO3nmbsOukod6hVHLmChqQsGQYmNT7CqzCijTKJABq/zLvUSqbAhvR
eHNzkUAFXal597KJWV4rGrWc34tgRRnBSBsBw1GH52xe/YxCaITX0WX/LExqEhcv
MlybzQg8PKj83IfrzYZTayNm029Mjzcuip+I2RYA3aCl21TdknL0ko1N3js1u2QN
JodgYIdTsoYGs1N6Y5S8ElZNo0br26fq2mjmGFoRcQIDAQABoAAwQQYJKoZIhvcN
AQEKMDSgDzANBglghkgBZQMEAgEFAKEcMBoGCSqGSIb3DQEBCDANBglghkgBZQME
AgEFAKIDAgEgA4IBAQCOw9K9ZitBU6Q2gIlQTn8comDYYe3UhUIRkD/qZ4kAy5Oe
vDvFf9sROVIJz1XtTSogOWEHNLGQhNBp/PgKydjV6IylZNJr0CkPZ/jOLYr278zz
POxDYBvQZd8/MtlHVrVkrteVVbeO/6iXjtSe8nfBb5qhf8lQFB3hHMLilVFn5dM3
POYTPVyNKPX2QPhJ9rqmyYx7WJE1rcSQSLdFR0ZZldbQhtMCrXvQ1L/j/Zn6KnM9
c+NH+JsaOPhlCj5qOS4uIhnUyt+fYVdCm6x63Q9Xe2Cin5T7otFWgKrksrbWGUhM
HH31yEWDvyvYfLsrWQhEK5blFfYGfIgYq1J2vIpd
-----END CERTIFICATE REQUEST-----
";

#[test]
fn an_rsa_pss_csr_is_signed_if_its_signature_is_valid() {
    let server = Server::new();
    let path = format!("{ROLE}/credential/sign");
    let role = json!({ "tls_client_key_type": "rsa", "tls_client_key_bits": 2048 });
    server.write(ROLE, &role);
    let issued = server.write(&path, &json!({ "csr": RSA_PSS_CSR }));
    assert!(issued["certificate"].is_string());

    let mut csr = pem::first(RSA_PSS_CSR).unwrap().to_vec();
    *csr.last_mut().unwrap() ^= 1;
    let fields = json!({ "csr": *pem::encode("CERTIFICATE REQUEST", &csr) });
    let refusal = server.refusal(Operation::Write, &path, &fields);
    assert!(refusal.contains("signature of the CSR"), "{refusal}");
}

#[test]
fn the_default_is_a_bundle_of_the_key_the_certificate_and_the_ca() {
    let server = Server::new();
    for (key_type, label) in [("ec", "EC PRIVATE KEY"), ("rsa", "RSA PRIVATE KEY")] {
        server.write(ROLE, &json!({ "tls_client_key_type": key_type }));
        let issued = server.write(&format!("{ROLE}/credential/generate"), &json!({}));
        let key = pem::first(issued["private_key"].as_str().unwrap());
        assert_eq!(key, pem::first(issued["certificate"].as_str().unwrap()));
        let blocks = pem::blocks(issued["certificate"].as_str().unwrap()).unwrap();
        assert_eq!(
            Vec::from_iter(blocks.iter().map(|it| it.label.as_str())),
            [label, "CERTIFICATE", "CERTIFICATE"]
        );
    }
}
