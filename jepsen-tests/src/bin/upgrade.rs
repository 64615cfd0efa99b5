//! A rolling upgrade between two real builds, with rollback and finalize:
//! `upgrade --old OLD --new NEW [--short] [--dr-first SITE]`. Needs haproxy.
//!
//! Exit codes: 0 if no request failed and nothing was lost, 1 otherwise, 2 if the checkers are
//! inconclusive, 3 if the run stopped early (the output says where).

use std::process::ExitCode;

use clap::Parser as _;
use strongroom_jepsen_tests::{
    run,
    upgrade::{self, Plan},
};

fn main() -> ExitCode {
    run::guarded(|| match Plan::try_parse() {
        Ok(plan) => upgrade::run(&plan),
        // Clap would exit with 2, which is a verdict here.
        Err(error) if error.use_stderr() => {
            eprint!("{error}");
            ExitCode::from(run::HARNESS_FAILED)
        }
        Err(help) => help.exit(),
    })
}
