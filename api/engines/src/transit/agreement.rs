//! A key that two sides can make, each from its own private key and the other's public one (ECDH).

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Failure, pem};

use super::{
    keys,
    kind::Family,
    ring::{Key, Ring, encoded},
};

/// Inputs of an ECDH key agreement.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Agreement {
    /// Name of the key to create. If an imported or derived key of this type has the name, a version is added to it.
    name: String,
    /// Key agreement algorithm. The shared secret is expanded with HKDF-SHA256.
    #[schemars(extend("enum" = ["ecdh"], "default" = "ecdh"))]
    key_derivation_algorithm: String,
    /// Public key of the other party, in PEM format. Must be on the curve of the base key.
    peer_public_key: String,
    /// Name of the ECDSA key in this mount whose private key is used.
    base_key_name: String,
    /// Version of the base key. 0 uses the latest version.
    base_key_version: u32,
    /// Type of the symmetric key to create.
    #[schemars(extend("enum" = ["aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305"], "default" = "aes256-gcm96"))]
    derived_key_type: String,
}

/// Makes a key that the owner of the other side's private key can make too (ECDH, then HKDF by SHA-256).
pub(super) async fn derive(cx: Cx<'_>, ask: Agreement) -> Result<(), Failure> {
    if !matches!(ask.key_derivation_algorithm.as_str(), "" | "ecdh") {
        return Err(Failure::BadRequest(format!(
            "key derivation algorithm {} not supported",
            ask.key_derivation_algorithm
        )));
    }
    if ask.peer_public_key.is_empty() {
        return Err(Failure::bad("peer public key not provided"));
    }
    let kind = keys::kind_of(&ask.derived_key_type)?;
    let len = kind.secret_len().filter(|_| kind.is_symmetric());
    let len =
        len.ok_or_else(|| Failure::BadRequest(format!("unknown key type {}", kind.name())))?;
    let base = Ring::of(cx, &ask.base_key_name).await?;
    let mut base = base.ok_or_else(|| Failure::bad("specified base key not found"))?;
    if !matches!(base.key.kind.family(), Family::Ec(_)) {
        return Err(Failure::BadRequest(format!(
            "base key type {} does not support key agreement",
            base.key.kind.name()
        )));
    }
    let number = match ask.base_key_version {
        0 => base.key.latest(),
        number => number,
    };
    if !base.key.made.contains_key(&number) {
        return Err(Failure::bad(
            "the base key does not have the requested version yet",
        ));
    }
    base.load(cx, &ask.base_key_name, vec![number]).await?;
    let peer = pem::first(&ask.peer_public_key).ok_or_else(|| {
        Failure::bad("failed to parse supplied peer public key PEM: data does not contain any valid public keys")
    })?;
    if !base.whole(number)?.is_whole() {
        return Err(Failure::bad("this key version has no private key"));
    }
    let base_type = base.key.kind.name();
    let secret = base.once(move |ring| ring.whole(number)?.agreed(&peer, len));
    let secret = secret.await?.ok_or_else(|| {
        Failure::BadRequest(format!(
            "the peer's public key is not on the curve of the {base_type} base key"
        ))
    })?;
    let mut key = match cx.store.get::<Key>(&ask.name).await? {
        None => Key {
            kind,
            ..Key::default()
        },
        Some(key) if key.kind == kind && key.imported => key,
        Some(_) => {
            return Err(Failure::bad(
                "a key with this name already exists, and it is of another type or was not imported",
            ));
        }
    };
    key.imported = true;
    key.add(cx, &ask.name, encoded(&secret), String::new())
}
