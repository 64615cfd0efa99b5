//! TOTP methods: their settings, and each user's key.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Cx, Data, Failure, Kept, Seconds, Secret, Transaction, made, store, table::is_name,
};

use super::enforcements;
use crate::{
    identity::{
        records::{Entity, by_id},
        views::Listed,
    },
    totp::codes::{self, Algorithm, Manner},
};

/// A method. By its id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Method {
    pub(crate) id: String,
    /// Can be empty.
    pub(crate) name: String,
    issuer: String,
    pub(crate) manner: Manner,
    /// Bytes of new keys.
    key_size: i64,
    /// Pixels of a side of the QR code; 0: none.
    qr_size: i64,
    /// Wrong codes after which somebody has to wait.
    pub(crate) max_validation_attempts: u32,
}

impl Kept for Method {
    const FOLDER: &str = "mfa-method";
}

/// The key of somebody's app, in base32.
#[derive(Serialize, Deserialize)]
pub(crate) struct AppKey {
    pub(crate) key: Secret,
}

impl Kept for AppKey {
    const FOLDER: &str = "mfa-key";
    const WRAPPED: bool = true;
}

/// Where the key of an entity's app is, and what is known of its use.
pub(crate) fn place(method: &str, entity_id: &str) -> String {
    [method, "/", entity_id].concat()
}

/// A method, as operators see it.
#[derive(Serialize, JsonSchema)]
pub(crate) struct View {
    algorithm: Algorithm,
    digits: u32,
    id: String,
    issuer: String,
    key_size: i64,
    max_validation_attempts: u32,
    name: String,
    namespace_id: String,
    namespace_path: String,
    period: u64,
    qr_size: i64,
    skew: u64,
    r#type: &'static str,
}

impl View {
    fn of(cx: Cx<'_>, method: Method) -> Self {
        Self {
            algorithm: method.manner.algorithm,
            digits: method.manner.digits,
            id: method.id,
            issuer: method.issuer,
            key_size: method.key_size,
            max_validation_attempts: method.max_validation_attempts,
            name: method.name,
            namespace_id: cx.request.mounts.namespace_id().to_owned(),
            namespace_path: cx.request.mounts.namespace_path().to_owned(),
            period: method.manner.period,
            qr_size: method.qr_size,
            skew: method.manner.skew,
            r#type: "totp",
        }
    }
}

/// Which method.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Named {
    /// Its id.
    method_id: String,
}

async fn find(store: &Transaction<'_>, id: &str) -> Result<Method, Failure> {
    let found = match is_name(id) {
        true => store.get::<Method>(id).await?,
        false => None,
    };
    found.ok_or_else(|| {
        Failure::BadRequest(format!("configuration for method ID {id:?} does not exist"))
    })
}

/// All there are.
pub(crate) async fn all(store: &Transaction<'_>) -> Result<Vec<Method>, Failure> {
    let mut methods = Vec::new();
    for id in store.names::<Method>("").await? {
        methods.extend(store.get::<Method>(&id).await?);
    }
    Ok(methods)
}

/// Shows one.
pub(crate) async fn show(cx: Cx<'_>, ask: Named) -> Result<Data<View>, Failure> {
    let method = cx.store.need::<Method>(&ask.method_id).await?;
    Ok(Data(View::of(cx, method)))
}

/// Lists.
pub(crate) async fn names(cx: Cx<'_>, (): ()) -> Result<Data<Listed<View>>, Failure> {
    let methods = all(cx.store).await?.into_iter();
    let views: BTreeMap<_, _> = methods
        .map(|method| (method.id.clone(), View::of(cx, method)))
        .collect();
    Listed::new(views.keys().cloned().collect(), views).map(Data)
}

/// How a method is to be.
#[derive(Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// Of one that there is.
    method_id: String,
    /// For people, and for who shows a code at once.
    method_name: String,
    /// What apps show as the name of this server.
    issuer: String,
    /// How long a code is shown.
    period: Seconds,
    /// Bytes of new keys.
    key_size: i64,
    /// Pixels of a side of the QR code; 0: none.
    qr_size: i64,
    /// `SHA1`, `SHA256` or `SHA512`; few apps know more than the first.
    algorithm: String,
    /// 6 or 8.
    digits: i64,
    /// Whether the code before and the one after are right too: 0 or 1.
    skew: i64,
    /// Wrong codes after which somebody has to wait.
    max_validation_attempts: i64,
}

impl Default for Wanted {
    fn default() -> Self {
        Self {
            method_id: String::new(),
            method_name: String::new(),
            issuer: String::new(),
            period: Seconds(30),
            key_size: 20,
            qr_size: 200,
            algorithm: "SHA1".to_owned(),
            digits: 6,
            skew: 1,
            max_validation_attempts: 5,
        }
    }
}

impl Wanted {
    fn method(self, id: String) -> Result<Method, Failure> {
        let refused = |why| Err(Failure::bad(why));
        if self.issuer.is_empty() {
            return refused("issuer must be set");
        }
        if self.period.0 == 0 {
            return refused("period must be greater than zero");
        }
        let Some(algorithm) = Algorithm::of(&self.algorithm) else {
            return refused("unrecognized algorithm");
        };
        let digits = match self.digits {
            6 => 6,
            8 => 8,
            _ => return refused("digits can only be 6 or 8"),
        };
        let skew = match self.skew {
            0 => 0,
            1 => 1,
            _ => return refused("skew must be 0 or 1"),
        };
        if !(1..=1024).contains(&self.key_size) {
            return refused("key_size must be greater than zero, and 1024 at most");
        }
        if !(0..=2048).contains(&self.qr_size) {
            return refused("qr_size must be greater than or equal to zero, and 2048 at most");
        }
        let attempts = u32::try_from(self.max_validation_attempts).unwrap_or_default();
        if attempts == 0 {
            return refused("max_validation_attempts must be greater than zero");
        }
        Ok(Method {
            id,
            name: self.method_name,
            issuer: self.issuer,
            manner: Manner {
                algorithm,
                digits,
                period: self.period.0,
                skew,
            },
            key_size: self.key_size,
            qr_size: self.qr_size,
            max_validation_attempts: attempts,
        })
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Made {
    method_id: String,
}

/// Makes one, or changes that of the same name.
pub(crate) async fn make(cx: Cx<'_>, ask: Wanted) -> Result<Data<Made>, Failure> {
    let mut known = all(cx.store).await?.into_iter();
    let known = known.find(|method| !method.name.is_empty() && method.name == ask.method_name);
    let id = match known {
        Some(method) => method.id,
        None => made::uuid()?,
    };
    let method = ask.method(id)?;
    cx.store.put(&method.id, &method)?;
    Ok(Data(Made {
        method_id: method.id,
    }))
}

/// Changes one. What is not said is as usual, not as it was; only its name stays.
pub(crate) async fn change(cx: Cx<'_>, mut ask: Wanted) -> Result<(), Failure> {
    let old = find(cx.store, &ask.method_id).await?;
    if ask.method_name.is_empty() {
        ask.method_name = old.name;
    }
    let mut methods = all(cx.store).await?.into_iter();
    let is_other = |method: &Method| method.id != old.id && method.name == ask.method_name;
    if !ask.method_name.is_empty() && methods.any(|method| is_other(&method)) {
        return Err(Failure::bad("another method has this name"));
    }
    let method = ask.method(old.id)?;
    cx.store.put(&method.id, &method)
}

/// Removes one.
pub(crate) async fn remove(cx: Cx<'_>, ask: Named) -> Result<(), Failure> {
    if cx.store.get::<Method>(&ask.method_id).await?.is_none() {
        return Ok(());
    }
    if let Some(user) = enforcements::user_of(cx.store, &ask.method_id).await? {
        return Err(Failure::BadRequest(format!(
            "methodID is still used by an enforcement configuration with ID: {user}"
        )));
    }
    for entity_id in cx.store.names::<AppKey>(&ask.method_id).await? {
        forget(cx.store, &ask.method_id, &entity_id);
    }
    cx.store.remove::<Method>(&ask.method_id);
    Ok(())
}

fn forget(store: &Transaction<'_>, method: &str, entity_id: &str) {
    let place = place(method, entity_id);
    store.remove::<AppKey>(&place);
    store.remove::<super::logins::Uses>(&place);
}

/// For whose app.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct App {
    /// The method's id.
    method_id: String,
    /// Whose it is.
    entity_id: String,
}

/// What an app is set up with.
#[derive(Serialize, JsonSchema)]
struct Setup {
    /// A PNG in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    barcode: Option<Secret>,
    url: Secret,
}

/// A method of this namespace or of a parent, whose enforcements reach the entities here.
async fn find_or_inherit(cx: Cx<'_>, id: &str) -> Result<Method, Failure> {
    if is_name(id)
        && let Some(stored) = cx
            .request
            .identities
            .inherited(&[Method::FOLDER, "/", id].concat())
            .await?
    {
        let malformed = |_| Failure::Internal("a stored MFA method is malformed".to_owned());
        return strongroom_kit::record::decode(&stored).map_err(malformed);
    }
    find(cx.store, id).await
}

async fn app_key(cx: Cx<'_>, method_id: &str, entity_id: &str) -> Result<Answer, Failure> {
    if entity_id.is_empty() {
        return Err(Failure::bad("missing entityID"));
    }
    if method_id.is_empty() {
        return Err(Failure::bad("missing method ID"));
    }
    let method = find_or_inherit(cx, method_id).await?;
    let entity = match is_name(entity_id) {
        true => by_id::<Entity>(cx.store, entity_id).await?,
        false => None,
    };
    let entity = entity.ok_or_else(|| Failure::bad("invalid entity ID"))?;
    let place = place(&method.id, &entity.id);
    if cx.store.get::<AppKey>(&place).await?.is_some() {
        return store::warning(format!(
            "Entity already has a secret for MFA method {:?}",
            method.name
        ));
    }
    let size = usize::try_from(method.key_size).unwrap_or_default();
    let key = codes::encode(&made::bytes(size)?);
    let url = method.manner.url(&key, &method.issuer, &entity.id);
    let size = u32::try_from(method.qr_size).unwrap_or_default();
    let barcode = (size > 0).then(|| codes::barcode(url.reveal(), size));
    let kept = AppKey {
        key: Secret::from(key.to_string()),
    };
    cx.store.put(&place, &kept)?;
    Answer::of(&Setup {
        barcode: barcode.transpose()?,
        url,
    })
}

/// Makes the key for the caller's.
pub(crate) async fn generate(cx: Cx<'_>, ask: Named) -> Result<Answer, Failure> {
    let entity_id = cx.request.caller.map_or("", |caller| caller.entity_id);
    app_key(cx, &ask.method_id, entity_id).await
}

/// Makes the key for somebody's.
pub(crate) async fn admin_generate(cx: Cx<'_>, ask: App) -> Result<Answer, Failure> {
    app_key(cx, &ask.method_id, &ask.entity_id).await
}

/// Removes it.
pub(crate) async fn admin_destroy(cx: Cx<'_>, ask: App) -> Result<(), Failure> {
    let method = find_or_inherit(cx, &ask.method_id).await?;
    if !is_name(&ask.entity_id) {
        return Err(Failure::bad("invalid entity ID"));
    }
    forget(cx.store, &method.id, &ask.entity_id);
    Ok(())
}

/// Nobody shall think that there is a second factor.
pub(crate) async fn refuse(_: Cx<'_>, _: strongroom_kit::Any) -> Result<(), Failure> {
    Err(Failure::bad(
        "Duo, Okta and PingID are not available as a second factor: use identity/mfa/method/totp",
    ))
}
