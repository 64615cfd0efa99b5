//! Calls to other servers over HTTP: identity providers, the Kubernetes API, lists of revoked certificates.
//!
//! Invariants
//! - Whom a call goes to is what an operator has configured, or what was named by a party that the
//!   operator trusts. No client of ours names an address.
//! - A server shows a certificate that the call's [`Trust`] covers; there is no switch that takes any.
//! - A redirect is followed on the same server only, so that neither secrets nor questions go elsewhere.
//! - Every call ends by [`LONGEST`], and takes an answer of bounded size.
//! - Proxies are those of the environment: `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, as Go programs have it.
//!
//! A handler may be called several times for one request. What it asks of others belongs into a [`Memory`](super::memory::Memory).

use std::{
    error::Error as _,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use reqwest::{Client, Method, redirect};
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{CryptoProvider, aws_lc_rs},
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _};
use x509_parser::time::ASN1Time;
use zeroize::Zeroizing;

use super::Text;

/// Longest time for a call, from connecting to the last byte.
pub const LONGEST: Duration = Duration::from_secs(10);
const CONNECTING: Duration = Duration::from_secs(5);
/// Largest answer, bytes, if the call says nothing else.
const MAX_ANSWER: usize = 1 << 20;
const MAX_REDIRECTS: usize = 5;
/// Sets of certificate authorities for which connections are kept.
const MAX_CLIENTS: usize = 64;

/// Why there is no answer. The texts are for operators; they hold nothing of what was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The address cannot be used.
    #[error("the address is no http:// or https:// URL")]
    Address,
    /// The operator's certificate authorities cannot be used.
    #[error("the CA certificates are no PEM certificates")]
    Authorities,
    /// A name in `server_names` is none.
    #[error("an allowed server name is not valid")]
    ServerName,
    /// No connection, a certificate that is not trusted, a connection that broke.
    #[error("{0}")]
    Broken(String),
    /// Nothing came in time.
    #[error("no answer in time")]
    Timeout,
    /// The answer is larger than it may be.
    #[error("the answer is too large")]
    TooLarge,
}

/// Whom to take for the right server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// Certificate authorities in PEM; a server's own certificate will do, too. Empty: the system's.
    pub ca_pem: String,
    /// Names that the certificate may have, any of them, instead of the one in the URL.
    pub server_names: Vec<String>,
}

/// What is asked.
pub struct Call<'a> {
    method: Method,
    url: &'a str,
    trust: &'a Trust,
    headers: Vec<(&'a str, Zeroizing<String>)>,
    basic: Option<(&'a str, &'a str)>,
    body: Text,
    most: usize,
}

/// What was answered.
#[derive(Debug)]
pub struct Response {
    /// HTTP status.
    pub status: u16,
    /// Wiped on drop: it may be a token.
    pub body: Text,
}

impl Response {
    /// Whether the status says so.
    #[must_use]
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

impl<'a> Call<'a> {
    /// GET.
    #[must_use]
    pub fn get(url: &'a str, trust: &'a Trust) -> Self {
        Self {
            method: Method::GET,
            url,
            trust,
            headers: vec![("accept", "application/json".to_owned().into())],
            basic: None,
            body: Text::default(),
            most: MAX_ANSWER,
        }
    }

    /// POST of `body`.
    #[must_use]
    pub fn post(url: &'a str, trust: &'a Trust, content_type: &str, body: Text) -> Self {
        let mut call = Self::get(url, trust);
        call.method = Method::POST;
        call.body = body;
        call.with("content-type", content_type)
    }

    /// PUT of `body`.
    #[must_use]
    pub fn put(url: &'a str, trust: &'a Trust, content_type: &str, body: Text) -> Self {
        Self {
            method: Method::PUT,
            ..Self::post(url, trust, content_type, body)
        }
    }

    /// DELETE.
    #[must_use]
    pub fn delete(url: &'a str, trust: &'a Trust) -> Self {
        Self {
            method: Method::DELETE,
            ..Self::get(url, trust)
        }
    }

    /// With a header more; the last one of a name counts.
    #[must_use]
    pub fn with(mut self, name: &'a str, value: &str) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        self.headers.push((name, value.to_owned().into()));
        self
    }

    /// With a bearer token.
    #[must_use]
    pub fn bearer(self, token: &str) -> Self {
        let value = Zeroizing::new(["Bearer ", token].concat());
        self.with("authorization", &value)
    }

    /// With a name and a password.
    #[must_use]
    pub fn basic(mut self, name: &'a str, password: &'a str) -> Self {
        self.basic = Some((name, password));
        self
    }

    /// With an answer of up to `most` bytes.
    #[must_use]
    pub fn at_most(mut self, most: usize) -> Self {
        self.most = most;
        self
    }

    /// Sends it.
    ///
    /// # Errors
    /// See [`CallError`]. An answer, whatever its status, is no error.
    pub async fn send(self) -> Result<Response, CallError> {
        let url: reqwest::Url = self.url.parse().map_err(|_| CallError::Address)?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(CallError::Address);
        }
        let mut request = client(self.trust)?.request(self.method, url);
        for (name, value) in &self.headers {
            request = request.header(*name, value.as_str());
        }
        if let Some((name, password)) = self.basic {
            request = request.basic_auth(name, Some(password));
        }
        if !self.body.is_empty() {
            request = request.body(self.body.to_vec());
        }
        let mut answer = request.send().await.map_err(broken)?;
        let status = answer.status().as_u16();
        let mut body = Text::default();
        while let Some(more) = answer.chunk().await.map_err(broken)? {
            if body.len() + more.len() > self.most {
                return Err(CallError::TooLarge);
            }
            body.extend_from_slice(&more);
        }
        Ok(Response { status, body })
    }
}

/// What went wrong, with its causes and without the URL, in which there may be secrets.
fn broken(error: reqwest::Error) -> CallError {
    if error.is_timeout() {
        return CallError::Timeout;
    }
    let error = error.without_url();
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = [&text, ": ", &cause_text].concat();
        }
        source = cause.source();
    }
    CallError::Broken(text)
}

/// Keeps connections open for whoever asks a server again under the same trust.
fn client(trust: &Trust) -> Result<Client, CallError> {
    static CLIENTS: Mutex<Vec<(Trust, Client)>> = Mutex::new(Vec::new());
    let lock = || CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, client)) = lock().iter().find(|(other, _)| other == trust) {
        return Ok(client.clone());
    }
    // Reading the system's certificates takes milliseconds: not while others wait.
    let client = build(trust)?;
    let mut clients = lock();
    if clients.len() >= MAX_CLIENTS {
        clients.remove(0);
    }
    clients.push((trust.clone(), client.clone()));
    Ok(client)
}

fn build(trust: &Trust) -> Result<Client, CallError> {
    let redirects = redirect::Policy::custom(|attempt| {
        let is_same = attempt
            .previous()
            .last()
            .is_some_and(|from| from.origin() == attempt.url().origin());
        if !is_same {
            attempt.error("refused a redirect to another server")
        } else if attempt.previous().len() > MAX_REDIRECTS {
            attempt.error("too many redirects")
        } else {
            attempt.follow()
        }
    });
    Client::builder()
        .tls_backend_preconfigured(trust.client_config()?)
        .redirect(redirects)
        .connect_timeout(CONNECTING)
        .timeout(LONGEST)
        .pool_idle_timeout(Duration::from_secs(30))
        .pool_max_idle_per_host(16)
        .user_agent("strongroom")
        .build()
        .map_err(broken)
}

impl Trust {
    /// For who just needs a CA.
    #[must_use]
    pub fn in_ca(ca_pem: &str) -> Self {
        Self {
            ca_pem: ca_pem.to_owned(),
            server_names: Vec::new(),
        }
    }

    /// Finds what cannot be used, before the first call.
    pub fn check(&self) -> Result<(), CallError> {
        self.client_config().map(drop)
    }

    /// What verifies servers, for protocols other than HTTP.
    ///
    /// # Errors
    /// The authorities or names cannot be used.
    pub fn verifier(&self) -> Result<Arc<dyn ServerCertVerifier>, CallError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        Ok(Arc::new(Verifier::new(self, provider)?))
    }

    fn client_config(&self) -> Result<ClientConfig, CallError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| CallError::Broken(error.to_string()))?;
        let mut config = builder
            .dangerous()
            .with_custom_certificate_verifier(self.verifier()?)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// Verifies servers as rustls does, and takes two things more that Vault takes: other names than the URL's, and a server's own
/// certificate in place of its authority's.
#[derive(Debug)]
struct Verifier {
    /// `None`: the system has no authorities.
    chains: Option<Arc<WebPkiServerVerifier>>,
    own: Vec<CertificateDer<'static>>,
    names: Vec<ServerName<'static>>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    fn new(trust: &Trust, provider: Arc<CryptoProvider>) -> Result<Self, CallError> {
        let mut roots = RootCertStore::empty();
        let mut own = Vec::new();
        if trust.ca_pem.trim().is_empty() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        } else {
            let found: Result<Vec<_>, _> =
                CertificateDer::pem_slice_iter(trust.ca_pem.as_bytes()).collect();
            own = found.map_err(|_| CallError::Authorities)?;
            roots.add_parsable_certificates(own.iter().cloned());
            if roots.is_empty() {
                return Err(CallError::Authorities);
            }
        }
        let names = trust
            .server_names
            .iter()
            .map(|name| ServerName::try_from(name.clone()));
        let names: Result<_, _> = names.collect();
        let chains = if roots.is_empty() {
            None
        } else {
            let builder =
                WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
            Some(builder.build().map_err(|_| CallError::Authorities)?)
        };
        Ok(Self {
            chains,
            own,
            names: names.map_err(|_| CallError::ServerName)?,
            provider,
        })
    }

    /// Whether the operator has named this very certificate, and its dates are right.
    fn is_own(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
        let now = i64::try_from(now.as_secs()).ok();
        let now = now.and_then(|now| ASN1Time::from_timestamp(now).ok());
        let parsed = x509_parser::parse_x509_certificate(certificate);
        let is_valid = now.zip(parsed.ok());
        let is_valid =
            is_valid.is_some_and(|(now, (_, parsed))| parsed.validity().is_valid_at(now));
        is_valid && self.own.iter().any(|own| own == certificate)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let asked = [server_name.to_owned()];
        let names = if self.names.is_empty() {
            asked.as_slice()
        } else {
            &self.names
        };
        let is_own = self.is_own(end_entity, now);
        let mut outcome = Err(rustls::Error::General(
            "there are no certificate authorities".to_owned(),
        ));
        for name in names {
            outcome = if is_own {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)
                    .map(|()| ServerCertVerified::assertion())
            } else if let Some(chains) = &self.chains {
                chains.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
            } else {
                break;
            };
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

#[cfg(test)]
mod tests;
