//! The command line of [`suite`]; `jepsen-tests/README.md` describes it.

use std::{path::PathBuf, process::ExitCode};

use clap::Parser;
use strongroom_jepsen_tests::{autoscaler, dr, operator, run, shared, suite};

/// Breaks a real cluster while clients use it, and checks what they saw.
///
/// The server is `strongroom` beside this program, or $STRONGROOM_TEST_BIN. Exit code 0: valid. 1:
/// a violation. 2: no verdict, as when the cluster did not recover. 3: the run could not be set up.
#[derive(Parser)]
#[command(name = "jepsen-tests")]
enum Command {
    /// Runs workloads under faults
    Run(suite::Plan),
    /// Runs random sequences of operator procedures, and checks that no secret is lost
    Operator(operator::Plan),
    /// Runs two sites with DR replication and continuous backup under faults (needs root)
    Dr(dr::proof::Plan),
    /// Replaces nodes by health checks and signals alone, and checks that no request fails
    Autoscaler(autoscaler::Plan),
    /// Injects faults that hit all nodes at once, and checks that the cluster keeps serving
    Shared(shared::Plan),
    /// Tests the checkers: each must find the bugs that are planted for it (needs root)
    Planted {
        /// Directory for the reports [default: a new one among the temporary files]
        #[arg(long)]
        out: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    run::guarded(|| match Command::try_parse() {
        Ok(Command::Run(plan)) => suite::run(&plan).exit_code(),
        Ok(Command::Operator(plan)) => operator::run(&plan),
        Ok(Command::Dr(plan)) => dr::proof::run(&plan),
        Ok(Command::Autoscaler(plan)) => autoscaler::run(&plan),
        Ok(Command::Shared(plan)) => shared::run(&plan),
        Ok(Command::Planted { out }) => ExitCode::from(u8::from(!suite::all_are_found(out))),
        // Clap would exit with 2, which is a verdict here.
        Err(error) if error.use_stderr() => {
            eprint!("{error}");
            ExitCode::from(run::HARNESS_FAILED)
        }
        Err(help) => help.exit(),
    })
}
