//! The end of the process.

/// Ends the process here and now. What C and C++ libraries have put aside for an exit is left out: they would take RocksDB and the
/// module of an HSM apart under threads that are still in them (a call that never returns, a compaction), and wait for others.
/// Standard output must have been flushed.
pub fn exit(code: u8) -> ! {
    // A build with coverage instrumentation writes its counters only at an ordinary exit.
    if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        std::process::exit(code.into());
    }
    signal_hook::low_level::exit(code.into())
}
