//! `sys/sealwrap/config`: the cluster's default seal wrap mode, such as envelope or direct. The
//! first argument of `vault_equivalents` is the prefix that an added endpoint's path shares with
//! Vault's paths.

use strongroom_kit::{Data, Endpoint, Failure, Feature, PartialUpdate, Placement, read, write};

use crate::{
    state::mounts::seal_wrap::{SealWrapConfig, SealWrapMode},
    storage::Storage,
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    vec![
        read ("sealwrap/config", read_config,   "Reads the cluster's default seal wrap mode"),
        write("sealwrap/config", update_config, "Sets the cluster's default seal wrap mode; seal-wrapped mounts without their own mode are converted in the background").runs_on(Placement::Leader).sudo()
            .vault_equivalents("sealwrap/", &[(Write, "sealwrap/rewrap")]),
    ]
}

/// Fails with the reason if the cluster cannot use `mode`.
pub(in crate::sys) fn check_seal_wrap_mode(
    storage: &Storage,
    mode: SealWrapMode,
) -> Result<(), Failure> {
    Feature::DirectSealWrap.require(storage.feature_level())?;
    if let Some(reason) = storage.direct_unsupported_reason()
        && !mode.is_envelope()
    {
        return Err(Failure::BadRequest(format!(
            "direct seal wrap is not possible: {reason}"
        )));
    }
    Ok(())
}

async fn read_config(cx: SysContext<'_>, (): ()) -> Result<Data<SealWrapConfig>, Failure> {
    Ok(Data(cx.store.get("").await?.unwrap_or_default()))
}

async fn update_config(
    cx: SysContext<'_>,
    change: PartialUpdate<SealWrapConfig>,
) -> Result<(), Failure> {
    let current: SealWrapConfig = cx.store.get("").await?.unwrap_or_default();
    let config = change.apply_to(Some(current.clone()))?;
    if config == current {
        return Ok(());
    }
    check_seal_wrap_mode(cx.engine.core()?.storage(), config.default_mode)?;
    cx.store.put("", &config)
}
