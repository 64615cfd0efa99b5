//! `sys/loggers`: this node's log levels, changeable until it restarts.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Data, Endpoint, Failure, NamePath, delete, read, write};
use tracing::Level;

use crate::sys::{Sys, SysContext};

/// The writes and deletes are declared `read_only`, because they change nothing that is stored and
/// apply to the node that receives the request.
#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read  ("loggers",        read_all_levels, "Returns the log level of each logger on this node"),
        write ("loggers",        set_level,       "Sets the log level of all loggers on this node until it restarts").read_only().with_side_effects(),
        delete("loggers",        reset_level,     "Resets all loggers on this node to the configured log level").read_only().with_side_effects(),
        read  ("loggers/{name}", read_level,      "Returns the log level of one logger on this node"),
        write ("loggers/{name}", set_level,       "Sets the log level of one logger on this node until it restarts").read_only().with_side_effects(),
        delete("loggers/{name}", reset_level,     "Resets one logger on this node to the configured log level").read_only().with_side_effects(),
    ]
}

/// The log level by logger name.
type LogLevelsResponse = BTreeMap<String, String>;

async fn read_all_levels(cx: SysContext<'_>, (): ()) -> Result<Data<LogLevelsResponse>, Failure> {
    let levels = cx.engine.node.diagnostics().log_levels().into_iter();
    let by_logger =
        levels.map(|(logger, level)| (logger.to_owned(), level.as_str().to_ascii_lowercase()));
    Ok(Data(by_logger.collect()))
}

async fn read_level(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<LogLevelsResponse>, Failure> {
    let Data(mut levels) = read_all_levels(cx, ()).await?;
    levels.retain(|logger, _| *logger == name);
    Ok(Data(levels))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct SetLogLevelRequest {
    /// The name of the logger, as listed by `sys/loggers`.
    name: String,
    /// The log level to set. Required.
    #[schemars(extend("enum" = ["trace", "debug", "info", "warn", "error"]))]
    level: String,
}

async fn set_level(
    cx: SysContext<'_>,
    SetLogLevelRequest { name, level }: SetLogLevelRequest,
) -> Result<(), Failure> {
    let level = match level.to_ascii_lowercase().as_str() {
        "" => return Err(Failure::bad_request("level is required")),
        "trace" => Level::TRACE,
        "debug" => Level::DEBUG,
        "info" | "notice" => Level::INFO,
        "warn" | "warning" => Level::WARN,
        "error" | "err" => Level::ERROR,
        level => {
            return Err(Failure::BadRequest(format!(
                "invalid level provided: unknown log level: {level}"
            )));
        }
    };
    apply_level(cx, &name, Some(level))
}

async fn reset_level(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    apply_level(cx, &name, None)
}

fn apply_level(cx: SysContext<'_>, name: &str, level: Option<Level>) -> Result<(), Failure> {
    let diagnostics = cx.engine.node.diagnostics();
    let logger = Some(name).filter(|name| !name.is_empty());
    if let Some(logger) = logger
        && !diagnostics
            .log_levels()
            .iter()
            .any(|(existing, _)| *existing == logger)
    {
        return Err(Failure::BadRequest(format!(
            "logger \"{logger}\" not found"
        )));
    }
    Ok(diagnostics.set_log_level(logger, level)?)
}
