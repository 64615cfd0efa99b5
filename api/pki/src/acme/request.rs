//! What all requests have in common: the nonce, who has signed, and how they are answered.

use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use strongroom_kit::{
    Answer, Cx, Envelope, Failure, Kept, Secret, answer::text, made, store::nothing,
};

use super::{
    directory::{Directory, split},
    jws::{Jwk, Jws, decode, encode},
    problem::{Kind, Outcome, Problem, Refused},
    records::{Account, AccountKey},
};

/// The secret that nonces are made by.
#[derive(Serialize, Deserialize)]
struct NonceKey {
    key: Secret,
}

impl Kept for NonceKey {
    const FOLDER: &str = "secret/acme-nonces";
    const WRAPPED: bool = true;
}

/// Seconds that a nonce is good for.
const NONCE_LIFE: u64 = 3600;
/// Nonces that were used lie in folders by their time, of so many seconds each.
const BUCKET: u64 = 3600;
const USED: &str = "acme/used";

/// Makes the secret, if there is none.
pub(super) async fn keep_nonce_key(cx: Cx<'_>) -> Result<(), Failure> {
    if cx.store.get::<NonceKey>("").await?.is_none() {
        let key = encode(&*made::bytes(32)?).into();
        cx.store.put("", &NonceKey { key })?;
        super::schedule::initialize(cx)?;
    }
    Ok(())
}

async fn nonce_key(cx: Cx<'_>) -> Result<hmac::Key, Failure> {
    let key = cx.store.need::<NonceKey>("").await?;
    Ok(hmac::Key::new(
        hmac::HMAC_SHA256,
        key.key.reveal().as_bytes(),
    ))
}

/// Bytes of a nonce that stand for themselves: time and chance. As many of a MAC follow.
const NONCE_HEAD: usize = 16;

async fn nonce(cx: Cx<'_>) -> Result<String, Failure> {
    let mut nonce = cx.now().to_be_bytes().to_vec();
    nonce.extend_from_slice(&made::bytes(8)?);
    let tag = hmac::sign(&nonce_key(cx).await?, &nonce);
    nonce.extend(tag.as_ref().iter().take(NONCE_HEAD));
    Ok(encode(nonce))
}

/// Takes a nonce: it was given out here, not long ago, and nobody has used it.
async fn take_nonce(cx: Cx<'_>, text: &str) -> Result<(), Refused> {
    let bad = || {
        Problem::new(
            Kind::BadNonce,
            "the nonce is invalid, expired or already used",
        )
    };
    let nonce = decode(text).map_err(|_| bad())?;
    let (head, tag) = nonce.split_at_checked(NONCE_HEAD).ok_or_else(bad)?;
    let mac = hmac::sign(&nonce_key(cx).await?, head);
    // Whoever guesses it byte by byte gains a nonce, which everybody gets for the asking.
    if mac.as_ref().get(..NONCE_HEAD) != Some(tag) {
        return Err(bad().into());
    }
    let time = head.first_chunk::<8>().ok_or_else(bad)?;
    let time = u64::from_be_bytes(*time);
    if cx.now().saturating_sub(time) > NONCE_LIFE {
        return Err(bad().into());
    }
    let at = format!("{USED}/{}/{}", time / BUCKET, hex::encode(head));
    if cx.store.read(&at, false).await?.is_some() {
        return Err(bad().into());
    }
    cx.store.write(at, Some(nothing()), false);
    Ok(())
}

/// Seconds for which a node whose clock is behind may still accept an expired nonce.
const MAX_SKEW: u64 = 300;
/// Nonces that one command removes.
const CLEARED: usize = 500;

/// Removes the used nonces that have expired.
pub(crate) async fn clear_nonces(cx: Cx<'_>) -> Result<(), Failure> {
    if !cx.store.contains::<NonceKey>("").await? {
        return Ok(());
    }
    let oldest = cx.now().saturating_sub(NONCE_LIFE + MAX_SKEW) / BUCKET;
    for bucket in cx.store.list(USED).await? {
        let number = bucket.trim_end_matches('/').parse::<u64>();
        if number.is_ok_and(|number| number < oldest) {
            let folder = format!("{USED}/{}", bucket.trim_end_matches('/'));
            let names = cx.store.list(&folder).await?;
            for step in names.chunks(CLEARED) {
                for name in step {
                    cx.store.write(format!("{folder}/{name}"), None, false);
                }
                cx.store.save().await?;
            }
        }
    }
    Ok(())
}

/// A request that was signed rightly.
pub(super) struct Signed {
    pub(super) directory: Directory,
    /// What it says; `None`: it only asks.
    pub(super) payload: Option<Vec<u8>>,
}

impl Signed {
    /// What it says, as a `T`.
    pub(super) fn said<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        let payload = self.payload.as_deref().unwrap_or(b"{}");
        serde_json::from_slice(payload)
            .map_err(|_| Problem::new(Kind::Malformed, "the payload could not be parsed"))
    }
}

/// A request by the owner of a key that it brings with it.
pub(super) async fn by_key(cx: Cx<'_>, jws: &Jws) -> Result<(Signed, Jwk), Refused> {
    let directory = Directory::of(cx).await?;
    let header = jws.header()?;
    let key = header.jwk.ok_or_else(|| {
        Problem::new(
            Kind::Malformed,
            "the protected header must contain the key as 'jwk'",
        )
    })?;
    let payload = jws.open(&header.alg, &key)?;
    check(cx, &directory, &header.url, &header.nonce).await?;
    Ok((Signed { directory, payload }, key))
}

/// A request by an account.
pub(super) async fn by_account(
    cx: Cx<'_>,
    jws: &Jws,
) -> Result<(Signed, String, Account), Refused> {
    let directory = Directory::of(cx).await?;
    let header = jws.header()?;
    let kid = header.kid.ok_or_else(|| {
        Problem::new(
            Kind::Malformed,
            "the protected header must contain the account URL as 'kid'",
        )
    })?;
    let id = kid.rsplit('/').next().unwrap_or_default();
    let account = cx.store.get::<Account>(id).await?;
    let account =
        account.ok_or_else(|| Problem::new(Kind::AccountDoesNotExist, "no such account"))?;
    let payload = jws.open(&header.alg, &account.key)?;
    check(cx, &directory, &header.url, &header.nonce).await?;
    account.check_directory(&directory)?;
    if account.status != "valid" {
        let why = format!("the account is {}", account.status);
        return Err(Problem::new(Kind::Unauthorized, why).into());
    }
    if directory.settings.eab_policy == "always-required" && account.eab.is_none() {
        return Err(Problem::new(
            Kind::ExternalAccountRequired,
            "eab_policy is always-required, and this account has no external account binding",
        )
        .into());
    }
    Ok((Signed { directory, payload }, id.to_owned(), account))
}

async fn check(cx: Cx<'_>, directory: &Directory, url: &str, nonce: &str) -> Result<(), Refused> {
    let (_, inside) = split(cx);
    if url != directory.url(inside) {
        return Err(Problem::new(
            Kind::Unauthorized,
            "the 'url' in the protected header does not match the request URL",
        )
        .into());
    }
    take_nonce(cx, nonce).await
}

/// The account that has this key.
pub(super) async fn account_of(cx: Cx<'_>, key: &Jwk) -> Result<Option<String>, Refused> {
    let found = cx.store.get::<AccountKey>(&name_of(key)?).await?;
    Ok(found.map(|found| found.account))
}

/// A key's name as a part of a path.
pub(super) fn name_of(key: &Jwk) -> Result<String, Problem> {
    Ok(hex::encode(decode(&key.thumbprint()?)?))
}

/// JSON, with a status of its own.
pub(super) fn json_answer(status: u16, body: &Value) -> Outcome {
    Ok(Answer {
        status: Some(status),
        envelope: Envelope::Raw("application/json"),
        data: Some(text(body)?),
        ..Answer::default()
    })
}

/// Adds what every answer has: the next nonce, the directory's address; or tells the problem.
pub(super) async fn finish(cx: Cx<'_>, outcome: Outcome) -> Result<Answer, Failure> {
    let mut answer = match outcome {
        Ok(answer) => answer,
        Err(Refused::Problem(problem)) => told(&problem)?,
        Err(Refused::Failure(Failure::BadRequest(why))) => {
            told(&Problem::new(Kind::Malformed, why))?
        }
        Err(Refused::Failure(failure)) => return Err(failure),
    };
    answer.headers.push(("replay-nonce", nonce(cx).await?));
    if let Ok(directory) = Directory::of(cx).await {
        let index = format!("<{}>;rel=\"index\"", directory.url("directory"));
        answer.headers.push(("link", index));
    }
    Ok(answer)
}

fn told(problem: &Problem) -> Result<Answer, Failure> {
    let (_, status) = problem.kind.told();
    Ok(Answer {
        status: Some(status),
        envelope: Envelope::Raw("application/problem+json"),
        data: Some(text(&problem.json())?),
        ..Answer::default()
    })
}

/// `acme/new-nonce`.
pub(crate) async fn new_nonce(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let outcome = Directory::of(cx).await.map(|_| Answer {
        status: Some(204),
        ..Answer::default()
    });
    finish(cx, outcome).await
}

/// `acme/directory`.
pub(crate) async fn directory(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let directory = match Directory::of(cx).await {
        Ok(directory) => directory,
        Err(Refused::Problem(problem)) => return told(&problem),
        Err(Refused::Failure(failure)) => return Err(failure),
    };
    let body = json!({
        "newNonce": directory.url("new-nonce"),
        "newAccount": directory.url("new-account"),
        "newOrder": directory.url("new-order"),
        "revokeCert": directory.url("revoke-cert"),
        "keyChange": directory.url("key-change"),
        "meta": { "externalAccountRequired": directory.settings.eab_policy != "not-required" },
    });
    match json_answer(200, &body) {
        Ok(answer) => Ok(answer),
        Err(Refused::Problem(problem)) => told(&problem),
        Err(Refused::Failure(failure)) => Err(failure),
    }
}
