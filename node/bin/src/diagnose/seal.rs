//! Checks that each seal is reachable and decrypts the root key and keyring in this node's seal
//! bundle, and that it encrypts.
//!
//! Invariants
//! - A PIN is tried only under the server's own PIN guard. So this command does not try a PIN that
//!   the server would refuse to try, and the server does not retry a PIN that the HSM rejects here.
//! - No login is attempted while a server may be running, or if this user does not own the data
//!   directory, so that the server could not read the guard file afterwards.
//! - No key is generated in an HSM.

use std::time::Duration;

use serde::Deserialize as _;
use serde_json::Value;
use strongroom_base::errors::format_chain;
use strongroom_cli::output::display_value;
use strongroom_config::{NamedSealSettings, SealSettings, ServerConfig};
use strongroom_core::ports::{ConditionKind, ConditionSeverity, Conditions};
use strongroom_seal::{
    config::KeyOrigin,
    hsm::{self, Hsm, HsmError, RemoteKey as _, SealHealth},
};
use strongroom_server::{
    CloudKmsKey, KmipSealKey, MemoryLocking, SealBundle, TransitSealKey, build_seals, harden,
};

use super::{CheckStatus, DiagnoseReport, LocalServerState, listeners};
use crate::service_user;

const CHECK_NAME: &str = "Seal";
/// The limit for all calls to one seal. It is generous because the PIN guard counts an abandoned
/// login as one with an unknown outcome.
const TIMEOUT: Duration = Duration::from_secs(120);

type SealCheckOutcome = (CheckStatus, String);

/// `obstacle` is a reason not to use the seals of `config`.
pub(super) async fn check(
    config: &mut ServerConfig,
    server: &LocalServerState,
    obstacle: Option<&str>,
    report: &mut DiagnoseReport,
) {
    let (status, message) = match server {
        LocalServerState::Responding(url) => return check_running_server(url, report).await,
        LocalServerState::Unresponsive { .. } => (
            CheckStatus::Warn,
            "not checked: a server may be running, and its seal status cannot be read".to_owned(),
        ),
        LocalServerState::Stopped if config.break_glass => (
            CheckStatus::Warn,
            "not checked: break_glass is set, so the node will wait for break-glass shares"
                .to_owned(),
        ),
        LocalServerState::Stopped => match obstacle {
            Some(reason) => (CheckStatus::Warn, format!("not checked: {reason}")),
            None => return check_stopped_node(config, report).await,
        },
    };
    report.add(CHECK_NAME, status, message);
}

/// Reports the result of the running server's own periodic tests of the seal, and its other faults.
async fn check_running_server(url: &str, report: &mut DiagnoseReport) {
    let status = listeners::read_unauthenticated(url, "sys/seal-status")
        .await
        .unwrap_or_default();
    let backends = listeners::read_unauthenticated(url, "sys/seal-backend-status")
        .await
        .unwrap_or_default();
    let backends = backends.get("data").unwrap_or(&backends);

    let has_flag = |response: &Value, field: &str, value: bool| {
        response.get(field) == Some(&Value::Bool(value))
    };
    let (result, description, warnings_source) = if has_flag(&status, "initialized", false) {
        (CheckStatus::Warn, "is not initialized", &status)
    } else if has_flag(&status, "sealed", true) {
        let is_manual_unseal = has_flag(&status, "recovery_seal", false);
        (
            if is_manual_unseal {
                CheckStatus::Warn
            } else {
                CheckStatus::Fail
            },
            "is sealed",
            &status,
        )
    } else if has_flag(backends, "healthy", false) {
        (
            CheckStatus::Fail,
            "is unsealed, and reports an unhealthy seal",
            backends,
        )
    } else if backends.is_null() {
        (
            CheckStatus::Warn,
            "does not report the health of its seals",
            &status,
        )
    } else if has_flag(&status, "sealed", false) {
        (
            CheckStatus::Ok,
            "is unsealed; the seal settings in the files were not tested",
            &status,
        )
    } else {
        (
            CheckStatus::Warn,
            "does not report its seal status",
            &status,
        )
    };

    // A notice follows from the configuration, so it leaves the exit code alone.
    let conditions = status.get("conditions").map(Conditions::deserialize);
    let conditions = conditions.iter().flatten().flat_map(Conditions::iter);
    let faults = conditions.filter(|it| {
        it.severity > ConditionSeverity::Notice && it.kind != ConditionKind::NotServing
    });
    let faults: Vec<_> = faults.map(|condition| &condition.message).collect();

    let warnings = warnings_source.get("warnings").and_then(Value::as_array);
    let warnings = warnings.into_iter().flatten().map(display_value);
    let mut parts = vec![format!("the running server {description}")];
    parts
        .extend(warnings.filter(|warning| result != CheckStatus::Ok || !faults.contains(&warning)));
    report.add(CHECK_NAME, result, parts.join(": "));
    for fault in faults {
        report.add("Running server", CheckStatus::Warn, fault);
    }
}

async fn check_stopped_node(config: &mut ServerConfig, report: &mut DiagnoseReport) {
    let stored = if config.storage.is_temporary {
        Ok(None)
    } else {
        SealBundle::load_file(&config.storage.path)
    };
    let bundle = match stored {
        Ok(bundle) => bundle,
        Err(error) => return report.add(CHECK_NAME, CheckStatus::Fail, format_chain(&error)),
    };

    // Harden the process before any key is in memory. A failure is only a warning: the server may
    // run with other resource limits, such as memlock, than this shell.
    if let Err(error) = harden(MemoryLocking::configured(config)) {
        report.add("Memory", CheckStatus::Warn, format_chain(&error));
        // A helper process would fail in the same way, and exit.
        config.disable_mlock = true;
    }

    let configured = config.seals();
    let mut outcomes = Vec::new();
    for (seal_config, seal) in configured
        .iter_named()
        .zip(build_seals(&configured, config))
    {
        let outcome = match outcome_if_skipped(config, seal_config, bundle.is_some()) {
            Some(outcome) => outcome,
            None => check_seal(seal_config, seal, bundle.as_ref()).await,
        };
        outcomes.push((&seal_config.name, outcome));
    }

    // One seal is enough to unseal; initialization needs all.
    let can_unseal = bundle.is_some()
        && outcomes
            .iter()
            .any(|(_, (status, _))| *status == CheckStatus::Ok);
    let max_severity = if can_unseal {
        CheckStatus::Warn
    } else {
        CheckStatus::Fail
    };
    for (name, (status, message)) in outcomes {
        report.add(
            &format!("{CHECK_NAME} {name}"),
            status.min(max_severity),
            message,
        );
    }
}

/// If the seal must not be tried, returns the outcome to report in place of a test.
fn outcome_if_skipped(
    config: &ServerConfig,
    seal_config: &NamedSealSettings,
    is_initialized: bool,
) -> Option<SealCheckOutcome> {
    if seal_config.seal.needs_unseal_keys() {
        return Some((
            CheckStatus::Skip,
            "this node is unsealed manually".to_owned(),
        ));
    }
    if seal_config.disabled && !is_initialized {
        return Some((CheckStatus::Skip, "it is disabled".to_owned()));
    }

    // Only an HSM has a PIN guard, which the server must be able to read afterwards.
    seal_config.seal.hsm()?;
    let remedy = service_user::require_owner(&config.storage.path).err()?;
    let message = format!(
        "no PIN was tried, because the server must be able to read the result in its PIN guard: \
         {remedy}"
    );
    Some((CheckStatus::Warn, message))
}

async fn check_seal(
    seal_config: &NamedSealSettings,
    seal: hsm::NamedSeal,
    bundle: Option<&SealBundle>,
) -> SealCheckOutcome {
    let hsm = match Hsm::with_seals(vec![seal], false) {
        Ok(hsm) => hsm,
        Err(error) => return (CheckStatus::Fail, format_chain(&error)),
    };
    let check = Box::pin(test_seal(&hsm, &seal_config.seal, bundle));
    let result = tokio::time::timeout(TIMEOUT, check).await;
    // Shut down immediately: after a failure, `Hsm` would keep reconnecting in the background.
    hsm.shutdown().await;
    match result.unwrap_or(Err(HsmError::Timeout)) {
        Ok(outcome) => outcome,
        // The data is protected by unseal keys, which this command does not have: the cluster is
        // migrating from a Shamir seal.
        Err(error @ HsmError::Locked) => (CheckStatus::Warn, format_chain(&error)),
        Err(error) => (CheckStatus::Fail, format_chain(&error)),
    }
}

/// Tests a seal that has decrypted this node's keys. A failure is a warning, because the node can
/// still unseal.
async fn check_encryption(hsm: &Hsm) -> SealCheckOutcome {
    const DECRYPTS: &str = "the seal decrypts this node's keys";
    const PATH: &str = "core/diagnose";

    // `hsm` has only one of the key's seals.
    #[expect(clippy::disallowed_methods, reason = "only a test value")]
    let round_trip = match hsm.wrap_core_with_available_seals(PATH, &[0; 32]).await {
        Ok(blob) => hsm.unwrap_core(PATH, &blob).await.map(drop),
        Err(error) => Err(error),
    };
    match round_trip {
        Ok(()) => (CheckStatus::Ok, DECRYPTS.to_owned()),
        Err(error) => (
            CheckStatus::Warn,
            format!(
                "{DECRYPTS}, but fails to encrypt and decrypt a new value, as seal-wrapped writes \
                 require: {}",
                format_chain(&error)
            ),
        ),
    }
}

/// Waits for the seal to connect, and has it decrypt the keys in `bundle`. Without stored keys,
/// tests the seal without creating a key.
async fn test_seal(
    hsm: &Hsm,
    seal: &SealSettings,
    bundle: Option<&SealBundle>,
) -> Result<SealCheckOutcome, HsmError> {
    if let Some(mut health) = hsm.subscribe() {
        let first_health = health
            .wait_for(|health| *health != SealHealth::Connecting)
            .await;
        if let Some(error) = first_health.ok().and_then(|health| health.call_error()) {
            return Err(error);
        }
    }

    if let Some(bundle) = bundle {
        hsm.open(&bundle.config).await?;
        return Ok(match bundle.verify_decrypts(hsm).await {
            Ok(()) => Box::pin(check_encryption(hsm)).await,
            Err(error) => (CheckStatus::Fail, format_chain(&error)),
        });
    }

    // The node has no keys yet, so test the seal on its own.
    let message = match seal {
        SealSettings::Pkcs11(_) => {
            let key = hsm.plan_key().await?;
            let is_new = key.origin == KeyOrigin::Generated;
            let key_state = if is_new {
                "will be generated at initialization"
            } else {
                "exists"
            };
            format!(
                "the login succeeded, and the key {:?} {key_state}",
                key.label
            )
        }
        SealSettings::Transit(settings) => {
            let key = TransitSealKey::start(settings);
            key.decrypt(&key.encrypt(b"diagnose").await?).await?;
            "the transit key encrypts and decrypts".to_owned()
        }
        SealSettings::Cloud(settings) => {
            let service = CloudKmsKey::new(settings);
            let encrypted = service.encrypt_keyed(b"diagnose").await?;
            service.decrypt_keyed(&encrypted).await?;
            format!("the key {:?} encrypts and decrypts", encrypted.key)
        }
        SealSettings::Kmip(settings) => {
            // Its encryption includes a decryption.
            let encrypted = KmipSealKey::new(settings)
                .encrypt_keyed(b"diagnose")
                .await?;
            format!("the key {:?} encrypts and decrypts", encrypted.key)
        }
        SealSettings::Static(_) | SealSettings::Shamir => "the key is loaded".to_owned(),
    };
    Ok((CheckStatus::Ok, message))
}
