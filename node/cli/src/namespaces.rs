//! `namespace …`. Each command is about the namespaces below the one that `-namespace` names.

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Map, Value, json};

use super::{
    Context, Failure,
    logical::{self, or_nothing, sanitize},
    options::{OnServer, Run, WithField, WithFormat},
    output::{Format, plain, table},
    secret,
};
use crate::flag_values::key_value;

const FOLDER: &str = "sys/namespaces";

/// `namespace …`.
#[derive(Subcommand)]
pub enum Namespace {
    /// Create a namespace.
    #[command(
        after_help = "Example:\n  $ strongroom namespace create retail\n  $ strongroom namespace create -namespace=retail shop"
    )]
    Create(OnServer<WithField<Create>>),
    /// Delete a namespace and all its contents.
    ///
    /// The namespace stops serving requests immediately, and is removed after its leases are revoked.
    Delete(OnServer<Delete>),
    /// List child namespaces.
    List(OnServer<WithFormat<List>>),
    /// Lock the API of a namespace and its descendants.
    Lock(OnServer<WithField<Lock>>),
    /// Print information about a namespace.
    Lookup(OnServer<WithField<Lookup>>),
    /// Update the custom metadata of a namespace.
    Patch(OnServer<WithField<Patch>>),
    /// Unlock the API of a locked namespace.
    Unlock(OnServer<Unlock>),
}

impl Run for Namespace {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Create(command) => command.run(cx),
            Self::Delete(command) => command.run(cx),
            Self::List(command) => command.run(cx),
            Self::Lock(command) => command.run(cx),
            Self::Lookup(command) => command.run(cx),
            Self::Patch(command) => command.run(cx),
            Self::Unlock(command) => command.run(cx),
        }
    }
}

/// The answer at `path` below [`FOLDER`]; `doing` is for the error.
fn call(
    cx: &Context<'_>,
    method: Method,
    path: &str,
    body: Option<&Value>,
    doing: &str,
) -> Result<Value, Failure> {
    let answer = cx
        .api()?
        .call(method, &format!("{FOLDER}/{}", sanitize(path)), body);
    let answer = answer.map_err(|error| error.during(&format!("Error {doing} namespace")))?;
    Ok(answer.unwrap_or_default())
}

/// `namespace create`.
#[derive(Args)]
pub struct Create {
    /// Custom metadata to set; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    custom_metadata: Vec<(String, String)>,
    /// Name of the namespace, below the current one.
    name: String,
}

impl Create {
    /// `removed` are names of custom metadata that are to go.
    fn body(&self, removed: Vec<String>) -> Value {
        let given = self
            .custom_metadata
            .iter()
            .map(|(name, value)| (name.clone(), json!(value)));
        let removed = removed.into_iter().map(|name| (name, Value::Null));
        json!({ "custom_metadata": given.chain(removed).collect::<Map<_, _>>() })
    }
}

impl Run for Create {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let body = self.body(Vec::new());
        let made = call(cx, Method::PUT, &self.name, Some(&body), "creating")?;
        secret::print(cx, &made)
    }
}

/// `namespace patch`.
#[derive(Args)]
pub struct Patch {
    /// Custom metadata key to remove; can be repeated.
    #[arg(long, value_name = "KEY")]
    remove_custom_metadata: Vec<String>,
    #[command(flatten)]
    wanted: Create,
}

impl Run for Patch {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (name, body) = (
            &self.wanted.name,
            self.wanted.body(self.remove_custom_metadata),
        );
        let changed = call(cx, Method::PATCH, name, Some(&body), "patching")?;
        secret::print(cx, &changed)
    }
}

/// `namespace delete`.
#[derive(Args)]
pub struct Delete {
    /// Name of the namespace, below the current one.
    name: String,
}

impl Run for Delete {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let answer = call(cx, Method::DELETE, &self.name, None, "deleting")?;
        if answer.pointer("/data/status").is_none() {
            cx.complain("Requested namespace does not exist");
            return Ok(());
        }
        let name = sanitize(&self.name);
        cx.print(&format!("Success! Namespace deletion scheduled: {name}/\n"))
    }
}

/// `namespace list`.
#[derive(Args)]
pub struct List {
    /// Also print IDs and custom metadata.
    #[arg(long)]
    detailed: bool,
}

impl Run for List {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        const COLUMNS: [&str; 6] = ["custom_metadata", "id", "locked", "path", "tainted", "uuid"];
        let mut api = cx.api()?;
        if !self.detailed {
            return logical::list(cx, &mut api, FOLDER, Vec::new());
        }
        let query = [("list".to_owned(), "true".to_owned())];
        let answer = or_nothing(api.ask(Method::GET, FOLDER, &query))
            .map_err(|error| error.during("Error listing namespaces"))?
            .unwrap_or_default();
        let Some(all) = answer.pointer("/data/key_info").and_then(Value::as_object) else {
            return Err(Failure::Remote("No namespaces found".to_owned()));
        };
        if cx.format != Format::Table {
            return secret::print_structured(cx, all);
        }
        let mut rows = vec![
            ["Keys"]
                .into_iter()
                .chain(COLUMNS)
                .map(str::to_owned)
                .collect(),
        ];
        for (name, known) in all {
            let cells = COLUMNS.map(|column| known.get(column).map(plain).unwrap_or_default());
            rows.push([name.clone()].into_iter().chain(cells).collect());
        }
        cx.print(&table(&rows))
    }
}

/// `namespace lookup`.
#[derive(Args)]
pub struct Lookup {
    /// Name of the namespace, below the current one.
    name: String,
}

impl Run for Lookup {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = format!("{FOLDER}/{}", sanitize(&self.name));
        let found = or_nothing(cx.api()?.get(&path))
            .map_err(|error| error.during("Error looking up namespace"))?;
        let found = found.ok_or_else(|| Failure::Remote("Namespace not found".to_owned()))?;
        secret::print(cx, &found)
    }
}

/// `namespace lock`.
#[derive(Args)]
pub struct Lock {
    /// Descendant namespace to lock [default: the current namespace].
    path: Option<String>,
}

impl Run for Lock {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = format!("api-lock/lock/{}", self.path.unwrap_or_default());
        let key = call(cx, Method::PUT, &path, None, "locking")?;
        secret::print(cx, &key)
    }
}

/// `namespace unlock`.
#[derive(Args)]
pub struct Unlock {
    /// Unlock key that "namespace lock" printed. Not required for a token with sudo in an ancestor namespace.
    #[arg(long, value_name = "KEY")]
    unlock_key: Option<String>,
    /// Descendant namespace to unlock [default: the current namespace].
    path: Option<String>,
}

impl Run for Unlock {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let path = format!("api-lock/unlock/{}", self.path.unwrap_or_default());
        let body = json!({ "unlock_key": self.unlock_key.unwrap_or_default() });
        let answer = call(cx, Method::PUT, &path, Some(&body), "unlocking")?;
        secret::print_warnings(cx, &answer);
        cx.print("Success! The namespace is unlocked.\n")
    }
}
