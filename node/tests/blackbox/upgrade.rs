//! Data written by earlier builds opens, and everything acknowledged is there.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster,
    cluster::{read, write},
    fixture,
    machine::in_repository,
};

use crate::BINARY;

const FEATURE_LEVEL: &str = "sys/storage/raft/feature-level";

fn archives() -> Vec<PathBuf> {
    let dir = in_repository("node/tests/fixtures");
    let mut archives: Vec<_> = std::fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "gz"))
        .collect();
    archives.sort();
    assert!(!archives.is_empty(), "no fixtures in {}", dir.display());
    archives
}

/// The archives that have every kind of record, and a snapshot.
fn releases() -> Vec<PathBuf> {
    let mut archives = archives();
    archives.retain(|archive| !archive.ends_with("unreleased.tar.gz"));
    assert!(!archives.is_empty(), "no fixture of a release");
    archives
}

fn check_values(cluster: &Cluster, about: &Value) {
    let client = cluster.client(1);
    for (path, value) in about["values"].as_object().unwrap() {
        assert_eq!(read(&client, path).as_deref(), value.as_str(), "{path}");
    }
    for path in about["deleted"].as_array().unwrap() {
        assert_eq!(read(&client, path.as_str().unwrap()), None, "{path}");
    }
}

fn restart(cluster: &mut Cluster) {
    assert!(cluster.terminate(1).success());
    cluster.start_node(1);
    cluster.wait_all();
}

/// The active feature level, and the highest that this build has.
fn levels(cluster: &Cluster) -> (u64, u64) {
    let status = cluster.client(1).get(FEATURE_LEVEL).expect(200).json();
    let level = |name: &str| status["data"][name].as_u64().unwrap();
    (level("active"), level("possible"))
}

/// The level at which a fixture was written. Release 0.1.0 does not say; level 1 is defined as its format.
fn level_of(about: &Value) -> u64 {
    about["feature_level"].as_u64().unwrap_or(1)
}

#[test]
fn data_of_every_fixture_opens() {
    for archive in archives() {
        println!("{}", archive.display());
        let (mut cluster, about) = fixture::start(Path::new(BINARY), &archive);
        check_values(&cluster, &about);
        write(&cluster.client(1), "plain/new", "written later");
        restart(&mut cluster);
        check_values(&cluster, &about);
        assert_eq!(
            read(&cluster.client(1), "plain/new").as_deref(),
            Some("written later")
        );
        cluster.assert_no_panics();
    }
}

#[test]
fn every_record_of_a_release_works_before_and_after_finalizing() {
    for archive in releases() {
        println!("{}", archive.display());
        let (mut cluster, about) = fixture::start(Path::new(BINARY), &archive);
        fixture::check_estate(&cluster);
        let (active, highest) = levels(&cluster);
        assert_eq!(active, level_of(&about));

        if active < highest {
            let response = cluster.client(1).put(FEATURE_LEVEL, &json!({}));
            assert!(matches!(response.status, 200 | 204), "{}", response.text());
        }
        restart(&mut cluster);
        assert_eq!(levels(&cluster), (highest, highest));
        fixture::check_estate(&cluster);
        check_values(&cluster, &about);
        cluster.assert_no_panics();
    }
}

#[test]
fn the_snapshot_of_a_release_restores_into_a_new_cluster() {
    for archive in releases() {
        println!("{}", archive.display());
        let (mut cluster, about) = fixture::start_empty(Path::new(BINARY), &archive);
        let (active, highest) = levels(&cluster);
        assert_eq!(active, highest);

        fixture::restore(&mut cluster, &about);
        fixture::check_estate(&cluster);
        restart(&mut cluster);
        assert_eq!(levels(&cluster), (level_of(&about), highest));
        check_values(&cluster, &about);
        cluster.assert_no_panics();
    }
}
