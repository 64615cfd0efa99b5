//! ACME as a client sees it, with a name server on loopback.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use aws_lc_rs::{
    digest::{SHA256, digest},
    hmac,
    signature::{Ed25519KeyPair, KeyPair as _, ML_DSA_87_SIGNING, PqdsaKeyPair},
};
use serde_json::{Value, json};
use strongroom_kit::{
    Endpoints,
    Operation::{self, List, Read, Write},
    RequestFields,
    jose::encode_base64url,
    pem,
    testing::TestMount,
};
use tokio::net::UdpSocket;

use super::{
    challenge_client::AcmeChallengeClient,
    dns,
    jws::{AcmeJwk, decode_base64url},
    records::AcmeOrder,
    settings::AcmeConfig,
    targets::LocalNetworkPolicy,
};
use crate::{endpoints, x509};

const ORIGIN: &str = "https://pki.test/v1/pki/";
const NAME: &str = "www.corp.local";
const DAY_MS: u64 = 24 * 3600 * 1000;
const A: u16 = 1;
const TXT: u16 = 16;
const AAAA: u16 = 28;

#[derive(Clone)]
enum Reply {
    Record(Vec<u8>),
    ServerFailure,
    Lost,
}

/// Replies by record type, for any name.
struct NameServer {
    address: SocketAddr,
    replies: Arc<Mutex<BTreeMap<u16, Reply>>>,
}

impl NameServer {
    async fn start() -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (address, replies) = (
            socket.local_addr().unwrap(),
            Arc::<Mutex<BTreeMap<_, _>>>::default(),
        );
        let shared = Arc::clone(&replies);
        tokio::spawn(async move {
            let mut query = vec![0; 1500];
            while let Ok((_, client)) = socket.recv_from(&mut query).await {
                let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap();
                let kind = query[end + 2];
                let reply = shared.lock().unwrap().get(&u16::from(kind)).cloned();
                let (code, record) = match reply {
                    None => (0, Vec::new()),
                    Some(Reply::ServerFailure) => (2, Vec::new()),
                    Some(Reply::Lost) => continue,
                    Some(Reply::Record(data)) => {
                        let len = u8::try_from(data.len()).unwrap();
                        (
                            0,
                            [vec![0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 60, 0, len], data].concat(),
                        )
                    }
                };
                let head = [
                    0x81,
                    0x80 | code,
                    0,
                    1,
                    0,
                    u8::from(!record.is_empty()),
                    0,
                    0,
                    0,
                    0,
                ];
                let response = [&query[..2], &head, &query[12..end + 5], &record].concat();
                socket.send_to(&response, client).await.unwrap();
            }
        });
        Self { address, replies }
    }

    fn set(&self, kind: u16, reply: Reply) {
        self.replies.lock().unwrap().insert(kind, reply);
    }
}

struct Setup<'t> {
    mount: TestMount<'t>,
    dns: NameServer,
    key: Ed25519KeyPair,
    /// URL of the account; empty: there is none yet.
    account: String,
}

struct Response {
    status: u16,
    body: Value,
    headers: BTreeMap<&'static str, String>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

impl<'t> Setup<'t> {
    async fn new(table: &'t Endpoints) -> Self {
        let this = Self {
            mount: TestMount::new(table),
            dns: NameServer::start().await,
            key: Ed25519KeyPair::generate().unwrap(),
            account: String::new(),
        };
        for name in ["first", "second"] {
            let root =
                json!({"common_name": name, "issuer_name": name, "key_type": "ec", "ttl": "700h"});
            this.call(Write, "root/generate/internal", root).await;
            let role = json!({"allow_any_name": true, "key_type": "any", "issuer_ref": name});
            this.call(Write, &format!("roles/{name}"), role).await;
        }
        this.call(Write, "config/issuers", json!({"default": "first"}))
            .await;
        this.call(
            Write,
            "config/cluster",
            json!({"path": ORIGIN.trim_end_matches('/')}),
        )
        .await;
        this.configure(json!({"enabled": true, "dns_resolver": this.dns.address}))
            .await;
        this
    }

    async fn call(&self, operation: Operation, path: &str, body: Value) -> Value {
        let response = self.mount.run(operation, path, body).await.unwrap();
        response
            .data
            .map_or(Value::Null, |data| serde_json::from_slice(&data).unwrap())
    }

    async fn configure(&self, settings: Value) -> Value {
        self.call(Write, "config/acme", settings).await
    }

    fn jwk(&self) -> Value {
        json!({"kty": "OKP", "crv": "Ed25519", "x": encode_base64url(self.key.public_key())})
    }

    /// `null` is a POST-as-GET.
    async fn post(&self, url: &str, payload: Value) -> Response {
        let path = url.trim_start_matches(ORIGIN);
        let nonce = self.mount.run(Read, "acme/new-nonce", "{}").await.unwrap();
        let nonce = &BTreeMap::from_iter(nonce.headers)["replay-nonce"];
        let mut header = json!({"alg": "EdDSA", "nonce": nonce, "url": format!("{ORIGIN}{path}")});
        if path.ends_with("new-account") {
            header["jwk"] = self.jwk();
        } else {
            header["kid"] = json!(self.account);
        }
        let protected = encode_base64url(header.to_string());
        let payload = if payload.is_null() {
            String::new()
        } else {
            encode_base64url(payload.to_string())
        };
        let signature =
            encode_base64url(self.key.sign(format!("{protected}.{payload}").as_bytes()));
        let jws = json!({"protected": protected, "payload": payload, "signature": signature});
        let response = self.mount.run(Write, path, jws).await.unwrap();
        let data = response.data.unwrap();
        Response {
            status: response.status.unwrap(),
            body: serde_json::from_slice(&data)
                .unwrap_or_else(|_| json!(str::from_utf8(&data).unwrap())),
            headers: response.headers.into_iter().collect(),
        }
    }

    async fn register(&mut self, directory: &str, binding: Option<&Value>) -> u16 {
        let path = format!("{directory}acme/new-account");
        let binding = binding.map(|binding| {
            let header =
                json!({"alg": "HS256", "kid": binding["id"], "url": format!("{ORIGIN}{path}")});
            let [protected, payload] =
                [header, self.jwk()].map(|part| encode_base64url(part.to_string()));
            let key = hmac::Key::new(
                hmac::HMAC_SHA256,
                &decode_base64url(text(&binding["key"])).unwrap(),
            );
            let signature = encode_base64url(hmac::sign(
                &key,
                format!("{protected}.{payload}").as_bytes(),
            ));
            json!({"protected": protected, "payload": payload, "signature": signature})
        });
        let mut response = self
            .post(&path, json!({"externalAccountBinding": binding}))
            .await;
        if let Some(url) = response.headers.remove("location") {
            self.account = url;
        }
        response.status
    }

    async fn order(&self, directory: &str) -> Response {
        let order = json!({"identifiers": [{"type": "dns", "value": NAME}]});
        self.post(&format!("{directory}acme/new-order"), order)
            .await
    }

    async fn challenge(&self, order: &Response) -> Value {
        let authorization = self
            .post(text(&order.body["authorizations"][0]), Value::Null)
            .await;
        let mut all = authorization.body["challenges"].as_array().unwrap().iter();
        all.find(|challenge| challenge["type"] == "dns-01")
            .unwrap()
            .clone()
    }

    fn publish(&self, challenge: &Value) {
        let key: AcmeJwk = serde_json::from_value(self.jwk()).unwrap();
        let authorization = format!(
            "{}.{}",
            text(&challenge["token"]),
            key.thumbprint().unwrap()
        );
        let hash = encode_base64url(digest(&SHA256, authorization.as_bytes()));
        self.dns
            .set(TXT, Reply::Record([&[43], hash.as_bytes()].concat()));
    }

    /// Completes an order with a CSR for `key`.
    async fn finalize(&self, directory: &str, key: &Ed25519KeyPair) -> Response {
        let key = key.to_pkcs8v1().unwrap();
        self.finalize_with_pkcs8(directory, key.as_ref()).await
    }

    async fn finalize_with_pkcs8(&self, directory: &str, key: &[u8]) -> Response {
        let order = self.order(directory).await;
        let challenge = self.challenge(&order).await;
        self.publish(&challenge);
        let validated = self.post(text(&challenge["url"]), json!({})).await;
        assert_eq!(validated.body["status"], "valid", "{}", validated.body);
        let key = pem::encode("PRIVATE KEY", key);
        let imported = self
            .call(Write, "keys/import", json!({"pem_bundle": *key}))
            .await;
        let request = json!({"common_name": NAME, "key_ref": imported["key_id"]});
        let csr = self
            .call(Write, "intermediate/generate/existing", request)
            .await;
        let csr = encode_base64url(&*pem::first(text(&csr["csr"])).unwrap());
        self.post(text(&order.body["finalize"]), json!({"csr": csr}))
            .await
    }

    /// Obtains a certificate, and returns the seconds until it expires.
    async fn issue(&self, directory: &str) -> i64 {
        let order = self
            .finalize(directory, &Ed25519KeyPair::generate().unwrap())
            .await;
        assert_eq!(order.status, 200, "{}", order.body);
        let chain = self
            .post(text(&order.body["certificate"]), Value::Null)
            .await;
        let der = pem::first(text(&chain.body)).unwrap();
        let not_after = x509::parse_certificate(&der)
            .unwrap()
            .validity()
            .not_after
            .timestamp();
        not_after - crate::time::ms_to_secs(self.mount.now_ms)
    }

    async fn tidy_after(&mut self, days: u64) -> (u64, u64) {
        self.mount.now_ms += days * DAY_MS;
        let fields = RequestFields::default();
        let work = self.mount.with_transaction(&fields, async |cx| {
            let cutoff = crate::time::ms_to_secs(cx.request.now_ms - 5 * DAY_MS);
            // So small that the backfill and the removal take several rounds.
            let limits = crate::tidy_bounds::TidyLimits {
                max_removals: 2,
                max_backfill: 1,
            };
            let mut tidied = super::AcmeTidyRound::default();
            while !tidied.run(cx, cutoff, limits).await? {}
            Ok((tidied.removed_orders, tidied.removed_accounts))
        });
        work.await.unwrap()
    }

    fn stored(&self, prefix: &str) -> Vec<String> {
        let paths = self.mount.data.paths().into_iter().map(|(path, _)| path);
        paths.filter(|path| path.starts_with(prefix)).collect()
    }

    async fn remove_all(&self, prefix: &str) {
        let fields = RequestFields::default();
        let work = self.mount.with_transaction(&fields, async |cx| {
            for path in self.stored(prefix) {
                cx.store.write(path, None, false);
            }
            Ok(())
        });
        work.await.unwrap();
    }

    fn id(&self) -> &str {
        self.account.rsplit('/').next().unwrap()
    }
}

#[tokio::test]
async fn an_order_is_finalized_with_an_ml_dsa_csr() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    assert_eq!(setup.register("", None).await, 201);
    let key = PqdsaKeyPair::generate(&ML_DSA_87_SIGNING).unwrap();
    let pkcs8 = key.to_pkcs8v1().unwrap();
    let order = setup.finalize_with_pkcs8("", pkcs8.as_ref()).await;
    assert_eq!(order.status, 200, "{}", order.body);

    let chain = setup.post(text(&order.body["certificate"]), Value::Null);
    let der = pem::first(text(&chain.await.body)).unwrap();
    let certificate = x509::parse_certificate(&der).unwrap();
    let public_key = &certificate.public_key().subject_public_key.data;
    assert_eq!(&**public_key, key.public_key().as_ref());
    let usage = certificate.key_usage().unwrap().unwrap().value;
    assert!(usage.digital_signature() && !usage.key_encipherment());
}

#[tokio::test]
async fn a_binding_and_its_account_are_valid_in_one_directory() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    setup
        .configure(json!({"eab_policy": "always-required"}))
        .await;
    let binding = setup
        .call(Write, "roles/first/acme/new-eab", json!({}))
        .await;
    let others = ["", "roles/second/", "issuer/second/roles/first/"];
    for other in others {
        assert_eq!(setup.register(other, Some(&binding)).await, 401, "{other}");
    }
    assert_eq!(setup.register("roles/first/", Some(&binding)).await, 201);
    assert_eq!(setup.order("roles/first/").await.status, 201);
    for other in others {
        assert_eq!(setup.order(other).await.status, 400, "{other}");
        assert_eq!(setup.register(other, None).await, 400, "{other}");
    }
}

#[tokio::test]
async fn level_1_stores_no_new_field_and_its_accounts_keep_working() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    setup.mount.data.set_feature_level(1);
    setup.configure(json!({"max_ttl": "2160h"})).await;
    let refused = setup
        .mount
        .run(Write, "config/acme", json!({"max_ttl": "24h"}))
        .await;
    assert!(refused.unwrap_err().to_string().contains("feature level 2"));
    let binding = setup.call(Write, "acme/new-eab", json!({})).await;
    assert_eq!(setup.register("", Some(&binding)).await, 201);
    setup.issue("").await;
    for (path, wrapped) in setup.mount.data.paths() {
        if path.starts_with("acme/") || path == "config/acme" {
            let stored = strongroom_kit::StorageView::get(&setup.mount.data, &path, wrapped).await;
            let stored = String::from_utf8(stored.unwrap().unwrap().value.to_vec()).unwrap();
            for field in ["directory", "eab_created_ms", "not_after", "max_ttl"] {
                assert!(!stored.contains(&format!("\"{field}\"")), "{path}: {field}");
            }
        }
    }
    setup.mount.data.set_feature_level(2);
    setup.issue("").await;
    setup.issue("roles/second/").await;
}

#[tokio::test]
async fn allowed_issuers_and_roles_apply_in_every_directory() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    let id = setup.call(Read, "issuer/second", json!({})).await["issuer_id"].take();
    setup.configure(json!({"allowed_issuers": "second"})).await;
    for (directory, status) in [
        ("", 401),
        ("roles/first/", 401),
        ("roles/second/", 201),
        (&format!("issuer/{}/", text(&id)), 201),
    ] {
        setup.key = Ed25519KeyPair::generate().unwrap();
        assert_eq!(setup.register(directory, None).await, 201);
        assert_eq!(setup.order(directory).await.status, status, "{directory}");
    }
    assert_eq!(setup.register("issuer/default/", None).await, 401);
    for settings in [
        json!({"allowed_issuers": "third"}),
        json!({"allowed_roles": "first", "default_directory_policy": "role:second"}),
    ] {
        let refused = setup.mount.run(Write, "config/acme", settings).await;
        assert!(refused.unwrap_err().to_string().contains("allowed_"));
    }
}

#[tokio::test]
async fn max_ttl_limits_certificates() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    assert_eq!(
        setup.call(Read, "config/acme", json!({})).await["max_ttl"],
        7_776_000
    );
    assert_eq!(
        setup.configure(json!({"max_ttl": "24h"})).await["max_ttl"],
        86_400
    );
    assert_eq!(
        setup.configure(json!({"max_ttl": 0})).await["max_ttl"],
        86_400
    );
    setup.register("roles/first/", None).await;
    assert_eq!(setup.issue("roles/first/").await, 86_400);
    let role =
        json!({"allow_any_name": true, "key_type": "any", "not_after": "2023-12-01T00:00:00Z"});
    setup.call(Write, "roles/first", role).await;
    assert_eq!(setup.issue("roles/first/").await, 86_400);
}

#[tokio::test]
async fn the_account_key_is_not_certified() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    setup.register("", None).await;
    let refused = setup.finalize("", &setup.key).await;
    assert_eq!(refused.body["type"], "urn:ietf:params:acme:error:badCSR");
    assert!(text(&refused.body["detail"]).contains("account key"));
}

#[tokio::test]
async fn tidy_keeps_an_account_until_its_certificate_has_expired() {
    let table = endpoints();
    for (level, tidy_level, has_order) in [
        (1, 1, true),
        (2, 2, true),
        (1, 1, false),
        (1, 2, true),
        (1, 2, false),
    ] {
        let mut setup = Setup::new(&table).await;
        if level == 1 {
            setup.remove_all("expiry").await;
        }
        setup.mount.data.set_feature_level(level);
        setup.register("", None).await;
        assert_eq!(setup.issue("").await, 700 * 3600);
        if !has_order {
            let fields = RequestFields::default();
            let remove = setup.mount.with_transaction(&fields, async |cx| {
                let id = cx.store.names::<AcmeOrder>(setup.id()).await?.remove(0);
                cx.store
                    .remove::<AcmeOrder>(&format!("{}/{id}", setup.id()));
                Ok(())
            });
            remove.await.unwrap();
        }
        setup.order("").await;
        setup.mount.data.set_feature_level(tidy_level);
        assert_eq!(setup.tidy_after(10).await, (1, 0));
        assert_eq!(setup.tidy_after(23).await, (0, 0));
        assert_eq!(setup.register("", None).await, 200);
        assert_eq!(setup.tidy_after(2).await, (u64::from(has_order), 1));
        for prefix in [
            "acme/certificate",
            "acme/recent",
            "acme/last",
            "expiry/acme",
        ] {
            assert_eq!(setup.stored(prefix), [""; 0]);
        }
    }
}

#[tokio::test]
async fn tidy_reads_the_same_however_many_orders_are_in_use() {
    let table = endpoints();
    let mut costs = Vec::new();
    for size in [2, 12] {
        let mut setup = Setup::new(&table).await;
        setup.register("", None).await;
        setup.order("").await;
        for _ in 0..size {
            setup.issue("").await;
        }
        setup.mount.now_ms += 10 * DAY_MS;
        for _ in 0..size {
            setup.key = Ed25519KeyPair::generate().unwrap();
            setup.register("", None).await;
            setup.order("").await;
        }
        let request = json!({"tidy_acme": true, "acme_account_safety_buffer": "120h"});
        let (_, cost) = crate::tests::costs::measure(&setup.mount, Write, "tidy", request).await;
        let status = setup.call(Read, "tidy-status", json!({})).await;
        assert_eq!(status["acme_orders_deleted_count"], 1);
        assert_eq!(status["acme_account_deleted_count"], 0);
        costs.push(cost);
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test]
async fn used_nonces_are_removed_once_they_have_expired() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    setup.register("", None).await;
    for (minutes, left) in [(60, 1), (70, 0)] {
        setup.mount.now_ms += minutes * 60_000;
        let fields = RequestFields::default();
        let work = setup
            .mount
            .with_transaction(&fields, async |cx| table.run_periodic_task(cx).await);
        work.await.unwrap();
        assert_eq!(setup.stored("acme/used").len(), left);
    }
}

#[tokio::test]
async fn a_late_record_is_found_by_any_poll() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    setup.register("", None).await;
    for (polled, status) in [(0, "valid"), (1, "valid"), (2, "ready")] {
        let order = setup.order("").await;
        let challenge = setup.challenge(&order).await;
        let early = setup.post(text(&challenge["url"]), json!({})).await;
        assert_eq!(early.body["status"], "processing");
        assert!(early.body["error"].is_object() && early.headers.contains_key("retry-after"));
        let urls = [
            text(&challenge["url"]),
            text(&order.body["authorizations"][0]),
            &order.headers["location"],
        ];
        setup.mount.now_ms += 4000;
        setup.publish(&challenge);
        assert_eq!(
            setup.post(urls[polled], Value::Null).await.body["status"],
            status
        );
        assert_eq!(setup.challenge(&order).await["error"], Value::Null);
    }
}

#[tokio::test]
async fn a_challenge_that_keeps_failing_becomes_invalid() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    setup.register("", None).await;
    setup.dns.set(TXT, Reply::ServerFailure);
    let order = setup.order("").await;
    let challenge = setup.challenge(&order).await;
    assert_eq!(challenge["status"], "pending");
    setup.post(text(&challenge["url"]), json!({})).await;
    for status in ["processing", "invalid"] {
        setup.mount.now_ms += 30_000;
        let polled = setup.challenge(&order).await;
        assert_eq!(polled["status"], status);
        assert!(
            text(&polled["error"]["detail"]).contains("Server Failure"),
            "{polled}"
        );
    }
    setup.publish(&challenge);
    assert_eq!(
        setup.post(text(&challenge["url"]), json!({})).await.body["status"],
        "invalid"
    );
}

#[tokio::test]
#[ignore = "needs a process of its own, whose queue it fills"]
async fn a_full_queue_does_not_fail_a_challenge() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    setup.register("", None).await;
    let order = setup.order("").await;
    let challenge = setup.challenge(&order).await;
    setup.publish(&challenge);
    let queue = &super::challenges::VALIDATION_QUEUE;
    let full = queue
        .acquire_many(super::challenges::VALIDATION_QUEUE_SIZE)
        .await
        .unwrap();
    for _ in 0..3 {
        let response = setup.post(text(&challenge["url"]), json!({})).await;
        assert_eq!(response.body["status"], "processing");
        setup.mount.now_ms += 60_000;
    }
    drop(full);
    assert_eq!(setup.challenge(&order).await["status"], "valid");
}

#[tokio::test]
async fn a_failed_aaaa_lookup_does_not_discard_a_records() {
    let server = NameServer::start().await;
    server.set(A, Reply::Record(vec![127, 0, 0, 1]));
    for reply in [Reply::Lost, Reply::ServerFailure] {
        server.set(AAAA, reply);
        let found = dns::lookup_addresses(Some(server.address), NAME)
            .await
            .unwrap();
        assert_eq!(found, [server.address.ip()]);
    }
}

#[tokio::test]
async fn an_excluded_range_covers_its_ipv4_mapped_addresses() {
    let host = strongroom_kit::testing::MockHttpServer::start(|_| {
        strongroom_kit::testing::MockResponse::new(200, "")
    });
    let host = host.await.unwrap();
    let mut reach = AcmeChallengeClient::new(
        &AcmeConfig {
            challenge_excluded_ip_ranges: vec!["127.0.0.0/8".to_owned()],
            ..AcmeConfig::default()
        },
        LocalNetworkPolicy::Allowed,
    );
    reach.http_port = host.url.rsplit(':').next().unwrap().parse().unwrap();
    for loopback in ["::ffff:127.0.0.1", "0.0.0.0"] {
        assert!(reach.fetch_http(loopback, "/").await.is_err(), "{loopback}");
    }
    assert!(host.requests().is_empty());
}

#[tokio::test]
async fn only_a_first_configuration_restricts_local_addresses() {
    let table = endpoints();
    for (is_new, want) in [
        (true, LocalNetworkPolicy::OnlyIfPermitted),
        (false, LocalNetworkPolicy::Allowed),
    ] {
        let (mount, none) = (TestMount::new(&table), RequestFields::default());
        if !is_new {
            let stored =
                mount.with_transaction(&none, async |cx| cx.store.put("", &AcmeConfig::default()));
            stored.await.unwrap();
        }
        mount.run(Write, "config/acme", "{}").await.unwrap();
        let local = mount.with_transaction(&none, async |cx| LocalNetworkPolicy::load(cx).await);
        assert_eq!(local.await, Ok(want));
    }
}

#[tokio::test]
async fn an_operator_revokes_and_restores_an_account() {
    let table = endpoints();
    let mut setup = Setup::new(&table).await;
    let binding = setup
        .call(Write, "roles/first/acme/new-eab", json!({}))
        .await;
    setup.register("roles/first/", Some(&binding)).await;
    setup.issue("roles/first/").await;
    let listed = setup.call(List, "acme/mgmt/account/keyid", json!({})).await;
    assert_eq!(listed["keys"], json!([setup.id()]));
    let path = format!("acme/mgmt/account/keyid/{}", setup.id());
    let account = setup.call(Read, &path, json!({})).await;
    assert_eq!(account["directory"], "roles/first/acme/");
    assert_eq!(account["eab"]["eab_id"], binding["id"]);
    assert_eq!(account["orders"][0]["identifiers"], json!([NAME]));
    assert_eq!(account["orders"][0]["cert_expiry"], "2023-12-14T02:13:20Z");
    for (status, time, code) in [("revoked", "2023-11-14T22:13:20Z", 401), ("valid", "", 201)] {
        let updated = setup.call(Write, &path, json!({"status": status})).await;
        assert_eq!(updated["revoked_time"], time);
        assert_eq!(setup.order("roles/first/").await.status, code);
    }
    assert!(
        setup
            .mount
            .run(Write, &path, json!({"status": "other"}))
            .await
            .is_err()
    );
}
