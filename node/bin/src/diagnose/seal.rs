//! Checks that each seal is reachable and opens this node's keys.
//!
//! Invariants
//! - A PIN is tried only under the server's own PIN guard. So a PIN that the server would not try is not tried, and one that is refused
//!   here is not tried again by the server.
//! - There is no login while a server may be running, nor where the server could not read the guard afterwards.
//! - No key is generated in an HSM.

use std::{os::unix::fs::MetadataExt as _, time::Duration};

use serde_json::Value;
use strongroom_base::errors::chain;
use strongroom_cli::output::plain;
use strongroom_config::{Config, NamedSeal, Seal};
use strongroom_seal::{
    config::KeyOrigin,
    hsm::{self, Health, Hsm, HsmError, RemoteKey as _},
};
use strongroom_server::{KeyService, SealBundle, TransitKey, harden, seals};

use super::{Report, Server, Status, listeners};

const NAME: &str = "Seal";
/// For all calls to one seal. Generous: a login that is abandoned counts in the guard as one without an outcome.
const TIMEOUT: Duration = Duration::from_secs(120);

type Outcome = (Status, String);

pub(super) async fn check(config: &Config, server: &Server, report: &mut Report) {
    let (status, message) = match server {
        Server::Responds(url) => ask(url).await,
        Server::Silent { .. } => (
            Status::Warn,
            "not checked: a server may be running, and its seal status cannot be read".to_owned(),
        ),
        Server::Stopped if config.break_glass => (
            Status::Warn,
            "not checked: break_glass is set, so the node will wait for break-glass shares"
                .to_owned(),
        ),
        Server::Stopped => return check_stopped(config, report).await,
    };
    report.add(NAME, status, message);
}

/// What the running server knows from its own regular tests of the seal.
async fn ask(url: &str) -> Outcome {
    let status = listeners::read(url, "sys/seal-status")
        .await
        .unwrap_or_default();
    let backends = listeners::read(url, "sys/seal-backend-status")
        .await
        .unwrap_or_default();
    let backends = backends.get("data").unwrap_or(&backends);
    let is = |response: &Value, field: &str, value: bool| {
        response.get(field) == Some(&Value::Bool(value))
    };
    let (result, what, source) = if is(&status, "initialized", false) {
        (Status::Warn, "is not initialized", &status)
    } else if is(&status, "sealed", true) {
        let by_hand = is(&status, "recovery_seal", false);
        (
            if by_hand { Status::Warn } else { Status::Fail },
            "is sealed",
            &status,
        )
    } else if is(backends, "healthy", false) {
        (
            Status::Fail,
            "is unsealed, and reports an unhealthy seal",
            backends,
        )
    } else if is(&status, "sealed", false) {
        (
            Status::Ok,
            "is unsealed; the seal settings in the files were not tested",
            &status,
        )
    } else {
        (Status::Warn, "does not report its seal status", &status)
    };
    let warnings = source.get("warnings").and_then(Value::as_array);
    let mut parts = vec![format!("the running server {what}")];
    parts.extend(warnings.into_iter().flatten().map(plain));
    (result, parts.join(": "))
}

async fn check_stopped(config: &Config, report: &mut Report) {
    let stored = if config.storage.temporary {
        Ok(None)
    } else {
        SealBundle::load(&config.storage.path)
    };
    let bundle = match stored {
        Ok(bundle) => bundle,
        Err(error) => return report.add(NAME, Status::Fail, chain(&error)),
    };
    // Before any key is in memory. The server's service may have other limits than this shell.
    if let Err(error) = harden(!config.disable_mlock) {
        report.add("Memory", Status::Warn, chain(&error));
    }
    let configured = config.seals();
    let mut outcomes = Vec::new();
    for (named, seal) in configured.named().zip(seals(&configured, config)) {
        let outcome = match obstacle(config, named, bundle.is_some()) {
            Some(outcome) => outcome,
            None => try_seal(named, seal, bundle.as_ref()).await,
        };
        outcomes.push((&named.name, outcome));
    }
    // One seal is enough to unseal; initialization needs all.
    let unseals = bundle.is_some()
        && outcomes
            .iter()
            .any(|(_, (status, _))| *status == Status::Ok);
    let worst = if unseals { Status::Warn } else { Status::Fail };
    for (name, (status, message)) in outcomes {
        report.add(&format!("{NAME} {name}"), status.min(worst), message);
    }
}

/// Why the seal is not tried.
fn obstacle(config: &Config, named: &NamedSeal, is_initialized: bool) -> Option<Outcome> {
    if named.seal.is_opened_by_hand() {
        return Some((Status::Skip, "this node is unsealed manually".to_owned()));
    }
    if named.disabled && !is_initialized {
        return Some((Status::Skip, "it is disabled".to_owned()));
    }
    named.seal.hsm()?;
    let dir = config.storage.path.display();
    let why = match std::fs::metadata(&config.storage.path) {
        Ok(found) if found.uid() == rustix::process::geteuid().as_raw() => return None,
        Ok(found) => format!("run this command as user {}, who owns {dir}", found.uid()),
        Err(_) => format!("create {dir} first"),
    };
    let message = format!(
        "no PIN was tried, because the server must be able to read the result in its PIN guard: {why}"
    );
    Some((Status::Warn, message))
}

async fn try_seal(named: &NamedSeal, seal: hsm::NamedSeal, bundle: Option<&SealBundle>) -> Outcome {
    let hsm = match Hsm::with_seals(vec![seal], false) {
        Ok(hsm) => hsm,
        Err(error) => return (Status::Fail, chain(&error)),
    };
    let trying = Box::pin(use_seal(&hsm, &named.seal, bundle));
    let tried = tokio::time::timeout(TIMEOUT, trying).await;
    // At once, or it would reconnect as a server does.
    hsm.shutdown().await;
    match tried.unwrap_or(Err(HsmError::Timeout)) {
        Ok(outcome) => outcome,
        // A migration from unseal keys.
        Err(error @ HsmError::Locked) => (Status::Warn, chain(&error)),
        Err(error) => (Status::Fail, chain(&error)),
    }
}

async fn use_seal(
    hsm: &Hsm,
    seal: &Seal,
    bundle: Option<&SealBundle>,
) -> Result<Outcome, HsmError> {
    if let Some(mut health) = hsm.subscribe() {
        let first = health
            .wait_for(|health| *health != Health::Connecting)
            .await;
        if let Some(error) = first.ok().and_then(|health| health.refusal()) {
            return Err(error);
        }
    }
    if let Some(bundle) = bundle {
        hsm.open(&bundle.config).await?;
        return Ok(match bundle.try_open(hsm).await {
            Ok(()) => (Status::Ok, "the seal decrypts this node's keys".to_owned()),
            Err(error) => (Status::Fail, chain(&error)),
        });
    }
    let message = match seal {
        Seal::Pkcs11(_) => {
            let key = hsm.plan_key().await?;
            let is_new = key.origin == KeyOrigin::Generated;
            let what = if is_new {
                "will be generated at initialization"
            } else {
                "exists"
            };
            format!("the login succeeded, and the key {:?} {what}", key.label)
        }
        Seal::Transit(settings) => {
            let key = TransitKey::start(settings);
            key.decrypt(&key.encrypt(b"diagnose").await?).await?;
            "the transit key encrypts and decrypts".to_owned()
        }
        Seal::Cloud(settings) => {
            let service = KeyService::new(settings);
            let encrypted = service.encrypt_keyed(b"diagnose").await?;
            service.decrypt_keyed(&encrypted).await?;
            format!("the key {:?} encrypts and decrypts", encrypted.key)
        }
        Seal::Static(_) | Seal::Shamir => "the key is loaded".to_owned(),
    };
    Ok((Status::Ok, message))
}
