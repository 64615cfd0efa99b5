//! Policy sets × paths × operations × parameters, as real requests and as questions to
//! `sys/capabilities`.
//!
//! An outcome is `allowed`, `denied` (403), the status of another error, or the reported
//! capabilities.

mod case;
mod generate;
mod reasons;
mod run;

use self::case::{Action, Case};
use crate::oracle::harness::{self, Generator, Server, Verdict};

struct Policies;

impl Generator for Policies {
    const NAME: &'static str = "policy";
    const NOT_GENERATED: &'static [&'static str] = &["policy-json-boolean"];

    type Case = Case;

    fn cases() -> Vec<Case> {
        generate::cases()
    }

    async fn run(server: &Server, cases: &[Case]) -> Vec<String> {
        run::all(server, cases).await
    }

    fn compare(case: &Case, vault: &str, ours: &str) -> Verdict {
        let is_laxer = match (case.action, vault, ours) {
            (Action::Capabilities, _, "deny") => false,
            (Action::Capabilities, _, _) => ours.split(' ').any(|name| !vault.contains(name)),
            // Both refuse these, but check the path and the policies in another order.
            (_, "400", "denied") | (_, "denied", "400") if case.writes_to_folder() => {
                return Verdict::Equivalent;
            }
            // No header has such a name: Vault says so with 400, Strongroom with 404.
            (Action::Read, "400", "allowed") if case.names_no_header() => {
                return Verdict::Equivalent;
            }
            (_, "denied", _) | (_, _, "allowed") => true,
            (_, "allowed", _) | (_, _, "denied") => false,
            // Both got past the policies, and report the same mistake with another status.
            _ => return Verdict::Equivalent,
        };
        if is_laxer {
            return Verdict::Laxer;
        }
        reasons::why_stricter(case).map_or(Verdict::Unexplained, Verdict::Stricter)
    }
}

#[tokio::test]
async fn replay() {
    harness::replay::<Policies>().await;
}

#[tokio::test]
#[ignore = "needs Vault: deploy/test oracle"]
async fn live() {
    harness::live::<Policies>().await;
}

#[test]
fn there_are_at_least_five_thousand_distinct_cases() {
    let cases = generate::cases();
    let texts = cases
        .iter()
        .map(|case| serde_json::to_string(case).unwrap());
    assert!(texts.collect::<std::collections::HashSet<_>>().len() >= 5000);
}
