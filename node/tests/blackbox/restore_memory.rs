//! The benchmark of `deploy/bench/restore-memory`: a node's peak memory while it verifies snapshots
//! of growing size.

use std::{
    fs::{self, File},
    io::{BufWriter, Read as _, Write as _},
    path::Path,
};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use strongroom_jepsen_tests::{Cluster, cluster::write};
use strongroom_raft::RowSum;
use strongroom_seal::inspect::{ValueLayer, describe};

use crate::BINARY;

type Row = (Vec<u8>, Vec<u8>);

/// `meta.json` and the rows of a snapshot.
fn unpack(snapshot: &[u8]) -> (Value, Vec<Row>) {
    let mut archive = tar::Archive::new(GzDecoder::new(snapshot));
    let mut files = archive.entries().unwrap().map(|entry| {
        let mut content = Vec::new();
        entry.unwrap().read_to_end(&mut content).unwrap();
        content
    });
    let meta = serde_json::from_slice(&files.next().unwrap()).unwrap();
    let state = files.next().unwrap();
    let (mut rest, mut rows) = (&state[8..], Vec::new());
    while rest[0] == 1 {
        let length = |at: usize| u32::from_be_bytes(rest[at..at + 4].try_into().unwrap()) as usize;
        let (key, tail) = rest[17..].split_at(length(1));
        let (value, tail) = tail.split_at(length(5));
        rows.push((key.to_vec(), value.to_vec()));
        rest = tail;
    }
    (meta, rows)
}

/// Writes a snapshot of `rows` and `more` copies of a seal-wrapped value. Its checksums are not
/// sealed.
fn generate(target: &Path, meta: &Value, rows: &[Row], more: u64) {
    let is_wrapped = |row: &&Row| matches!(describe(&row.1), ValueLayer::SealWrapped { .. });
    let (_, wrapped) = rows.iter().rfind(is_wrapped).unwrap();
    let copies = (0..more).map(|at| {
        let key = [&[0xff; 72][..], &at.to_be_bytes()].concat();
        (key, wrapped.clone())
    });
    let mut state = b"SRGROWS1".to_vec();
    let mut sum = RowSum::default();
    for (key, value) in rows.iter().cloned().chain(copies) {
        state.push(1);
        state.extend(u32::try_from(key.len()).unwrap().to_be_bytes());
        state.extend(u32::try_from(value.len()).unwrap().to_be_bytes());
        state.extend(1_u64.to_be_bytes());
        state.extend_from_slice(&key);
        state.extend_from_slice(&value);
        sum.add(&key, &value);
    }
    state.push(2);
    state.extend(sum.rows.to_be_bytes());
    state.extend(sum.checksum.to_be_bytes());
    let meta = serde_json::to_vec(meta).unwrap();
    let hash = |content: &[u8]| hex::encode(Sha256::digest(content));
    let sums = format!("{}  meta.json\n{}  state.bin\n", hash(&meta), hash(&state));
    let file = BufWriter::new(File::create(target).unwrap());
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::none()));
    for (name, content) in [
        ("meta.json", &meta[..]),
        ("state.bin", &state),
        ("SHA256SUMS", sums.as_bytes()),
        ("SHA256SUMS.sealed", &[]),
    ] {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content).unwrap();
    }
    let mut file = archive.into_inner().unwrap().finish().unwrap();
    file.flush().unwrap();
}

/// The highest resident memory of node 1 since its start, KiB.
fn peak_kib(cluster: &Cluster) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(1))).unwrap();
    let (_, rest) = status.split_once("VmHWM:").unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// A million keys can take longer than `cli::run` allows, so only the test's time limit applies.
fn verify(cluster: &Cluster, file: &Path) -> Value {
    let mut args = vec!["operator", "raft", "snapshot", "restore", "-verify-only"];
    args.extend(["-force", "-format=json", file.to_str().unwrap()]);
    let output = cluster.strongroom_command(1, &args).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
#[ignore = "a benchmark: deploy/bench/restore-memory"]
fn verification_takes_the_same_memory_for_ten_times_the_keys() {
    let mut cluster = Cluster::initialized(1, BINARY);
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/a", &"x".repeat(256));
    let saved = cluster.client(1).get("sys/storage/raft/snapshot");
    let (meta, rows) = unpack(&saved.expect(200).body);
    let file = cluster.dir().join("generated.snap");
    let peaks = [100_000, 1_000_000].map(|keys| {
        generate(&file, &meta, &rows, keys);
        assert!(cluster.terminate(1).success());
        cluster.start_node(1);
        cluster.wait_all();
        let before = peak_kib(&cluster);
        let report = verify(&cluster, &file);
        assert!(report["data"]["keys"][0]["values"].as_u64() > Some(keys));
        let (after, size) = (peak_kib(&cluster), fs::metadata(&file).unwrap().len());
        println!(
            "{keys} keys, {} MiB: peak resident memory {before} KiB before, {after} KiB after",
            size >> 20
        );
        after
    });
    // Less than ten bytes for each additional key.
    assert!(peaks[1] < peaks[0] + 8192, "{peaks:?}");
}
