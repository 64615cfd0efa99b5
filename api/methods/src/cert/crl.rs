//! Certificate revocation lists: uploaded by an operator, or fetched periodically from a URL.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
    time::Duration,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, Kept, Name,
    aside::{background, long},
    case::Case as _,
    memory::{Ages, Memory},
    pem,
    remote::{Call, CallError, Trust},
};
use x509_parser::{prelude::FromDer as _, revocation_list::CertificateRevocationList};

use super::chain::Facts;

/// Largest list that is fetched, bytes.
const MAX_LIST: usize = 32 << 20;
/// How often a list is fetched: by each node that handles logins, and by the leader, which stores it.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(10 * 60);
const UNCACHED: Ages = Ages {
    fresh: Duration::ZERO,
    usable: Duration::ZERO,
};
const AGES: Ages = Ages {
    fresh: REFRESH_INTERVAL,
    usable: Duration::from_secs(7 * 24 * 60 * 60),
};
static FETCHED: LazyLock<Memory<Revoked, CallError>> = LazyLock::new(|| Memory::new(1_000));

/// What is on a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Revoked {
    /// Who has issued the certificates: the name in DER, in hexadecimal digits. Empty in an imported list, which holds for any issuer.
    issuer: String,
    /// Decimal.
    serials: BTreeSet<String>,
}

/// A list as it is stored.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct List {
    /// Empty: it was given as such.
    url: String,
    /// As of the last [`refresh`], and what logins have found since.
    revoked: Revoked,
}

impl Kept for List {
    const FOLDER: &str = "crls";
    const VERSIONED: bool = true;
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// PEM or DER.
pub(super) fn parse(list: &[u8]) -> Option<Revoked> {
    let block = str::from_utf8(list).ok().and_then(pem::first);
    let der = block.as_ref().map_or(list, |der| der.as_slice());
    let (_, list) = CertificateRevocationList::from_der(der).ok()?;
    let serials = list.iter_revoked_certificates();
    Some(Revoked {
        issuer: hex(list.issuer().as_raw()),
        serials: serials
            .map(|one| one.user_certificate.to_string())
            .collect(),
    })
}

async fn download(call: Call<'_>) -> Result<Revoked, CallError> {
    let response = call.send().await?;
    if !response.is_success() {
        return Err(CallError::Broken(format!(
            "the server responds with status {}",
            response.status
        )));
    }
    let parsed = background(move || parse(&response.body)).await;
    let parsed = parsed.map_err(|error| CallError::Broken(error.to_string()))?;
    parsed.ok_or_else(|| CallError::Broken("the response is not a CRL".to_owned()))
}

async fn fetched(url: &str, ages: Ages) -> Result<Arc<Revoked>, CallError> {
    let fetch = async {
        let trust = Trust::default();
        let call = Call::get(url, &trust)
            .with("accept", "*/*")
            .at_most(MAX_LIST);
        let list = download(call).await;
        list.inspect_err(
            |error| tracing::warn!(%error, "failed to fetch a CRL; the stored copy stays in use"),
        )
    };
    FETCHED.get(url, ages, fetch).await
}

/// Whether one of `chain` is on a list of the mount. A revocation that only this node has fetched so far is stored, so that a client
/// that was refused once stays refused after a restart.
pub(super) async fn is_revoked(cx: Cx<'_>, chain: &[Facts]) -> Result<bool, Failure> {
    for name in cx.store.names::<List>("").await? {
        let Some(mut list) = cx.store.get::<List>(&name).await? else {
            continue;
        };
        let cached = match list.url.as_str() {
            "" => None,
            url => fetched(url, AGES).await.ok(),
        };
        let listed = |revoked: &Revoked| {
            chain.iter().find(|one| {
                revoked.serials.contains(&one.serial)
                    && (revoked.issuer.is_empty() || revoked.issuer == hex(&one.issuer))
            })
        };
        // Either may be the newer one: this node may have been unable to fetch what the leader has stored.
        if listed(&list.revoked).is_some() {
            return Ok(true);
        }
        if let Some(cached) = cached
            && let Some(certificate) = listed(&cached)
        {
            if list.revoked.issuer.is_empty() || cached.issuer == list.revoked.issuer {
                list.revoked.serials.insert(certificate.serial.clone());
                cx.store.put(&name, &list)?;
            }
            return Ok(true);
        }
    }
    Ok(false)
}

/// Stores the current content of every list that has a URL, so that it outlasts a restart while the URL is down.
pub(super) async fn refresh(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    let mut outcome = Ok(());
    for name in cx.store.names::<List>("").await? {
        // One list that cannot be stored must not hold up the others.
        outcome = outcome.and(refresh_one(cx, &name).await);
    }
    outcome
}

async fn refresh_one(cx: Cx<'_>, name: &str) -> Result<(), Failure> {
    let list = cx.store.get::<List>(name).await?;
    let Some(mut list) = list.filter(|list| !list.url.is_empty()) else {
        return Ok(());
    };
    match fetched(&list.url, UNCACHED).await {
        Ok(current) if *current == list.revoked => Ok(()),
        Ok(current) => {
            list.revoked = Revoked::clone(&current);
            cx.store.put(name, &list)?;
            cx.store.save().await
        }
        // `fetched` has logged it.
        Err(_) => Ok(()),
    }
}

/// A certificate revocation list (CRL), or its URL.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct New {
    /// Name of the CRL.
    name: String,
    /// The CRL in PEM format. Takes precedence over `url`.
    crl: String,
    /// URL of the CRL, which is fetched immediately and then every ten minutes.
    url: String,
}

pub(super) async fn change(cx: Cx<'_>, New { name, crl, url }: New) -> Result<(), Failure> {
    let revoked = match (crl.as_str(), url.as_str()) {
        ("", "") => return Err(Failure::bad("one of 'crl' or 'url' must be provided")),
        ("", url) => {
            FETCHED.try_again(url);
            let list = fetched(url, UNCACHED).await;
            let list =
                list.map_err(|why| Failure::BadRequest(format!("error fetching CRL: {why}")))?;
            Revoked::clone(&list)
        }
        (crl, _) => {
            let crl = crl.to_owned();
            let parsed = long(move || parse(crl.as_bytes())).await?;
            parsed.ok_or_else(|| Failure::bad("failed to parse CRL"))?
        }
    };
    let url = if crl.is_empty() { url } else { String::new() };
    cx.store.put(&name.fold_case(), &List { url, revoked })
}

/// A stored CRL.
#[derive(Serialize, JsonSchema)]
pub(super) struct Shown {
    /// Distribution point of the CRL. Null if the CRL was uploaded.
    cdp: Option<Place>,
    /// Serial numbers of the revoked certificates, in decimal, as the keys of an object.
    serials: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Serialize, JsonSchema)]
struct Place {
    /// URL from which the CRL is fetched.
    url: String,
}

async fn need(cx: Cx<'_>, name: &str) -> Result<List, Failure> {
    let missing = || Failure::BadRequest(format!("no such CRL {name}"));
    cx.store.get(&name.fold_case()).await?.ok_or_else(missing)
}

pub(super) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Shown>, Failure> {
    let List { url, revoked } = need(cx, &name).await?;
    let serials = revoked.serials.into_iter();
    Ok(Data(Shown {
        cdp: (!url.is_empty()).then_some(Place { url }),
        serials: serials.map(|serial| (serial, BTreeMap::new())).collect(),
    }))
}

pub(super) async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    need(cx, &name).await?;
    cx.store.remove::<List>(&name.fold_case());
    Ok(())
}

/// Stores a CRL of which only the decimal serial numbers are known, so they count for any issuer. `url` may be empty, and is not fetched.
pub fn import_crl(
    cx: Cx<'_>,
    name: &str,
    url: String,
    serials: BTreeSet<String>,
) -> Result<(), Failure> {
    let is_decimal = |serial: &String| serial.bytes().all(|byte| byte.is_ascii_digit());
    crate::check::require(
        serials.iter().all(is_decimal),
        "a serial number is negative or malformed",
    )?;
    let revoked = Revoked {
        issuer: String::new(),
        serials,
    };
    cx.store
        .put(&crate::import::checked_name(name)?, &List { url, revoked })
}
