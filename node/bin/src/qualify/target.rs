//! Selects the seal to test, and the PIN guard under which to log in.
//!
//! Invariants
//! - If the configuration has a data directory, the guard is the node's own. It is used only by the
//!   directory's owner, and only while no server may be running.
//! - Otherwise the guard is in the user's state directory, so the next run finds it.

use std::path::{Path, PathBuf};

use strongroom_cli::{CliError, CommandContext};
use strongroom_config::{self as config, HsmSeal, SealStanzas, ServerConfig, WrittenSeal};
use strongroom_server::MemoryLocking;

use crate::{diagnose::may_server_be_running, serve::config_failure, service_user, user_pin_guard};

pub(super) struct Target {
    pub(super) written: WrittenSeal,
    pub(super) seal: HsmSeal,
    pub(super) memory_locking: MemoryLocking,
}

impl Target {
    /// Loads the seal `name`, or the only HSM seal, and prints the configuration's warnings.
    pub(super) async fn load(
        paths: &[PathBuf],
        name: Option<&str>,
        cx: &mut CommandContext<'_>,
    ) -> Result<Self, CliError> {
        // The guard's directory is chosen below.
        let alone = config::load_seals_alone(paths, cx.environment, Path::new(""));
        let (seals, warnings, node) = match alone.map_err(|error| config_failure(&error))? {
            Some((seals, warnings)) => (seals, warnings, None),
            None => {
                let loaded = config::load(paths, cx.environment);
                let loaded = loaded.map_err(|error| config_failure(&error))?;
                (loaded.config.seals(), loaded.warnings, Some(loaded.config))
            }
        };
        for warning in warnings {
            cx.print_stderr(&format!("Warning: {warning}"));
        }

        let (name, mut seal) = select_seal(&seals, name)?;
        match &node {
            // A directory that cannot be examined may exist.
            Some(node) if node.storage.path.try_exists().unwrap_or(true) => {
                require_stopped_node(node).await?;
            }
            Some(_) | None => {
                seal.pin_guard_path = user_pin_guard::path(&seal, cx.environment)
                    .map_err(|error| CliError::Local(error.to_string()))?;
            }
        }
        Ok(Self {
            written: WrittenSeal::read(paths, cx.environment, &name),
            seal,
            memory_locking: node
                .as_ref()
                .map_or(MemoryLocking::Disabled, MemoryLocking::configured),
        })
    }

    /// Returns the settings that the recommended stanza keeps.
    pub(super) fn kept_settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = self.written.settings.clone();
        if let Some(bytes) = self.seal.helper_max_memory_bytes {
            settings.push(("isolation", "process".to_owned()));
            settings.push(("helper_max_memory_mb", (bytes >> 20).to_string()));
        }
        settings
    }
}

fn select_seal(seals: &SealStanzas, name: Option<&str>) -> Result<(String, HsmSeal), CliError> {
    let hsms: Vec<(&str, &HsmSeal)> = seals
        .iter_named()
        .filter_map(|named| Some((named.name.as_str(), named.seal.hsm()?)))
        .collect();
    let selected = match name {
        Some(name) => hsms.iter().find(|(other, _)| *other == name),
        None if hsms.len() == 1 => hsms.first(),
        None => None,
    };
    if let Some(&(name, seal)) = selected {
        return Ok((name.to_owned(), seal.clone()));
    }

    if hsms.is_empty() {
        return Err(CliError::Local(
            "the configuration has no seal \"pkcs11\"".to_owned(),
        ));
    }
    let names: Vec<&str> = hsms.iter().map(|(name, _)| *name).collect();
    Err(CliError::Local(format!(
        "select an HSM with -seal=NAME; the names are: {}",
        names.join(", ")
    )))
}

async fn require_stopped_node(node: &ServerConfig) -> Result<(), CliError> {
    service_user::require_owner(&node.storage.path).map_err(|remedy| {
        login_refused(&format!(
            "the server must be able to read its PIN guard: {remedy}"
        ))
    })?;
    if Box::pin(may_server_be_running(node)).await {
        return Err(login_refused(
            "a server may be running with this configuration: stop it or, if the HSM allows a \
             second client, use a file with only the seal stanza",
        ));
    }
    Ok(())
}

fn login_refused(reason: &str) -> CliError {
    CliError::Local(format!("no PIN was tried, because {reason}"))
}
