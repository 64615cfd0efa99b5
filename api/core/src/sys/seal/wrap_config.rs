//! `sys/sealwrap/config`: the cluster's default seal wrap mode.

use strongroom_kit::{Change, Data, Endpoint, Failure, Feature, Where, read, write};

use crate::{
    state::mounts::seal_wrap::{Mode, SealWrapConfig},
    storage::Storage,
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    vec![
        read ("sealwrap/config", show,   "Reads the cluster's default seal wrap mode"),
        write("sealwrap/config", change, "Sets the cluster's default seal wrap mode; the mounts that follow it are converted in the background").runs(Where::Leader).sudo()
            .guarded_like("sealwrap/", &[(Write, "sealwrap/rewrap")]),
    ]
}

/// Fails with the reason if the cluster cannot use `mode`.
pub(in crate::sys) fn check_mode(storage: &Storage, mode: Mode) -> Result<(), Failure> {
    Feature::DirectSealWrap.require(storage.feature_level())?;
    match storage.direct_refusal().filter(|_| !mode.is_envelope()) {
        Some(why) => Err(Failure::BadRequest(format!(
            "direct seal wrap is not possible: {why}"
        ))),
        None => Ok(()),
    }
}

async fn show(cx: At<'_>, (): ()) -> Result<Data<SealWrapConfig>, Failure> {
    Ok(Data(cx.store.get("").await?.unwrap_or_default()))
}

async fn change(cx: At<'_>, change: Change<SealWrapConfig>) -> Result<(), Failure> {
    let before: SealWrapConfig = cx.store.get("").await?.unwrap_or_default();
    let config = change.onto(Some(before.clone()))?;
    if config == before {
        return Ok(());
    }
    check_mode(cx.engine.core()?.storage(), config.default_mode)?;
    cx.store.put("", &config)
}
