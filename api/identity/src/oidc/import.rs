//! Stores the OIDC keys, roles, scopes and clients that `operator import` has read from Vault or
//! OpenBao. No key is rotated.

use strongroom_kit::{Failure, Seconds, Secret, Transaction, table::is_generic_name};

pub use super::jwk::JwkMembers;
use super::{
    jwk,
    named_key::NamedKey,
    records::{OidcClientNameRecord, OidcClientRecord, OidcScope},
    roles::IdentityTokenRole,
    signing::generate_key_pair_inline,
    template,
};
use crate::import::check_id;

/// A named key.
#[derive(Debug, Default)]
pub struct OidcKey {
    /// The algorithm of keys that are generated later, such as `RS256`.
    pub algorithm: String,
    /// The interval between rotations, in seconds.
    pub rotation_period: u64,
    /// How long a public key remains published after rotation, in seconds.
    pub verification_ttl: u64,
    /// The clients that may use the key. `*` allows all.
    pub allowed_client_ids: Vec<String>,
    /// The current private key, then the next one. A missing next key is generated now; without
    /// any, both are generated at the first use.
    pub signing: Vec<JwkMembers>,
    /// Earlier public keys, and until when they are published, in milliseconds since the Unix
    /// epoch.
    pub retired: Vec<(JwkMembers, u64)>,
    /// The time of the next rotation, in milliseconds since the Unix epoch.
    pub next_rotation: u64,
}

fn check_name(name: &str) -> Result<(), Failure> {
    if is_generic_name(name) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!("{name:?} is not a valid name")))
}

/// Stores a named key and its public keys.
pub fn oidc_key(store: &Transaction<'_>, name: &str, key: OidcKey) -> Result<(), Failure> {
    check_name(name)?;
    let algorithm = jwk::parse_algorithm(&key.algorithm)?;

    let mut pairs = Vec::new();
    for imported_jwk in key.signing.iter().take(2) {
        pairs.push((
            jwk::to_private_key(imported_jwk)?,
            jwk::to_public_key(imported_jwk, None)?,
        ));
    }
    if pairs.len() == 1 {
        pairs.push(generate_key_pair_inline(algorithm)?);
    }
    for (private, public) in &pairs {
        store.put(&private.id, public)?;
    }

    let mut retired = Vec::new();
    for (imported_jwk, expires_at_ms) in &key.retired {
        let id = jwk::key_id(imported_jwk)?;
        store.put(id, &jwk::to_public_key(imported_jwk, Some(*expires_at_ms))?)?;
        retired.push((id.to_owned(), *expires_at_ms));
    }

    let mut private = pairs.into_iter().map(|(private, _)| private);
    let signing = private.next().zip(private.next());
    let stored = NamedKey {
        algorithm,
        rotation_period: Seconds(key.rotation_period),
        verification_ttl: Seconds(key.verification_ttl),
        allowed_client_ids: key.allowed_client_ids,
        // The first rotation generates the signing keys.
        next_rotation: if signing.is_some() {
            key.next_rotation
        } else {
            0
        },
        current_and_next: signing,
        retired,
    };
    store.put(name, &stored)
}

/// An identity token role.
#[derive(Debug, Default)]
pub struct OidcRole {
    /// The `aud` claim.
    pub client_id: String,
    /// The name of its key.
    pub key: String,
    /// Additional claims. See [`check_template`].
    pub template: String,
    /// The TTL of its tokens, in seconds.
    pub ttl: u64,
}

/// Stores a role.
pub fn oidc_role(store: &Transaction<'_>, name: &str, role: OidcRole) -> Result<(), Failure> {
    check_name(name)?;
    check_name(&role.key)?;
    let stored = IdentityTokenRole {
        client_id: role.client_id,
        key: role.key,
        template: role.template,
        ttl: Seconds(role.ttl),
    };
    store.put(name, &stored)
}

/// Stores a scope. See [`check_template`].
pub fn oidc_scope(
    store: &Transaction<'_>,
    name: &str,
    description: String,
    template: String,
) -> Result<(), Failure> {
    check_name(name)?;
    let stored = OidcScope {
        description,
        template,
    };
    store.put(name, &stored)
}

/// Fails for a claims template that the API would reject. Importing one is still safe: rendering it
/// fails, or omits the reserved claims.
pub fn check_template(text: &str) -> Result<(), Failure> {
    template::validate(text)
}

/// A client of the OIDC providers.
#[derive(Debug, Default)]
pub struct OidcClient {
    /// 32 letters and digits.
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret: Option<Secret>,
    /// Where authorization codes may be sent.
    pub redirect_uris: Vec<String>,
    /// Names of its assignments.
    pub assignments: Vec<String>,
    /// The name of its key.
    pub key: String,
    /// The TTL of its ID tokens, in seconds.
    pub id_token_ttl: u64,
    /// The TTL of its access tokens, in seconds.
    pub access_token_ttl: u64,
}

/// Stores a client.
pub fn oidc_client(store: &Transaction<'_>, name: &str, client: OidcClient) -> Result<(), Failure> {
    check_name(name)?;
    check_name(&client.key)?;
    check_id(&client.client_id)?;
    store.put(&client.client_id, &OidcClientNameRecord(name.to_owned()))?;
    let stored = OidcClientRecord {
        client_id: client.client_id,
        client_secret: client.client_secret,
        redirect_uris: client.redirect_uris,
        assignments: client.assignments,
        key: client.key,
        id_token_ttl: Seconds(client.id_token_ttl),
        access_token_ttl: Seconds(client.access_token_ttl),
    };
    store.put(name, &stored)
}
