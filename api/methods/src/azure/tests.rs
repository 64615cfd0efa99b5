//! Lookups and the rotation of the client secret, against a mock of Azure on loopback.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use serde_json::{Value, json};
use strongroom_kit::{
    Failure, LoginGrant,
    Operation::{Delete, Write},
    RequestFields,
    testing::{MockHttpServer, MockRequest, MockResponse, TestMount},
};

use crate::{
    cloud::tests::{NOW, mount, parameter, read, set_environment, write},
    jose::signer::TestJwtSigner,
};

const GROUP: &str = "/subscriptions/s/resourceGroups/g/providers";
const IDENTITY: &str = "Microsoft.ManagedIdentity/userAssignedIdentities/id";
const VM: &str = "Microsoft.Compute/virtualMachines/vm";

/// The application's secrets, each its own key ID.
#[derive(Default)]
struct Application {
    secrets: BTreeSet<String>,
    /// A secret that Entra ID does not accept yet.
    propagating: String,
}

fn id(resource: &str) -> String {
    format!("{GROUP}/{resource}")
}

/// The principal `o` is an identity of every resource but `foreign`.
fn resource_manager(request: &MockRequest, path: &str) -> MockResponse {
    let system = json!({"principalId": "o"});
    let body = match path
        .replace(&format!("{GROUP}/"), "")
        .replace("Microsoft.Compute/", "")
        .as_str()
    {
        "GET virtualMachines/vm" | "GET virtualMachines/web_0a1b2c3d" => {
            json!({"location": "westeurope", "identity": system})
        }
        "GET virtualMachines/foreign" => {
            json!({"location": "westeurope", "identity": {"principalId": "other"}})
        }
        "GET virtualMachines/flex" => json!({
            "location": "westeurope", "identity": {"userAssignedIdentities": {id(IDENTITY): {}}},
            "properties": {"virtualMachineScaleSet": {"id": id("Microsoft.Compute/virtualMachineScaleSets/web")}},
        }),
        "GET virtualMachines/busy" => return MockResponse::new(503, ""),
        "GET virtualMachines/hidden" => {
            return MockResponse::new(403, json!({"error": {"code": "AuthorizationFailed"}}));
        }
        "GET virtualMachineScaleSets/web" => {
            json!({"location": "westeurope", "identity": {"userAssignedIdentities": {id(IDENTITY): system}}})
        }
        "GET /subscriptions/s/providers/Microsoft.Web" => {
            json!({"resourceTypes": [{"resourceType": "sites", "apiVersions": ["2025-01-01-preview", "2024-01-01", "2023-01-01"]}]})
        }
        "GET Microsoft.Web/sites/app" if parameter(request, "api-version") == "2024-01-01" => {
            json!({"location": "West Europe", "identity": system})
        }
        "GET Microsoft.ManagedIdentity/userAssignedIdentities/id" => json!({"properties": system}),
        "GET Microsoft.ManagedIdentity/userAssignedIdentities" => {
            match parameter(request, "page").as_str() {
                "" => {
                    json!({"value": [], "nextLink": format!("http://{}/list?page=2", request.header("host"))})
                }
                _ => json!({"value": [{"properties": system}]}),
            }
        }
        _ => return MockResponse::new(404, ""),
    };
    MockResponse::new(200, body)
}

fn azure(request: &MockRequest, keys: &Value, application: &mut Application) -> MockResponse {
    let url = format!("http://{}", request.header("host"));
    let (path, _) = request.line.split_once('?').unwrap_or((&request.line, ""));
    let body = match path {
        "GET /.well-known/openid-configuration" => {
            json!({"issuer": url, "jwks_uri": format!("{url}/keys")})
        }
        "GET /keys" => keys.clone(),
        "GET /metadata/identity/oauth2/token" => {
            json!({"access_token": "machine", "expires_in": "3600"})
        }
        "POST /t/oauth2/v2.0/token" => {
            let secret = parameter(request, "client_secret");
            if !application.secrets.contains(&secret) || secret == application.propagating {
                return MockResponse::new(401, json!({"error": "invalid_client"}));
            }
            json!({"access_token": secret, "expires_in": 0})
        }
        _ if request.header("authorization").is_empty() => return MockResponse::new(401, ""),
        "GET /v1.0/applications(appId='c')" => {
            json!({"id": "app", "passwordCredentials": Vec::from_iter(application.secrets.iter().map(|id| json!({"keyId": id})))})
        }
        "POST /v1.0/applications/app/addPassword" => {
            application.secrets.insert("new".to_owned());
            json!({"secretText": "new"})
        }
        "POST /v1.0/applications/app/removePassword" => {
            let body: Value = serde_json::from_str(&request.body).unwrap();
            application.secrets.remove(body["keyId"].as_str().unwrap());
            return MockResponse::new(204, "");
        }
        _ => return resource_manager(request, path),
    };
    MockResponse::new(200, body)
}

struct Fixture {
    azure: MockHttpServer,
    application: Arc<Mutex<Application>>,
    mount: TestMount<'static>,
    signer: TestJwtSigner,
}

impl Fixture {
    async fn new(client_secret: &str) -> Self {
        let (signer, application) = (
            TestJwtSigner::new("k"),
            Arc::<Mutex<Application>>::default(),
        );
        application.lock().unwrap().secrets.insert("old".to_owned());
        let (keys, shared) = (json!({"keys": [signer.jwk()]}), Arc::clone(&application));
        let server = MockHttpServer::start(move |request| {
            azure(request, &keys, &mut shared.lock().unwrap())
        });
        let (azure, mount) = (server.await.unwrap(), mount("azure"));
        let url = &azure.url;
        let config = json!({
            "tenant_id": "t", "resource": "r", "client_id": "c", "client_secret": client_secret, "max_retries": 0,
            "oidc_discovery_url": url, "authority_url": url, "graph_url": url, "resource_manager_url": url,
        });
        write(&mount, "config", config).await;
        Self {
            azure,
            application,
            mount,
            signer,
        }
    }

    /// Logs in with a token that names `resource`, by a role with only these bounds.
    async fn log_in(
        &self,
        role: Value,
        resource: &str,
        mut request: Value,
    ) -> Result<LoginGrant, Failure> {
        self.mount.run(Delete, "role/r", "{}").await.unwrap();
        write(&self.mount, "role/r", role).await;
        let claims = json!({"iss": self.azure.url, "aud": "r", "iat": NOW, "tid": "t", "oid": "o", "xms_mirid": id(resource)});
        request["role"] = json!("r");
        request["jwt"] = json!(self.signer.sign(&claims));
        Ok(*self
            .mount
            .run(Write, "login", request)
            .await?
            .grant
            .unwrap())
    }

    /// The token of the lookup of a successful login.
    async fn lookup_token(&self) -> String {
        self.log_in(json!({"bound_locations": "westeurope"}), VM, json!({}))
            .await
            .unwrap();
        self.azure
            .requests()
            .last()
            .unwrap()
            .header("authorization")
            .to_owned()
    }

    async fn after(&mut self, seconds: u64) -> Result<(), Failure> {
        self.mount.now_ms += seconds * 1000;
        let table = self.mount.table;
        self.mount
            .with_transaction(&RequestFields::default(), async |cx| {
                table.run_periodic_task(cx).await
            })
            .await
    }
}

#[tokio::test]
async fn each_bound_admits_and_rejects_by_the_resource_in_the_token() {
    let fixture = Fixture::new("old").await;
    for (bound, value, resource, expected) in [
        ("locations", "WestEurope", "virtualMachines/vm", "Ok"),
        (
            "locations",
            "eastus",
            "virtualMachines/vm",
            "BadRequest(\"location not authorized",
        ),
        (
            "locations",
            "westeurope",
            "virtualMachineScaleSets/web/virtualMachines/0",
            "Ok",
        ),
        ("subscription_ids", "s", "virtualMachines/vm", "Ok"),
        (
            "subscription_ids",
            "other",
            "virtualMachines/vm",
            "BadRequest(\"subscription not authorized",
        ),
        ("resource_groups", "g", "virtualMachines/vm", "Ok"),
        (
            "resource_groups",
            "other",
            "virtualMachines/vm",
            "BadRequest(\"resource group not authorized",
        ),
        ("scale_sets", "web", "virtualMachineScaleSets/web", "Ok"),
        ("scale_sets", "web", "virtualMachines/flex", "Ok"),
        (
            "scale_sets",
            "db",
            "virtualMachines/flex",
            "BadRequest(\"scale set not authorized",
        ),
        (
            "scale_sets",
            "web",
            "virtualMachines/web_0a1b2c3d",
            "BadRequest(\"scale set not authorized",
        ),
        (
            "resource_groups",
            "g",
            "virtualMachines/foreign",
            "BadRequest(\"token object id does not match",
        ),
        (
            "resource_groups",
            "g",
            "virtualMachines/deleted",
            "BadRequest(\"the resource does not exist",
        ),
        (
            "resource_groups",
            "g",
            "virtualMachines/hidden",
            "Refused(\"Azure Resource Manager rejected the server's request: status 403, Auth",
        ),
        ("resource_groups", "g", "virtualMachines/busy", "Away"),
    ] {
        let (role, resource) = (
            json!({format!("bound_{bound}"): value}),
            format!("Microsoft.Compute/{resource}"),
        );
        let outcome = format!(
            "{:?}",
            fixture
                .log_in(role, &resource, json!({"vmss_name": "web"}))
                .await
                .map(drop)
        );
        assert!(
            outcome.contains(expected),
            "{bound}={value} {resource}: {outcome}"
        );
    }
    let grant = fixture
        .log_in(
            json!({"bound_locations": "westeurope"}),
            "Microsoft.Web/sites/app",
            json!({}),
        )
        .await
        .unwrap();
    fixture.mount.renew(&grant.internal).await.unwrap();
    write(
        &fixture.mount,
        "role/r",
        json!({"bound_locations": "eastus"}),
    )
    .await;
    assert!(fixture.mount.renew(&grant.internal).await.is_err());
}

#[tokio::test]
async fn a_token_without_a_resource_proves_only_a_subscription_and_a_resource_group() {
    let fixture = Fixture::new("old").await;
    let node = json!({"subscription_id": "s", "resource_group_name": "nodes", "vm_name": "vm"});
    for (role, request, expected) in [
        (
            json!({"bound_resource_groups": "other,g"}),
            node.clone(),
            "Ok",
        ),
        (
            json!({"bound_resource_groups": "other"}),
            node.clone(),
            "does not match",
        ),
        (
            json!({"bound_subscription_ids": "other"}),
            node,
            "subscription not authorized",
        ),
        (
            json!({"bound_subscription_ids": "s"}),
            json!({}),
            "are required",
        ),
        (
            json!({"bound_resource_groups": "g"}),
            json!({"resource_id": id("Microsoft.Web/sites/app")}),
            "Ok",
        ),
        (
            json!({"bound_resource_groups": "g"}),
            json!({"resource_id": id("Microsoft.Compute/virtualMachines/foreign")}),
            "does not match",
        ),
        (
            json!({"bound_resource_groups": "g"}),
            json!({"resource_id": id("Microsoft.Compute/virtualMachines/..")}),
            "not valid",
        ),
        (
            json!({"bound_resource_groups": "other"}),
            json!({"resource_id": format!("/subscriptions/s/resourceGroups/other/providers/{IDENTITY}{}/g/providers/{IDENTITY}", "/.\t.".repeat(5))}),
            "not valid",
        ),
        (
            json!({"bound_locations": "westeurope"}),
            json!({"resource_id": id(VM)}),
            "names its resource",
        ),
    ] {
        let case = format!("{role} {request}");
        let outcome = format!(
            "{:?}",
            fixture.log_in(role, IDENTITY, request).await.map(drop)
        );
        assert!(outcome.contains(expected), "{case}: {outcome}");
    }
}

#[tokio::test]
async fn the_servers_identity_is_used_only_on_request() {
    let fixture = Fixture::new("").await;
    set_environment(&[("AZURE_POD_IDENTITY_AUTHORITY_HOST", &fixture.azure.url)]);
    fixture
        .log_in(json!({"bound_resource_groups": "g"}), VM, json!({}))
        .await
        .unwrap();
    let closed = fixture
        .log_in(json!({"bound_locations": "westeurope"}), VM, json!({}))
        .await;
    assert!(
        closed
            .unwrap_err()
            .to_string()
            .contains("rejects every login")
    );
    let is_public = |request: &MockRequest| {
        request.line.ends_with("/keys") || request.line.ends_with("/openid-configuration")
    };
    assert!(fixture.azure.requests().iter().all(is_public));
    write(
        &fixture.mount,
        "config",
        json!({"use_server_credentials": true}),
    )
    .await;
    assert_eq!(fixture.lookup_token().await, "Bearer machine");
    let elsewhere = fixture
        .mount
        .run(
            Write,
            "config",
            json!({"resource_manager_url": "https://elsewhere.invalid"}),
        )
        .await;
    assert!(elsewhere.unwrap_err().to_string().contains("loopback"));
}

#[tokio::test]
async fn only_the_environment_redirects_the_servers_secret() {
    let fixture = Fixture::new("").await;
    let config = json!({"use_server_credentials": true});
    write(&fixture.mount, "config", config).await;
    let secret = ("AZURE_CLIENT_SECRET", "old");
    set_environment(&[secret]);
    let role = json!({"bound_resource_groups": "g"});
    let outcome = fixture.log_in(role, VM, json!({})).await;
    assert!(matches!(outcome, Err(Failure::Refused(_))));
    let requests = fixture.azure.requests();
    assert!(requests.iter().all(|request| request.body.is_empty()));
    set_environment(&[secret, ("AZURE_AUTHORITY_HOST", &fixture.azure.url)]);
    assert_eq!(fixture.lookup_token().await, "Bearer old");
}

#[tokio::test]
async fn the_secret_is_stored_wrapped_and_cannot_be_read_or_redirected() {
    let fixture = Fixture::new("old").await;
    let mount = &fixture.mount;
    write(mount, "config", json!({"root_password_ttl": "1h"})).await;
    assert!(
        mount
            .data
            .paths()
            .contains(&("client-secret".to_owned(), true))
    );
    assert_eq!(read(mount, "config").get("client_secret"), None);
    let redirected = mount
        .run(
            Write,
            "config",
            json!({"authority_url": format!("{}/other", fixture.azure.url)}),
        )
        .await;
    assert!(
        redirected
            .unwrap_err()
            .to_string()
            .contains("client_secret is required")
    );
    mount.run(Delete, "config", "{}").await.unwrap();
    assert_eq!(mount.data.paths(), []);
}

#[tokio::test]
async fn level_1_stores_no_credentials() {
    let mount = mount("azure");
    mount.data.set_feature_level(1);
    let config =
        json!({"tenant_id": "t", "resource": "r", "client_secret": "s", "root_password_ttl": 60});
    assert_eq!(write(&mount, "config", config).await.warnings.len(), 2);
    assert_eq!(mount.data.paths(), [("config".to_owned(), false)]);
    for config in [
        json!({"use_server_credentials": true}),
        json!({"graph_url": "https://graph.invalid"}),
    ] {
        assert!(
            mount
                .run(Write, "config", config)
                .await
                .unwrap_err()
                .to_string()
                .contains("needs feature level 2")
        );
    }
}

#[tokio::test]
async fn the_old_secret_is_removed_only_after_the_new_one_works() {
    let mut fixture = Fixture::new("old").await;
    let application = Arc::clone(&fixture.application);
    let secrets = || Vec::from_iter(application.lock().unwrap().secrets.clone());
    write(&fixture.mount, "config", json!({"root_password_ttl": "1h"})).await;
    write(&fixture.mount, "rotate-root", json!({})).await;
    assert!(
        fixture
            .azure
            .requests()
            .last()
            .unwrap()
            .body
            .contains(r#""endDateTime":"2023-11-14T23:13:20Z""#)
    );
    fixture.after(59).await.unwrap();
    assert_eq!(fixture.lookup_token().await, "Bearer old");
    fixture.after(1).await.unwrap();
    assert_eq!(fixture.lookup_token().await, "Bearer new");
    assert_eq!(secrets(), ["new", "old"]);
    fixture.after(1).await.unwrap();
    assert_eq!(secrets(), ["new"]);
    let requests = fixture.azure.requests().len();
    fixture.after(1).await.unwrap();
    assert_eq!(fixture.azure.requests().len(), requests);

    let mut slow = Fixture::new("old").await;
    "new".clone_into(&mut slow.application.lock().unwrap().propagating);
    write(&slow.mount, "rotate-root", json!({})).await;
    assert!(matches!(slow.after(60).await, Err(Failure::Refused(_))));
    assert_eq!(slow.lookup_token().await, "Bearer old");
    assert!(slow.application.lock().unwrap().secrets.contains("old"));
}

#[tokio::test]
async fn a_role_that_relies_on_machine_names_alone_gets_a_warning() {
    let mount = mount("azure");
    let by_name = json!({"bound_scale_sets": "web"});
    let warnings = write(&mount, "role/a", by_name.clone()).await.warnings;
    assert!(warnings[0].contains("bound_scale_sets"), "{warnings:?}");

    let confined = json!({"bound_subscription_ids": "s", "bound_resource_groups": "g"});
    assert!(write(&mount, "role/a", confined).await.warnings.is_empty());

    let config = json!({"tenant_id": "t", "resource": "r", "client_id": "c", "client_secret": "s"});
    write(&mount, "config", config).await;
    assert!(write(&mount, "role/b", by_name).await.warnings.is_empty());
}
