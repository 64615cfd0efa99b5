//! Files and sockets that are not as a device expects them, and records that are too long for them.

use std::{
    io::BufRead as _,
    os::unix::fs::{PermissionsExt as _, symlink},
};

use super::*;

#[tokio::test]
async fn a_foreign_file_is_left_alone_whenever_it_is_opened() {
    for content in ["a key\n", "{\n\"type\":\"redis\"}\n"] {
        let folder = tempfile::tempdir().unwrap();
        let [log, foreign] = ["log", "foreign"].map(|name| folder.path().join(name));
        fs::write(&foreign, content).unwrap();
        fs::set_permissions(&foreign, fs::Permissions::from_mode(0o600)).unwrap();
        let options = [("file_path", log.to_str().unwrap()), ("mode", "0644")];
        let audit = audit([device("file", &options)]);
        write(&audit, "a").await.unwrap();

        fs::remove_file(&log).unwrap();
        symlink(&foreign, &log).unwrap();
        audit.reopen().await;
        assert_eq!(write(&audit, "b").await, Err(AuditError));
        assert_eq!(fs::read_to_string(&foreign).unwrap(), content);
        assert_eq!(
            fs::metadata(&foreign).unwrap().permissions().mode() & 0o777,
            0o600
        );

        fs::remove_file(&log).unwrap();
        write(&audit, "c").await.unwrap();
    }
}

#[tokio::test]
async fn what_a_crash_or_vault_has_left_is_appended_to() {
    let vault = r#"{"auth":{},"time":"2026-01-01T00:00:00Z","type":"response"}"#;
    for content in ["\0\0\0\0", "@cee: {\"time\":\"20\n", vault] {
        let log = tempfile::NamedTempFile::new().unwrap();
        fs::write(log.path(), content).unwrap();
        assert_eq!(
            write(&audit([file(log.path())]), "a").await,
            Ok(()),
            "{content:?}"
        );
    }
}

#[tokio::test]
async fn no_record_is_sent_into_a_connection_that_the_receiver_has_closed() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();
    let audit = audit([device("socket", &[("address", &address.to_string())])]);
    // The kernel lists a connection to the receiver whose other end is closed: state 08,
    // `CLOSE_WAIT`.
    let is_closed = || {
        let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
        sockets.contains(&format!(":{:04X} 08 ", address.port()))
    };
    for path in ["first", "second"] {
        write(&audit, path).await.unwrap();
        let (stream, _) = listener.accept().expect("a new connection");
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).unwrap();
        assert!(line.contains(path), "{line}");
        until(is_closed).await;
    }
}

/// Writes a response record whose warnings, metadata and display name each have more than `length`
/// bytes.
async fn write_long(audit: &AuditBroker, length: usize) -> Result<(), AuditError> {
    let long = "é\u{1}".repeat(length / 3 + 1);
    let metadata = [("long", long.as_str()), ("user", "ann")];
    let metadata =
        BTreeMap::from(metadata.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let record = AuditRecord {
        path: "kv/a",
        auth: Some(AuditAuth {
            display_name: &long,
            metadata: Some(&metadata),
            ..AuditAuth::default()
        }),
        ..AuditRecord::default()
    };
    let answer = AuditResponse {
        warnings: &[long.clone(), "short".to_owned()],
        ..AuditResponse::default()
    };
    audit.log_response(&record, &answer, None, None, &[]).await
}

fn assert_truncated(line: &[u8]) {
    let record: Value = serde_json::from_slice(line).unwrap();
    assert_eq!(record["truncated"], true);
    assert_eq!(record["request"]["path"], "kv/a");
    assert_eq!(record["auth"]["metadata"]["user"], "ann");
    assert_eq!(record["response"]["warnings"][0], "short");
}

#[tokio::test]
async fn a_long_record_does_not_break_the_chain() {
    let log = tempfile::NamedTempFile::new().unwrap();
    write_long(&audit([file(log.path())]), 1 << 20)
        .await
        .unwrap();
    let line = fs::read(log.path()).unwrap();
    // After a restart, which looks for the last line.
    write(&audit([file(log.path())]), "a").await.unwrap();
    let report = check(&[log.path().to_owned()]);
    assert!(report.is_intact() && report.records == 2, "{report}");
    assert_truncated(&line);
}

#[tokio::test]
async fn a_record_too_long_for_a_datagram_costs_no_other_request_its_record() {
    let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = receiver.local_addr().unwrap().to_string();
    let audit = audit([device(
        "socket",
        &[("address", &address), ("socket_type", "udp")],
    )]);
    let written = tokio::join!(write_long(&audit, 20_000), write(&audit, "other"));
    assert_eq!(written, (Ok(()), Ok(())));
    let mut datagram = vec![0; 1 << 16];
    let length = receiver.recv(&mut datagram).unwrap();
    assert_truncated(&datagram[..length]);
}
