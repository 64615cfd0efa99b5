//! Selects the configured token among those of a module.
//!
//! Invariants
//! - Every configured selector must match, and only one token may match them, because the PIN must
//!   not reach another token.
//! - A token whose information cannot be read is never selected, even by its slot, because the PIN
//!   guard identifies a token by its serial number and label.

use std::path::Path;

use cryptoki::{
    context::Pkcs11,
    error::Error as Pkcs11Error,
    slot::{Slot, TokenInfo},
};

use crate::{
    capabilities::TokenIdentity,
    error::{HsmError, into_hsm_error, misconfigured, unavailable},
    pkcs11::{
        busy,
        config::{HsmConfig, trim_padding},
    },
};

/// Returns the slot and the information of the configured token. `lib` is the path that the module
/// was loaded from.
pub(crate) fn find(
    pkcs11: &Pkcs11,
    lib: &Path,
    config: &HsmConfig,
) -> Result<(Slot, TokenInfo), HsmError> {
    let slots = busy::retry(|| pkcs11.get_slots_with_token());
    let slots = slots.map_err(|error| into_hsm_error(error.into()))?;
    if slots.is_empty() {
        // A network HSM's client reports this while its server is unavailable, so it is not a
        // configuration error.
        return Err(unavailable(
            "the module reports no slot with a token; check that the HSM is running, and check the \
             module's own configuration",
        ));
    }

    let Some(number) = config.slot else {
        return search_slots(pkcs11, lib, &slots, config);
    };
    let Some(&slot) = slots.iter().find(|slot| slot.id() == number) else {
        let slot_ids: Vec<String> = slots.iter().map(|slot| slot.id().to_string()).collect();
        return Err(misconfigured(format!(
            "there is no token in slot {number}; slots with a token: {}",
            slot_ids.join(", ")
        )));
    };

    match token_info(pkcs11, lib, slot) {
        Ok(info) if matches_config(config, &info) => Ok((slot, info)),
        Ok(info) => Err(misconfigured(format!(
            "the token in slot {number} is {}, not the one {}; correct or omit slot",
            describe_token(&info),
            describe_selector(config)
        ))),
        Err(error) => Err(into_hsm_error(error.into())),
    }
}

/// Calls C_GetTokenInfo, and tolerates a token whose clock does not parse.
pub(crate) fn token_info(
    pkcs11: &Pkcs11,
    lib: &Path,
    slot: Slot,
) -> Result<TokenInfo, Pkcs11Error> {
    busy::retry(|| match pkcs11.get_token_info(slot) {
        Err(Pkcs11Error::ParseInt(_) | Pkcs11Error::Utf8(_)) => {
            strongroom_seal_ffi::token_info_without_clock(lib, slot)
        }
        result => result,
    })
}

pub(crate) fn identity(info: &TokenInfo) -> TokenIdentity {
    TokenIdentity {
        label: trim_padding(info.label()).to_owned(),
        serial: trim_padding(info.serial_number()).to_owned(),
        manufacturer: trim_padding(info.manufacturer_id()).to_owned(),
        model: trim_padding(info.model()).to_owned(),
        firmware: info.firmware_version().to_string(),
        hardware: info.hardware_version().to_string(),
    }
}

fn search_slots(
    pkcs11: &Pkcs11,
    lib: &Path,
    slots: &[Slot],
    config: &HsmConfig,
) -> Result<(Slot, TokenInfo), HsmError> {
    let mut matching = Vec::new();
    let mut non_matching = Vec::new();
    for slot in slots {
        match token_info(pkcs11, lib, *slot) {
            Ok(info) if matches_config(config, &info) => matching.push((*slot, info)),
            Ok(info) => non_matching.push(describe_token(&info)),
            Err(_) => non_matching.push(format!("not readable in slot {}", slot.id())),
        }
    }

    let selector = describe_selector(config);
    if matching.len() > 1 {
        return Err(misconfigured(format!(
            "{} tokens are {selector}; select one with serial or slot",
            matching.len()
        )));
    }
    // A missing token may be transient: SoftHSM hides a token while another process logs in.
    matching.pop().ok_or_else(|| {
        // Keep the other tokens out of the error, which anyone can read in the seal status.
        tracing::debug!(others = ?non_matching, "tokens that do not match the configuration");
        unavailable(format!(
            "no token {selector} was found; compare with `pkcs11-tool --list-token-slots`, and \
             select by slot if it is listed"
        ))
    })
}

fn matches_config(config: &HsmConfig, info: &TokenInfo) -> bool {
    let filter = &config.token_filter;
    [
        (&config.token_label, info.label()),
        (&filter.serial, info.serial_number()),
        (&filter.manufacturer, info.manufacturer_id()),
        (&filter.model, info.model()),
    ]
    .into_iter()
    .all(|(expected, actual)| {
        expected
            .as_ref()
            .is_none_or(|expected| expected == trim_padding(actual))
    })
}

fn describe_selector(config: &HsmConfig) -> String {
    let filter = &config.token_filter;
    let parts = [
        ("labeled", &config.token_label),
        ("with serial", &filter.serial),
        ("made by", &filter.manufacturer),
        ("of model", &filter.model),
    ];
    let describe =
        |(prefix, text): (&str, &Option<String>)| Some(format!("{prefix} `{}`", text.as_ref()?));
    let parts: Vec<String> = parts.into_iter().filter_map(describe).collect();
    parts.join(" ")
}

fn describe_token(info: &TokenInfo) -> String {
    let label = trim_padding(info.label());
    let serial = trim_padding(info.serial_number());
    format!("labeled `{label}` with serial `{serial}`")
}
