//! Archives the data of a release for later releases to open:
//! `make_fixture [--kind KIND] [ARCHIVE.tar.gz]`. See the README in `node/tests/fixtures`. The
//! server is `strongroom` beside this program, or `$STRONGROOM_TEST_BIN`.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Parser, ValueEnum};
use strongroom_jepsen_tests::{fixture, machine, run};

/// Writes an archive of stored data for later versions to open.
#[derive(Parser)]
#[command(name = "make_fixture")]
struct Arguments {
    /// What the archive holds.
    #[arg(long, value_enum, default_value_t = Kind::Estate)]
    kind: Kind,
    /// The file to write, which must not exist. The default is named after this version, in
    /// `node/tests/fixtures`.
    archive: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    /// Every kind of record, in a data directory and a snapshot.
    Estate,
    /// Records imported from Vault, in a data directory and a snapshot.
    Imported,
    /// A DR primary, its secondary, and a continuous backup of two chains.
    Sites,
}

fn main() -> ExitCode {
    let Arguments { kind, archive } = Arguments::parse();
    let version = env!("CARGO_PKG_VERSION");
    let (name, make): (_, fn(&Path, &Path)) = match kind {
        Kind::Estate => (format!("{version}.tar.gz"), fixture::make),
        Kind::Imported => (format!("{version}-imported.tar.gz"), fixture::make_imported),
        Kind::Sites => (format!("sites/{version}.tar.gz"), fixture::sites::make),
    };
    let archive =
        archive.unwrap_or_else(|| machine::in_repository("node/tests/fixtures").join(name));
    run::guarded(|| {
        make(&run::server(), &archive);
        println!("made {}", archive.display());
        ExitCode::SUCCESS
    })
}
