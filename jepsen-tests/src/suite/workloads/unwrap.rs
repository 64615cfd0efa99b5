//! Clients race to unwrap wrapping tokens, and exactly one must get the secret. The output of
//! `unwrap` is the secret, which equals the key, or empty if the token was already used.

use serde_json::json;

use super::{Anomaly, Finding, Pool, Workload, answered};
use crate::suite::{
    caller::{Caller, Event, Outcome, done, says},
    request::Request,
};

#[derive(Default)]
pub(super) struct Unwrap(Pool);

impl Workload for Unwrap {
    fn functions(&self) -> &'static [&'static str] {
        &["wrap", "unwrap"]
    }

    fn step(&self, caller: &mut Caller<'_>, id: u64) {
        if let (1.., Some((key, _))) = (caller.below(4), self.0.recent(caller, 2)) {
            self.read_back(caller, key, &[]);
            return;
        }
        let mut request = Request::put("sys/wrapping/wrap", json!({"value": id}));
        request.header = Some(("X-Vault-Wrap-TTL", "700h"));
        let answer = caller.call(("wrap", id, 0), request, done);
        self.0
            .add(id, answer.map(|body| body["wrap_info"]["token"].clone()));
    }

    fn read_back(&self, caller: &mut Caller<'_>, key: u64, _: &[&Event]) -> Option<()> {
        let Some(token) = self.0.get(key) else {
            return Some(());
        };
        let request = Request::put("sys/wrapping/unwrap", json!({"token": token}));
        let answer = caller.call(("unwrap", key, 0), request, |status, body| match status {
            200 => Some(vec![body["data"]["value"].as_u64().unwrap_or(0)]),
            _ => says(body, "wrapping token is not valid").then(Vec::new),
        });
        answer.map(drop)
    }

    fn check(&self, history: &[&Event]) -> Result<(), Finding> {
        let (losers, winners): (Vec<_>, Vec<_>) = answered(history, &["unwrap"])
            .into_iter()
            .partition(|event| event.output.is_empty());
        let takers = match winners[..] {
            [] => history
                .iter()
                .copied()
                .filter(|event| event.outcome == Outcome::Unknown || may_be_resent(event))
                .collect(),
            [winner] if winner.output == [winner.key] => winners,
            [_] => return Err(Anomaly::Phantom.shown_by("this is another secret", &winners)),
            _ => {
                return Err(Anomaly::AppliedTwice
                    .shown_by("the secret was given out more than once", &winners));
            }
        };

        if losers
            .iter()
            .any(|loser| !takers.iter().any(|taker| taker.may_affect(loser)))
        {
            return Err(
                Anomaly::Lost.shown_by("the secret was gone before anybody took it", history)
            );
        }
        Ok(())
    }
}

/// HAProxy sends a request again if its node dies. The server never returns the response of an
/// unwrap twice, so such a request is refused although its first attempt has taken the secret.
fn may_be_resent(event: &Event) -> bool {
    event.node == 0 && event.is_ok("unwrap")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_through_the_load_balancer_explains_its_own_refusal() {
        let refused = |(node, start)| Event {
            node,
            f: "unwrap",
            key: 1,
            input: 0,
            output: Vec::new(),
            start,
            end: start + 2,
            outcome: Outcome::Ok,
            error: String::new(),
        };
        for (requests, is_valid) in [
            ([(0, 0), (1, 5)], true),
            ([(1, 0), (0, 1)], true),
            ([(1, 0), (0, 5)], false),
            ([(1, 0), (2, 1)], false),
        ] {
            let events = requests.map(refused);
            let verdict = Unwrap::default().check(&events.each_ref());
            assert_eq!(verdict.is_ok(), is_valid, "{requests:?}");
        }
    }
}
