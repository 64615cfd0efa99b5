//! `sys/loggers`: this node's log levels, changeable until it restarts.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Data, Endpoint, Failure, Name, delete, read, write};
use tracing::Level;

use crate::sys::{At, Sys};

/// They change nothing that is stored, and are about the node that is asked: so they count as reads.
#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read  ("loggers",        all,   "Returns the log level of each logger on this node"),
        write ("loggers",        set,   "Sets the log level of all loggers on this node until it restarts").only_reads().with_effects(),
        delete("loggers",        reset, "Resets all loggers on this node to the configured log level").only_reads().with_effects(),
        read  ("loggers/{name}", one,   "Returns the log level of one logger on this node"),
        write ("loggers/{name}", set,   "Sets the log level of one logger on this node until it restarts").only_reads().with_effects(),
        delete("loggers/{name}", reset, "Resets one logger on this node to the configured log level").only_reads().with_effects(),
    ]
}

/// By part.
type Levels = BTreeMap<String, String>;

async fn all(cx: At<'_>, (): ()) -> Result<Data<Levels>, Failure> {
    let levels = cx.engine.node.diagnostics().log_levels().into_iter();
    let shown = levels.map(|(part, level)| (part.to_owned(), level.as_str().to_ascii_lowercase()));
    Ok(Data(shown.collect()))
}

async fn one(cx: At<'_>, Name { name }: Name) -> Result<Data<Levels>, Failure> {
    let Data(mut levels) = all(cx, ()).await?;
    levels.retain(|part, _| *part == name);
    Ok(Data(levels))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Wanted {
    /// The name of the logger, as listed by `sys/loggers`.
    name: String,
    /// The log level to set. Required.
    #[schemars(extend("enum" = ["trace", "debug", "info", "warn", "error"]))]
    level: String,
}

async fn set(cx: At<'_>, Wanted { name, level }: Wanted) -> Result<(), Failure> {
    let level = match level.to_ascii_lowercase().as_str() {
        "" => return Err(Failure::bad("level is required")),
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
    change(cx, &name, Some(level))
}

async fn reset(cx: At<'_>, Name { name }: Name) -> Result<(), Failure> {
    change(cx, &name, None)
}

fn change(cx: At<'_>, name: &str, level: Option<Level>) -> Result<(), Failure> {
    let node = cx.engine.node.diagnostics();
    let part = Some(name).filter(|name| !name.is_empty());
    if let Some(part) = part
        && !node.log_levels().iter().any(|(known, _)| *known == part)
    {
        return Err(Failure::BadRequest(format!("logger \"{part}\" not found")));
    }
    Ok(node.set_log_level(part, level)?)
}
