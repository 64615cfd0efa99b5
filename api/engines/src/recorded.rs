//! Replays the requests in `recorded/*.txt` and compares the responses with those that OpenBao
//! gave.

#[path = "../../identity/src/recorded.rs"]
mod runner;

use strongroom_kit::{Endpoints, testing::TestMount};

use self::runner::run_request_line;

fn replay_recording(table: &Endpoints, recording: &str) {
    let mount = TestMount::new(table);
    let mut lines = recording.lines().filter(|line| !line.starts_with('#'));
    while let Some(request) = lines.next() {
        let expected = lines.next().unwrap().trim();
        assert_eq!(run_request_line(&mount, request), expected, "{request}");
    }
}

#[test]
fn kv_v1_responses_match_openbao() {
    replay_recording(&crate::tables::KV_V1, include_str!("../recorded/kv_v1.txt"));
}

#[test]
fn cubbyhole_responses_match_openbao() {
    replay_recording(
        &crate::tables::CUBBYHOLE,
        include_str!("../recorded/cubbyhole.txt"),
    );
}

#[test]
fn kv_v2_responses_match_openbao() {
    replay_recording(&crate::tables::KV_V2, include_str!("../recorded/kv_v2.txt"));
}
