//! libFuzzer on the target that `FUZZ_TARGET` names, whose seeds go to the folder `FUZZ_CORPUS`;
//! `deploy/fuzz` runs it.
#![no_main]
#![allow(clippy::unwrap_used, reason = "a panic is how it reports")]

mod targets;

use std::{env, fs, sync::LazyLock};

static TARGET: LazyLock<targets::Target> =
    LazyLock::new(|| targets::named(&env::var("FUZZ_TARGET").unwrap()));

fn write_seeds() {
    let corpus = env::var("FUZZ_CORPUS").unwrap();
    for (at, seed) in TARGET.seeds.iter().enumerate() {
        fs::write(format!("{corpus}/seed-{at}"), seed).unwrap();
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| (TARGET.check)(input));
