//! Validates that an account controls a name: HTTP, DNS and TLS-ALPN challenges (RFC 8555 §8, RFC
//! 8737).
//!
//! Invariants
//! - Validation is bounded in time, in bytes and in concurrency. It runs on the leader while the
//!   client's request waits. There is no background task, so a change of leader cannot leave a
//!   validation stuck.
//! - After a failed attempt the challenge stays `processing` (RFC 8555 §8.2), and polling the
//!   challenge, its authorization or its order makes another attempt. The challenge becomes
//!   `invalid` only if an attempt fails at least [`RETRY_WINDOW_MS`] after the first failure. An
//!   attempt that is skipped because [`VALIDATION_QUEUE`] is full does not count as a failure.
//!
//! Despite its name, `validated_ms` is 0 until validation is requested, and then the time of that
//! request, of the first failure, and finally of the result.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use strongroom_kit::{Cx, Failure, Response, jose::encode_base64url};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::{
    challenge_client::AcmeChallengeClient,
    directory::{AcmeDirectory, id_in_path},
    jws::AcmeJws,
    problem::{AcmeError, AcmeProblem, AcmeProblemType, AcmeResult},
    records::{
        AcmeAccountRecord, AcmeAuthorization, AcmeOrder, find_challenge, load_authorization,
    },
    request::{authenticate_by_account, json_response, to_acme_response},
    targets::LocalNetworkPolicy,
};
use crate::{
    asn1::{ACME_IDENTIFIER, to_oid},
    x509,
};

/// Limits the validation attempts that run concurrently in this process.
static RUNNING_VALIDATIONS: Semaphore = Semaphore::const_new(64);
/// Limits the validation attempts that are running or waiting to run.
pub(super) static VALIDATION_QUEUE: Semaphore =
    Semaphore::const_new(VALIDATION_QUEUE_SIZE as usize);
pub(super) const VALIDATION_QUEUE_SIZE: u32 = 512;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a challenge can be retried after its first failed attempt. Vault retries for about as
/// long.
const RETRY_WINDOW_MS: u64 = 60_000;
/// Value of `Retry-After`: how many seconds a client should wait between polls.
const RETRY_AFTER_SECS: &str = "3";

/// Handles `acme/challenge/{auth_id}/{challenge_type}`.
pub(crate) async fn respond_to_challenge(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_respond_to_challenge(cx, &jws).await).await
}

async fn try_respond_to_challenge(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, account_id, account) = authenticate_by_account(cx, jws).await?;
    let directory = &request.directory;
    let id = id_in_path(cx);
    let challenge_type = cx.request.path.rsplit('/').next().unwrap_or_default();
    let (authorization_path, mut authorization) = load_authorization(cx, &account_id, id).await?;

    // A request with a payload starts the validation. A POST-as-GET request only polls.
    let is_pending = authorization.is_pending(cx);
    let challenge = find_challenge(&mut authorization, challenge_type)?;
    if request.payload.is_some() && is_pending && challenge.validated_ms == 0 {
        challenge.validated_ms = cx.request.now_ms;
        cx.store.put(&authorization_path, &authorization)?;
    }
    validate_challenges(
        cx,
        directory,
        &account,
        &authorization_path,
        &mut authorization,
    )
    .await?;

    let body = find_challenge(&mut authorization, challenge_type)?.to_json(directory, id);
    let mut response = json_response(200, &body)?;
    let authorization_url = directory.url(&format!("authorization/{id}"));
    response
        .headers
        .push(("link", format!("<{authorization_url}>;rel=\"up\"")));
    Ok(with_retry_after(response, authorization.is_processing(cx)))
}

/// Tells the client when to poll again, if a challenge `is_processing`.
pub(super) fn with_retry_after(mut response: Response, is_processing: bool) -> Response {
    if is_processing {
        let header = ("retry-after", RETRY_AFTER_SECS.to_owned());
        response.headers.push(header);
    }
    response
}

/// Makes one attempt for each `processing` challenge, until one becomes valid or invalid, or
/// [`VALIDATION_QUEUE`] is full or waiting in it times out. Stores any change at
/// `authorization_path`.
pub(super) async fn validate_challenges(
    cx: Cx<'_>,
    directory: &AcmeDirectory,
    account: &AcmeAccountRecord,
    authorization_path: &str,
    authorization: &mut AcmeAuthorization,
) -> Result<(), AcmeError> {
    if !authorization.is_processing(cx) {
        return Ok(());
    }

    let thumbprint = account.key.thumbprint()?;
    let now_ms = cx.request.now_ms;
    let mut is_changed = false;
    let challenges = authorization.challenges.iter_mut();
    for challenge in challenges.filter(|challenge| challenge.is_processing()) {
        let expected = ExpectedChallengeResponse {
            identifier: &authorization.identifier.value,
            token: &challenge.token,
            thumbprint: &thumbprint,
        };
        let client =
            AcmeChallengeClient::new(&directory.config, LocalNetworkPolicy::load(cx).await?);
        let Some(result) = expected.try_validate(&challenge.kind, &client).await else {
            break;
        };

        let error = result.err().map(|problem| problem.to_json());
        let has_failed_before = challenge.error.is_some();
        let is_past_retry_window = now_ms.saturating_sub(challenge.validated_ms) >= RETRY_WINDOW_MS;
        let status = match error {
            None => "valid",
            Some(_) if has_failed_before && is_past_retry_window => "invalid",
            Some(_) => "pending",
        };

        is_changed |= challenge.error != error;
        challenge.error = error;
        // The first failure starts the retry window.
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
        cx.store.put(authorization_path, &*authorization)?;
    }
    Ok(())
}

/// Validates an order's authorizations in turn, for clients that poll only the order. Returns
/// `true` at the first one that is still being processed. It starts no further authorization after
/// [`ATTEMPT_TIMEOUT`].
pub(super) async fn validate_order(
    cx: Cx<'_>,
    directory: &AcmeDirectory,
    (account_id, account): (&str, &AcmeAccountRecord),
    order: &AcmeOrder,
) -> Result<bool, AcmeError> {
    if order.serial.is_some() {
        return Ok(false);
    }

    let deadline = Instant::now() + ATTEMPT_TIMEOUT;
    for id in &order.authorizations {
        let (authorization_path, mut authorization) =
            load_authorization(cx, account_id, id).await?;
        if Instant::now() < deadline {
            validate_challenges(
                cx,
                directory,
                account,
                &authorization_path,
                &mut authorization,
            )
            .await?;
        }
        // The order cannot become ready before this authorization is valid.
        if authorization.is_processing(cx) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The values from which the expected response to a challenge is computed.
struct ExpectedChallengeResponse<'a> {
    identifier: &'a str,
    token: &'a str,
    /// JWK thumbprint of the account key.
    thumbprint: &'a str,
}

impl ExpectedChallengeResponse<'_> {
    /// Makes one validation attempt. Returns `None` without an attempt if the queue is full or
    /// waiting in it times out.
    async fn try_validate(
        &self,
        challenge_type: &str,
        client: &AcmeChallengeClient,
    ) -> Option<Result<(), AcmeProblem>> {
        let _queued = VALIDATION_QUEUE.try_acquire().ok()?;
        let _running = timeout(QUEUE_TIMEOUT, RUNNING_VALIDATIONS.acquire())
            .await
            .ok()?
            .ok()?;
        let result = timeout(
            ATTEMPT_TIMEOUT,
            Box::pin(self.fetch_and_compare(challenge_type, client)),
        )
        .await;
        let timed_out = |_| {
            Err(AcmeProblem::new(
                AcmeProblemType::Connection,
                "the validation timed out",
            ))
        };
        Some(result.unwrap_or_else(timed_out))
    }

    /// The key authorization (RFC 8555 §8.1), which binds the token to the account key.
    fn key_authorization(&self) -> String {
        [self.token, ".", self.thumbprint].concat()
    }

    async fn fetch_and_compare(
        &self,
        challenge_type: &str,
        client: &AcmeChallengeClient,
    ) -> Result<(), AcmeProblem> {
        let expected = self.key_authorization();
        let hash = digest(&SHA256, expected.as_bytes());
        let is_match = match challenge_type {
            "http-01" => {
                let path = format!("/.well-known/acme-challenge/{}", self.token);
                let body = client.fetch_http(self.identifier, &path).await?;
                body.trim_ascii_end() == expected.as_bytes()
            }
            "dns-01" => {
                let name = format!("_acme-challenge.{}", self.identifier);
                let txt_records = client.lookup_txt(&name).await?;
                txt_records.contains(&encode_base64url(hash).into_bytes())
            }
            // `tls-alpn-01`.
            _ => is_valid_tls_alpn_certificate(
                &client.fetch_tls_alpn_certificate(self.identifier).await?,
                self.identifier,
                hash.as_ref(),
            ),
        };

        if is_match {
            return Ok(());
        }
        Err(AcmeProblem::new(
            AcmeProblemType::IncorrectResponse,
            format!("the {challenge_type} challenge response does not match the key authorization"),
        ))
    }
}

/// Whether `name` is the certificate's only SAN of the types that [`x509::parse_sans`] collects,
/// and its critical `acmeIdentifier` extension holds `hash` (RFC 8737).
fn is_valid_tls_alpn_certificate(der: &[u8], name: &str, hash: &[u8]) -> bool {
    let Ok(certificate) = x509::parse_certificate(der) else {
        return false;
    };
    let extensions = certificate.extensions();
    let names = x509::parse_sans(extensions.iter().map(|item| item.parsed_extension()));
    let matches_identifier = names.is_ok_and(|names| {
        let is_host = matches!(names.dns.as_slice(), [item] if item.eq_ignore_ascii_case(name));
        let is_address = matches!(names.ips.as_slice(), [item] if item.to_string() == name);
        let other_san_count = names.emails.len() + names.uris.len() + names.other_names.len();
        other_san_count == 0
            && ((is_host && names.ips.is_empty()) || (is_address && names.dns.is_empty()))
    });
    let expected_value = yasna::construct_der(|der| der.write_bytes(hash));
    let expected_oid = to_oid(ACME_IDENTIFIER);
    let mut raw_extensions = extensions.iter().filter_map(x509::copy_extension);
    matches_identifier
        && raw_extensions
            .any(|item| item.oid == expected_oid && item.critical && item.value == expected_value)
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
        acme::settings::AcmeConfig,
        asn1::{DerExtension, SubjectAltNames},
        keys::{PkiKeyType as KeyKind, PkiPrivateKey},
    };

    #[tokio::test]
    async fn tls_alpn_01_works_with_tls_1_2_and_1_3() {
        let expected = ExpectedChallengeResponse {
            identifier: "127.0.0.1",
            token: "token",
            thumbprint: "thumbprint",
        };
        let key = PkiPrivateKey::generate(KeyKind::Ec(256)).await.unwrap();
        let names = SubjectAltNames {
            ips: vec![expected.identifier.parse().unwrap()],
            ..SubjectAltNames::default()
        };
        let hash = digest(&SHA256, expected.key_authorization().as_bytes());
        let der = certificate(&key, &names, hash.as_ref(), true).await;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let other = PkiPrivateKey::generate(KeyKind::Ec(256)).await.unwrap();
        for version in [&TLS12, &TLS13] {
            for (key, is_valid) in [(&key, true), (&other, false)] {
                let key = PrivateKeyDer::try_from(key.to_pkcs8().unwrap().to_vec()).unwrap();
                let key = provider.key_provider.load_private_key(key).unwrap();
                let identity = CertifiedKey::new(vec![der.clone().into()], key);
                let mut config = ServerConfig::builder_with_provider(Arc::clone(&provider))
                    .with_protocol_versions(&[version])
                    .unwrap()
                    .with_no_client_auth()
                    .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
                config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let mut client =
                    AcmeChallengeClient::new(&AcmeConfig::default(), LocalNetworkPolicy::Allowed);
                client.tls_port = listener.local_addr().unwrap().port();
                let serve = async {
                    let (stream, _) = listener.accept().await.unwrap();
                    TlsAcceptor::from(Arc::new(config)).accept(stream).await
                };
                let (result, _) =
                    tokio::join!(expected.fetch_and_compare("tls-alpn-01", &client), serve);
                assert_eq!(result.is_ok(), is_valid, "{version:?}: {result:?}");
            }
        }
    }

    async fn certificate(
        key: &PkiPrivateKey,
        names: &SubjectAltNames,
        hash: &[u8],
        critical: bool,
    ) -> Vec<u8> {
        let value = yasna::construct_der(|der| der.write_bytes(hash));
        let extensions = [
            names.to_extension(false).unwrap().unwrap(),
            DerExtension::new(ACME_IDENTIFIER, critical, value),
        ];
        let certificate = x509::TbsCertificate {
            serial: &[1],
            issuer: &crate::asn1::sequence(|_| {}),
            subject: &crate::asn1::sequence(|_| {}),
            not_before: 0,
            not_after: 1,
            public_key_der: &key.public_key_der().unwrap(),
            extensions: &extensions,
        };
        certificate
            .sign(key, key.default_signature_scheme())
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn a_tls_alpn_certificate_needs_only_the_name_and_a_critical_extension_with_the_hash() {
        let key = PkiPrivateKey::generate(KeyKind::Ec(256)).await.unwrap();
        let make = async |names: &[&str], hash: &[u8], critical| {
            let names = SubjectAltNames {
                dns: names.iter().map(|name| (*name).to_owned()).collect(),
                ..SubjectAltNames::default()
            };
            certificate(&key, &names, hash, critical).await
        };
        assert!(is_valid_tls_alpn_certificate(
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
            assert!(!is_valid_tls_alpn_certificate(
                &make(names, hash, critical).await,
                "a.test",
                b"hash"
            ));
        }
    }
}
