//! Exits the process.

/// Exits immediately, without running the exit handlers of C and C++ libraries.
///
/// Those handlers would tear down RocksDB and the PKCS#11 module while threads still use them (a
/// hung call, a compaction), and would wait for other threads. The caller must flush standard
/// output first.
pub fn exit(code: u8) -> ! {
    // A coverage run sets this variable, and its counters are written only at an ordinary exit.
    if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        std::process::exit(code.into());
    }
    signal_hook::low_level::exit(code.into())
}
