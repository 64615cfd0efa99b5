//! The data of a pending login, encrypted into the `state` parameter that travels through the
//! browser.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Secret, StoredRecord, Transaction, random, store::empty_value};

/// The time that a user has to complete a login, as in Vault.
const LOGIN_TTL_SECONDS: u64 = 10 * 60;
/// Holds a marker for each used state until the state expires, in one subfolder per ten minutes.
const USED_STATE_FOLDER: &str = "used-state";
/// Maximum number of expired markers that one login removes.
const MAX_MARKERS_REMOVED_PER_LOGIN: usize = 500;

/// An OIDC login that has started and is not yet complete.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingOidcLogin {
    /// A random ID, from which the ID token nonce and the PKCE verifier are derived.
    pub(super) id: String,
    pub(super) role: String,
    /// When the login expires, in seconds since the Unix epoch.
    #[serde(rename = "until")]
    expires_at: u64,
    /// The HMAC of the client's `client_nonce`, or empty if it sent none. See
    /// [`OidcStateKey::client_nonce_hmac`].
    pub(super) client: String,
    pub(super) redirect_uri: String,
    /// The provider's `device_code` in a device login. Empty in the other flows.
    #[serde(rename = "device")]
    pub(super) device_code: String,
}

/// The mount's key, which encrypts the `state` parameter and derives a login's ID token nonce, PKCE
/// verifier and `client_nonce` HMAC.
#[derive(Serialize, Deserialize)]
pub(super) struct OidcStateKey(Secret);

impl StoredRecord for OidcStateKey {
    const FOLDER: &str = "state-key";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

fn encryption_failed<E>(_: E) -> Failure {
    Failure::Internal("failed to encrypt the OIDC state".to_owned())
}

/// Decrypts `state`, and returns the mount's key and the login. Fails if the login has expired or
/// is already complete.
pub(super) async fn load_pending_login(
    cx: Cx<'_>,
    state: &str,
) -> Result<(OidcStateKey, PendingOidcLogin), Failure> {
    let expired = || Failure::bad_request("Vault login failed. Expired or missing OAuth state.");
    let key = cx
        .store
        .get::<OidcStateKey>("")
        .await?
        .ok_or_else(expired)?;
    // Vault's clients append the namespace.
    let state = state.split(',').next().unwrap_or_default();
    let pending_login = key.decrypt(state, cx.now()).ok_or_else(expired)?;
    if pending_login.is_used(cx.store).await? {
        return Err(expired());
    }
    Ok((key, pending_login))
}

impl OidcStateKey {
    pub(super) fn new() -> Result<Self, Failure> {
        let key = random::bytes(32)?;
        Ok(Self(BASE64_URL_SAFE_NO_PAD.encode(&*key).into()))
    }

    fn cipher(&self) -> Option<RandomizedNonceKey> {
        let key = BASE64_URL_SAFE_NO_PAD.decode(self.0.reveal());
        let key = zeroize::Zeroizing::new(key.ok()?);
        RandomizedNonceKey::new(&AES_256_GCM, &key).ok()
    }

    pub(super) fn encrypt(&self, pending_login: &PendingOidcLogin) -> Result<String, Failure> {
        let cipher = self.cipher().ok_or_else(|| encryption_failed(()))?;
        let mut buffer = serde_json::to_vec(pending_login).map_err(encryption_failed)?;
        let nonce = cipher.seal_in_place_append_tag(Aad::empty(), &mut buffer);
        let nonce = nonce.map_err(encryption_failed)?;
        buffer.extend_from_slice(nonce.as_ref());
        Ok(BASE64_URL_SAFE_NO_PAD.encode(buffer))
    }

    /// Returns `None` if this key did not encrypt `state`, or if the login has expired.
    pub(super) fn decrypt(&self, state: &str, now: u64) -> Option<PendingOidcLogin> {
        let mut buffer = BASE64_URL_SAFE_NO_PAD.decode(state).ok()?;
        let nonce = buffer.split_off(buffer.len().checked_sub(NONCE_LEN)?);
        let nonce = Nonce::try_assume_unique_for_key(&nonce).ok()?;
        let plaintext = self
            .cipher()?
            .open_in_place(nonce, Aad::empty(), &mut buffer);
        let pending_login: PendingOidcLogin =
            strongroom_kit::record::decode(plaintext.ok()?).ok()?;
        (now < pending_login.expires_at).then_some(pending_login)
    }

    /// The HMAC of a `client_nonce`, which binds a login to the client that started it. Empty if
    /// `nonce` is empty.
    pub(super) fn client_nonce_hmac(&self, nonce: &str) -> Result<String, Failure> {
        if nonce.is_empty() {
            return Ok(String::new());
        }
        self.derive("client", nonce)
    }

    /// Rejects a client that does not have the `client_nonce` with which the login was started.
    pub(super) fn check_client_nonce(
        &self,
        pending_login: &PendingOidcLogin,
        nonce: &str,
    ) -> Result<(), Failure> {
        if !pending_login.client.is_empty()
            && self.client_nonce_hmac(nonce)? != pending_login.client
        {
            return Err(Failure::bad_request("invalid client_nonce"));
        }
        Ok(())
    }

    /// The `nonce` claim that the login's ID token must have.
    pub(super) fn id_token_nonce(
        &self,
        pending_login: &PendingOidcLogin,
    ) -> Result<String, Failure> {
        self.derive("nonce", &pending_login.id)
    }

    /// The PKCE `code_verifier`, which proves to the provider that this server started the login.
    /// It must have at least 43 characters.
    pub(super) fn pkce_verifier(
        &self,
        pending_login: &PendingOidcLogin,
    ) -> Result<String, Failure> {
        let halves = [
            self.derive("verifier 1", &pending_login.id)?,
            self.derive("verifier 2", &pending_login.id)?,
        ];
        Ok(halves.concat())
    }

    fn derive(&self, purpose: &str, input: &str) -> Result<String, Failure> {
        strongroom_kit::random::hmac_uuid(self.0.reveal(), &[purpose, " ", input].concat())
    }
}

impl PendingOidcLogin {
    pub(super) fn new(role: String, now: u64) -> Result<Self, Failure> {
        Ok(Self {
            id: random::base62(22)?.to_string(),
            role,
            expires_at: now + LOGIN_TTL_SECONDS,
            ..Self::default()
        })
    }

    fn used_marker_path(&self) -> String {
        format!(
            "{USED_STATE_FOLDER}/{}/{}",
            self.expires_at / LOGIN_TTL_SECONDS,
            self.id
        )
    }

    /// Whether the login has already been completed.
    pub(super) async fn is_used(&self, store: &Transaction<'_>) -> Result<bool, Failure> {
        Ok(store.read(&self.used_marker_path(), false).await?.is_some())
    }

    /// Marks the login as completed, and removes the markers of expired logins.
    pub(super) async fn mark_used(&self, store: &Transaction<'_>, now: u64) -> Result<(), Failure> {
        store.write(self.used_marker_path(), Some(empty_value()), false);
        let mut remaining = MAX_MARKERS_REMOVED_PER_LOGIN;
        for folder in store.list(USED_STATE_FOLDER).await? {
            let period = folder.trim_end_matches('/').parse::<u64>();
            if period.is_ok_and(|number| (number + 1) * LOGIN_TTL_SECONDS < now) {
                let names = store.list(&format!("{USED_STATE_FOLDER}/{folder}")).await?;
                for name in names.into_iter().take(remaining) {
                    store.write(format!("{USED_STATE_FOLDER}/{folder}{name}"), None, false);
                    remaining -= 1;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_decrypts_only_with_its_key_and_until_it_expires() {
        let (key, other) = (OidcStateKey::new().unwrap(), OidcStateKey::new().unwrap());
        let pending_login = PendingOidcLogin::new("dev".to_owned(), 1000).unwrap();
        let state = key.encrypt(&pending_login).unwrap();
        assert_ne!(state, key.encrypt(&pending_login).unwrap());
        assert_eq!(other.decrypt(&state, 1000), None);
        assert_eq!(key.decrypt(&state, 1000 + LOGIN_TTL_SECONDS), None);
        for wrong in ["", "x", &state[1..], &[&state, "A"].concat()] {
            assert_eq!(key.decrypt(wrong, 1000), None, "{wrong}");
        }
        assert_eq!(key.decrypt(&state, 1000), Some(pending_login));
    }
}
