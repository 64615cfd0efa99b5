//! Several cases in one test, so that they share a cluster: nextest runs each test in its own
//! process.
//!
//! A case injects no fault, and uses mounts, names and directories that no other case of the test
//! uses.

use std::{
    panic::{self, AssertUnwindSafe},
    time::Instant,
};

/// A name, and a function that panics if the case fails.
pub type Case<T> = (&'static str, fn(&mut T));

/// Runs the functions in order on `$shared`, as [`run`] does, under their own names.
#[macro_export]
macro_rules! run_cases {
    ($shared:expr, [$($case:path),+ $(,)?]) => {
        $crate::cases::run(&mut $shared, &[$((stringify!($case), $case)),+])
    };
}

/// Runs every case, also after one has failed, and prints the result and the duration of each.
///
/// # Panics
/// If a case has failed. The payload is the list of their names.
pub fn run<T>(shared: &mut T, cases: &[Case<T>]) {
    let mut failed = Vec::new();
    for (name, case) in cases {
        let began = Instant::now();
        let passed = panic::catch_unwind(AssertUnwindSafe(|| case(shared))).is_ok();
        let result = if passed { "ok" } else { "FAILED" };
        eprintln!("case {name}: {result} in {:.1?}", began.elapsed());
        if !passed {
            failed.push(*name);
        }
    }
    if !failed.is_empty() {
        // Without another panic message: `deploy/test` decides on a retry by the messages of the
        // cases.
        panic::resume_unwind(Box::new(failed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(runs: &mut u32) {
        *runs += 1;
    }

    fn fails(_: &mut u32) {
        panic!("as intended");
    }

    #[test]
    fn a_failed_case_fails_the_test_and_stops_no_other() {
        let mut runs = 0;
        run_cases!(runs, [passes]);
        let all = AssertUnwindSafe(|| run_cases!(runs, [fails, passes]));
        let failed = panic::catch_unwind(all).unwrap_err();
        assert_eq!(failed.downcast_ref(), Some(&vec!["fails"]));
        assert_eq!(runs, 2);
    }
}
