//! Logins that need lookups, against a mock of Google's APIs on loopback.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use serde_json::{Value, json};
use strongroom_kit::{
    Failure, LoginGrant,
    Operation::Write,
    testing::{MockHttpServer, MockRequest, MockResponse, TestMount},
};

use crate::{
    cloud::tests::{NOW, key_file, mount, parameter, read, set_environment, token_services, write},
    jose::signer::TestJwtSigner,
};

/// The instance `web` has ID 7, and is in the zonal group `zonal` and the regional group
/// `regional`.
fn apis(request: &MockRequest) -> MockResponse {
    let (path, _) = request.line.split_once('?').unwrap_or((&request.line, ""));
    let instance = |status| json!({"id": "7", "status": status, "selfLink": "link/web", "labels": {"team": "shop", "env": "prod"}});
    let body = match path.replace("/compute/v1/projects/p/", "").as_str() {
        "GET zones/eu-1-b/instances/web" => instance("RUNNING"),
        "GET zones/eu-1-b/instances/stopped" => instance("TERMINATED"),
        "GET zones/eu-1-b/instances/busy" => return MockResponse::new(503, ""),
        "GET zones/eu-1-b/instances/hidden" => {
            return MockResponse::new(403, json!({"error": {"status": "PERMISSION_DENIED"}}));
        }
        "POST zones/eu-1-b/instanceGroups/zonal/listInstances"
            if parameter(request, "pageToken").is_empty() =>
        {
            json!({"nextPageToken": "2"})
        }
        "POST zones/eu-1-b/instanceGroups/zonal/listInstances"
        | "POST regions/eu-1/instanceGroups/regional/listInstances" => {
            json!({"items": [{"instance": "link/web"}]})
        }
        "POST zones/eu-1-b/instanceGroups/other/listInstances" => {
            json!({"items": [{"instance": "link/web2"}]})
        }
        "GET /v1/projects/-/serviceAccounts/1-compute@developer.gserviceaccount.com" => {
            json!({"projectId": "p"})
        }
        "POST /v1/projects/p:getAncestry" => {
            let ids = [("project", "p"), ("folder", "2"), ("organization", "1")];
            json!({"ancestor": ids.map(|(kind, id)| json!({"resourceId": {"type": kind, "id": id}}))})
        }
        _ => return MockResponse::new(404, ""),
    };
    MockResponse::new(200, body)
}

struct Fixture {
    google: MockHttpServer,
    mount: TestMount<'static>,
    signer: TestJwtSigner,
}

impl Fixture {
    /// Without credentials. The APIs reject the first token that they get.
    async fn new() -> Self {
        let (signer, is_first) = (TestJwtSigner::new("k"), AtomicBool::new(true));
        let keys = json!({"keys": [signer.jwk()]});
        let google = MockHttpServer::start(move |request| match token_services(request) {
            Some(response) => response,
            None if request.line == "GET /oauth2/v3/certs" => MockResponse::new(200, &keys),
            None if is_first.swap(false, Relaxed) => MockResponse::new(401, ""),
            None => apis(request),
        });
        let (google, mount) = (google.await.unwrap(), mount("gcp"));
        let url = &google.url;
        write(
            &mount,
            "config",
            json!({"custom_endpoint": {"api": url, "compute": url, "crm": url, "iam": url}}),
        )
        .await;
        Self {
            google,
            mount,
            signer,
        }
    }

    async fn with_key() -> Self {
        let fixture = Self::new().await;
        let response = write(
            &fixture.mount,
            "config",
            json!({"credentials": key_file(&fixture.google)}),
        )
        .await;
        assert_eq!(response.warnings, [""; 0]);
        fixture
    }

    async fn role(&self, mut role: Value) {
        role["type"] = json!("gce");
        role["bound_projects"] = json!("p");
        write(&self.mount, "role/r", role).await;
    }

    async fn log_in(&self, name: &str, id: &str) -> Result<LoginGrant, Failure> {
        let claims = json!({
            "iss": "https://accounts.google.com", "aud": "vault/r", "exp": NOW + 60, "sub": "1",
            "email": "1-compute@developer.gserviceaccount.com", "email_verified": true,
            "google": {"compute_engine": {"project_id": "p", "zone": "eu-1-b", "instance_id": id, "instance_name": name}},
        });
        let response = self
            .mount
            .run(
                Write,
                "login",
                json!({"role": "r", "jwt": self.signer.sign(&claims)}),
            )
            .await?;
        Ok(*response.grant.unwrap())
    }

    async fn outcome(&self, name: &str, id: &str) -> String {
        format!("{:?}", self.log_in(name, id).await.map(drop))
    }
}

#[tokio::test]
async fn labels_and_instance_groups_admit_and_reject() {
    let fixture = Fixture::with_key().await;
    for (labels, groups, zones, expected) in [
        ("team:shop,env:prod", "", "", "Ok"),
        ("team:shop,env:test", "", "", "missing bound label"),
        ("team:shop,absent:", "", "", "missing bound label"),
        ("", "absent,other,zonal", "eu-1-b", "Ok"),
        ("", "regional", "", "Ok"),
        ("", "regional", "eu-1-b", "not part of"),
        ("team:shop", "absent,other", "", "not part of"),
    ] {
        let regions = if zones.is_empty() { "eu-1" } else { "" };
        fixture.role(json!({"bound_labels": labels, "bound_instance_groups": groups, "bound_zones": zones, "bound_regions": regions})).await;
        let outcome = fixture.outcome("web", "7").await;
        assert!(outcome.contains(expected), "{labels} {groups}: {outcome}");
    }
    fixture.role(json!({"bound_regions": ""})).await;
    let outcome = fixture.outcome("web", "7").await;
    assert!(outcome.contains("requires bound_zones"), "{outcome}");
    // One token, and another after the 401.
    assert_eq!(
        fixture
            .google
            .requests()
            .iter()
            .filter(|request| request.line == "POST /token")
            .count(),
        2
    );
}

#[tokio::test]
async fn the_instance_must_be_running_and_an_outage_is_no_failed_login() {
    let fixture = Fixture::with_key().await;
    fixture.role(json!({"bound_labels": "team:shop"})).await;
    for (name, id, expected) in [
        ("web", "8", "BadRequest(\"the instance does not exist"),
        ("gone", "7", "BadRequest(\"the instance does not exist"),
        ("stopped", "7", "BadRequest(\"the instance is not running"),
        (
            "hidden",
            "7",
            "Refused(\"the Compute Engine API rejected the server's request: status 403, PERMISSION_DENIED",
        ),
        ("busy", "7", "Away"),
    ] {
        let outcome = fixture.outcome(name, id).await;
        assert!(outcome.contains(expected), "{name}: {outcome}");
    }
}

#[tokio::test]
async fn a_renewal_compares_the_role_with_what_the_login_found() {
    let fixture = Fixture::with_key().await;
    fixture
        .role(json!({"bound_labels": "team:shop", "bound_instance_groups": "zonal", "bound_zones": "eu-1-b"}))
        .await;
    let grant = fixture.log_in("web", "7").await.unwrap();
    fixture.mount.renew(&grant.internal).await.unwrap();
    write(&fixture.mount, "role/r/labels", json!({"add": "team:bank"})).await;
    assert!(fixture.mount.renew(&grant.internal).await.is_err());
    write(&fixture.mount, "role/r/labels", json!({"add": "team:shop"})).await;
    fixture.mount.renew(&grant.internal).await.unwrap();
}

#[tokio::test]
async fn group_aliases_name_the_project_and_its_ancestors() {
    let fixture = Fixture::new().await;
    set_environment(&[(
        "GCE_METADATA_HOST",
        fixture.google.url.trim_start_matches("http://"),
    )]);
    for (kind, accounts) in [("gce", ""), ("iam", "1")] {
        fixture
            .mount
            .run(strongroom_kit::Operation::Delete, "role/r", "{}")
            .await
            .unwrap();
        let projects = if accounts.is_empty() { "p" } else { "" };
        let role = json!({"type": kind, "bound_projects": projects, "bound_service_accounts": accounts, "add_group_aliases": true});
        write(&fixture.mount, "role/r", role).await;
        assert_eq!(
            fixture.log_in("web", "7").await.unwrap().group_aliases,
            ["project-p", "folder-2", "organization-1"]
        );
    }
    assert_eq!(
        fixture
            .google
            .requests()
            .last()
            .unwrap()
            .header("authorization"),
        "Bearer machine"
    );
    let elsewhere =
        json!({"custom_endpoint": {"api": fixture.google.url, "iam": "unix:elsewhere"}});
    write(&fixture.mount, "config", elsewhere).await;
    assert!(
        fixture
            .outcome("web", "7")
            .await
            .contains("needs its own credentials")
    );
}

#[tokio::test]
async fn only_public_keys_are_fetched_unless_the_role_needs_more_and_the_token_meets_it() {
    let fixture = Fixture::with_key().await;
    fixture.role(json!({})).await;
    fixture.log_in("web", "7").await.unwrap();
    fixture
        .role(json!({"bound_labels": "team:shop", "bound_zones": "other"}))
        .await;
    assert!(
        fixture
            .outcome("web", "7")
            .await
            .contains("zone not authorized")
    );
    assert!(
        fixture
            .google
            .requests()
            .iter()
            .all(|request| request.line.ends_with("/certs"))
    );
}

#[tokio::test]
async fn the_key_is_stored_wrapped_from_level_2_on_and_never_returned() {
    let fixture = Fixture::new().await;
    let (mount, key) = (
        &fixture.mount,
        json!({"credentials": key_file(&fixture.google)}),
    );
    let is_stored = || {
        mount
            .data
            .paths()
            .contains(&("credentials".to_owned(), true))
    };
    mount.data.set_feature_level(1);
    assert!(
        write(mount, "config", key.clone()).await.warnings[0].contains("needs feature level 2")
    );
    assert!(!is_stored());
    let role = json!({"type": "gce", "bound_projects": "p", "add_group_aliases": true});
    assert!(
        mount
            .run(Write, "role/r", role)
            .await
            .unwrap_err()
            .to_string()
            .contains("needs feature level 2")
    );
    fixture.role(json!({"bound_labels": "team:shop"})).await;
    assert!(
        fixture
            .outcome("web", "7")
            .await
            .contains("need feature level 2")
    );
    mount.data.set_feature_level(2);
    assert!(
        fixture
            .outcome("web", "7")
            .await
            .contains("write credentials again")
    );
    write(mount, "config", key).await;
    write(mount, "config", json!({"iam_alias": "unique_id"})).await;
    assert!(is_stored());
    assert!(!read(mount, "config").to_string().contains("PRIVATE KEY"));
    fixture.log_in("web", "7").await.unwrap();
    write(mount, "config", json!({"credentials": ""})).await;
    assert!(!is_stored());
}
