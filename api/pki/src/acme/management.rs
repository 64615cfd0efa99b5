//! `acme/mgmt/account/keyid`: operators inspect accounts, revoke them and make them valid again.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure};

use super::{
    orders::order_status,
    records::{AcmeAccountRecord, AcmeOrder, order_or_authorization_path},
};
use crate::time;

/// Selects an ACME account.
#[derive(Deserialize, JsonSchema)]
pub(super) struct AcmeAccountPath {
    /// Key ID of the ACME account: the last segment of its URL.
    keyid: String,
}

/// A new status for an ACME account.
#[derive(Deserialize, JsonSchema)]
pub(super) struct UpdateAcmeAccountRequest {
    /// Key ID of the ACME account: the last segment of its URL.
    keyid: String,
    /// New status of the account. Revoking an account does not revoke its certificates.
    #[serde(default)]
    #[schemars(extend("enum" = ["valid", "revoked"]))]
    status: String,
}

/// An ACME account.
#[derive(Serialize, JsonSchema)]
pub(super) struct AcmeAccountResponse {
    /// Contact URLs of the account.
    contacts: Vec<String>,
    /// Creation time of the account, in RFC 3339 format.
    created_time: String,
    /// ACME directory in which the account is valid. Empty means all directories.
    directory: String,
    /// External account binding with which the account was created.
    #[serde(skip_serializing_if = "Option::is_none")]
    eab: Option<AcmeAccountEabResponse>,
    /// Key ID of the ACME account: the last segment of its URL.
    key_id: String,
    /// Orders of the account. Returned only by a read.
    #[serde(skip_serializing_if = "Option::is_none")]
    orders: Option<Vec<AcmeOrderResponse>>,
    /// Revocation time of the account, in RFC 3339 format. Empty if it is not revoked.
    revoked_time: String,
    /// Status of the account: `valid`, `deactivated` or `revoked`.
    status: String,
}

#[derive(Serialize, JsonSchema)]
struct AcmeAccountEabResponse {
    /// Creation time of the binding key, in RFC 3339 format.
    created_time: String,
    /// ACME directory in which the binding key is valid.
    directory: String,
    /// ID of the binding key.
    eab_id: String,
    /// Type of the binding key. Always `hs` (HMAC).
    key_type: &'static str,
}

#[derive(Serialize, JsonSchema)]
struct AcmeOrderResponse {
    /// Expiration time of the certificate, in RFC 3339 format. Empty if there is no certificate.
    cert_expiry: String,
    /// Serial number of the certificate. Empty if none was issued.
    cert_serial_number: String,
    /// DNS names and IP addresses in the order.
    identifiers: Vec<String>,
    /// Expiration time of the order, in RFC 3339 format.
    order_expiry: String,
    /// ID of the order.
    order_id: String,
    /// Status of the order: `pending`, `ready`, `valid` or `invalid`.
    status: &'static str,
}

impl AcmeAccountResponse {
    fn new(
        key_id: String,
        account: AcmeAccountRecord,
        orders: Option<Vec<AcmeOrderResponse>>,
    ) -> Self {
        let format_time = |ms: Option<u64>| {
            ms.map(time::ms_to_secs)
                .map(time::secs_to_rfc3339)
                .unwrap_or_default()
        };
        let directory = account.directory.unwrap_or_default();
        Self {
            contacts: account.contact,
            created_time: format_time(Some(account.created_ms)),
            eab: account.eab.map(|eab_id| AcmeAccountEabResponse {
                created_time: format_time(account.eab_created_ms),
                directory: directory.clone(),
                eab_id,
                key_type: "hs",
            }),
            directory,
            key_id,
            orders,
            revoked_time: format_time(account.revoked_ms),
            status: account.status,
        }
    }
}

async fn load_account(cx: Cx<'_>, id: &str) -> Result<AcmeAccountRecord, Failure> {
    let account = cx.store.get(id).await?;
    account.ok_or_else(|| Failure::NoRoute(format!("ACME key id {id} did not exist")))
}

pub(super) async fn read_account(
    cx: Cx<'_>,
    AcmeAccountPath { keyid }: AcmeAccountPath,
) -> Result<Data<AcmeAccountResponse>, Failure> {
    let account = load_account(cx, &keyid).await?;

    let mut orders = Vec::new();
    for order_id in cx.store.names::<AcmeOrder>(&keyid).await? {
        let Some(order) = cx
            .store
            .get::<AcmeOrder>(&order_or_authorization_path(&keyid, &order_id))
            .await?
        else {
            continue;
        };
        let expiry = order.certificate_expiry(cx).await?;
        orders.push(AcmeOrderResponse {
            status: order_status(cx, &keyid, &order).await?,
            cert_expiry: expiry.map(time::secs_to_rfc3339).unwrap_or_default(),
            cert_serial_number: order.serial.unwrap_or_default().replace('-', ":"),
            identifiers: order
                .identifiers
                .into_iter()
                .map(|identifier| identifier.value)
                .collect(),
            order_expiry: time::secs_to_rfc3339(order.expires),
            order_id,
        });
    }
    Ok(Data(AcmeAccountResponse::new(keyid, account, Some(orders))))
}

pub(super) async fn update_account_status(
    cx: Cx<'_>,
    UpdateAcmeAccountRequest { keyid, status }: UpdateAcmeAccountRequest,
) -> Result<Data<AcmeAccountResponse>, Failure> {
    let mut account = load_account(cx, &keyid).await?;
    account.revoked_ms = match status.as_str() {
        "valid" => None,
        "revoked" => account.revoked_ms.or(Some(cx.request.now_ms)),
        _ => {
            return Err(Failure::bad_request(
                "invalid status: it must be valid or revoked",
            ));
        }
    };
    account.status = status;
    cx.store.put(&keyid, &account)?;
    Ok(Data(AcmeAccountResponse::new(keyid, account, None)))
}
