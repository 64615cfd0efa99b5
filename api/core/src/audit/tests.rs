mod declared;
mod secrets;
mod targets;

use std::{
    fs::{self, File},
    io::{BufReader, Read as _},
    net::{TcpListener, UdpSocket},
    path::{Path, PathBuf},
};

use serde_json::Value;

use super::*;

fn device(kind: &str, options: &[(&str, &str)]) -> AuditDeviceRecord {
    let options = options
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    AuditDeviceRecord {
        kind: kind.to_owned(),
        description: String::new(),
        local: false,
        options: options.collect(),
        salt: Secret::from("salt".to_owned()),
    }
}

fn file(path: &Path) -> AuditDeviceRecord {
    device("file", &[("file_path", path.to_str().unwrap())])
}

/// Makes a pipe: to open it for writing blocks until somebody reads. A reader sees the end when the
/// first writer leaves, so it has only one.
fn pipe(path: PathBuf) -> PathBuf {
    let made = std::process::Command::new("mkfifo").arg(&path).status();
    assert!(made.unwrap().success());
    path
}

/// With more patience than the busiest machine needs.
fn audit(devices: impl IntoIterator<Item = AuditDeviceRecord>) -> AuditBroker {
    with_patience(Duration::from_secs(60), devices)
}

fn with_patience(
    patience: Duration,
    devices: impl IntoIterator<Item = AuditDeviceRecord>,
) -> AuditBroker {
    let audit = AuditBroker::with_write_timeout(patience);
    let devices = devices.into_iter().enumerate();
    let table = AuditTable {
        devices: devices
            .map(|(at, device)| (at.to_string(), device))
            .collect(),
        ..AuditTable::default()
    };
    audit.apply_table(1, &table);
    audit
}

async fn write(audit: &AuditBroker, path: &str) -> Result<(), AuditError> {
    let record = AuditRecord {
        path,
        ..AuditRecord::default()
    };
    audit.log_request(&record).await
}

/// Writes many at the same time.
async fn write_many(audit: &AuditBroker, count: usize) {
    let all = futures_util::future::join_all((0..count).map(|_| write(audit, "a"))).await;
    assert!(all.iter().all(Result::is_ok));
}

async fn until(holds: impl Fn() -> bool) {
    let poll = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), poll).await.unwrap();
}

/// Whether the kernel reports the threads of all devices as sleeping.
fn devices_are_idle() -> bool {
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok())
        .all(|stat| !stat.contains("(audit) ") || stat.contains("(audit) S"))
}

fn check(files: &[PathBuf]) -> AuditVerifyReport {
    let open = |path: &PathBuf| {
        (
            path.display().to_string(),
            BufReader::new(File::open(path).unwrap()),
        )
    };
    verify(files.iter().map(open)).unwrap()
}

fn paths(file: &Path) -> Vec<String> {
    let lines = fs::read_to_string(file).unwrap();
    let path = |line: &str| {
        let record: Value = serde_json::from_str(line).unwrap();
        record["request"]["path"].as_str().unwrap().to_owned()
    };
    lines.lines().map(path).collect()
}

#[tokio::test]
async fn the_chain_continues_across_rotation_and_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let [log, first, second, third] =
        ["log", "log.3", "log.2", "log.1"].map(|name| folder.path().join(name));
    {
        let audit = audit([file(&log)]);
        write_many(&audit, 100).await;
        fs::rename(&log, &first).unwrap();
        // Into the old file, until the signal.
        write_many(&audit, 10).await;
        audit.reopen().await;
        write_many(&audit, 10).await;
    }
    // A restart; and a rotation while nobody writes.
    write_many(&audit([file(&log)]), 10).await;
    fs::rename(&log, &second).unwrap();
    write_many(&audit([file(&log)]), 10).await;
    // A line that was cut off.
    fs::rename(&log, &third).unwrap();
    fs::write(&log, r#"{"time":"#).unwrap();
    let files = [first, second, third, log.clone()];
    assert_eq!(
        check(&files[..3]).to_string().split(". ").next().unwrap(),
        "140 records, 1 to 140, all intact"
    );
    write_many(&audit([file(&log)]), 1).await;
    let report = check(&files[..4]);
    let findings: Vec<_> = report
        .findings
        .iter()
        .map(|finding| finding.what.clone())
        .collect();
    assert_eq!(
        findings,
        [
            AuditFindingKind::Foreign { to: 1 },
            AuditFindingKind::Restarted
        ]
    );
}

#[tokio::test]
async fn a_request_from_before_a_restore_continues_the_same_chain() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.log");
    let (before, after) = (audit([file(&path)]), AuditBroker::default());
    write(&before, "a").await.unwrap();
    after.inherit_devices(&before);
    let devices = [("0".to_owned(), file(&path))].into();
    after.apply_table(
        2,
        &AuditTable {
            devices,
            ..AuditTable::default()
        },
    );
    for audit in [&after, &before, &after] {
        write(audit, "b").await.unwrap();
    }
    assert_eq!(paths(&path), ["a", "b", "b", "b"]);
    assert!(check(&[path]).findings.is_empty());
}

#[tokio::test]
async fn a_record_is_written_although_its_client_has_gone() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let audit = audit([file(&log)]);
    write(&audit, "first").await.unwrap();
    until(devices_are_idle).await;
    // Dropped where it lets others queue theirs.
    futures_util::FutureExt::now_or_never(write(&audit, "gone"));
    until(|| fs::read_to_string(&log).unwrap().contains("gone")).await;
}

#[tokio::test]
async fn a_device_that_blocks_or_fails_does_not_hold_up_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let (pipe, log) = (pipe(folder.path().join("pipe")), folder.path().join("log"));
    let all = audit([file(&pipe), file(Path::new("/dev/null/log")), file(&log)]);
    let before_patience_ends = timeout(all.write_timeout / 2, write_many(&all, 20));
    before_patience_ends.await.unwrap();
    assert!(check(&[log]).is_intact());
    // It gets what is in the queue as soon as somebody reads.
    drop(all);
    assert_eq!(paths(&pipe).len(), 20);
}

#[tokio::test]
async fn a_request_is_refused_if_the_only_device_blocks_or_fails() {
    let folder = tempfile::tempdir().unwrap();
    let pipe = pipe(folder.path().join("pipe"));
    for path in [&pipe, Path::new("/dev/null/log")] {
        let audit = with_patience(Duration::from_millis(300), [file(path)]);
        assert_eq!(write(&audit, "a").await, Err(AuditError));
    }
    assert_eq!(paths(&pipe), ["a"]);
}

#[tokio::test]
async fn sockets_get_a_line_for_each_record() {
    let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addresses =
        [tcp.local_addr().unwrap(), udp.local_addr().unwrap()].map(|address| address.to_string());
    let to_tcp = audit([device("socket", &[("address", &addresses[0])])]);
    let to_udp = audit([device(
        "socket",
        &[("address", &addresses[1]), ("socket_type", "udp")],
    )]);
    write(&to_tcp, "a").await.unwrap();
    write(&to_udp, "a").await.unwrap();
    drop(to_tcp);
    let mut streamed = String::new();
    tcp.accept()
        .unwrap()
        .0
        .read_to_string(&mut streamed)
        .unwrap();
    let mut datagram = [0; 2000];
    let length = udp.recv(&mut datagram).unwrap();
    assert_eq!(streamed.as_bytes(), &datagram[..length]);
    assert!(
        verify([(String::new(), streamed.as_bytes())])
            .unwrap()
            .records
            == 1
    );
}

#[tokio::test]
async fn filters_route_records_to_devices() {
    let folder = tempfile::tempdir().unwrap();
    let [some, rest] = ["some", "rest"].map(|name| folder.path().join(name));
    let with = |path: &Path, name, value| {
        device(
            "file",
            &[("file_path", path.to_str().unwrap()), (name, value)],
        )
    };
    let one = audit([with(&some, "filter", "path contains a")]);
    for path in ["a", "b"] {
        assert_eq!(
            write(&one, path).await,
            Ok(()),
            "what nobody wants is not refused"
        );
    }
    drop(one);
    let both = audit([
        with(&some, "filter", "path contains a"),
        with(&rest, "fallback", "true"),
    ]);
    for path in ["a", "b", "ab"] {
        write(&both, path).await.unwrap();
    }
    assert_eq!(
        (paths(&some), paths(&rest)),
        (vec!["a".into(), "a".into(), "ab".into()], vec!["b".into()])
    );
}

#[tokio::test]
async fn devices_follow_the_stored_table() {
    let audit = audit([]);
    assert!(!audit.is_enabled() && write(&audit, "a").await.is_ok());
    let table = |kind| AuditTable {
        devices: BTreeMap::from([("a".to_owned(), device(kind, &[("file_path", "discard")]))]),
        ..AuditTable::default()
    };
    audit.apply_table(3, &table("file"));
    assert!(audit.is_enabled() && write(&audit, "a").await.is_ok());
    // Somebody who has read it earlier comes late.
    audit.apply_table(2, &AuditTable::default());
    assert!(audit.is_enabled() && audit.version() == 3);
    // From a version that knows more: not silently nothing.
    audit.apply_table(4, &table("future"));
    assert_eq!(write(&audit, "a").await, Err(AuditError));
    audit.apply_table(5, &AuditTable::default());
    assert!(!audit.is_enabled());
}

#[tokio::test]
async fn only_logs_are_written_to() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("authorized_keys");
    file(&path).probe(&AuditTable::default()).await.unwrap();
    file(&path)
        .probe(&AuditTable::default())
        .await
        .expect("it is empty");
    fs::write(&path, "ssh-ed25519 AAAA\n").unwrap();
    let refused = file(&path)
        .probe(&AuditTable::default())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        refused.ends_with("for writing: the file contains data other than audit records"),
        "{refused}"
    );
    let refused = file(folder.path())
        .probe(&AuditTable::default())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        refused.starts_with("sanity check failed; unable to open"),
        "{refused}"
    );
}

#[tokio::test]
async fn a_full_queue_takes_no_more_and_loses_nothing_that_it_has_taken() {
    let folder = tempfile::tempdir().unwrap();
    let pipe = pipe(folder.path().join("pipe"));
    let target = AuditTarget::File {
        path: pipe.clone(),
        mode: None,
    };
    let writer = AuditWriter::start("pipe", target, Duration::from_secs(10), None).unwrap();
    let record = format!(r#"{{"path":"{}"}}"#, "a".repeat(1 << 20));
    let mut tickets = Vec::new();
    for _ in 0..40 {
        tickets.extend(writer.enqueue(record.as_bytes()).await);
    }
    assert_eq!(tickets.len(), 32);
    let reader = std::thread::spawn(|| check(&[pipe]));
    assert!(
        !join_all(tickets.iter().map(AuditWriteTicket::is_written))
            .await
            .contains(&false)
    );
    let again = writer.enqueue(br#"{"path":"b"}"#).await.unwrap();
    assert!(again.is_written().await);
    drop(writer);
    let report = reader.join().unwrap();
    assert!(report.is_intact() && report.records == 33, "{report}");
}

#[tokio::test]
async fn a_batch_is_written_although_the_client_that_began_it_has_gone() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let audit = audit([file(&log)]);
    write(&audit, "first").await.unwrap();
    until(devices_are_idle).await;
    let mut gone = Box::pin(write(&audit, "gone"));
    let mut relies = Box::pin(write(&audit, "relies"));
    let _ = futures_util::poll!(&mut gone);
    let early = futures_util::poll!(&mut relies);
    drop(gone);
    assert!(early.is_ready() || relies.await.is_ok());
    assert_eq!(paths(&log), ["first", "gone", "relies"]);
}

#[tokio::test]
async fn a_device_that_came_meanwhile_gets_the_response_with_its_own_hashes() {
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| folder.path().join(name));
    let audit = audit([file(&old)]);
    let record = AuditRecord {
        client_token: "token",
        ..AuditRecord::default()
    };
    let (queued, begun) = audit.queue_request(&record, None).await;
    audit.wait_until_written(queued).await.unwrap();
    let device = AuditDeviceRecord {
        salt: Secret::from("pepper".to_owned()),
        ..file(&new)
    };
    let table = AuditTable {
        devices: BTreeMap::from([("0".to_owned(), device.clone())]),
        ..AuditTable::default()
    };
    audit.apply_table(2, &table);
    let answered = AuditResponse::default();
    let written = audit.log_response(&record, &answered, Some(&begun), None, &[]);
    written.await.unwrap();
    let line = fs::read_to_string(&new).unwrap();
    assert!(line.contains(&device.hash("token")), "{line}");
}

#[tokio::test]
async fn a_device_that_was_given_up_is_waited_for_again_and_loses_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let pipe = pipe(folder.path().join("pipe"));
    let target = AuditTarget::File {
        path: pipe.clone(),
        mode: None,
    };
    let writer = AuditWriter::start("pipe", target, Duration::from_secs(2), None).unwrap();
    let queue = async || writer.enqueue(br#"{"path":"a"}"#).await.unwrap();
    // The thread hangs in the first, and the second stays in the queue.
    let first = queue().await;
    assert!(!first.is_written().await);
    let second = queue().await;
    assert!(!second.is_written().await);
    let third = queue().await;
    let reader = std::thread::spawn(|| check(&[pipe]));
    assert!(third.is_written().await);
    drop(writer);
    let report = reader.join().unwrap();
    assert!(report.is_intact() && report.records == 3, "{report}");
}
