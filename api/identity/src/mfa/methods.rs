//! Manages TOTP methods, and generates each user's key.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Cx, Data, Failure, Kept, Seconds, Secret, Transaction, fips, made, store,
    table::is_name,
};

use super::{
    enforcements,
    records::{AppKey, Method, place},
};
use crate::{
    records::{Entity, by_id},
    totp::{self as codes, Algorithm, Manner},
    views::Listed,
};

/// An MFA method.
#[derive(Serialize, JsonSchema)]
pub(crate) struct View {
    /// Hash algorithm of the codes.
    algorithm: Algorithm,
    /// Number of digits in a code: 6 or 8.
    digits: u32,
    /// ID of the MFA method.
    id: String,
    /// Name of the service, shown in authenticator apps.
    issuer: String,
    /// Size of generated secrets, in bytes, up to 1024.
    key_size: i64,
    /// Number of consecutive invalid codes after which the entity is locked out of this method for `2 + skew` time steps.
    max_validation_attempts: u32,
    /// Name of the MFA method. Empty if it has none.
    name: String,
    /// ID of the namespace.
    namespace_id: String,
    /// Path of the namespace.
    namespace_path: String,
    /// Time step of the codes, in seconds.
    period: u64,
    /// Width and height of the QR code in pixels, up to 2048. 0 returns no QR code.
    qr_size: i64,
    /// Number of time steps before and after the current one whose codes are also accepted: 0 or 1.
    skew: u64,
    /// Type of the MFA method. Always `totp`.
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

/// Selects an MFA method.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Named {
    /// ID of the MFA method.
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
    let methods = cx.store.records_page::<Method>(&cx.page()?).await?;
    let views: BTreeMap<_, _> = methods
        .into_iter()
        .map(|(id, method)| (id, View::of(cx, method)))
        .collect();
    Listed::new(views.keys().cloned().collect(), views).map(Data)
}

/// Settings of a TOTP MFA method.
#[derive(Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// ID of the MFA method to update. Used only in the path.
    method_id: String,
    /// Unique name of the MFA method, which clients can use instead of its ID when they send a code.
    method_name: String,
    /// Name of the service, shown in authenticator apps. Required.
    issuer: String,
    /// Time step: how often a new code is generated.
    period: Seconds,
    /// Size of generated secrets, in bytes, up to 1024.
    key_size: i64,
    /// Width and height of the QR code in pixels, up to 2048. 0 returns no QR code.
    qr_size: i64,
    /// Hash algorithm of the codes. Some authenticator apps support only `SHA1`.
    #[schemars(extend("enum" = ["SHA1", "SHA256", "SHA512"]))]
    algorithm: String,
    /// Number of digits in a code: 6 or 8.
    digits: i64,
    /// Number of time steps before and after the current one whose codes are also accepted: 0 or 1.
    skew: i64,
    /// Number of consecutive invalid codes after which the entity is locked out of this method for `2 + skew` time steps.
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
        fips::check_hmac_key(usize::try_from(self.key_size).unwrap_or_default())?;
        if !(0..=2048).contains(&self.qr_size) {
            return refused("qr_size must be between 0 and 2048");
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
    /// ID of the MFA method.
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
        return Err(Failure::bad(
            "method_name is already used by another MFA method",
        ));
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
            "the MFA method is still used by the login enforcement {user}"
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
    store.remove::<super::records::Uses>(&place);
}

/// Selects an entity's TOTP secret.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct App {
    /// ID of the MFA method.
    method_id: String,
    /// ID of the entity that the TOTP secret belongs to.
    entity_id: String,
}

/// A TOTP secret, for an authenticator app.
#[derive(Serialize, JsonSchema)]
struct Setup {
    /// QR code of `url`, as a base64-encoded PNG image.
    #[serde(skip_serializing_if = "Option::is_none")]
    barcode: Option<Secret>,
    /// `otpauth://totp/` URL that contains the secret key, for authenticator apps.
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
    fips::check_hmac_key(size)?;
    let key = codes::encode(&made::bytes(size)?);
    let url = method.manner.url(&key, &method.issuer, &entity.id);
    let size = u32::try_from(method.qr_size).unwrap_or_default();
    let barcode = codes::barcode_of(&url, size).await?;
    let kept = AppKey {
        key: Secret::from(key.to_string()),
        manner: None,
    };
    cx.store.put(&place, &kept)?;
    Answer::of(&Setup { barcode, url })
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
        "the MFA methods Duo, Okta and PingID are not supported: use identity/mfa/method/totp",
    ))
}
