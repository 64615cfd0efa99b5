//! A login gets no more than Vault gives it.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use strongroom_kit::{
    Operation::Write,
    RequestFields, pem,
    testing::{MockHttpServer, MockResponse, TestMount},
};

use crate::support::lab::Lab;

fn mount(kind: &str) -> TestMount<'static> {
    TestMount::new(strongroom_methods::table(kind).unwrap())
}

/// Checks when `login` is refused with `refusal`: on a new mount, on one of version 0.2.0, and with
/// the option `strict_logins`.
async fn assert_strict(mut mount: TestMount<'_>, object: &str, login: Value, refusal: &str) {
    for (is_new, option, want) in [
        (true, "", true),
        (true, "false", false),
        (false, "", false),
        (false, "true", true),
    ] {
        if !is_new {
            let none = RequestFields::default();
            let removal = mount.with_transaction(&none, async |cx| {
                cx.store.write(format!("strict/{object}"), None, false);
                Ok(())
            });
            removal.await.unwrap();
        }
        mount.options = Some(BTreeMap::from([(
            "strict_logins".to_owned(),
            option.to_owned(),
        )]));
        let outcome = mount.run(Write, "login", &login).await;
        let is_refused = outcome.is_err_and(|why| why.to_string().contains(refusal));
        assert_eq!(is_refused, want, "new: {is_new}, option: {option:?}");
    }
}

#[tokio::test]
async fn a_secret_id_that_is_wider_than_its_role_is_refused() {
    let mount = mount("approle");
    for (path, body) in [
        ("role/r", json!({ "role_id": "r" })),
        (
            "role/r/custom-secret-id",
            json!({ "secret_id": "wide", "cidr_list": "127.0.0.0/16" }),
        ),
        (
            "role/r/custom-secret-id",
            json!({ "secret_id": "narrow", "cidr_list": "127.0.0.1" }),
        ),
        ("role/r/custom-secret-id", json!({ "secret_id": "unbound" })),
        ("role/r", json!({ "secret_id_bound_cidrs": "127.0.0.0/24" })),
        ("login", json!({ "role_id": "r", "secret_id": "narrow" })),
        ("login", json!({ "role_id": "r", "secret_id": "unbound" })),
    ] {
        mount.run(Write, path, body).await.unwrap();
    }
    let login = json!({ "role_id": "r", "secret_id": "wide" });
    assert_strict(mount, "r", login, "no longer within").await;
}

#[tokio::test]
async fn a_mount_with_an_oidc_client_refuses_jwt_logins() {
    let provider = MockHttpServer::start(|_| MockResponse::new(404, ""))
        .await
        .unwrap();
    let mount = mount("jwt");
    let config = json!({ "oidc_discovery_url": provider.url, "oidc_client_id": "a", "oidc_client_secret": "b", "skip_jwks_validation": true });
    mount.run(Write, "config", config).await.unwrap();
    let role = json!({ "role_type": "jwt", "user_claim": "sub", "bound_subject": "s" });
    mount.run(Write, "role/r", role).await.unwrap();
    let login = json!({ "role": "r", "jwt": "a.b.c" });
    assert_strict(mount, "config", login, "only OIDC logins").await;
}

#[tokio::test]
async fn a_certificate_login_without_a_name_prefers_the_role_that_holds_the_certificate() {
    let lab = Lab::new(1).await;
    lab.set("sys/mounts/pki", json!({ "type": "pki" })).await;
    lab.set(
        "pki/roles/r",
        json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" }),
    )
    .await;
    let mut pems = Vec::new();
    for path in ["pki/root/generate/internal", "pki/issue/r", "pki/issue/r"] {
        let issued = lab
            .set(path, json!({ "common_name": "host", "key_type": "ec" }))
            .await;
        pems.push(issued["data"]["certificate"].as_str().unwrap().to_owned());
    }
    let [ca, own, other] = [0, 1, 2].map(|at| pems[at].as_str());
    // The choices are those of Vault 2.0.1.
    for (name, certificates, allowed, want) in [
        ("kiosk", vec![own], "host", "kiosk"),
        ("kiosk", vec![own, ca], "host", "kiosk"),
        ("kiosk", vec![ca, own], "host", "kiosk"),
        ("kiosk", vec![own], "another", "fleet"),
        ("kiosk", vec![other], "host", "fleet"),
        ("a", vec![other, own], "host", "fleet"),
    ] {
        let mut mount = mount("cert");
        mount.now_ms = lab.cluster.now_ms();
        mount.certificates = vec![pem::certificates(own).unwrap()[0].to_vec()];
        let fleet = json!({ "certificate": ca });
        mount.run(Write, "certs/fleet", fleet).await.unwrap();
        let role =
            json!({ "certificate": certificates.join("\n"), "allowed_common_names": allowed });
        mount
            .run(Write, &format!("certs/{name}"), role)
            .await
            .unwrap();
        let grant = mount
            .run(Write, "login", "{}")
            .await
            .unwrap()
            .grant
            .unwrap();
        assert_eq!(grant.metadata["cert_name"], want);
    }
}

#[tokio::test]
async fn a_period_limits_the_ttl_of_a_batch_token() {
    let lab = Lab::new(1).await;
    let batch = json!({ "type": "approle", "config": { "token_type": "batch" } });
    lab.set("sys/auth/approle", batch).await;
    for (ttl, max_ttl, want) in [(0, 0, 3600), (7200, 0, 3600), (60, 0, 60), (0, 100, 100)] {
        lab.role(json!({ "token_period": 3600, "token_ttl": ttl, "token_max_ttl": max_ttl }))
            .await;
        let auth = lab.log_in(0).await.json()["auth"].clone();
        assert_eq!(
            (&auth["token_type"], &auth["lease_duration"]),
            (&json!("batch"), &json!(want))
        );
    }
}
