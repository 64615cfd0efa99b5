//! A rolling upgrade between two real builds, with rollback and finalize: `upgrade --old OLD --new NEW [--short] [--dr-first SITE]`.
//! Needs haproxy.
//!
//! Exit code 0: no request failed and nothing was lost. 1: not so. 2: the checkers cannot tell. 3: the run did not get to its
//! end, and says where it stopped.

use std::process::ExitCode;

use clap::Parser as _;
use strongroom_jepsen_tests::{
    run,
    upgrade::{self, Plan},
};

fn main() -> ExitCode {
    run::guarded(|| match Plan::try_parse() {
        Ok(plan) => upgrade::run(&plan),
        // Clap's own code for this is 2, which is a verdict here.
        Err(error) if error.use_stderr() => {
            eprint!("{error}");
            ExitCode::from(run::HARNESS_FAILED)
        }
        Err(help) => help.exit(),
    })
}
