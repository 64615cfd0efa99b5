//! Accounts: a key and contact addresses.

use serde::Deserialize;
use serde_json::json;
use strongroom_kit::{Answer, Cx, Failure, made};

use super::{
    bindings::Binding,
    directory::Directory,
    from_level_2,
    jws::{Jwk, Jws},
    problem::{Kind, Outcome, Problem, Refused},
    records::{Account, AccountKey},
    request::{account_of, by_account, by_key, finish, json_answer, name_of},
    schedule,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Wanted {
    contact: Option<Vec<String>>,
    only_return_existing: bool,
    external_account_binding: Option<Jws>,
    status: String,
}

fn answer(directory: &Directory, status: u16, id: &str, account: &Account) -> Outcome {
    let url = directory.url(&format!("account/{id}"));
    let body = json!({
        "status": account.status,
        "contact": account.contact,
        "termsOfServiceAgreed": true,
        "orders": directory.url("orders"),
    });
    let mut answer = json_answer(status, &body)?;
    answer.headers.push(("location", url));
    Ok(answer)
}

/// Longest list of contacts, and longest of them.
const MOST_CONTACTS: (usize, usize) = (10, 320);

fn check_contact(contact: &[String]) -> Result<(), Problem> {
    let (most, longest) = MOST_CONTACTS;
    let is_mail = |url: &String| url.starts_with("mailto:") && url.len() <= longest;
    if contact.len() <= most && contact.iter().all(is_mail) {
        return Ok(());
    }
    Err(Problem::new(
        Kind::UnsupportedContact,
        "contacts must be mailto: URLs: at most 10, each of at most 320 characters",
    ))
}

/// `acme/new-account`.
pub(crate) async fn make(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, make_or_find(cx, &jws).await).await
}

async fn make_or_find(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, key) = by_key(cx, jws).await?;
    let directory = &signed.directory;
    let wanted: Wanted = signed.said()?;
    if let Some(id) = account_of(cx, &key).await? {
        let account = cx.store.need::<Account>(&id).await?;
        account.check_directory(directory)?;
        return answer(directory, 200, &id, &account);
    }
    if wanted.only_return_existing {
        return Err(
            Problem::new(Kind::AccountDoesNotExist, "no account exists for this key").into(),
        );
    }
    let contact = wanted.contact.unwrap_or_default();
    check_contact(&contact)?;
    let eab = match &wanted.external_account_binding {
        Some(binding) => Some(bind(cx, directory, binding, &key).await?),
        None if directory.settings.eab_policy == "not-required" => None,
        None => {
            let why = "this directory requires an externalAccountBinding";
            return Err(Problem::new(Kind::ExternalAccountRequired, why).into());
        }
    };
    let (eab, eab_created_ms) = eab.unzip();
    let id = made::uuid().map_err(Failure::from)?;
    let name = name_of(&key)?;
    let account = Account {
        key,
        status: "valid".to_owned(),
        contact,
        eab,
        created_ms: cx.request.now_ms,
        directory: from_level_2(cx, directory.path.clone()),
        eab_created_ms: from_level_2(cx, eab_created_ms).flatten(),
        revoked_ms: None,
    };
    cx.store.put(&id, &account)?;
    schedule::ACCOUNTS.add(cx, &id, account.changed_at());
    let account_key = AccountKey {
        account: id.clone(),
    };
    cx.store.put(&name, &account_key)?;
    answer(directory, 201, &id, &account)
}

/// Takes the binding that a request shows, which is good once. Returns its ID and its creation time.
async fn bind(
    cx: Cx<'_>,
    directory: &Directory,
    shown: &Jws,
    key: &Jwk,
) -> Result<(String, u64), Refused> {
    let refuse = |why: &str| Refused::from(Problem::new(Kind::Unauthorized, why));
    let header = shown.header()?;
    let id = header
        .kid
        .ok_or_else(|| refuse("the external account binding has no 'kid'"))?;
    if header.alg != "HS256" || header.url != directory.url("new-account") {
        return Err(refuse(
            "the external account binding must use HS256 and the URL of this request",
        ));
    }
    // An id is a UUID: nothing else is looked for.
    let is_id = id
        .bytes()
        .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
        && !id.is_empty();
    let binding = if is_id {
        cx.store.get::<Binding>(&id).await?
    } else {
        None
    };
    let binding = binding.ok_or_else(|| {
        refuse("the external account binding key does not exist or was already used")
    })?;
    let secret = super::jws::decode(binding.key.reveal())?;
    let bound: Jwk = serde_json::from_slice(&shown.open_by_secret(&secret)?)
        .map_err(|_| refuse("the payload of the external account binding is not a JWK"))?;
    if bound.thumbprint()? != key.thumbprint()? {
        return Err(refuse(
            "the external account binding is for a different account key",
        ));
    }
    if binding.directory.strip_suffix("directory") != Some(directory.path.as_str()) {
        return Err(refuse(
            "the binding was created for a different ACME directory",
        ));
    }
    cx.store.remove::<Binding>(&id);
    Ok((id, binding.created_ms))
}

/// `acme/account/{kid}`.
pub(crate) async fn change(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, changed(cx, &jws).await).await
}

async fn changed(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, id, mut account) = by_account(cx, jws).await?;
    if cx.request.path.rsplit('/').next() != Some(id.as_str()) {
        return Err(Problem::new(
            Kind::Unauthorized,
            "the account in the URL is not the account that signed the request",
        )
        .into());
    }
    let wanted: Wanted = signed.said()?;
    let mut is_new = false;
    if let Some(contact) = wanted.contact {
        check_contact(&contact)?;
        account.contact = contact;
        is_new = true;
    }
    match wanted.status.as_str() {
        "" | "valid" => {}
        "deactivated" => {
            account.status = wanted.status;
            is_new = true;
        }
        _ => {
            let why = "the account status can only be changed to deactivated";
            return Err(Problem::new(Kind::Malformed, why).into());
        }
    }
    if is_new {
        cx.store.put(&id, &account)?;
    }
    answer(&signed.directory, 200, &id, &account)
}

/// `acme/key-change` (RFC 8555 §7.3.5).
pub(crate) async fn change_key(cx: Cx<'_>, jws: Jws) -> Result<Answer, Failure> {
    finish(cx, key_changed(cx, &jws).await).await
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyChange {
    account: String,
    old_key: Jwk,
}

async fn key_changed(cx: Cx<'_>, jws: &Jws) -> Outcome {
    let (signed, id, mut account) = by_account(cx, jws).await?;
    let refuse = |why: &str| Refused::from(Problem::new(Kind::Malformed, why));
    let inner: Jws = signed.said()?;
    let header = inner.header()?;
    let key = header
        .jwk
        .ok_or_else(|| refuse("the inner JWS must contain the new key as 'jwk'"))?;
    if header.url != signed.directory.url("key-change") {
        return Err(refuse(
            "the 'url' of the inner JWS does not match the request",
        ));
    }
    let said = inner.open(&header.alg, &key)?.unwrap_or_default();
    let said: KeyChange = serde_json::from_slice(&said)
        .map_err(|_| refuse("the payload of the inner JWS could not be parsed"))?;
    let is_own = said.account.rsplit('/').next() == Some(id.as_str());
    if !is_own || said.old_key.thumbprint()? != account.key.thumbprint()? {
        return Err(refuse(
            "the 'account' or 'oldKey' of the inner JWS does not match this account",
        ));
    }
    if account_of(cx, &key).await?.is_some() {
        return Err(refuse("the new key is already used by another account"));
    }
    cx.store.remove::<AccountKey>(&name_of(&account.key)?);
    let account_key = AccountKey {
        account: id.clone(),
    };
    cx.store.put(&name_of(&key)?, &account_key)?;
    account.key = key;
    cx.store.put(&id, &account)?;
    answer(&signed.directory, 200, &id, &account)
}
