//! Selects the configured token among those of a module.
//!
//! Invariants
//! - Everything that the configuration says of the token must fit, and fit one only: the PIN must not reach another.
//! - A token that fails to describe itself is in trouble, not nameless: the PIN guard would not know it again.

use std::path::Path;

use cryptoki::{
    context::Pkcs11,
    error::Error as Pkcs11Error,
    slot::{Slot, TokenInfo},
};

use crate::{
    error::{HsmError, misconfigured, to_error, unavailable},
    pkcs11::config::{HsmConfig, trimmed},
};

/// The configured slot, with what the token says about itself. `lib`: where the module was loaded from.
pub(crate) fn find(
    pkcs11: &Pkcs11,
    lib: &Path,
    config: &HsmConfig,
) -> Result<(Slot, TokenInfo), HsmError> {
    let slots = pkcs11.get_slots_with_token();
    let slots = slots.map_err(|error| to_error(error.into()))?;
    if slots.is_empty() {
        // What a network HSM's client answers while its server is away, so this is no mistake in the configuration.
        return Err(unavailable(
            "the module reports no slot with a token; check that the HSM is running, and check the module's own configuration",
        ));
    }
    let Some(number) = config.slot else {
        return search(pkcs11, lib, &slots, config);
    };
    let Some(&slot) = slots.iter().find(|slot| slot.id() == number) else {
        let there: Vec<String> = slots.iter().map(|slot| slot.id().to_string()).collect();
        return Err(misconfigured(format!(
            "there is no token in slot {number}; slots with a token: {}",
            there.join(", ")
        )));
    };
    match token_info(pkcs11, lib, slot) {
        Ok(info) if fits(config, &info) => Ok((slot, info)),
        Ok(info) => Err(misconfigured(format!(
            "the token in slot {number} is {}, not the one {}; correct or omit slot",
            described(&info),
            wanted(config)
        ))),
        Err(error) => Err(to_error(error.into())),
    }
}

fn token_info(pkcs11: &Pkcs11, lib: &Path, slot: Slot) -> Result<TokenInfo, Pkcs11Error> {
    match pkcs11.get_token_info(slot) {
        Err(Pkcs11Error::ParseInt(_) | Pkcs11Error::Utf8(_)) => {
            strongroom_seal_ffi::token_info_without_clock(lib, slot)
        }
        answer => answer,
    }
}

fn search(
    pkcs11: &Pkcs11,
    lib: &Path,
    slots: &[Slot],
    config: &HsmConfig,
) -> Result<(Slot, TokenInfo), HsmError> {
    let (mut found, mut others) = (Vec::new(), Vec::new());
    for slot in slots {
        match token_info(pkcs11, lib, *slot) {
            Ok(info) if fits(config, &info) => found.push((*slot, info)),
            Ok(info) => others.push(described(&info)),
            Err(_) => others.push(format!("not readable in slot {}", slot.id())),
        }
    }
    let wanted = wanted(config);
    if found.len() > 1 {
        return Err(misconfigured(format!(
            "{} tokens are {wanted}; select one with serial or slot",
            found.len()
        )));
    }
    // Not seen now: SoftHSM loses sight of a token while another process logs in, so it may be back in a moment.
    found.pop().ok_or_else(|| {
        // Not in the error, which anybody may read in the seal's status.
        tracing::debug!(?others, "tokens that do not match the configuration");
        unavailable(format!(
            "no token {wanted} was found; compare with `pkcs11-tool --list-token-slots`, and select by slot if it is listed"
        ))
    })
}

fn fits(config: &HsmConfig, info: &TokenInfo) -> bool {
    let filter = &config.token_filter;
    [
        (&config.token_label, info.label()),
        (&filter.serial, info.serial_number()),
        (&filter.manufacturer, info.manufacturer_id()),
        (&filter.model, info.model()),
    ]
    .into_iter()
    .all(|(wanted, is)| wanted.as_ref().is_none_or(|wanted| wanted == trimmed(is)))
}

fn wanted(config: &HsmConfig) -> String {
    let filter = &config.token_filter;
    let parts = [
        ("labeled", &config.token_label),
        ("with serial", &filter.serial),
        ("made by", &filter.manufacturer),
        ("of model", &filter.model),
    ];
    let said = |(how, text): (&str, &Option<String>)| Some(format!("{how} `{}`", text.as_ref()?));
    let parts: Vec<String> = parts.into_iter().filter_map(said).collect();
    parts.join(" ")
}

fn described(info: &TokenInfo) -> String {
    let (label, serial) = (trimmed(info.label()), trimmed(info.serial_number()));
    format!("labeled `{label}` with serial `{serial}`")
}
