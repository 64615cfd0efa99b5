//! Transit keys that the first encryption creates and all clients rotate. A key version that is
//! lost or created twice leaves ciphertext that cannot be decrypted.
//!
//! The output of `encrypt` and `rotate` is the key's version. That of `decrypt` is whether the
//! plaintext matched.

use serde_json::{Value, json};

use super::{Anomaly, Finding, Pool, STEPS_PER_KEY, Workload, answered, check_versions};
use crate::suite::{
    caller::{Caller, Event},
    request::Request,
    testbed::Testbed,
};

pub(super) struct Transit {
    mount: String,
    ciphertexts: Pool,
}

impl Transit {
    pub(super) fn set_up(bed: &Testbed, mount: String) -> Self {
        bed.mount(&mount, "transit");
        Self {
            mount,
            ciphertexts: Pool::default(),
        }
    }

    fn decrypt(&self, caller: &mut Caller<'_>, id: u64, ciphertext: &Value) -> Option<Value> {
        let key = id / STEPS_PER_KEY;
        let request = Request::put(
            format!("{}/decrypt/k{key}", self.mount),
            json!({"ciphertext": ciphertext}),
        );
        caller.call(("decrypt", key, id), request, |status, body| {
            let is_right = body["data"]["plaintext"] == plaintext(id);
            matches!(status, 200 | 400 | 404).then(|| vec![is_right.into()])
        })
    }
}

/// The plaintext for step `id`. Twenty digits are valid base64 without encoding.
fn plaintext(id: u64) -> String {
    format!("{id:020}")
}

impl Workload for Transit {
    fn functions(&self) -> &'static [&'static str] {
        &["encrypt", "decrypt", "rotate"]
    }

    fn step(&self, caller: &mut Caller<'_>, id: u64) {
        let mount = &self.mount;
        let key = id / STEPS_PER_KEY;
        match (caller.below(10), self.ciphertexts.recent(caller, 8)) {
            (0..2, _) => {
                let request = Request::put(format!("{mount}/keys/k{key}/rotate"), json!({}));
                caller.call(("rotate", key, 0), request, |_, body| {
                    Some(vec![body["data"]["latest_version"].as_u64()?])
                });
            }
            (2..7, Some((id, ciphertext))) => {
                self.decrypt(caller, id, &ciphertext);
            }
            _ => {
                let request = Request::put(
                    format!("{mount}/encrypt/k{key}"),
                    json!({"plaintext": plaintext(id)}),
                );
                let answer = caller.call(("encrypt", key, id), request, |_, body| {
                    Some(vec![body["data"]["key_version"].as_u64()?])
                });
                self.ciphertexts
                    .add(id, answer.map(|body| body["data"]["ciphertext"].clone()));
            }
        }
    }

    fn read_back(&self, caller: &mut Caller<'_>, _: u64, history: &[&Event]) -> Option<()> {
        for event in answered(history, &["encrypt"]) {
            self.decrypt(caller, event.input, &self.ciphertexts.get(event.input)?)?;
        }
        Some(())
    }

    fn check(&self, history: &[&Event]) -> Result<(), Finding> {
        if let Some(event) = answered(history, &["decrypt"])
            .iter()
            .find(|event| event.output == [0])
        {
            return Err(Anomaly::Lost.shown_by("the plaintext did not come back", &[event]));
        }
        check_versions(
            &answered(history, &["encrypt", "rotate"]),
            history,
            &["rotate"],
            1,
        )
    }
}
