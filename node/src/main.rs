//! `strongroom`: the server and its command line in one binary.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

mod allocator;
mod backup;
mod cli;
mod client;
mod clock;
mod config;
mod destination;
mod discovery;
mod errors;
mod format0;
mod inspect;
mod server;
mod snapshot;
mod telemetry;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

const _: () = assert!(
    cfg!(feature = "fips") == strongroom_kit::fips::ENABLED,
    "enable the feature `fips` on `strongroom`, not on a library"
);

fn main() {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    if let Err(why) = strongroom_kit::fips::check_mode(&provider) {
        eprintln!("{why}");
        leave(1);
    }
    // Both of our users of TLS, client and server, take the process's default provider. It fails only if there is one.
    if provider.install_default().is_err() {
        eprintln!("the cryptography provider was set twice");
        leave(1);
    }
    leave(cli::main())
}

/// Ends the process here and now. What C and C++ libraries have put aside for an exit is left out: they would take RocksDB and the
/// module of an HSM apart under threads that are still in them (a call that never returns, a compaction), and wait for others.
/// Standard output must have been flushed.
pub(crate) fn leave(code: u8) -> ! {
    // A build that counts what it runs (`deploy/build`) writes its counts at an ordinary exit only.
    if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        std::process::exit(code.into());
    }
    signal_hook::low_level::exit(code.into())
}
