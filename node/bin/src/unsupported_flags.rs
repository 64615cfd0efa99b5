//! Vault's flags that have no effect here. They are parsed, but hidden from the help.
//!
//! Invariant: a flag is ignored only if the command still does what the user asked for.

use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, parser::ValueSource};
use strongroom_cli::connection::ServerOptions;

/// Commands that call no server. Vault accepts the HTTP options for them, and does not use them.
const OFFLINE_COMMANDS: &[&str] = &["operator raft snapshot inspect", "policy fmt", "server"];

/// A flag that is refused, or ignored with a warning.
pub(crate) struct UnsupportedFlag {
    commands: &'static [&'static str],
    /// The name, followed by `=` if the flag takes a value.
    syntax: &'static str,
    pub(crate) is_refused: bool,
    reason: &'static str,
}

const NO_RECOVERY_MODE: &str = "Strongroom has no recovery mode; restore a snapshot, or use \
    \"operator storage\" on a stopped node";
const NO_CONSUL: &str = "nodes are not discovered through Consul; select one with -address";
const NO_CONTAINERS: &str = "plugins do not run in containers";
const ENCRYPTED_NAMES: &str = "the names in a snapshot are encrypted";

const UNSUPPORTED_FLAGS: &[UnsupportedFlag] = &[
    ignored(
        &["auth enable", "auth tune", "secrets enable", "secrets tune"],
        "override-pinned-version",
        "no plugin version is pinned",
    ),
    refused(
        &["operator generate-root"],
        "recovery-token",
        NO_RECOVERY_MODE,
    ),
    refused(&["operator init"], "consul-auto", NO_CONSUL),
    ignored(&["operator init"], "consul-service=", NO_CONSUL),
    ignored(
        &["operator raft snapshot inspect"],
        "depth=",
        ENCRYPTED_NAMES,
    ),
    refused(
        &["operator raft snapshot inspect"],
        "filter=",
        ENCRYPTED_NAMES,
    ),
    refused(
        &["plugin register"],
        "download",
        "put the binary into plugin_directory",
    ),
    refused(&["plugin register"], "oci_image=", NO_CONTAINERS),
    refused(&["plugin register"], "runtime=", NO_CONTAINERS),
    refused(
        &["server"],
        "dev-plugin-dir=",
        "set plugin_directory in a file for -config, and run \"strongroom plugin register\"",
    ),
    refused(
        &["server"],
        "dev-three-node",
        "use deploy/try-it to start a test cluster",
    ),
    ignored(
        &["server"],
        "exit-on-core-shutdown",
        "the server always exits after a fatal error",
    ),
    ignored(&["server"], "experiment=", "Strongroom has no experiments"),
    ignored(&["server"], "pprof-dump-dir=", "there are no Go profiles"),
    refused(&["server"], "recovery", NO_RECOVERY_MODE),
];

const fn ignored(
    commands: &'static [&'static str],
    syntax: &'static str,
    reason: &'static str,
) -> UnsupportedFlag {
    UnsupportedFlag {
        commands,
        syntax,
        is_refused: false,
        reason,
    }
}

const fn refused(
    commands: &'static [&'static str],
    syntax: &'static str,
    reason: &'static str,
) -> UnsupportedFlag {
    UnsupportedFlag {
        is_refused: true,
        ..ignored(commands, syntax, reason)
    }
}

impl UnsupportedFlag {
    fn name(&self) -> &'static str {
        self.syntax.trim_end_matches('=')
    }

    fn to_arg(&self) -> Arg {
        let action = if self.syntax.ends_with('=') {
            ArgAction::Set
        } else {
            ArgAction::SetTrue
        };
        Arg::new(self.name()).long(self.name()).action(action)
    }

    /// The error or warning for a command line with this flag.
    pub(crate) fn message(&self) -> String {
        if self.is_refused {
            format!("-{} is not supported: {}", self.name(), self.reason)
        } else {
            format!("WARNING! -{} has no effect: {}", self.name(), self.reason)
        }
    }
}

fn flags_of(path: &str) -> impl Iterator<Item = &'static UnsupportedFlag> {
    UNSUPPORTED_FLAGS
        .iter()
        .filter(move |flag| flag.commands.contains(&path))
}

/// Adds the flags to `command` and its subcommands. `path` is its full name, empty for the root.
pub(crate) fn add_to(command: Command, path: &str) -> Command {
    let mut added: Vec<Arg> = flags_of(path).map(UnsupportedFlag::to_arg).collect();
    let is_offline = OFFLINE_COMMANDS.contains(&path);
    if is_offline {
        let http_options = ServerOptions::augment_args(Command::new("http"));
        added.extend(http_options.get_arguments().cloned());
    }

    // Vault has `-unlock-key` among the HTTP options, but only `namespace unlock` uses it.
    let has_flag = |name: &str| {
        command
            .get_arguments()
            .any(|arg| arg.get_long() == Some(name))
    };
    if (is_offline || has_flag("address")) && !has_flag("unlock-key") {
        added.push(Arg::new("unlock-key").long("unlock-key"));
    }

    command
        .args(added.into_iter().map(|arg| arg.hide(true)))
        .mut_subcommands(|subcommand| {
            let path = format!("{path} {}", subcommand.get_name());
            add_to(subcommand, path.trim_start())
        })
}

/// Returns the flags of the table that a command line has.
pub(crate) fn find_in(mut matches: &ArgMatches) -> Vec<&'static UnsupportedFlag> {
    let mut words = Vec::new();
    while let Some((word, subcommand)) = matches.subcommand() {
        words.push(word);
        matches = subcommand;
    }
    flags_of(&words.join(" "))
        .filter(|flag| matches.value_source(flag.name()) == Some(ValueSource::CommandLine))
        .collect()
}
