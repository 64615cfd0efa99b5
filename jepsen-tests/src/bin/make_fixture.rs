//! Keeps the data of a release for later ones to open: `make_fixture [ARCHIVE.tar.gz]`. The default is this version's name in
//! `node/tests/fixtures`, whose README says more. An archive that exists is refused. The server is `strongroom` beside this
//! program, or `$STRONGROOM_TEST_BIN`.

use std::{path::PathBuf, process::ExitCode};

use strongroom_jepsen_tests::{fixture, machine, run};

fn main() -> ExitCode {
    let name = concat!(env!("CARGO_PKG_VERSION"), ".tar.gz");
    let archive = std::env::args_os().nth(1).map_or_else(
        || machine::in_repository("node/tests/fixtures").join(name),
        PathBuf::from,
    );
    run::guarded(|| {
        fixture::make(&run::server(), &archive);
        println!("made {}", archive.display());
        ExitCode::SUCCESS
    })
}
