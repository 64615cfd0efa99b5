//! Response wrapping: a response that can be read exactly once.
//!
//! Any request can ask for it (`X-Vault-Wrap-TTL`); the pipeline stores the answer in the cubbyhole of a new token that is good for
//! nothing else. Here is what can be done with such a token. Taking the answer out, and the token's end, are one command.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Any, Data, Endpoint, Envelope, Failure, Operation, Rights, Secret, Text, Who, answer,
    read, write,
};
use zeroize::Zeroizing;

use crate::{
    ports::Expect,
    state::{
        token::{self, Caller},
        wrapped::{self, Origin},
    },
    storage::Batch,
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("wrapping/wrap",   wrap,   "Wraps the request body in a response-wrapping token"),
        write("wrapping/unwrap", unwrap, "Returns a wrapped response and revokes its wrapping token").who(Who::Holder),
        write("wrapping/rewrap", rewrap, "Moves a wrapped response to a new wrapping token with the same TTL"),
        write("wrapping/lookup", lookup, "Returns the creation path, creation time and TTL of a wrapping token").who(Who::Visitor).only_reads(),
        read ("wrapping/lookup", lookup, "Returns the creation path, creation time and TTL of a wrapping token").who(Who::Visitor),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Asked {
    /// The wrapping token. Defaults to the calling token.
    token: Secret,
}

async fn wrap(
    cx: At<'_>,
    _: Any,
) -> Result<Data<serde_json::Map<String, serde_json::Value>>, Failure> {
    if cx.engine.wrap_ttl.is_none() {
        return Err(Failure::bad(
            "endpoint requires response wrapping to be used",
        ));
    }
    Ok(Data((**cx.request.fields).clone()))
}

/// What a token gets that wraps nothing, or nothing any more. Who finds somebody was faster must not take it for a lack of rights.
pub(crate) fn invalid() -> Failure {
    Failure::bad("wrapping token is not valid or does not exist")
}

/// Whether a request shows, as its own, the token that it wants to know about or to have the answer of.
pub(crate) fn is_shown<B>(request: &http::Request<B>) -> bool {
    let is_here = |(folder, name): (&str, &str)| {
        matches!(name, "unwrap" | "rewrap" | "lookup") && folder.ends_with("/sys/wrapping")
    };
    request.uri().path().rsplit_once('/').is_some_and(is_here)
        && crate::message::fields::token(request.headers()).is_some()
}

/// The wrapping token that is meant: the caller's own, or another one for which the caller must have the right.
async fn wrapping_token(cx: At<'_>, asked: &Asked) -> Result<Caller, Failure> {
    let own = cx.engine.token.as_ref().map_or("", |token| token.as_str());
    let token = match asked.token.reveal() {
        "" => own,
        token => token,
    };
    let holder = cx.engine.holder(token, cx.request.now_ms).await?;
    let is_wrapping = |holder: &Caller| wrapped::is_wrapping_token(&holder.known.entry);
    holder.filter(is_wrapping).ok_or_else(invalid)
}

/// Takes the answer out of `holder`'s cubbyhole, and ends the token.
async fn take(cx: At<'_>, holder: &Caller) -> Result<Text, Failure> {
    let core = cx.engine.core()?;
    let storage = core.storage();
    let mounts = core.mounts().current(storage).await?;
    let cubbyhole = mounts
        .of(&cx.engine.namespace)
        .get("cubbyhole/")
        .ok_or_else(invalid)?;
    let known = &holder.known;
    let path = wrapped::path(storage, cubbyhole, &known.entry);
    let origin = Origin::of_wrapped(storage, &mounts, &known.entry, &path).await?;
    let key = storage.stored_key(&path)?;
    let found = storage.read_with(&path, &key, None, false).await?;
    let found = found.ok_or_else(invalid)?;
    let wrapped: Wrapped = strongroom_kit::record::decode(&found.value)
        .map_err(|_| Failure::Internal("the stored wrapped response is malformed".to_owned()))?;
    let mut batch = Batch::default();
    // Only one can have it, and nobody once the token has been revoked.
    batch.check(&path, Expect::ModIndex(found.mod_index));
    if let Some(key) = &known.stored_key {
        batch.check_stored(key.to_vec(), Expect::ModIndex(known.mod_index));
    }
    batch.delete(path);
    if token::end(storage, &known.id, &known.entry, &mut batch).await? {
        cx.engine.changes_rights();
    }
    cx.engine.commits(batch);
    cx.engine.passes_on(origin);
    Ok(Zeroizing::new(
        wrapped.response.reveal().as_bytes().to_vec(),
    ))
}

/// What is in the cubbyhole.
#[derive(Deserialize, Serialize)]
pub(crate) struct Wrapped {
    /// The whole answer, JSON.
    pub(crate) response: Secret,
}

async fn unwrap(cx: At<'_>, asked: Asked) -> Result<Answer, Failure> {
    // A wrapping token may unwrap itself. To unwrap another one, the caller's policies must allow the request.
    let needed = Rights::for_operation(Operation::Write);
    let is_allowed = cx.request.rights.is_some_and(|rights| rights.has(needed));
    if !asked.token.reveal().is_empty() && !is_allowed {
        return Err(Failure::not_allowed());
    }
    let holder = wrapping_token(cx, &asked).await?;
    Ok(Answer {
        data: Some(take(cx, &holder).await?),
        envelope: Envelope::None,
        ..Answer::default()
    })
}

async fn rewrap(cx: At<'_>, asked: Asked) -> Result<Answer, Failure> {
    let holder = wrapping_token(cx, &asked).await?;
    let entry = &holder.known.entry;
    let answer = take(cx, &holder).await?;
    cx.engine
        .rewraps(answer, entry.path.clone(), entry.creation_ttl);
    Ok(Answer::default())
}

/// The properties of a wrapping token.
#[derive(Serialize, JsonSchema)]
struct Found {
    /// The path of the request whose response was wrapped.
    creation_path: String,
    /// When the wrapping token was created, in RFC 3339 format.
    creation_time: Option<String>,
    /// The TTL of the wrapping token at creation, in seconds.
    creation_ttl: u64,
}

async fn lookup(cx: At<'_>, asked: Asked) -> Result<Data<Found>, Failure> {
    let holder = wrapping_token(cx, &asked).await?;
    let entry = &holder.known.entry;
    Ok(Data(Found {
        creation_path: cx.engine.sent_to.shown(&entry.path),
        creation_time: token::time(entry.issued_ms),
        creation_ttl: entry.creation_ttl,
    }))
}

/// What is stored in the cubbyhole for `answer`, a whole one.
pub(crate) fn wrapped(answer: &[u8]) -> Result<Text, Failure> {
    let text = String::from_utf8(answer.trim_ascii_end().to_vec());
    let text =
        text.map_err(|_| Failure::Internal("the response to wrap is not valid UTF-8".to_owned()))?;
    answer::text(&Wrapped {
        response: text.into(),
    })
}
