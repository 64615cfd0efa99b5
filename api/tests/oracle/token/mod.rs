//! Parent tokens × token roles × parameters of creation, renewal and revocation.

mod cases;
mod compare;
mod run;

use self::cases::Case;
use crate::oracle::harness::{self, Generator, Server, Verdict};

struct Tokens;

impl Generator for Tokens {
    const NAME: &'static str = "token";
    /// Vault's outcome would depend on timing.
    const NOT_GENERATED: &'static [&'static str] = &["token-subsecond"];
    type Case = Case;

    fn cases() -> Vec<Case> {
        cases::generate()
    }

    async fn run(server: &Server, cases: &[Case]) -> Vec<String> {
        run::all(server, cases).await
    }

    fn compare(case: &Case, vault: &str, ours: &str) -> Verdict {
        compare::outcomes(case, vault, ours)
    }
}

#[tokio::test]
async fn replay() {
    harness::replay::<Tokens>().await;
}

#[tokio::test]
#[ignore = "needs Vault"]
async fn live() {
    harness::live::<Tokens>().await;
}
