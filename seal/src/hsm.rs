//! Access to the seal keys, whichever kind of seal protects them. Re-exports the public items of
//! `seals`, `pkcs11` and `software`.
//!
//! In: a configuration, blobs, core parameters. Out: blobs, plaintext, health.

pub use crate::{
    error::{HsmError, SealHealth},
    mechanism::{Mechanism, MechanismError, OaepHash},
    pkcs11::{
        config::{HsmConfig, TokenFilter},
        foreign::{ForeignCiphertext, ForeignHsm},
        helper,
        login::guard,
        managed, qualify,
    },
    seals::{Hsm, KeyAttempt, KeyPolicy, NamedSeal, Seal, SealKeyFailure, shared_key},
    software::protector::{RemoteCiphertext, RemoteKey, StaticKey},
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::hsm::*;
