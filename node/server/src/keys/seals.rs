//! Converts the configuration's `seal` stanzas into the seals of the `seal` crate.

use std::sync::Arc;

use strongroom_config::{self as config, HsmSeal, SealSettings, SealStanzas, ServerConfig};
use strongroom_seal::hsm::{self, HsmConfig, Mechanism, OaepHash};

use super::{cloud::CloudKmsKey, kmip::KmipSealKey, transit::TransitSealKey};
use crate::process::hsm_helper;

/// Builds the seals of `seals`. A transit seal starts renewing its token in the background.
pub fn build_seals(seals: &SealStanzas, config: &ServerConfig) -> Vec<hsm::NamedSeal> {
    let built = seals.iter_named().map(|named| hsm::NamedSeal {
        name: Some(named.name.clone()),
        seal: build_seal(&named.seal, config),
        disabled: named.disabled,
    });
    built.collect()
}

fn build_seal(configured: &SealSettings, config: &ServerConfig) -> hsm::Seal {
    match configured {
        SealSettings::Pkcs11(seal) => hsm::Seal::Hsm(Box::new(hsm_config(seal, config))),
        SealSettings::Static(keys) => hsm::Seal::Static(keys.clone()),
        SealSettings::Transit(seal) => hsm::Seal::Remote(Arc::new(TransitSealKey::start(seal))),
        SealSettings::Cloud(seal) => hsm::Seal::Remote(Arc::new(CloudKmsKey::new(seal))),
        SealSettings::Kmip(seal) => hsm::Seal::Remote(Arc::new(KmipSealKey::new(seal))),
        SealSettings::Shamir => hsm::Seal::Shares,
    }
}

pub(crate) fn hsm_config(seal: &HsmSeal, config: &ServerConfig) -> HsmConfig {
    HsmConfig {
        gives_entropy: config.augments_entropy,
        helper: seal
            .helper_max_memory_bytes
            .map(|bytes| hsm_helper::command(config, bytes)),
        ..in_process_hsm_config(seal)
    }
}

/// Returns the settings with which this process connects to the HSM of `seal`, without a helper
/// process and without entropy augmentation.
pub fn in_process_hsm_config(seal: &HsmSeal) -> HsmConfig {
    HsmConfig {
        lib: seal.module_path.clone(),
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
            config::ConfiguredMechanism::AesCbcPadHmac => Mechanism::AesCbcPadHmac,
            config::ConfiguredMechanism::AesGcm => Mechanism::AesGcm,
            config::ConfiguredMechanism::RsaOaep => Mechanism::RsaOaep,
        }),
        rsa_oaep_hash: match seal.rsa_oaep_hash {
            config::ConfiguredOaepHash::Sha1 => OaepHash::Sha1,
            config::ConfiguredOaepHash::Sha224 => OaepHash::Sha224,
            config::ConfiguredOaepHash::Sha256 => OaepHash::Sha256,
            config::ConfiguredOaepHash::Sha384 => OaepHash::Sha384,
            config::ConfiguredOaepHash::Sha512 => OaepHash::Sha512,
        },
        rsa_encrypt_local: seal.rsa_encrypt_local,
        generate_key: seal.generate_key,
        force_rw_session: seal.force_rw_session,
        max_parallel: seal.max_parallel,
        call_deadline: seal.call_deadline,
        pin_guard: seal.pin_guard_path.clone(),
        ignore_pin_flags: seal.ignore_pin_flags,
        client_pin: None,
        gives_entropy: false,
        helper: None,
    }
}
