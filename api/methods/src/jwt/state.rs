//! The data of a pending login, encrypted into the `state` parameter that travels through the browser.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept, Secret, Transaction, made, store::nothing};

/// Seconds that people have for a login. Vault's.
const LASTS: u64 = 10 * 60;
/// States that are used up are remembered here until their time is over, in a folder for each ten minutes.
const USED: &str = "used-state";
/// Rows that a login clears away at most.
const SWEPT: usize = 500;

/// A login that has begun.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Begun {
    /// Random.
    pub(super) id: String,
    pub(super) role: String,
    /// Seconds since the Unix epoch.
    until: u64,
    /// See [`StateKey::client`].
    pub(super) client: String,
    pub(super) redirect_uri: String,
    /// The provider's code for a device's login.
    pub(super) device: String,
}

/// What opens states: the mount's own.
#[derive(Serialize, Deserialize)]
pub(super) struct StateKey(Secret);

impl Kept for StateKey {
    const FOLDER: &str = "state-key";
    const WRAPPED: bool = true;
}

fn failed<E>(_: E) -> Failure {
    Failure::Internal("failed to encrypt the OIDC state".to_owned())
}

/// The pending login that `state` belongs to.
pub(super) async fn pending(cx: Cx<'_>, state: &str) -> Result<(StateKey, Begun), Failure> {
    let expired = || Failure::bad("Vault login failed. Expired or missing OAuth state.");
    let key = cx.store.get::<StateKey>("").await?.ok_or_else(expired)?;
    // Vault's clients append the namespace.
    let state = state.split(',').next().unwrap_or_default();
    let begun = key.open(state, cx.now()).ok_or_else(expired)?;
    if begun.is_used(cx.store).await? {
        return Err(expired());
    }
    Ok((key, begun))
}

impl StateKey {
    pub(super) fn new() -> Result<Self, Failure> {
        let key = made::bytes(32)?;
        Ok(Self(BASE64_URL_SAFE_NO_PAD.encode(&*key).into()))
    }

    fn cipher(&self) -> Option<RandomizedNonceKey> {
        let key = BASE64_URL_SAFE_NO_PAD.decode(self.0.reveal());
        let key = zeroize::Zeroizing::new(key.ok()?);
        RandomizedNonceKey::new(&AES_256_GCM, &key).ok()
    }

    pub(super) fn seal(&self, begun: &Begun) -> Result<String, Failure> {
        let cipher = self.cipher().ok_or_else(|| failed(()))?;
        let mut text = serde_json::to_vec(begun).map_err(failed)?;
        let nonce = cipher.seal_in_place_append_tag(Aad::empty(), &mut text);
        let nonce = nonce.map_err(failed)?;
        text.extend_from_slice(nonce.as_ref());
        Ok(BASE64_URL_SAFE_NO_PAD.encode(text))
    }

    /// `None`: it is not ours, or too old.
    pub(super) fn open(&self, state: &str, now: u64) -> Option<Begun> {
        let mut text = BASE64_URL_SAFE_NO_PAD.decode(state).ok()?;
        let nonce = text.split_off(text.len().checked_sub(NONCE_LEN)?);
        let nonce = Nonce::try_assume_unique_for_key(&nonce).ok()?;
        let text = self.cipher()?.open_in_place(nonce, Aad::empty(), &mut text);
        let begun: Begun = strongroom_kit::record::decode(text.ok()?).ok()?;
        (now < begun.until).then_some(begun)
    }

    /// By which the client that begins a login is known at its end; empty: it gave nothing.
    pub(super) fn client(&self, nonce: &str) -> Result<String, Failure> {
        if nonce.is_empty() {
            return Ok(String::new());
        }
        self.derived("client", nonce)
    }

    /// Rejects a client that does not have the `client_nonce` with which the login was started.
    pub(super) fn check_client(&self, begun: &Begun, nonce: &str) -> Result<(), Failure> {
        if !begun.client.is_empty() && self.client(nonce)? != begun.client {
            return Err(Failure::bad("invalid client_nonce"));
        }
        Ok(())
    }

    /// What the ID token must repeat.
    pub(super) fn nonce(&self, begun: &Begun) -> Result<String, Failure> {
        self.derived("nonce", &begun.id)
    }

    /// With which we prove to the provider that we have begun the login: PKCE's `code_verifier`, at least 43 characters.
    pub(super) fn verifier(&self, begun: &Begun) -> Result<String, Failure> {
        let halves = [
            self.derived("verifier 1", &begun.id)?,
            self.derived("verifier 2", &begun.id)?,
        ];
        Ok(halves.concat())
    }

    fn derived(&self, purpose: &str, from: &str) -> Result<String, Failure> {
        strongroom_kit::made::hmac_uuid(self.0.reveal(), &[purpose, " ", from].concat())
    }
}

impl Begun {
    pub(super) fn new(role: String, now: u64) -> Result<Self, Failure> {
        Ok(Self {
            id: made::base62(22)?.to_string(),
            role,
            until: now + LASTS,
            ..Self::default()
        })
    }

    fn place(&self) -> String {
        format!("{USED}/{}/{}", self.until / LASTS, self.id)
    }

    /// Whether the login has ended.
    pub(super) async fn is_used(&self, store: &Transaction<'_>) -> Result<bool, Failure> {
        Ok(store.read(&self.place(), false).await?.is_some())
    }

    /// Ends the login, and clears away what nobody can use any more.
    pub(super) async fn use_up(&self, store: &Transaction<'_>, now: u64) -> Result<(), Failure> {
        store.write(self.place(), Some(nothing()), false);
        let mut left = SWEPT;
        for folder in store.list(USED).await? {
            let over = folder.trim_end_matches('/').parse::<u64>();
            if over.is_ok_and(|number| (number + 1) * LASTS < now) {
                let names = store.list(&format!("{USED}/{folder}")).await?;
                for name in names.into_iter().take(left) {
                    store.write(format!("{USED}/{folder}{name}"), None, false);
                    left -= 1;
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
    fn only_the_mount_opens_its_states_and_not_for_ever() {
        let (key, other) = (StateKey::new().unwrap(), StateKey::new().unwrap());
        let begun = Begun::new("dev".to_owned(), 1000).unwrap();
        let state = key.seal(&begun).unwrap();
        assert_ne!(state, key.seal(&begun).unwrap());
        assert_eq!(other.open(&state, 1000), None);
        assert_eq!(key.open(&state, 1000 + LASTS), None);
        for wrong in ["", "x", &state[1..], &[&state, "A"].concat()] {
            assert_eq!(key.open(wrong, 1000), None, "{wrong}");
        }
        assert_eq!(key.open(&state, 1000), Some(begun));
    }
}
