//! The other systems that engines and auth methods call, on loopback.

use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};
use strongroom_kit::testing::{MockHttpServer, MockRequest, MockResponse};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

pub(crate) const AWS_USER: &str = "arn:aws:iam::123456789012:user/x";

/// They run until the test's runtime ends.
pub(crate) struct Mocks {
    http: MockHttpServer,
    /// The key set of the OIDC provider.
    pub(crate) jwks: Arc<OnceLock<Value>>,
    pub(crate) redis_port: u16,
    pub(crate) ldap_port: u16,
}

impl Mocks {
    pub(crate) async fn start() -> Self {
        let jwks = Arc::<OnceLock<Value>>::default();
        let keys = Arc::clone(&jwks);
        Self {
            http: MockHttpServer::start(move |request| http(request, keys.get()))
                .await
                .unwrap(),
            jwks,
            redis_port: serve(|_| b"+OK\r\n".to_vec()).await,
            ldap_port: serve(ldap).await,
        }
    }

    /// Of the HTTP server: an OIDC provider, GitHub, Kubernetes, AWS STS, Azure and RabbitMQ in
    /// one.
    pub(crate) fn url(&self) -> &str {
        &self.http.url
    }
}

fn http(request: &MockRequest, jwks: Option<&Value>) -> MockResponse {
    let url = format!("http://{}", request.header("host"));
    let (_, target) = request.line.split_once(' ').unwrap_or_default();
    let body = match target.split('?').next().unwrap_or_default() {
        "/" if String::from_utf8_lossy(request.body.as_ref()).contains("GetSessionToken") => {
            let secret = super::call::SECRET;
            return MockResponse::new(
                200,
                format!(
                    "<GetSessionTokenResponse><GetSessionTokenResult><Credentials>\
                     <AccessKeyId>x</AccessKeyId><SecretAccessKey>{secret}</SecretAccessKey>\
                     <SessionToken>{secret}</SessionToken><Expiration>2099-01-01T00:00:00Z</Expiration>\
                     </Credentials></GetSessionTokenResult></GetSessionTokenResponse>"
                ),
            );
        }
        "/" => {
            let result = format!("<Arn>{AWS_USER}</Arn><UserId>AIDAX</UserId>");
            let result = format!("<GetCallerIdentityResult>{result}</GetCallerIdentityResult>");
            return MockResponse::new(
                200,
                format!("<GetCallerIdentityResponse>{result}</GetCallerIdentityResponse>"),
            );
        }
        "/.well-known/openid-configuration" => json!({
            "issuer": url,
            "jwks_uri": format!("{url}/certs"),
            "authorization_endpoint": format!("{url}/authorize"),
            "token_endpoint": format!("{url}/token"),
            "id_token_signing_alg_values_supported": ["ES256"],
        }),
        path if path.ends_with("/certs") => json!(jwks),
        "/x/oauth2/v2.0/token" => json!({ "access_token": "x" }),
        "/v1.0/applications(appId='x')" => json!({ "id": "x", "passwordCredentials": [] }),
        "/v1.0/applications/x/addPassword" => json!({ "secretText": super::call::SECRET }),
        "/user" | "/orgs/x" => json!({ "id": 1, "login": "x" }),
        "/user/orgs" => json!([{ "id": 1, "login": "x" }]),
        "/user/teams" => json!([]),
        path if path.ends_with("/tokenreviews") => json!({ "status": {
            "authenticated": true,
            "audiences": ["vault/x"],
            "user": { "username": "system:serviceaccount:x:x", "uid": "x" },
        } }),
        "/api/v1/namespaces/x/serviceaccounts/x/token" => json!({
            "spec": { "expirationSeconds": 600 },
            "status": { "token": super::call::SECRET },
        }),
        // RabbitMQ has one user, its administrator.
        "/api/users/x" => json!({}),
        _ if request.line.starts_with("GET /api/users/") => return MockResponse::new(404, "{}"),
        path if path.starts_with("/api/") => json!({}),
        _ => return MockResponse::new(404, "{}"),
    };
    MockResponse::new(200, body)
}

/// Accepts every bind and change, and finds the entry `cn=x` in every search, except those at
/// `cn=y` and `cn=z`, which find these. Source: RFC 4511, section 4.
fn ldap(request: &[u8]) -> Vec<u8> {
    let header = match request {
        [_, length @ 0x80..=0xff, ..] => 2 + usize::from(length & 0x7f),
        _ => 2,
    };
    let Some([2, 1, id, operation, ..]) = request.get(header..) else {
        return Vec::new();
    };
    let message = |tag: u8, content: &[u8]| {
        let length = u8::try_from(content.len()).unwrap();
        [&[0x30, length + 5, 2, 1, *id, tag, length][..], content].concat()
    };
    let success = b"\x0a\x01\x00\x04\x00\x04\x00";
    match operation {
        0x60 => message(0x61, success),
        0x66 | 0x68 => message(operation + 1, success),
        0x4a => message(0x6b, success),
        0x63 => {
            let base = request
                .windows(4)
                .find(|name| name.starts_with(b"cn=") && b"yz".contains(&name[3]));
            let attributes = b"\x30\x0b\x30\x09\x04\x02cn\x31\x03\x04\x01x";
            let entry = [&b"\x04\x04"[..], base.unwrap_or(b"cn=x"), attributes].concat();
            [message(0x64, &entry), message(0x65, success)].concat()
        }
        _ => Vec::new(),
    }
}

/// Serves a protocol whose client sends one short request at a time. Returns the port.
async fn serve(respond: fn(&[u8]) -> Vec<u8>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut request = vec![0; 16 << 10];
                while let Ok(length @ 1..) = stream.read(&mut request).await {
                    if stream
                        .write_all(&respond(&request[..length]))
                        .await
                        .is_err()
                    {
                        break;
                    }
                }
            });
        }
    });
    port
}
