//! libFuzzer on the target that `FUZZ_TARGET` names, whose seeds go to the folder `FUZZ_CORPUS`;
//! `deploy/fuzz` runs it.
//!
//! A target is a list of parsers, and the first byte of an input selects one. Seeds and checks are
//! in the `fuzz` modules of the crates, whose unit tests run them. Keys are fixed, so a failing
//! input fails again in the next process.
#![no_main]
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic is how it reports"
)]

use std::{env, fs, sync::LazyLock};

use strongroom_api::fuzz::{self as api, FuzzTarget};
use strongroom_backup::{chain, snapshot};
use strongroom_config as config;
use strongroom_kmip::fuzz as kmip;
use strongroom_methods::fuzz as methods;
use strongroom_pki::fuzz as pki;
use strongroom_raft::fuzz as raft;

static PARSERS: LazyLock<Vec<FuzzTarget>> = LazyLock::new(|| {
    let parts: &[&[FuzzTarget]] = match env::var("FUZZ_TARGET").unwrap().as_str() {
        "bodies" => &[api::BODIES],
        "hcl" => &[api::HCL, &[(config::fuzz::seeds, config::fuzz::check)]],
        "templates" => &[api::TEMPLATES],
        "filters" => &[api::FILTERS],
        "jose" => &[methods::JOSE, pki::JOSE],
        "der" => &[methods::DER, pki::DER, methods::AWS],
        "ldap" => &[methods::LDAP],
        "kmip" => &[&[(kmip::seeds, kmip::check)]],
        "frames" => &[raft::FRAMES],
        "replication" => &[strongroom_server::fuzz::PARSERS],
        "segments" => &[raft::SEGMENTS],
        "chains" => &[chain::fuzz::PARSERS],
        "snapshots" => &[snapshot::fuzz::PARSERS],
        "imports" => &[strongroom_import::snapshot::fuzz::PARSERS],
        name => panic!("there is no target {name}"),
    };
    parts.concat()
});

fn write_seeds() {
    let corpus = env::var("FUZZ_CORPUS").unwrap();
    for (parser, (seeds, check)) in (0_u8..).zip(PARSERS.iter()) {
        for (at, seed) in seeds().iter().enumerate() {
            assert!(check(seed), "parser {parser} rejects its seed {at}");
            let input = [&[parser], seed.as_slice()].concat();
            fs::write(format!("{corpus}/seed-{parser}-{at}"), input).unwrap();
        }
    }
}

fn check(input: &[u8]) {
    if let [parser, rest @ ..] = input {
        PARSERS[usize::from(*parser) % PARSERS.len()].1(rest);
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| check(input));
