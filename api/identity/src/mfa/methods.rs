//! Manages TOTP methods, and generates each entity's secret.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, Response, Seconds, Secret, StoredRecord, Transaction, fips, random, store,
    table::is_generic_name,
};
use strongroom_responses::access::{IdentityListResponse, MfaMethodResponse};

use super::{
    enforcements,
    records::{MfaMethodRecord, MfaSecretRecord, secret_record_name},
};
use crate::{
    records::{Entity, find_by_id},
    responses::list_or_not_found,
    totp::{self, TotpAlgorithm, TotpParameters},
};

fn to_response(cx: Cx<'_>, method: MfaMethodRecord) -> MfaMethodResponse<TotpAlgorithm> {
    MfaMethodResponse {
        algorithm: method.parameters.algorithm,
        digits: method.parameters.digits,
        id: method.id,
        issuer: method.issuer,
        key_size: method.key_size,
        max_validation_attempts: method.max_validation_attempts,
        name: method.name,
        namespace_id: cx.request.mounts.namespace_id().to_owned(),
        namespace_path: cx.request.mounts.namespace_path().to_owned(),
        period: method.parameters.period,
        qr_size: method.qr_size,
        skew: method.parameters.skew,
        r#type: "totp".into(),
    }
}

/// Selects an MFA method.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct MfaMethodIdRequest {
    /// ID of the MFA method.
    method_id: String,
}

async fn load_method(store: &Transaction<'_>, id: &str) -> Result<MfaMethodRecord, Failure> {
    let method = match is_generic_name(id) {
        true => store.get::<MfaMethodRecord>(id).await?,
        false => None,
    };
    method.ok_or_else(|| {
        Failure::BadRequest(format!("configuration for method ID {id:?} does not exist"))
    })
}

pub(crate) async fn load_methods(store: &Transaction<'_>) -> Result<Vec<MfaMethodRecord>, Failure> {
    let mut methods = Vec::new();
    for id in store.names::<MfaMethodRecord>("").await? {
        methods.extend(store.get::<MfaMethodRecord>(&id).await?);
    }
    Ok(methods)
}

pub(crate) async fn read_method(
    cx: Cx<'_>,
    params: MfaMethodIdRequest,
) -> Result<Data<MfaMethodResponse<TotpAlgorithm>>, Failure> {
    let method = cx
        .store
        .get_or_not_found::<MfaMethodRecord>(&params.method_id)
        .await?;
    Ok(Data(to_response(cx, method)))
}

pub(crate) async fn list_methods(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<IdentityListResponse<MfaMethodResponse<TotpAlgorithm>>>, Failure> {
    let methods = cx
        .store
        .records_page::<MfaMethodRecord>(&cx.page()?)
        .await?;
    let key_info: BTreeMap<_, _> = methods
        .into_iter()
        .map(|(id, method)| (id, to_response(cx, method)))
        .collect();
    list_or_not_found(key_info.keys().cloned().collect(), key_info).map(Data)
}

/// Settings of a TOTP MFA method.
#[derive(Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteTotpMethodRequest {
    /// ID of the MFA method to update. Used only in the path.
    method_id: String,
    /// Unique name of the MFA method, which clients can use instead of its ID when they send a
    /// code.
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
    /// Number of consecutive invalid codes after which the entity is locked out of this method for
    /// `2 + skew` time steps.
    max_validation_attempts: i64,
}

impl Default for WriteTotpMethodRequest {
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

impl WriteTotpMethodRequest {
    fn into_method(self, id: String) -> Result<MfaMethodRecord, Failure> {
        let invalid = |reason| Err(Failure::bad_request(reason));
        if self.issuer.is_empty() {
            return invalid("issuer must be set");
        }
        if self.period.0 == 0 {
            return invalid("period must be greater than zero");
        }
        let Some(algorithm) = TotpAlgorithm::from_name(&self.algorithm) else {
            return invalid("unrecognized algorithm");
        };
        let digits = match self.digits {
            6 => 6,
            8 => 8,
            _ => return invalid("digits can only be 6 or 8"),
        };
        let skew = match self.skew {
            0 => 0,
            1 => 1,
            _ => return invalid("skew must be 0 or 1"),
        };

        if !(1..=1024).contains(&self.key_size) {
            return invalid("key_size must be greater than zero, and 1024 at most");
        }
        fips::check_hmac_key(usize::try_from(self.key_size).unwrap_or_default())?;
        if !(0..=2048).contains(&self.qr_size) {
            return invalid("qr_size must be between 0 and 2048");
        }
        let attempts = u32::try_from(self.max_validation_attempts).unwrap_or_default();
        if attempts == 0 {
            return invalid("max_validation_attempts must be greater than zero");
        }

        Ok(MfaMethodRecord {
            id,
            name: self.method_name,
            issuer: self.issuer,
            parameters: TotpParameters {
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
pub(crate) struct CreateMfaMethodResponse {
    /// ID of the MFA method.
    method_id: String,
}

/// Creates a method, or replaces the one with the same name.
pub(crate) async fn create_method(
    cx: Cx<'_>,
    params: WriteTotpMethodRequest,
) -> Result<Data<CreateMfaMethodResponse>, Failure> {
    let mut existing = load_methods(cx.store).await?.into_iter();
    let existing =
        existing.find(|method| !method.name.is_empty() && method.name == params.method_name);
    let id = match existing {
        Some(method) => method.id,
        None => random::uuid()?,
    };
    let method = params.into_method(id)?;
    cx.store.put(&method.id, &method)?;
    Ok(Data(CreateMfaMethodResponse {
        method_id: method.id,
    }))
}

/// Replaces the settings of a method. Omitted fields are reset to their defaults, except for the
/// name.
pub(crate) async fn update_method(
    cx: Cx<'_>,
    mut params: WriteTotpMethodRequest,
) -> Result<(), Failure> {
    let old = load_method(cx.store, &params.method_id).await?;
    if params.method_name.is_empty() {
        params.method_name = old.name;
    }
    let mut methods = load_methods(cx.store).await?.into_iter();
    let is_name_conflict =
        |method: &MfaMethodRecord| method.id != old.id && method.name == params.method_name;
    if !params.method_name.is_empty() && methods.any(|method| is_name_conflict(&method)) {
        return Err(Failure::bad_request(
            "method_name is already used by another MFA method",
        ));
    }
    let method = params.into_method(old.id)?;
    cx.store.put(&method.id, &method)
}

/// Deletes a method and the secrets of this namespace's entities, unless an enforcement uses it.
/// Secrets that entities of child namespaces have for the method remain stored.
pub(crate) async fn delete_method(cx: Cx<'_>, params: MfaMethodIdRequest) -> Result<(), Failure> {
    if cx
        .store
        .get::<MfaMethodRecord>(&params.method_id)
        .await?
        .is_none()
    {
        return Ok(());
    }
    if let Some(enforcement_id) =
        enforcements::find_enforcement_using(cx.store, &params.method_id).await?
    {
        return Err(Failure::BadRequest(format!(
            "the MFA method is still used by the login enforcement {enforcement_id}"
        )));
    }
    for entity_id in cx.store.names::<MfaSecretRecord>(&params.method_id).await? {
        delete_secret(cx.store, &params.method_id, &entity_id);
    }
    cx.store.remove::<MfaMethodRecord>(&params.method_id);
    Ok(())
}

fn delete_secret(store: &Transaction<'_>, method_id: &str, entity_id: &str) {
    let record_name = secret_record_name(method_id, entity_id);
    store.remove::<MfaSecretRecord>(&record_name);
    store.remove::<super::records::MfaUsageRecord>(&record_name);
}

/// Selects an entity's TOTP secret.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct AdminTotpSecretRequest {
    /// ID of the MFA method.
    method_id: String,
    /// ID of the entity that the TOTP secret belongs to.
    entity_id: String,
}

/// A TOTP secret, for an authenticator app.
#[derive(Serialize, JsonSchema)]
struct TotpEnrollmentResponse {
    /// QR code of `url`, as a base64-encoded PNG image.
    #[serde(skip_serializing_if = "Option::is_none")]
    barcode: Option<Secret>,
    /// `otpauth://totp/` URL that contains the secret key, for authenticator apps.
    url: Secret,
}

/// Loads a method of an ancestor namespace, whose enforcements also apply to the entities here, or
/// else of this namespace.
async fn load_own_or_inherited_method(cx: Cx<'_>, id: &str) -> Result<MfaMethodRecord, Failure> {
    if is_generic_name(id)
        && let Some(stored) = cx
            .request
            .identities
            .inherited(&[MfaMethodRecord::FOLDER, "/", id].concat())
            .await?
    {
        let malformed = |_| Failure::Internal("a stored MFA method is malformed".to_owned());
        return strongroom_kit::record::decode(&stored).map_err(malformed);
    }
    load_method(cx.store, id).await
}

async fn generate_secret(
    cx: Cx<'_>,
    method_id: &str,
    entity_id: &str,
) -> Result<Response, Failure> {
    if entity_id.is_empty() {
        return Err(Failure::bad_request("missing entityID"));
    }
    if method_id.is_empty() {
        return Err(Failure::bad_request("missing method ID"));
    }

    let method = load_own_or_inherited_method(cx, method_id).await?;
    let entity = match is_generic_name(entity_id) {
        true => find_by_id::<Entity>(cx.store, entity_id).await?,
        false => None,
    };
    let entity = entity.ok_or_else(|| Failure::bad_request("invalid entity ID"))?;

    let record_name = secret_record_name(&method.id, &entity.id);
    if cx
        .store
        .get::<MfaSecretRecord>(&record_name)
        .await?
        .is_some()
    {
        return store::warning(format!(
            "Entity already has a secret for MFA method {:?}",
            method.name
        ));
    }

    let size = usize::try_from(method.key_size).unwrap_or_default();
    fips::check_hmac_key(size)?;
    let key = totp::encode(&random::bytes(size)?);
    let url = method.parameters.url(&key, &method.issuer, &entity.id);
    let size = u32::try_from(method.qr_size).unwrap_or_default();
    let barcode = totp::barcode_on_cpu_pool(&url, size).await?;

    let secret = MfaSecretRecord {
        key: Secret::from(key.to_string()),
        parameters: None,
    };
    cx.store.put(&record_name, &secret)?;
    Response::from_data(&TotpEnrollmentResponse { barcode, url })
}

/// Generates a TOTP secret for the caller's entity.
pub(crate) async fn generate_for_caller(
    cx: Cx<'_>,
    params: MfaMethodIdRequest,
) -> Result<Response, Failure> {
    let entity_id = cx.request.caller.map_or("", |caller| caller.entity_id);
    generate_secret(cx, &params.method_id, entity_id).await
}

/// Generates a TOTP secret for the entity that the request names.
pub(crate) async fn admin_generate(
    cx: Cx<'_>,
    params: AdminTotpSecretRequest,
) -> Result<Response, Failure> {
    generate_secret(cx, &params.method_id, &params.entity_id).await
}

/// Deletes the TOTP secret of an entity.
pub(crate) async fn admin_destroy(
    cx: Cx<'_>,
    params: AdminTotpSecretRequest,
) -> Result<(), Failure> {
    let method = load_own_or_inherited_method(cx, &params.method_id).await?;
    if !is_generic_name(&params.entity_id) {
        return Err(Failure::bad_request("invalid entity ID"));
    }
    delete_secret(cx.store, &method.id, &params.entity_id);
    Ok(())
}

/// Rejects Duo, Okta and PingID explicitly, so that no operator believes that they protect logins.
pub(crate) async fn reject_unsupported_method(
    _: Cx<'_>,
    _: strongroom_kit::UntypedParams,
) -> Result<(), Failure> {
    Err(Failure::bad_request(
        "the MFA methods Duo, Okta and PingID are not supported: use identity/mfa/method/totp",
    ))
}
