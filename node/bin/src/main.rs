//! `strongroom`: the server and its command line in one binary.

mod commands;
mod convert;
mod dev;
mod diagnose;
mod foreign_storage;
mod format0;
mod import;
mod inspect;
mod manual;
mod offline_snapshot;
mod operator;
mod qualify;
mod run;
mod serve;
mod service_user;
#[cfg(test)]
mod tests;
mod unsupported_flags;
mod user_pin_guard;
mod version;

// Registers the engines, the auth methods and the console with the core.
use strongroom_api as _;
use strongroom_base::process::exit;
use strongroom_plugins::launcher;

#[global_allocator]
static ALLOCATOR: strongroom_allocator::Allocator = strongroom_allocator::Allocator;

const _: () = assert!(
    cfg!(feature = "fips") == strongroom_kit::fips::ENABLED,
    "enable the feature `fips` on `strongroom`, not on a library"
);

fn main() {
    // The launcher confines only its own thread, so it must run before any other exists.
    if std::env::args_os()
        .nth(1)
        .is_some_and(|it| it == launcher::COMMAND)
    {
        exit(launcher::main());
    }
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    if let Err(reason) = strongroom_kit::fips::check_mode(&provider) {
        eprintln!("{reason}");
        exit(1);
    }
    // The TLS client and the TLS server both use the process's default provider. Installing it
    // fails only if one is already set.
    if provider.install_default().is_err() {
        eprintln!("the cryptography provider was set twice");
        exit(1);
    }
    exit(run::main())
}
