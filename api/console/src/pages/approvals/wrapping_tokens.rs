//! The wrapping tokens of the user's open requests, by accessor. They are kept in the cubbyhole of
//! the user's token, whose revocation voids those requests too.

use serde_json::json;
use strongroom_responses::envelope::WrapInfo;
use zeroize::Zeroizing;

use crate::request::user::ConsoleUser;

const FOLDER: &str = "cubbyhole/console/approvals/";

/// Returns `false` if the token was not stored. A batch token, for example, has no cubbyhole.
pub(super) async fn store(user: &ConsoleUser, wrap_info: &WrapInfo) -> bool {
    let path = format!("{FOLDER}{}", wrap_info.accessor);
    let body = json!({ "token": wrap_info.token.reveal() });
    user.post(&path, &body).await.is_ok()
}

pub(super) async fn list_accessors(user: &ConsoleUser) -> Vec<String> {
    user.list(FOLDER).await.keys()
}

pub(super) async fn load(user: &ConsoleUser, accessor: &str) -> Option<Zeroizing<String>> {
    let response = user.get(&format!("{FOLDER}{accessor}")).await;
    let token = response.data_field("token").as_str()?;
    Some(Zeroizing::new(token.to_owned()))
}

/// Removes a spent token. A failure is harmless.
pub(super) async fn remove(user: &ConsoleUser, accessor: &str) {
    user.delete(&format!("{FOLDER}{accessor}")).await;
}
