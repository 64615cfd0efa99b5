//! Issuers of another server, with their IDs.

use strongroom_kit::{Cx, Failure, Secret};

use super::{
    issuers::{Issuer, line},
    keys::Private,
};

/// Stores an issuer. An empty `public_key` is derived. With an empty `private_key`, the issuer publishes its key and cannot sign.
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
            Failure::bad(
                "the CA key is not an Ed25519, ECDSA or RSA key of 2048 to 8192 bits; configure a new CA",
            )
        };
        let key = Private::parse(private_key.reveal()).ok_or_else(unsupported)?;
        let derived = key.public().map_err(|_| unsupported())?;
        if public_key.is_empty() {
            public_key = line(&derived)?;
        }
        cx.store.put(id, &key)?;
    }
    if id.is_empty() || public_key.is_empty() {
        return Err(Failure::bad("the issuer has no ID or no key"));
    }
    let issuer = Issuer {
        id: id.to_owned(),
        name: name.to_owned(),
        public_key,
        managed_key_id: None,
    };
    cx.store.put(id, &issuer)
}
