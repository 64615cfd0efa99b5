//! The fields of the cloud methods and GitHub, and logins against servers on loopback. `aws` has
//! its logins beside it.

#[path = "../../../cloud/src/testing.rs"]
mod mocks;

use std::{
    cell::RefCell,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use serde_json::{Value, json};
use strongroom_kit::{
    Failure,
    Operation::{Read, Write},
    Response, StorageView as _,
    testing::{MockHttpServer, MockResponse, TestMount},
};

pub(crate) use self::mocks::{NOW, key_file, parameter, token_services};
use crate::{jose::signer::TestJwtSigner, table};

type Lookup = dyn Fn(&str) -> Option<String>;

thread_local! {
    static ENVIRONMENT: RefCell<Option<Box<Lookup>>> = const { RefCell::new(None) };
}

/// What the handlers of this test see as the environment of the process.
pub(crate) fn set_environment(pairs: &[(&str, &str)]) {
    ENVIRONMENT.set(Some(Box::new(mocks::variables(pairs))));
}

pub(crate) fn environment(name: &str) -> Option<String> {
    let unset = "call set_environment first, or a metadata address would be dialed";
    ENVIRONMENT.with_borrow(|all| all.as_ref().expect(unset)(name))
}

pub(crate) fn mount(kind: &str) -> TestMount<'static> {
    TestMount::new(table(kind).unwrap())
}

pub(crate) async fn write(mount: &TestMount<'_>, path: &str, body: Value) -> Response {
    let response = mount.run(Write, path, body).await;
    response.unwrap_or_else(|error| panic!("{path}: {error}"))
}

pub(crate) fn read(mount: &TestMount<'_>, path: &str) -> Value {
    mount.data(Read, path, "{}").unwrap()
}

/// Method, path, what is written, and a part of what Vault 2.0.1 returns for it.
fn round_trips() -> Vec<(&'static str, &'static str, Value, Value)> {
    vec![
        (
            "aws",
            "config/client",
            json!({}),
            json!({"endpoint": "", "max_retries": -1, "role_arn": "", "rotation_period": 0}),
        ),
        (
            "aws",
            "config/client",
            json!({"endpoint": "http://127.0.0.1:1", "max_retries": 0, "allowed_sts_header_values": "x-FOO-bar"}),
            json!({"endpoint": "http://127.0.0.1:1", "max_retries": 0, "allowed_sts_header_values": ["X-Foo-Bar"]}),
        ),
        (
            "aws",
            "role/r",
            json!({"bound_iam_principal_arn": "arn:aws:iam::1:*", "policies": "x", "ttl": "5s"}),
            json!({"policies": ["x"], "token_policies": ["x"], "ttl": 5, "token_ttl": 5, "period": null, "bound_vpc_id": [], "alias_metadata": {}}),
        ),
        (
            "azure",
            "config",
            json!({"tenant_id": "t", "resource": "r", "max_retries": 5, "retry_delay": 2, "max_retry_delay": 60}),
            json!({"max_retries": 5, "retry_delay": 2_000_000_000_u64, "max_retry_delay": 60_000_000_000_u64, "root_password_ttl": 15_768_000}),
        ),
        (
            "azure",
            "role/r",
            json!({"bound_group_ids": "g", "num_uses": 2}),
            json!({"num_uses": 2, "token_num_uses": 2}),
        ),
        (
            "gcp",
            "config",
            json!({}),
            json!({"custom_endpoint": null, "identity_token_ttl": 0}),
        ),
        (
            "gcp",
            "role/r",
            json!({"type": "gce", "bound_projects": "p", "bound_zone": "z", "bound_zones": [], "bound_region": "r"}),
            json!({"bound_zones": ["z"], "bound_regions": ["r"], "bound_zone": null, "add_group_aliases": false}),
        ),
        (
            "gcp",
            "role/r",
            json!({"type": "iam", "service_accounts": "b@b,a@b"}),
            json!({"bound_service_accounts": ["a@b", "b@b"]}),
        ),
        (
            "github",
            "config",
            json!({"organization": "o", "organization_id": 4, "base_url": "http://127.0.0.1:1/api", "ttl": 4}),
            json!({"base_url": "http://127.0.0.1:1/api/", "ttl": 4, "token_ttl": 4, "max_ttl": null}),
        ),
    ]
}

#[tokio::test]
async fn reads_match_vault_and_can_be_written_back() {
    for (kind, path, written, wanted) in round_trips() {
        let mount = mount(kind);
        write(&mount, path, written).await;
        let got = read(&mount, path);
        for (name, value) in wanted.as_object().unwrap() {
            assert_eq!(&got[name], value, "{kind} {path} {name}");
        }
        let mut again = got.clone();
        let is_older = |name: &str| got.get(format!("token_{name}")).is_some() && name != "type";
        again
            .as_object_mut()
            .unwrap()
            .retain(|name, _| !is_older(name));
        assert_eq!(
            write(&mount, path, again.clone()).await.warnings,
            [""; 0],
            "{kind} {path}"
        );
        assert_eq!(read(&mount, path), again, "{kind} {path}");
    }
    let mount = mount("gcp");
    write(
        &mount,
        "role/r",
        json!({"type": "gce", "bound_labels": "a:b,c:d"}),
    )
    .await;
    assert_eq!(
        read(&mount, "role/r")["bound_labels"],
        json!({"a": "b", "c": "d"})
    );
}

#[tokio::test]
async fn level_1_accepts_the_same_writes_and_stores_no_new_field() {
    for (kind, path, written, _) in round_trips() {
        let mount = mount(kind);
        mount.data.set_feature_level(1);
        write(&mount, path, written).await;
        let (stored, wrapped) = mount.data.paths().remove(0);
        let stored = mount.data.get(&stored, wrapped).await.unwrap().unwrap();
        let stored: Value = serde_json::from_slice(&stored.value).unwrap();
        for name in "endpoint max_retries retry_delay max_retry_delay ttl policies num_uses bound_zone service_accounts".split(' ') {
            assert_eq!(stored.get(name), None, "{kind} {path} {name}");
        }
    }
}

#[tokio::test]
async fn restrictions_that_are_not_enforced_are_refused() {
    for (kind, path, field) in [
        ("aws", "role/r", "bound_misspelled"),
        ("aws", "config/client", "identity_token_audience"),
        ("azure", "config", "rotation_schedule"),
        ("gcp", "role/r", "bound_misspelled"),
    ] {
        let error = mount(kind)
            .run(Write, path, json!({field: "1"}))
            .await
            .unwrap_err();
        assert!(
            error
                .to_string()
                .contains(&format!("{field} is not supported")),
            "{error}"
        );
    }
}

#[tokio::test]
async fn gcp_accepts_the_token_of_the_vault_cli_and_reports_outages() {
    let signer = TestJwtSigner::new("k");
    let keys = json!({"keys": [signer.jwk()]});
    let google = MockHttpServer::start(move |request| match request.line.rsplit('/').next() {
        Some("app@p.iam.gserviceaccount.com") => MockResponse::new(200, &keys),
        Some("gone@p.iam.gserviceaccount.com") => MockResponse::new(404, ""),
        _ => MockResponse::new(503, ""),
    });
    let (google, mount) = (google.await.unwrap(), mount("gcp"));
    write(
        &mount,
        "config",
        json!({"custom_endpoint": {"api": google.url}}),
    )
    .await;
    write(
        &mount,
        "role/r",
        json!({"type": "iam", "bound_service_accounts": "*", "bound_projects": "p"}),
    )
    .await;
    for (account, mut claims, want) in [
        ("app", json!({"exp": NOW + 900}), "Ok"),
        ("app", json!({"exp": NOW + 1000}), "max_jwt_exp"),
        ("app", json!({"exp": NOW - 100}), "is expired"),
        (
            "app",
            json!({"exp": NOW + 900, "nbf": NOW + 100}),
            "not yet valid",
        ),
        ("gone", json!({"exp": NOW + 900}), "BadRequest"),
        ("busy", json!({"exp": NOW + 900}), "Away"),
        (
            "app",
            json!({"exp": NOW + 900, "iss": "accounts.google.com"}),
            "Away",
        ),
    ] {
        claims["aud"] = json!("http://vault/r");
        claims["sub"] = json!(format!("{account}@p.iam.gserviceaccount.com"));
        let login = mount
            .run(
                Write,
                "login",
                json!({"role": "r", "jwt": signer.sign(&claims)}),
            )
            .await;
        let got = format!("{:?}", login.map(drop));
        assert!(got.contains(want), "{claims}: {got}");
    }
}

#[tokio::test]
async fn azure_admits_flexible_scale_sets_by_the_token_alone() {
    let signer = TestJwtSigner::new("k");
    let keys = json!({"keys": [signer.jwk()]});
    let entra = MockHttpServer::start(move |request| {
        let url = format!("http://{}", request.header("host"));
        match request.line.as_str() {
            "GET /keys" => MockResponse::new(200, &keys),
            _ => MockResponse::new(
                200,
                json!({"issuer": format!("{url}/1-2/"), "jwks_uri": format!("{url}/keys")}),
            ),
        }
    });
    let (entra, mount) = (entra.await.unwrap(), mount("azure"));
    let issuer = format!("{}/1-2/", entra.url);
    write(
        &mount,
        "config",
        json!({"tenant_id": "bank.test", "resource": "r", "oidc_discovery_url": issuer}),
    )
    .await;
    write(&mount, "role/r", json!({"bound_scale_sets": "web"})).await;
    let login = async |tenant: &str, resource: &str| {
        let resource =
            format!("/subscriptions/s/resourcegroups/g/providers/Microsoft.Compute/{resource}");
        let claims = json!({"iss": issuer, "aud": "r", "iat": NOW, "tid": tenant, "oid": "o", "appid": "app", "xms_az_rid": resource});
        let body = json!({"role": "r", "jwt": signer.sign(&claims), "vmss_name": "web", "subscription_id": "S", "resource_group_name": "other"});
        mount.run(Write, "login", body).await
    };
    for resource in [
        "virtualMachineScaleSets/web",
        "virtualMachines/web_0a1b2c3d",
    ] {
        let response = login("1-2", resource).await.unwrap();
        assert_eq!(
            response.warnings,
            ["resource_group_name is ignored: the access token does not confirm it"]
        );
        let metadata = response.grant.unwrap().metadata;
        assert_eq!(
            ["app_id", "vmss_name", "resource_group_name"].map(|name| &metadata[name]),
            ["app", "web", "g"]
        );
    }
    for resource in [
        "virtualMachines/web",
        "virtualMachines/web_test",
        "virtualMachines/web_db",
        "virtualMachines/web_a_0a1b2c3d",
    ] {
        assert_eq!(
            login("1-2", resource).await.unwrap_err(),
            Failure::bad_request("scale set not authorized")
        );
    }
    let foreign = login("3-4", "virtualMachineScaleSets/web").await;
    assert_eq!(
        foreign.unwrap_err(),
        Failure::bad_request("the token was issued by another tenant")
    );
}

#[tokio::test]
async fn github_outages_are_retried_and_then_reported_as_such() {
    let has_failed = AtomicBool::new(false);
    let github = MockHttpServer::start(move |request| match request.line.as_str() {
        "GET /orgs/up" if has_failed.swap(true, Relaxed) => {
            MockResponse::new(200, json!({"id": 7}))
        }
        _ => MockResponse::new(502, ""),
    });
    let (github, mount) = (github.await.unwrap(), mount("github"));
    write(
        &mount,
        "config",
        json!({"organization": "up", "base_url": github.url}),
    )
    .await;
    assert_eq!(read(&mount, "config")["organization_id"], 7);
    let outage = mount
        .run(Write, "config", json!({"organization": "down"}))
        .await;
    assert!(matches!(outage, Err(Failure::Away(_))));
}
