//! The allocator's settings come from the source, so every way of building the binary has them.

use std::process::Command;

use strongroom_jepsen_tests::machine;

use crate::BINARY;

#[test]
#[ignore = "needs SoftHSM"]
fn jemalloc_applies_the_settings_of_the_source_and_then_the_environment() {
    let output = Command::new(machine::server(BINARY.as_ref()))
        .arg("version")
        .env("MALLOC_CONF", "confirm_conf:true,narenas:3")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let report = String::from_utf8(output.stderr).unwrap();
    // What precedes this line comes from the build's environment.
    let (_, report) = report
        .split_once("global variable malloc_conf)")
        .expect("jemalloc reports its settings");
    let applied: Vec<_> = report
        .lines()
        .filter_map(|line| line.strip_prefix("<jemalloc>: -- Set conf value: "))
        .collect();
    assert_eq!(
        applied,
        [
            "background_thread:true",
            "dirty_decay_ms:500",
            "muzzy_decay_ms:0",
            "narenas:2",
            "retain:false",
            "confirm_conf:true",
            "narenas:3",
        ]
    );
}
