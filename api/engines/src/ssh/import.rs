//! Imports issuers from Vault or OpenBao, preserving their IDs.

use strongroom_kit::{Cx, Failure, Secret};

use super::{
    issuers::{SshIssuer, authorized_keys_line},
    keys::SshPrivateKey,
};

/// Stores an issuer. An empty `public_key` is derived from `private_key`. With an empty
/// `private_key`, the issuer publishes its public key but cannot sign.
pub fn ssh_issuer(
    cx: Cx<'_>,
    id: &str,
    name: &str,
    public_key: &str,
    private_key: &Secret,
) -> Result<(), Failure> {
    let mut public_key = public_key.to_owned();
    if !private_key.reveal().is_empty() {
        let unsupported = || {
            Failure::bad_request(
                "the CA key is not an Ed25519, ECDSA or RSA key of 2048 to 8192 bits; configure a \
                 new CA",
            )
        };
        let key = SshPrivateKey::parse(private_key.reveal()).ok_or_else(unsupported)?;
        let derived = key.public_key().map_err(|_| unsupported())?;
        if public_key.is_empty() {
            public_key = authorized_keys_line(&derived)?;
        }
        cx.store.put(id, &key)?;
    }

    if id.is_empty() || public_key.is_empty() {
        return Err(Failure::bad_request("the issuer has no ID or no key"));
    }
    let issuer = SshIssuer {
        id: id.to_owned(),
        name: name.to_owned(),
        public_key,
        managed_key_id: None,
    };
    cx.store.put(id, &issuer)
}
