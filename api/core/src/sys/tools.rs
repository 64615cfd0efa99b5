//! `sys/tools`: random bytes and hashes.

use strongroom_kit::{
    Endpoint,
    tools::{hash, random},
    write,
};

use super::Sys;

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("tools/random",                     random, "Generates random bytes").read_only(),
        write("tools/random/{urlbytes}",          random, "Generates the given number of random bytes").read_only(),
        write("tools/random/{source}/{urlbytes}", random, "Generates the given number of random bytes from the given source").read_only(),
        write("tools/hash",                       hash,   "Hashes base64-encoded data").read_only(),
        write("tools/hash/{urlalgorithm}",        hash,   "Hashes base64-encoded data with the given algorithm").read_only(),
    ]
}
