//! Keys that sign as AWS does, and a mount whose EC2, IAM and STS are on loopback.

use std::sync::{Arc, LazyLock, Mutex};

use aws_lc_rs::{
    digest::{self, SHA1_FOR_LEGACY_USE_ONLY, SHA256},
    encoding::AsDer as _,
    rand::SystemRandom,
    rsa::{KeyPair, KeySize},
    signature::{KeyPair as _, RSA_PKCS1_SHA256},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use dsa::{
    SigningKey, VerifyingKey,
    pkcs8::{DecodePublicKey as _, EncodePublicKey as _},
    signature::{SignatureEncoding as _, hazmat::PrehashSigner as _},
};
use serde_json::{Value, json};
use strongroom_kit::{
    Failure, LoginGrant,
    Operation::Write,
    pem,
    testing::{MockHttpServer, MockResponse, TestMount},
};

use crate::{
    aws::ec2::{
        certificates::BUILT_IN_PEM,
        fuzz::{SignerInfo, der, encode_signed_data},
    },
    cloud::tests::{mount, write},
};

pub(super) const PROFILE: &str = "arn:aws:iam::1:instance-profile/team/web";
pub(super) const IAM_ROLE: &str = "arn:aws:iam::1:role/team/web";
const NAME: &[u8] = b"\x30\x00";
const SERIAL: &[u8] = b"\x02\x01\x07";

pub(super) static DSA: LazyLock<Key> = LazyLock::new(Key::dsa);
pub(super) static RSA: LazyLock<Key> = LazyLock::new(Key::rsa);

/// All have the same issuer and serial number.
pub(super) enum Key {
    Dsa(Box<SigningKey>),
    Rsa(KeyPair),
}

impl Key {
    /// In the group of one of AWS's keys: generating another takes long.
    pub(super) fn dsa() -> Self {
        let certificates = pem::certificates(BUILT_IN_PEM).unwrap();
        let (_, first) = x509_parser::parse_x509_certificate(&certificates[0]).unwrap();
        let theirs = VerifyingKey::from_public_key_der(first.public_key().raw).unwrap();
        let group = theirs.components().clone();
        let key = SigningKey::try_generate_from_rng_with_components(&mut getrandom::SysRng, group);
        Self::Dsa(key.unwrap().into())
    }

    pub(super) fn rsa() -> Self {
        Self::Rsa(KeyPair::generate(KeySize::Rsa2048).unwrap())
    }

    /// Its own signature is not checked, and so is empty.
    fn certificate(&self) -> Vec<u8> {
        let key = match self {
            Self::Dsa(key) => key.verifying_key().to_public_key_der().unwrap().into_vec(),
            Self::Rsa(key) => key.public_key().as_der().unwrap().as_ref().to_vec(),
        };
        let algorithm = b"\x30\x09\x06\x07\x2a\x86\x48\xce\x38\x04\x03";
        let time = der(0x17, &[b"200101000000Z"]);
        let validity = der(0x30, &[&time, &time]);
        let signed = der(0x30, &[SERIAL, algorithm, NAME, &validity, NAME, &key]);
        der(0x30, &[&signed, algorithm, b"\x03\x01\x00"])
    }

    pub(super) fn pem(&self) -> String {
        pem::encode("CERTIFICATE", &self.certificate()).to_string()
    }

    pub(super) fn sign(&self, message: &[u8]) -> Vec<u8> {
        match self {
            Self::Dsa(key) => {
                let hash = digest::digest(&SHA1_FOR_LEGACY_USE_ONLY, message);
                key.sign_prehash(hash.as_ref()).unwrap().to_vec()
            }
            Self::Rsa(key) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(
                    &RSA_PKCS1_SHA256,
                    &SystemRandom::new(),
                    message,
                    &mut signature,
                )
                .unwrap();
                signature
            }
        }
    }

    pub(super) fn pkcs7(&self, document: &Value) -> Vec<u8> {
        let signer = SignerInfo {
            id: &der(0x30, &[NAME, SERIAL]),
            certificate: &self.certificate(),
            digest: match self {
                Self::Dsa(_) => &SHA1_FOR_LEGACY_USE_ONLY,
                Self::Rsa(_) => &SHA256,
            },
        };
        encode_signed_data(document.to_string().as_bytes(), &signer, |signed| {
            self.sign(signed)
        })
    }
}

pub(super) fn document() -> Value {
    json!({"accountId": "1", "imageId": "ami-1", "instanceId": "i-1", "pendingTime": "2023-01-02T00:00:00Z", "region": "eu-west-1", "kernelId": null})
}

/// What the mock says of the instance `i-1`.
pub(super) struct Cloud {
    pub(super) state: &'static str,
    pub(super) owner: &'static str,
    pub(super) profile: &'static str,
    /// Of the EC2 tag `Role`.
    pub(super) tag: String,
    /// The session name that STS reports.
    pub(super) session: &'static str,
    /// An action, and the status and code with which it fails.
    pub(super) error: Option<(&'static str, u16, &'static str)>,
}

impl Cloud {
    fn respond(&self, form: &str) -> MockResponse {
        let action = form.split(['=', '&']).nth(1).unwrap();
        if let Some((_, status, code)) = self.error.filter(|error| error.0 == action) {
            let error =
                format!("<Response><Errors><Error><Code>{code}</Code></Error></Errors></Response>");
            return MockResponse::new(status, error);
        }
        let Self {
            state,
            owner,
            profile,
            tag,
            session,
            ..
        } = self;
        let result = match action {
            "DescribeInstances" => {
                let addresses = "<item><privateIpAddress>10.0.0.1</privateIpAddress></item>".repeat(2000);
                let body = format!(
                    "<DescribeInstancesResponse><reservationSet><item><ownerId>{owner}</ownerId><instancesSet><item>\
                     <instanceId>i-1</instanceId><imageId>ami-1</imageId><instanceState><name>{state}</name></instanceState>\
                     <subnetId>subnet-1</subnetId><vpcId>vpc-1</vpcId><networkInterfaceSet>{addresses}</networkInterfaceSet>\
                     <iamInstanceProfile><arn>{profile}</arn></iamInstanceProfile>\
                     <tagSet><item><key>Name</key><value>web</value></item><item><key>Role</key><value>{tag}</value></item></tagSet>\
                     </item></instancesSet></item></reservationSet></DescribeInstancesResponse>"
                );
                return MockResponse::new(200, body);
            }
            "GetInstanceProfile" => format!(
                "<InstanceProfile><Arn>{PROFILE}</Arn><Roles><member><Arn>{IAM_ROLE}</Arn></member></Roles></InstanceProfile>"
            ),
            "GetRole" => format!("<Role><Arn>{IAM_ROLE}</Arn><RoleId>AROA1</RoleId></Role>"),
            "AssumeRole" => "<Credentials><AccessKeyId>assumed</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
                             <SessionToken>session</SessionToken></Credentials>".to_owned(),
            _ => format!("<Arn>arn:aws:sts::1:assumed-role/web/{session}</Arn><UserId>AROA1:{session}</UserId>"),
        };
        MockResponse::new(
            200,
            format!(
                "<{action}Response><{action}Result>{result}</{action}Result></{action}Response>"
            ),
        )
    }
}

pub(super) struct Fixture {
    pub(super) mount: TestMount<'static>,
    pub(super) server: MockHttpServer,
    cloud: Arc<Mutex<Cloud>>,
}

impl Fixture {
    /// With the role `web`: `settings`, of type `ec2` and bound to the account unless they say
    /// otherwise.
    pub(super) async fn start(settings: Value) -> Self {
        let cloud = Arc::new(Mutex::new(Cloud {
            state: "running",
            owner: "1",
            profile: PROFILE,
            tag: String::new(),
            session: "i-1",
            error: None,
        }));
        let shared = Arc::clone(&cloud);
        let server =
            MockHttpServer::start(move |request| shared.lock().unwrap().respond(&request.body));
        let (server, mount) = (server.await.unwrap(), mount("aws"));
        let url = &server.url;
        let client = json!({"access_key": "own", "secret_key": "s", "max_retries": 0, "endpoint": url, "iam_endpoint": url, "sts_endpoint": url});
        write(&mount, "config/client", client).await;
        write(
            &mount,
            "config/certificate/dsa",
            json!({"aws_public_cert": DSA.pem()}),
        )
        .await;
        let role = merged(
            json!({"auth_type": "ec2", "bound_account_id": "1"}),
            settings,
        );
        write(&mount, "role/web", role).await;
        Self {
            mount,
            server,
            cloud,
        }
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Cloud)) {
        change(&mut self.cloud.lock().unwrap());
    }

    /// With the role `web` and the usual document, unless `fields` say otherwise.
    pub(super) async fn login(&self, fields: Value) -> Result<LoginGrant, Failure> {
        let pkcs7 = BASE64_STANDARD.encode(DSA.pkcs7(&document()));
        let fields = merged(json!({"role": "web", "pkcs7": pkcs7}), fields);
        Ok(*self.mount.run(Write, "login", fields).await?.grant.unwrap())
    }

    pub(super) async fn iam_login(&self) -> Result<LoginGrant, Failure> {
        self.login(json!({
            "pkcs7": "",
            "iam_http_request_method": "POST",
            "iam_request_url": BASE64_STANDARD.encode(&self.server.url),
            "iam_request_body": BASE64_STANDARD.encode("Action=GetCallerIdentity&Version=2011-06-15"),
            "iam_request_headers": {"Authorization": "AWS4-HMAC-SHA256 Credential=x, SignedHeaders=host, Signature=x"},
        }))
        .await
    }
}

pub(super) fn merged(mut object: Value, more: Value) -> Value {
    let Value::Object(more) = more else {
        panic!("not an object");
    };
    object.as_object_mut().unwrap().extend(more);
    object
}

#[track_caller]
pub(super) fn assert_rejected<T: std::fmt::Debug>(result: Result<T, Failure>, text: &str) {
    let error = result.unwrap_err();
    assert!(
        matches!(&error, Failure::BadRequest(why) if why.contains(text)),
        "{error:?} lacks {text:?}"
    );
}
