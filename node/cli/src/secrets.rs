//! `secrets …`.

use clap::{Args, Subcommand};
use serde_json::json;

use super::{
    Context, Failure,
    mounts::{self, Changes, Kind, Listing, NewMount, OldMount, Route},
    options::{OnServer, Run, WithFormat},
};

/// `secrets …`.
#[derive(Subcommand)]
pub enum Secrets {
    /// Disable a secrets engine, revoke its leases and delete all its data.
    #[command(after_help = "Example:\n  $ strongroom secrets disable kv/")]
    Disable(OnServer<Disable>),
    /// Enable a secrets engine.
    ///
    /// With -seal-wrap, the engine's data is also encrypted with the seal.
    #[command(after_help = "Example:\n  $ strongroom secrets enable -path=kv -version=2 kv")]
    Enable(OnServer<Enable>),
    /// List enabled secrets engines.
    #[command(after_help = "Example:\n  $ strongroom secrets list -detailed")]
    List(OnServer<WithFormat<List>>),
    /// Move a secrets engine to another path.
    ///
    /// Its data is kept, and its leases are revoked.
    #[command(after_help = "Example:\n  $ strongroom secrets move kv/ old/")]
    Move(OnServer<Move>),
    /// Change the settings of a secrets engine.
    ///
    /// Omitted settings are unchanged.
    #[command(after_help = "Example:\n  $ strongroom secrets tune -default-lease-ttl=1h kv/")]
    Tune(OnServer<Tune>),
}

impl Run for Secrets {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Disable(command) => command.run(cx),
            Self::Enable(command) => command.run(cx),
            Self::List(command) => command.run(cx),
            Self::Move(command) => command.run(cx),
            Self::Tune(command) => command.run(cx),
        }
    }
}

/// `secrets disable`.
#[derive(Args)]
pub struct Disable {
    #[command(flatten)]
    old: OldMount,
}

impl Run for Disable {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        mounts::disable(cx, Kind::Secrets, &self.old)
    }
}

/// `secrets enable`.
#[derive(Args)]
pub struct Enable {
    #[command(flatten)]
    new: NewMount,
    /// Disable caching for the engine.
    #[arg(long)]
    force_no_cache: bool,
}

impl Run for Enable {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let more = json!({ "force_no_cache": self.force_no_cache });
        mounts::enable(cx, Kind::Secrets, self.new, more)
    }
}

/// `secrets list`.
#[derive(Args)]
pub struct List {
    #[command(flatten)]
    listing: Listing,
}

impl Run for List {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        mounts::list(cx, Kind::Secrets, &self.listing)
    }
}

/// `secrets move`.
#[derive(Args)]
pub struct Move {
    #[command(flatten)]
    route: Route,
}

impl Run for Move {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        mounts::relocate(cx, Kind::Secrets, &self.route)
    }
}

/// `secrets tune`.
#[derive(Args)]
pub struct Tune {
    #[command(flatten)]
    changes: Changes,
}

impl Run for Tune {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        mounts::tune(cx, Kind::Secrets, self.changes, json!({}))
    }
}
