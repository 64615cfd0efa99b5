//! Access to the seal keys, whichever kind of seal protects them: the public names of `seals`, `pkcs11` and `software`.
//!
//! In: a configuration, blobs, core parameters. Out: blobs, plaintext, health.

pub use crate::{
    error::{Health, HsmError},
    mechanism::{Mechanism, MechanismError, OaepHash},
    pkcs11::{
        config::{HsmConfig, TokenFilter},
        helper,
        login::guard,
        managed,
    },
    seals::{Hsm, KeyFailure, NamedSeal, Seal, shared_key},
    software::keeper::{Encrypted, RemoteKey, StaticKey},
};
