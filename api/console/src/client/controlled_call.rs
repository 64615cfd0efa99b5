//! An API call that a control group has refused, kept so that the user can request its approval.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use super::{
    api::{ApiCall, ApiMethod, ApiResponse, ConsoleApi},
    calls,
    session::{self, ConsoleSession},
};

/// The form input that holds the encrypted call.
pub(crate) const CONTROLLED_CALL_INPUT: &str = "call";

/// A call that needs approval. A form carries it encrypted, because its body may hold secrets.
#[derive(Serialize, Deserialize)]
pub(crate) struct ControlledCall {
    method: ApiMethod,
    pub(crate) path: String,
    query: Vec<(String, String)>,
    body: Option<Value>,
}

/// Binds the ciphertext to one session and namespace.
fn aad(api: &dyn ConsoleApi, session: &ConsoleSession) -> Vec<u8> {
    format!(
        "controlled call/{}/{}",
        session.encoded_id(),
        api.namespace()
    )
    .into_bytes()
}

impl ControlledCall {
    pub(crate) fn new(call: &ApiCall<'_>) -> Self {
        let to_owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Self {
            method: call.method,
            path: call.path.to_owned(),
            query: call.query.iter().map(to_owned).collect(),
            body: call.body.cloned(),
        }
    }

    /// The operation, as the start of a sentence.
    pub(crate) fn operation_label(&self) -> &'static str {
        match self.method {
            ApiMethod::Get => "Reading",
            ApiMethod::List => "Listing",
            ApiMethod::Post | ApiMethod::Patch => "Writing to",
            ApiMethod::Delete => "Deleting",
        }
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(self.method, ApiMethod::Get | ApiMethod::List)
    }

    /// `None` if this node is sealed.
    pub(crate) fn encrypt(&self, api: &dyn ConsoleApi, session: &ConsoleSession) -> Option<String> {
        let plaintext = Zeroizing::new(serde_json::to_vec(self).ok()?);
        session::encrypt_value(
            api,
            &aad(api, session),
            &session::generate_salt()?,
            plaintext,
        )
    }

    pub(crate) fn decrypt(
        api: &dyn ConsoleApi,
        session: &ConsoleSession,
        ciphertext: &str,
    ) -> Option<Self> {
        let (_, plaintext) = session::decrypt_value(api, &aad(api, session), ciphertext)?;
        serde_json::from_slice(&plaintext).ok()
    }

    /// Sends the call with [`ConsoleApi::request_approval`].
    pub(crate) async fn request_approval(&self, api: &dyn ConsoleApi, token: &str) -> ApiResponse {
        let query: Vec<_> = self
            .query
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        let call = ApiCall {
            query: &query,
            ..calls::new_request(Some(token), self.method, &self.path, self.body.as_ref())
        };
        api.request_approval(call).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{client::session::SessionKind, testing::MockConsoleApi};

    #[test]
    fn only_the_same_session_can_submit_a_call() {
        let api = MockConsoleApi::default();
        let new_session = || ConsoleSession::new("t", SessionKind::DedicatedToken, 1_000).unwrap();
        let session = new_session();
        let call = ControlledCall::new(&calls::new_request(None, ApiMethod::Delete, "kv/a", None));
        let ciphertext = call.encrypt(&api, &session).unwrap();
        assert!(ControlledCall::decrypt(&api, &session, &ciphertext).is_some());
        assert!(ControlledCall::decrypt(&api, &new_session(), &ciphertext).is_none());
    }
}
