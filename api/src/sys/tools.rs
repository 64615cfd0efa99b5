//! `sys/tools`: random bytes and hashes.

use strongroom_kit::{
    Endpoint, Unsupported,
    tools::{hash, random},
    write,
};

use super::Sys;

const DRBG: &[Unsupported] =
    &[
        Unsupported::ignored("drbg", "all bytes come from the system's generator")
            .default_is("auto"),
    ];

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("tools/random",                     random, "Random bytes").only_reads().unsupported(DRBG),
        write("tools/random/{urlbytes}",          random, "So many random bytes").only_reads().unsupported(DRBG),
        write("tools/random/{source}/{urlbytes}", random, "So many random bytes from a source").only_reads().unsupported(DRBG),
        write("tools/hash",                       hash,   "The hash of some bytes").only_reads(),
        write("tools/hash/{urlalgorithm}",        hash,   "The hash of some bytes by an algorithm").only_reads(),
    ]
}
