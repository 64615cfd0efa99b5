//! What a login asks: does it need a second factor, is it right; and logins that wait for one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Grant, Kept, Secret, Transaction, made, table::is_name};

use super::{
    enforcements::Enforcement,
    records::{AppKey, Method, Uses, place},
};
use crate::{Standing, totp as codes};

/// A method that would do, as clients are told.
#[derive(Clone, Debug, Serialize)]
pub struct Constraint {
    r#type: &'static str,
    id: String,
    uses_passcode: bool,
    name: String,
    #[serde(skip)]
    method: Method,
}

/// One of them has to say yes.
#[derive(Clone, Debug, Serialize)]
pub struct AnyOf {
    any: Vec<Constraint>,
}

/// By the enforcement's name: each has to be satisfied. Empty: the login needs nothing more.
pub type Constraints = BTreeMap<String, AnyOf>;

/// What a login of `who` needs, through the auth method with this accessor and of this type.
pub async fn demands(
    store: &Transaction<'_>,
    who: &Standing,
    accessor: &str,
    kind: &str,
) -> Result<Constraints, Failure> {
    let mut demands = Constraints::new();
    for name in store.names::<Enforcement>("").await? {
        // It stays parsed: it may name thousands of entities.
        let found = store.shared::<Enforcement>(&name).await?;
        let Some(enforcement) = found.filter(|it| it.is_for(who, accessor, kind)) else {
            continue;
        };
        let mut any = Vec::new();
        for id in &enforcement.mfa_method_ids {
            let method = store.get::<Method>(id).await?;
            any.extend(method.map(|method| Constraint {
                r#type: "totp",
                id: method.id.clone(),
                uses_passcode: true,
                name: method.name.clone(),
                method,
            }));
        }
        // Without a method that there is it cannot be satisfied.
        demands.insert(name, AnyOf { any });
    }
    Ok(demands)
}

/// Codes that came with a request, by the method's id or name.
pub type Shown = BTreeMap<String, Vec<Secret>>;

/// What became of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The login may go on.
    Right,
    /// It may not, and this is why, in Vault's words.
    Wrong(String),
}

/// Looks at the codes that somebody shows for `demands`. What it notes has to be committed, whatever it says.
pub async fn check(
    store: &Transaction<'_>,
    demands: &Constraints,
    entity_id: &str,
    shown: &Shown,
    now: u64,
) -> Result<Verdict, Failure> {
    for (name, AnyOf { any }) in demands {
        let mut errors = Vec::new();
        let mut is_right = false;
        for Constraint { method, .. } in any {
            let codes = shown.get(&method.id);
            let codes =
                codes.or_else(|| shown.get(&method.name).filter(|_| !method.name.is_empty()));
            let outcome = match codes {
                None => Err(format!(
                    "the request has no passcode for the MFA method with ID {} and name {}",
                    method.id, method.name
                )),
                Some(codes) => check_one(store, method, entity_id, codes, now).await?,
            };
            match outcome {
                Ok(()) => {
                    is_right = true;
                    break;
                }
                Err(why) => errors.push(why),
            }
        }
        if !is_right {
            let ids: Vec<_> = any
                .iter()
                .map(|constraint| constraint.id.as_str())
                .collect();
            errors.push(format!(
                "login MFA validation failed for methodID: [{}]",
                ids.join(" ")
            ));
            return Ok(Verdict::Wrong(format!(
                "failed to satisfy enforcement {name}. error: {} errors occurred:\n\t* {}\n\n",
                errors.len(),
                errors.join("\n\t* ")
            )));
        }
    }
    Ok(Verdict::Right)
}

async fn check_one(
    store: &Transaction<'_>,
    method: &Method,
    entity_id: &str,
    codes: &[Secret],
    now: u64,
) -> Result<Result<(), String>, Failure> {
    const WRONG: &str = "MFA credentials not supplied or incorrect";
    let wrong = |why: &str| Ok(Err(why.to_owned()));
    let [code] = codes else {
        return wrong(WRONG);
    };
    // As older clients write it.
    let code = code.reveal().trim();
    let code = code.strip_prefix("passcode=").unwrap_or(code);
    let place = place(&method.id, entity_id);
    let Some(key) = store.get::<AppKey>(&place).await? else {
        return wrong("MFA secret for this method is not set up for the entity");
    };
    let manner = key.manner.unwrap_or(method.manner);
    let key = codes::decode(key.key.reveal());
    let key =
        key.ok_or_else(|| Failure::Internal("a stored MFA secret is malformed".to_owned()))?;
    let mut uses = store.get::<Uses>(&place).await?.unwrap_or_default();
    let wait = manner.period.saturating_mul(2 + manner.skew);
    if now >= uses.failed_at.saturating_add(wait) {
        uses.failed = 0;
    }
    if uses.failed >= method.max_validation_attempts {
        let left = uses.failed_at.saturating_add(wait).saturating_sub(now);
        return Ok(Err(format!(
            "too many TOTP validation attempts ({}, with a limit of {}); try again in {left} seconds",
            uses.failed, method.max_validation_attempts
        )));
    }
    let found = manner.find(&key, code, now);
    let Some(step) = found.filter(|step| !uses.steps.contains(step)) else {
        (uses.failed, uses.failed_at) = (uses.failed.saturating_add(1), now);
        store.put(&place, &uses)?;
        return wrong(WRONG);
    };
    let oldest = manner.step(now).saturating_sub(manner.skew);
    uses.steps.retain(|step| *step >= oldest);
    uses.steps.push(step);
    uses.failed = 0;
    store.put(&place, &uses)?;
    Ok(Ok(()))
}

/// Seconds for which a login waits for its second factor.
const WAITS: u64 = 300;

/// A login that an auth method has granted, and that waits.
#[derive(Serialize, Deserialize)]
pub struct Waiting {
    /// What was granted.
    pub grant: Grant,
    /// The method's mount.
    pub accessor: String,
    /// Where the request went.
    pub path: String,
    /// Whose login it is.
    pub entity_id: String,
    /// Seconds since the Unix epoch.
    pub until: u64,
}

impl Kept for Waiting {
    const FOLDER: &str = "mfa-login";
}

/// Keeps a login; gives the id by which it goes on. It is found by the time until when it waits, so that those are found which nobody
/// has gone on with.
pub async fn wait(
    store: &Transaction<'_>,
    mut login: Waiting,
    now: u64,
) -> Result<String, Failure> {
    for folder in store.names::<Waiting>("").await? {
        let number = folder.trim_end_matches('/').parse::<u64>();
        if number.is_ok_and(|number| number < now / WAITS) {
            for id in store.names::<Waiting>(&folder).await?.iter().take(1000) {
                store.remove::<Waiting>(&format!("{folder}{id}"));
            }
        }
    }
    login.until = now + WAITS;
    let id = made::uuid()?;
    store.put(&format!("{}/{id}", login.until / WAITS), &login)?;
    Ok(id)
}

/// A login that waits, and where it is kept: to be removed when it goes on.
pub async fn take(
    store: &Transaction<'_>,
    id: &str,
    now: u64,
) -> Result<Option<(Waiting, String)>, Failure> {
    if !is_name(id) || id.len() > 64 {
        return Ok(None);
    }
    for until in [now, now + WAITS] {
        let place = format!("{}/{id}", until / WAITS);
        if let Some(login) = store.get::<Waiting>(&place).await? {
            return Ok(Some((login, place)).filter(|(login, _)| login.until > now));
        }
    }
    Ok(None)
}
