//! `auth/aws` against STS and IAM on loopback.

use std::{
    cell::RefCell,
    sync::{Arc, Mutex},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use strongroom_cloud::aws::arn::IamArn;
use strongroom_kit::{
    Cx, Failure, MountLookup,
    Operation::Write,
    Request, RequestFields,
    testing::{MockHttpServer, MockResponse, TestMount},
};

use super::{account::AwsAccount, iam};
use crate::cloud::tests::{mount, read, write};

const ROLE: &str = "arn:aws:iam::1:role/team/shop";

thread_local! {
    static VARIABLES: RefCell<Vec<(&'static str, &'static str)>> = RefCell::new(vec![("AWS_EC2_METADATA_DISABLED", "true")]);
}

/// Replaces the environment of the process, so that no test finds real credentials or calls a
/// metadata service.
pub(super) fn environment(name: &str) -> Option<String> {
    VARIABLES.with_borrow(|all| {
        all.iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| (*value).to_owned())
    })
}

fn give_the_host_credentials() {
    VARIABLES.with_borrow_mut(|all| {
        all.extend([
            ("AWS_ACCESS_KEY_ID", "host"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("AWS_SESSION_TOKEN", "session"),
        ])
    });
}

struct Aws {
    server: MockHttpServer,
    /// Status and code of the next responses.
    errors: Arc<Mutex<Vec<(u16, &'static str)>>>,
}

impl Aws {
    async fn start(mount: &TestMount<'_>, mut client: Value) -> Self {
        let errors = Arc::<Mutex<Vec<(u16, &'static str)>>>::default();
        let next = Arc::clone(&errors);
        let server = MockHttpServer::start(move |request| {
            if let Some((status, code)) = next.lock().unwrap().pop() {
                return MockResponse::new(
                    status,
                    format!("<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>"),
                );
            }
            let (action, result) = if request.body.contains("GetRole") {
                (
                    "GetRole",
                    format!("<Role><Arn>{ROLE}</Arn><RoleId>AROA1</RoleId></Role>"),
                )
            } else {
                (
                    "GetCallerIdentity",
                    "<Arn>arn:aws:sts::1:assumed-role/shop/a</Arn><UserId>AROA1:a</UserId>"
                        .to_owned(),
                )
            };
            MockResponse::new(
                200,
                format!(
                    "<{action}Response><{action}Result>{result}</{action}Result></{action}Response>"
                ),
            )
        });
        let server = server.await.unwrap();
        client["sts_endpoint"] = json!(server.url);
        client["iam_endpoint"] = json!(server.url);
        write(mount, "config/client", client).await;
        Self { server, errors }
    }

    fn fail(&self, times: usize, status: u16, code: &'static str) {
        *self.errors.lock().unwrap() = vec![(status, code); times];
    }

    async fn login(&self, mount: &TestMount<'_>) -> Result<(), Failure> {
        let login = json!({
            "iam_http_request_method": "POST",
            "iam_request_url": BASE64_STANDARD.encode(&self.server.url) + "\n",
            "iam_request_body": BASE64_STANDARD.encode("Action=GetCallerIdentity&Version=2011-06-15"),
            "iam_request_headers": {"Authorization": "AWS4-HMAC-SHA256 Credential=x, SignedHeaders=host, Signature=x"},
        });
        mount.run(Write, "login", login).await.map(drop)
    }
}

#[tokio::test]
async fn outages_are_retried_and_then_reported_as_such() {
    let mount = mount("aws");
    let aws = Aws::start(
        &mount,
        json!({"access_key": "a", "secret_key": "s", "max_retries": 1}),
    )
    .await;
    let role = json!({"bound_iam_principal_arn": ROLE});
    for (status, code) in [(503, "ServiceUnavailable"), (400, "Throttling")] {
        aws.fail(1, status, code);
        write(&mount, "role/shop", role.clone()).await;
        aws.fail(1, status, code);
        aws.login(&mount).await.unwrap();
        aws.fail(4, status, code);
        for error in [
            mount.run(Write, "role/shop", &role).await.unwrap_err(),
            aws.login(&mount).await.unwrap_err(),
        ] {
            assert!(
                matches!(&error, Failure::Away(why) if why.contains(code)),
                "{error:?}"
            );
        }
    }
    aws.fail(1, 403, "SignatureDoesNotMatch");
    assert!(matches!(
        aws.login(&mount).await,
        Err(Failure::BadRequest(_))
    ));
}

#[tokio::test]
async fn the_path_of_a_role_is_looked_up_once() {
    let mount = mount("aws");
    let aws = Aws::start(&mount, json!({"access_key": "a", "secret_key": "s"})).await;
    write(
        &mount,
        "role/shop",
        json!({"bound_iam_principal_arn": "arn:aws:iam::1:role/team/*"}),
    )
    .await;
    for _ in 0..5 {
        aws.login(&mount).await.unwrap();
    }
    let requests = aws.server.requests();
    assert_eq!(
        requests
            .iter()
            .filter(|request| request.body.contains("GetRole"))
            .count(),
        1
    );
}

#[tokio::test]
async fn only_the_root_namespace_uses_the_credentials_of_the_host() {
    struct Tenant;
    impl MountLookup for Tenant {
        fn by_accessor(&self, _: &str) -> Option<(String, String)> {
            None
        }

        fn namespace_path(&self) -> &'static str {
            "tenant/"
        }
    }
    let mount = mount("aws");
    let aws = Aws::start(&mount, json!({})).await;
    let role = json!({"bound_iam_principal_arn": ROLE});
    let error = mount.run(Write, "role/shop", &role).await.unwrap_err();
    assert!(error.to_string().contains("no AWS credentials"), "{error}");

    give_the_host_credentials();
    let fields = RequestFields::default();
    let in_namespace = mount.with_transaction(&fields, async |cx| {
        let request = &Request {
            mounts: &Tenant,
            ..*cx.request
        };
        let account = AwsAccount::load(cx, "1").await?;
        Ok(iam::look_up_principal(
            Cx { request, ..cx },
            &account,
            &IamArn::parse(ROLE).unwrap(),
        )
        .await)
    });
    let error = in_namespace.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("root namespace"), "{error}");
    assert!(aws.server.requests().is_empty());

    write(&mount, "role/shop", role).await;
    assert_eq!(
        read(&mount, "role/shop")["bound_iam_principal_id"],
        json!(["AROA1"])
    );
    let request = aws.server.requests().remove(0);
    assert!(request.header("authorization").contains("Credential=host/"));
    assert_eq!(request.header("x-amz-security-token"), "session");
}
