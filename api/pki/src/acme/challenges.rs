//! Validates that an account controls a name: HTTP, DNS and TLS-ALPN challenges (RFC 8555 §8, RFC 8737).
//!
//! Invariants
//! - Looking is bounded: in time, in bytes, in how many do it at once. It goes on while its request waits, so nothing is left behind.
//! - A proof that is wrong ends the authorization; one that cannot be reached is looked for again a few times before that.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use serde_json::{Value, json};
use strongroom_kit::{Answer, Cx, Failure};
use tokio::{sync::Semaphore, time::timeout};

use super::{
    jws::{Jws, encode},
    orders::{authorization_of, challenge_of, id_in_path},
    reach::Reach,
    request::{Kind, Outcome, Problem, by_account, finish, json_answer},
    settings::Settings,
};
use crate::{
    asn1::{ACME_IDENTIFIER, known},
    x509,
};

/// Proofs that are checked at once.
static PLACES: Semaphore = Semaphore::const_new(32);
/// For one check.
const LONGEST: Duration = Duration::from_secs(8);
/// Attempts to check a proof that cannot be reached.
const TIMES: u32 = 3;
/// Between them.
const PAUSE: Duration = Duration::from_secs(1);

/// `acme/challenge/{auth_id}/{challenge_type}`.
pub(crate) async fn answer(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, answered(cx, &jws).await).await
}

async fn answered(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, account, owner) = by_account(cx, jws).await?;
    let id = id_in_path(cx);
    let kind = cx.request.path.rsplit('/').next().unwrap_or_default();
    let (place, mut authorization) = authorization_of(cx, &account, id).await?;
    let is_open = authorization.status == "pending" && authorization.expires >= super::now(cx);
    let name = authorization.identifier.value.clone();
    let challenge = challenge_of(&mut authorization, kind)?;
    if signed.payload.is_some() && is_open && challenge.status == "pending" {
        let thumbprint = owner.key.thumbprint()?;
        let proof = Proof {
            name: &name,
            token: &challenge.token,
            thumbprint: &thumbprint,
        };
        let seen = proof.seen(kind, &signed.directory.settings).await;
        let status = if seen.is_ok() { "valid" } else { "invalid" };
        challenge.status = status.to_owned();
        challenge.validated_ms = cx.request.now_ms;
        challenge.error = seen.err().map(|problem| problem.json());
        authorization.status = status.to_owned();
        cx.store.put(&place, &authorization)?;
    }
    let body: Value = challenge_of(&mut authorization, kind)?.json(&signed.directory, id);
    let mut answer = json_answer(200, &json!(body))?;
    let up = signed.directory.url(&format!("authorization/{id}"));
    answer.headers.push(("link", format!("<{up}>;rel=\"up\"")));
    Ok(answer)
}

/// What must be found.
struct Proof<'a> {
    name: &'a str,
    token: &'a str,
    /// Of the account's key.
    thumbprint: &'a str,
}

impl Proof<'_> {
    async fn seen(&self, kind: &str, settings: &Settings) -> Result<(), Problem> {
        let busy = |_| {
            let why = "too many proofs are looked at; ask for another authorization";
            Problem::new(Kind::Connection, why)
        };
        let _place = PLACES.try_acquire().map_err(busy)?;
        let reach = Reach::of(settings);
        let mut last = Problem::new(Kind::Connection, "it took too long");
        for time in 0..TIMES {
            if time > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            match timeout(LONGEST, self.look(kind, &reach)).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(problem)) if problem.may_pass() => last = problem,
                Ok(Err(problem)) => return Err(problem),
                Err(_) => {}
            }
        }
        Err(last)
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
            format!("what was found for {kind} is not the key authorization"),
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
    use super::*;
    use crate::{
        asn1::{AltNames, Extension},
        keys::{Kind as KeyKind, PrivateKey},
    };

    #[tokio::test]
    async fn a_certificate_proves_one_name() {
        let key = PrivateKey::make(KeyKind::Ec(256)).await.unwrap();
        let public = key.public().unwrap();
        let make = async |names: &[&str], hash: &[u8], critical| {
            let names = AltNames {
                dns: names.iter().map(|name| (*name).to_owned()).collect(),
                ..AltNames::default()
            };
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
                public: &public,
                extensions: &extensions,
            };
            certificate
                .signed(&key, key.scheme(0, false))
                .await
                .unwrap()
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
