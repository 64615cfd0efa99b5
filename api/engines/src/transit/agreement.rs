//! ECDH key agreement: two parties derive the same key, each from its own private key and the
//! other's public key.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Failure, pem};

use super::{
    key_type::TransitKeyFamily,
    keys,
    named_key::{LoadedTransitKey, TransitKeyMetadata, encode_base64},
};

/// Inputs of an ECDH key agreement.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct DeriveTransitKeyRequest {
    /// Name of the key to create. If an imported or derived key of this type has the name, a
    /// version is added to it.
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
    #[schemars(extend(
        "enum" = [
            "aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305"
        ],
        "default" = "aes256-gcm96"
    ))]
    derived_key_type: String,
}

/// Creates a symmetric key that the holder of the peer's private key can also derive (ECDH, then
/// HKDF-SHA256).
pub(super) async fn derive_key(cx: Cx<'_>, params: DeriveTransitKeyRequest) -> Result<(), Failure> {
    if !matches!(params.key_derivation_algorithm.as_str(), "" | "ecdh") {
        return Err(Failure::BadRequest(format!(
            "key derivation algorithm {} not supported",
            params.key_derivation_algorithm
        )));
    }
    if params.peer_public_key.is_empty() {
        return Err(Failure::bad_request("peer public key not provided"));
    }
    let kind = keys::parse_key_type(&params.derived_key_type)?;
    let len = match kind.secret_len() {
        Some(len) if kind.is_symmetric_cipher() => len,
        _ => {
            return Err(Failure::BadRequest(format!(
                "unknown key type {}",
                kind.name()
            )));
        }
    };

    let base = LoadedTransitKey::find(cx, &params.base_key_name).await?;
    let mut base = base.ok_or_else(|| Failure::bad_request("specified base key not found"))?;
    if !matches!(base.metadata.kind.family(), TransitKeyFamily::Ec(_)) {
        return Err(Failure::BadRequest(format!(
            "base key type {} does not support key agreement",
            base.metadata.kind.name()
        )));
    }

    let version = match params.base_key_version {
        0 => base.metadata.latest_version(),
        version => version,
    };
    if !base.metadata.version_creation_ms.contains_key(&version) {
        return Err(Failure::bad_request(
            "the base key does not have the requested version yet",
        ));
    }
    base.load_versions(cx, &params.base_key_name, vec![version])
        .await?;

    let peer_spki = pem::first(&params.peer_public_key).ok_or_else(|| {
        Failure::bad_request(
            "failed to parse supplied peer public key PEM: data does not contain any valid \
             public keys",
        )
    })?;
    if !base.underived_material(version)?.has_secret() {
        return Err(Failure::bad_request("this key version has no private key"));
    }

    let base_type = base.metadata.kind.name();
    let secret = base.run_operation(move |key| {
        key.underived_material(version)?
            .derive_ecdh_key(&peer_spki, len)
    });
    let secret = secret.await?.ok_or_else(|| {
        Failure::BadRequest(format!(
            "the peer's public key is not on the curve of the {base_type} base key"
        ))
    })?;

    let mut key = match cx.store.get::<TransitKeyMetadata>(&params.name).await? {
        None => TransitKeyMetadata {
            kind,
            ..TransitKeyMetadata::default()
        },
        Some(key) if key.kind == kind && key.imported => key,
        Some(_) => {
            return Err(Failure::bad_request(
                "a key with this name already exists, and it is of another type or was not \
                 imported",
            ));
        }
    };
    key.check_not_soft_deleted()?;
    key.imported = true;
    key.add_version(cx, &params.name, encode_base64(&secret), String::new())
}
