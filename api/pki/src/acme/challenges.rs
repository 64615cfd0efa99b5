//! Validates that an account controls a name: HTTP, DNS and TLS-ALPN challenges (RFC 8555 §8, RFC 8737).
//!
//! Invariants
//! - Validation is bounded in time, in bytes and in concurrency. It runs while a request waits, so a change of leader loses nothing.
//! - After a failed attempt the challenge is `processing` (RFC 8555 §8.2). Each poll of the challenge, its authorization or its order
//!   makes another attempt. Only one that fails after [`RETRY_WINDOW_MS`] makes it `invalid`; a full queue never does.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use strongroom_kit::{Answer, Cx, Failure};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::{
    directory::{Directory, id_in_path},
    jws::{Jws, encode},
    problem::{Kind, Outcome, Problem, Refused},
    reach::Reach,
    records::{Account, Authorization, Order, authorization_of, challenge_of},
    request::{by_account, finish, json_answer},
    targets::Local,
};
use crate::{
    asn1::{ACME_IDENTIFIER, known},
    x509,
};

/// Attempts that run at once in this process.
static RUNNING: Semaphore = Semaphore::const_new(64);
/// Attempts that run or wait.
pub(super) static QUEUE: Semaphore = Semaphore::const_new(QUEUE_SIZE as usize);
pub(super) const QUEUE_SIZE: u32 = 512;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// From the first failed attempt. About as long as Vault retries.
const RETRY_WINDOW_MS: u64 = 60_000;
/// Seconds between polls that clients are asked for.
const RETRY_AFTER: &str = "3";

/// `acme/challenge/{auth_id}/{challenge_type}`.
pub(crate) async fn answer(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, answered(cx, &jws).await).await
}

async fn answered(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, account, owner) = by_account(cx, jws).await?;
    let directory = &signed.directory;
    let id = id_in_path(cx);
    let kind = cx.request.path.rsplit('/').next().unwrap_or_default();
    let (place, mut authorization) = authorization_of(cx, &account, id).await?;
    let is_open = authorization.is_open(cx);
    let challenge = challenge_of(&mut authorization, kind)?;
    if signed.payload.is_some() && is_open && challenge.validated_ms == 0 {
        challenge.validated_ms = cx.request.now_ms;
        cx.store.put(&place, &authorization)?;
    }
    validate(cx, directory, &owner, &place, &mut authorization).await?;
    let body = challenge_of(&mut authorization, kind)?.json(directory, id);
    let mut answer = json_answer(200, &body)?;
    let up = directory.url(&format!("authorization/{id}"));
    answer.headers.push(("link", format!("<{up}>;rel=\"up\"")));
    Ok(with_retry_after(answer, authorization.is_processing(cx)))
}

/// Tells the client when to poll again, if a challenge `is_processing`.
pub(super) fn with_retry_after(mut response: Answer, is_processing: bool) -> Answer {
    if is_processing {
        let header = ("retry-after", RETRY_AFTER.to_owned());
        response.headers.push(header);
    }
    response
}

/// Makes one attempt for each `processing` challenge of the authorization stored at `place`, until one decides it.
pub(super) async fn validate(
    cx: Cx<'_>,
    directory: &Directory,
    account: &Account,
    place: &str,
    authorization: &mut Authorization,
) -> Result<(), Refused> {
    if !authorization.is_processing(cx) {
        return Ok(());
    }
    let (thumbprint, now_ms) = (account.key.thumbprint()?, cx.request.now_ms);
    let mut is_changed = false;
    let challenges = authorization.challenges.iter_mut();
    for challenge in challenges.filter(|challenge| challenge.is_processing()) {
        let proof = Proof {
            name: &authorization.identifier.value,
            token: &challenge.token,
            thumbprint: &thumbprint,
        };
        let reach = Reach::of(&directory.settings, Local::of_mount(cx).await?);
        let Some(result) = proof.attempt(&challenge.kind, &reach).await else {
            break;
        };
        let error = result.err().map(|problem| problem.json());
        let has_failed_before = challenge.error.is_some();
        let is_late = now_ms.saturating_sub(challenge.validated_ms) >= RETRY_WINDOW_MS;
        let status = match error {
            None => "valid",
            Some(_) if has_failed_before && is_late => "invalid",
            Some(_) => "pending",
        };
        is_changed |= challenge.error != error;
        challenge.error = error;
        if status != "pending" || !has_failed_before {
            challenge.validated_ms = now_ms;
        }
        if status != "pending" {
            status.clone_into(&mut challenge.status);
            status.clone_into(&mut authorization.status);
            is_changed = true;
            break;
        }
    }
    if is_changed {
        cx.store.put(place, &*authorization)?;
    }
    Ok(())
}

/// Validates an order's authorizations, for clients that poll only the order. Returns whether one is still being processed.
pub(super) async fn retry_order(
    cx: Cx<'_>,
    directory: &Directory,
    (account_id, account): (&str, &Account),
    order: &Order,
) -> Result<bool, Refused> {
    if order.serial.is_some() {
        return Ok(false);
    }
    let deadline = Instant::now() + ATTEMPT_TIMEOUT;
    for id in &order.authorizations {
        let (place, mut authorization) = authorization_of(cx, account_id, id).await?;
        if Instant::now() < deadline {
            validate(cx, directory, account, &place, &mut authorization).await?;
        }
        // The order cannot become ready before this one is valid.
        if authorization.is_processing(cx) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// What must be found.
struct Proof<'a> {
    name: &'a str,
    token: &'a str,
    /// Of the account's key.
    thumbprint: &'a str,
}

impl Proof<'_> {
    /// `None`: too many are running, so none was made.
    async fn attempt(&self, kind: &str, reach: &Reach) -> Option<Result<(), Problem>> {
        let _queued = QUEUE.try_acquire().ok()?;
        let _running = timeout(QUEUE_TIMEOUT, RUNNING.acquire()).await.ok()?.ok()?;
        let result = timeout(ATTEMPT_TIMEOUT, Box::pin(self.look(kind, reach))).await;
        let timed_out = |_| Err(Problem::new(Kind::Connection, "the validation timed out"));
        Some(result.unwrap_or_else(timed_out))
    }

    /// What only who has the account's key can say.
    fn key_authorization(&self) -> String {
        [self.token, ".", self.thumbprint].concat()
    }

    async fn look(&self, kind: &str, reach: &Reach) -> Result<(), Problem> {
        let wanted = self.key_authorization();
        let hash = digest(&SHA256, wanted.as_bytes());
        let is_right = match kind {
            "http-01" => {
                let path = format!("/.well-known/acme-challenge/{}", self.token);
                let body = reach.fetch(self.name, &path).await?;
                body.trim_ascii_end() == wanted.as_bytes()
            }
            "dns-01" => {
                let name = format!("_acme-challenge.{}", self.name);
                let texts = reach.texts(&name).await?;
                texts.contains(&encode(hash).into_bytes())
            }
            _ => shows(
                &reach.certificate(self.name).await?,
                self.name,
                hash.as_ref(),
            ),
        };
        if is_right {
            return Ok(());
        }
        Err(Problem::new(
            Kind::IncorrectResponse,
            format!("the {kind} challenge response does not match the key authorization"),
        ))
    }
}

/// Whether a certificate is for this name alone, and holds this hash.
fn shows(der: &[u8], name: &str, hash: &[u8]) -> bool {
    let Ok(certificate) = x509::certificate(der) else {
        return false;
    };
    let extensions = certificate.extensions();
    let names = x509::alt_names(extensions.iter().map(|one| one.parsed_extension()));
    let is_for = names.is_ok_and(|names| {
        let is_host = matches!(names.dns.as_slice(), [one] if one.eq_ignore_ascii_case(name));
        let is_address = matches!(names.ips.as_slice(), [one] if one.to_string() == name);
        let others = names.emails.len() + names.uris.len() + names.others.len();
        others == 0 && ((is_host && names.ips.is_empty()) || (is_address && names.dns.is_empty()))
    });
    let wanted = yasna::construct_der(|der| der.write_bytes(hash));
    let wanted_id = known(ACME_IDENTIFIER);
    let mut own = extensions.iter().filter_map(x509::taken_over);
    is_for && own.any(|one| one.id == wanted_id && one.critical && one.value == wanted)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::{
        ServerConfig,
        pki_types::PrivateKeyDer,
        sign::{CertifiedKey, SingleCertAndKey},
        version::{TLS12, TLS13},
    };
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::{
        acme::settings::Settings,
        asn1::{AltNames, Extension},
        keys::{Kind as KeyKind, PrivateKey},
    };

    #[tokio::test]
    async fn tls_alpn_01_works_with_tls_1_2_and_1_3() {
        let proof = Proof {
            name: "127.0.0.1",
            token: "token",
            thumbprint: "thumbprint",
        };
        let key = PrivateKey::make(KeyKind::Ec(256)).await.unwrap();
        let names = AltNames {
            ips: vec![proof.name.parse().unwrap()],
            ..AltNames::default()
        };
        let hash = digest(&SHA256, proof.key_authorization().as_bytes());
        let der = certificate(&key, &names, hash.as_ref(), true).await;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let other = PrivateKey::make(KeyKind::Ec(256)).await.unwrap();
        for version in [&TLS12, &TLS13] {
            for (key, is_valid) in [(&key, true), (&other, false)] {
                let key = PrivateKeyDer::try_from(key.pkcs8().unwrap().to_vec()).unwrap();
                let key = provider.key_provider.load_private_key(key).unwrap();
                let identity = CertifiedKey::new(vec![der.clone().into()], key);
                let mut config = ServerConfig::builder_with_provider(Arc::clone(&provider))
                    .with_protocol_versions(&[version])
                    .unwrap()
                    .with_no_client_auth()
                    .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
                config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let mut reach = Reach::of(&Settings::default(), Local::Allowed);
                reach.ports.1 = listener.local_addr().unwrap().port();
                let serve = async {
                    let (stream, _) = listener.accept().await.unwrap();
                    TlsAcceptor::from(Arc::new(config)).accept(stream).await
                };
                let (result, _) = tokio::join!(proof.look("tls-alpn-01", &reach), serve);
                assert_eq!(result.is_ok(), is_valid, "{version:?}: {result:?}");
            }
        }
    }

    async fn certificate(
        key: &PrivateKey,
        names: &AltNames,
        hash: &[u8],
        critical: bool,
    ) -> Vec<u8> {
        let value = yasna::construct_der(|der| der.write_bytes(hash));
        let extensions = [
            names.extension(false).unwrap().unwrap(),
            Extension::new(ACME_IDENTIFIER, critical, value),
        ];
        let certificate = x509::Certificate {
            serial: &[1],
            issuer: &crate::asn1::sequence(|_| {}),
            subject: &crate::asn1::sequence(|_| {}),
            not_before: 0,
            not_after: 1,
            public: &key.public().unwrap(),
            extensions: &extensions,
        };
        certificate.signed(key, key.scheme(0, false)).await.unwrap()
    }

    #[tokio::test]
    async fn a_certificate_proves_one_name() {
        let key = PrivateKey::make(KeyKind::Ec(256)).await.unwrap();
        let make = async |names: &[&str], hash: &[u8], critical| {
            let names = AltNames {
                dns: names.iter().map(|name| (*name).to_owned()).collect(),
                ..AltNames::default()
            };
            certificate(&key, &names, hash, critical).await
        };
        assert!(shows(
            &make(&["a.test"], b"hash", true).await,
            "A.test",
            b"hash"
        ));
        for (names, hash, critical) in [
            (["a.test", "b.test"].as_slice(), b"hash".as_slice(), true),
            (&["b.test"], b"hash", true),
            (&["a.test"], b"other", true),
            (&["a.test"], b"hash", false),
        ] {
            assert!(!shows(
                &make(names, hash, critical).await,
                "a.test",
                b"hash"
            ));
        }
    }
}
