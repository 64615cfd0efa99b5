//! Converts the configuration's `seal` stanzas into the seals of the `seal` crate.

use std::sync::Arc;

use strongroom_config::{self as config, Config, HsmSeal, Seal, Seals};
use strongroom_seal::hsm::{self, HsmConfig, Mechanism, OaepHash};

use super::{cloud::KeyService, transit::TransitKey};
use crate::process::hsm_helper;

/// Begins to connect to those that are remote.
pub fn seals(seals: &Seals, config: &Config) -> Vec<hsm::NamedSeal> {
    let each = seals.named().map(|named| hsm::NamedSeal {
        name: Some(named.name.clone()),
        seal: seal(&named.seal, config),
        disabled: named.disabled,
    });
    each.collect()
}

fn seal(configured: &Seal, config: &Config) -> hsm::Seal {
    match configured {
        Seal::Pkcs11(seal) => hsm::Seal::Hsm(Box::new(hsm_config(seal, config))),
        Seal::Static(keys) => hsm::Seal::Static(keys.clone()),
        Seal::Transit(seal) => hsm::Seal::Remote(Arc::new(TransitKey::start(seal))),
        Seal::Cloud(seal) => hsm::Seal::Remote(Arc::new(KeyService::new(seal))),
        Seal::Shamir => hsm::Seal::Shares,
    }
}

pub(crate) fn hsm_config(seal: &HsmSeal, config: &Config) -> HsmConfig {
    HsmConfig {
        lib: seal.lib.clone(),
        module_parameters: seal.module_parameters.clone(),
        slot: seal.slot,
        token_label: seal.token_label.clone(),
        token_filter: seal.token_filter.clone(),
        pin: seal.pin.to_string().into(),
        key_label: seal.key_label.clone(),
        key_id: seal.key_id.clone(),
        hmac_key_label: seal.hmac_key_label.clone(),
        hmac_key_id: seal.hmac_key_id.clone(),
        mechanism: seal.mechanism.map(|mechanism| match mechanism {
            config::Mechanism::AesCbcPadHmac => Mechanism::AesCbcPadHmac,
            config::Mechanism::AesGcm => Mechanism::AesGcm,
            config::Mechanism::RsaOaep => Mechanism::RsaOaep,
        }),
        rsa_oaep_hash: match seal.rsa_oaep_hash {
            config::OaepHash::Sha1 => OaepHash::Sha1,
            config::OaepHash::Sha224 => OaepHash::Sha224,
            config::OaepHash::Sha256 => OaepHash::Sha256,
            config::OaepHash::Sha384 => OaepHash::Sha384,
            config::OaepHash::Sha512 => OaepHash::Sha512,
        },
        rsa_encrypt_local: seal.rsa_encrypt_local,
        generate_key: seal.generate_key,
        force_rw_session: seal.force_rw_session,
        max_parallel: seal.max_parallel,
        call_deadline: seal.call_deadline,
        pin_guard: seal.pin_guard.clone(),
        ignore_pin_flags: seal.ignore_pin_flags,
        client_pin: None,
        gives_entropy: config.augments_entropy,
        helper: seal
            .helper_memory
            .map(|bytes| hsm_helper::command(config, bytes)),
    }
}
