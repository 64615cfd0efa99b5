//! `acme/mgmt/account/keyid`: operators inspect accounts, revoke them and make them valid again.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure};

use super::{
    accounts::Account,
    orders::{Order, place, status},
};
use crate::time;

/// Names an account.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ReadRequest {
    /// The last segment of the account's URL.
    keyid: String,
}

/// A new status for an account.
#[derive(Deserialize, JsonSchema)]
pub(super) struct UpdateRequest {
    /// The last segment of the account's URL.
    keyid: String,
    /// `valid` or `revoked`. The account's certificates are not revoked.
    #[serde(default)]
    status: String,
}

/// An account. Times are in RFC 3339, or empty.
#[derive(Serialize, JsonSchema)]
pub(super) struct AccountResponse {
    contacts: Vec<String>,
    created_time: String,
    /// The directory that it is valid in; empty: all.
    directory: String,
    /// The external account binding that it was created with.
    #[serde(skip_serializing_if = "Option::is_none")]
    eab: Option<BindingResponse>,
    key_id: String,
    /// Only in the response to a read.
    #[serde(skip_serializing_if = "Option::is_none")]
    orders: Option<Vec<OrderResponse>>,
    revoked_time: String,
    /// `valid`, `deactivated` or `revoked`.
    status: String,
}

#[derive(Serialize, JsonSchema)]
struct BindingResponse {
    created_time: String,
    directory: String,
    eab_id: String,
    key_type: &'static str,
}

#[derive(Serialize, JsonSchema)]
struct OrderResponse {
    cert_expiry: String,
    cert_serial_number: String,
    identifiers: Vec<String>,
    order_expiry: String,
    order_id: String,
    status: &'static str,
}

impl AccountResponse {
    fn new(key_id: String, account: Account, orders: Option<Vec<OrderResponse>>) -> Self {
        let text = |ms: Option<u64>| ms.map(time::seconds).map(time::text).unwrap_or_default();
        let directory = account.directory.unwrap_or_default();
        Self {
            contacts: account.contact,
            created_time: text(Some(account.created_ms)),
            eab: account.eab.map(|eab_id| BindingResponse {
                created_time: text(account.eab_created_ms),
                directory: directory.clone(),
                eab_id,
                key_type: "hs",
            }),
            directory,
            key_id,
            orders,
            revoked_time: text(account.revoked_ms),
            status: account.status,
        }
    }
}

async fn find(cx: Cx<'_>, id: &str) -> Result<Account, Failure> {
    let account = cx.store.get(id).await?;
    account.ok_or_else(|| Failure::NoRoute(format!("ACME key id {id} did not exist")))
}

pub(super) async fn read(
    cx: Cx<'_>,
    ReadRequest { keyid }: ReadRequest,
) -> Result<Data<AccountResponse>, Failure> {
    let account = find(cx, &keyid).await?;
    let mut orders = Vec::new();
    for order_id in cx.store.names::<Order>(&keyid).await? {
        let Some(order) = cx.store.get::<Order>(&place(&keyid, &order_id)).await? else {
            continue;
        };
        let expiry = order.certificate_expiry(cx).await?;
        orders.push(OrderResponse {
            status: status(cx, &keyid, &order).await?,
            cert_expiry: expiry.map(time::text).unwrap_or_default(),
            cert_serial_number: order.serial.unwrap_or_default().replace('-', ":"),
            identifiers: order.identifiers.into_iter().map(|it| it.value).collect(),
            order_expiry: time::text(order.expires),
            order_id,
        });
    }
    Ok(Data(AccountResponse::new(keyid, account, Some(orders))))
}

pub(super) async fn update(
    cx: Cx<'_>,
    UpdateRequest { keyid, status }: UpdateRequest,
) -> Result<Data<AccountResponse>, Failure> {
    let mut account = find(cx, &keyid).await?;
    account.revoked_ms = match status.as_str() {
        "valid" => None,
        "revoked" => account.revoked_ms.or(Some(cx.request.now_ms)),
        _ => return Err(Failure::bad("invalid status: it must be valid or revoked")),
    };
    account.status = status;
    cx.store.put(&keyid, &account)?;
    Ok(Data(AccountResponse::new(keyid, account, None)))
}
