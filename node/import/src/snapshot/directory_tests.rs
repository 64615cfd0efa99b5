use std::{
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt as _, fs::symlink},
    path::Path,
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::json;
use tempfile::TempDir;

use super::{
    EncryptedSourceSnapshot, SourceSealKey,
    fuzz::{self, ROOT_KEY, SEAL_KEY, put_barrier_value, sample_records},
};
use crate::{FindingEffect, ImportError, SourceSnapshot};

/// The sample records, and one for each of `paths` whose value is its path.
fn storage(paths: &[&str]) -> TempDir {
    let root = TempDir::new().unwrap();
    let mut records = sample_records();
    for path in paths {
        put_barrier_value(&mut records, path, 1, 2, path.as_bytes());
    }
    for (path, value) in records {
        let (folder, name) = path.trim_end_matches('/').rsplit_once('/').unwrap();
        let folder = root.path().join(folder);
        fs::create_dir_all(&folder).unwrap();
        let json = json!({ "Value": BASE64.encode(value) });
        fs::write(folder.join(format!("_{name}")), format!("{json}\n")).unwrap();
    }
    root
}

fn open(root: &TempDir, key: &[u8]) -> Result<SourceSnapshot, ImportError> {
    EncryptedSourceSnapshot::read_directory(root.path(), &mut |_, _| {})?
        .open(&SourceSealKey::Shamir(key))
}

#[test]
fn odd_names_keep_their_paths_also_behind_a_link() {
    let paths = [
        "sys/a",
        "sys/a.temp",
        "sys/a123456789",
        "sys/a/b",
        "sys/_c/_d",
        "sys/.e/.f",
        "sys/g/",
        "sys/h//i",
        "sys/é %2F\\\n",
        "sys/lost+found/j",
    ];
    let root = storage(&paths);
    let elsewhere = TempDir::new().unwrap();
    let moved = elsewhere.path().join("moved");
    fs::rename(root.path().join("sys"), &moved).unwrap();
    symlink(moved, root.path().join("sys")).unwrap();

    let source = open(&root, &SEAL_KEY).unwrap();
    assert!(source.findings.is_empty());
    for path in paths {
        let value = source.folder("").get(path).unwrap().unwrap();
        assert_eq!(value.as_slice(), path.as_bytes());
    }
}

#[test]
fn files_that_the_source_cannot_read_are_reported() {
    let root = storage(&[]);
    let file = |name: &str| root.path().join(name);
    for name in ["logical/a/_new", "core/_keyring", "core/versions/_1.19.0"] {
        for suffix in [".temp", "294967295"] {
            fs::copy(file(name), file(&[name, suffix].concat())).unwrap();
        }
    }
    symlink(".", file(".snapshot")).unwrap();
    fs::write(file("audit.log"), "text").unwrap();
    fs::write(file("logical/_empty"), "").unwrap();
    fs::write(file("logical/_half.temp"), "{").unwrap();
    fs::write(file("logical/a/_old123456789"), "{").unwrap();
    fs::write(file("logical").join(OsStr::from_bytes(b"_\xff")), "{}").unwrap();

    let source = open(&root, &SEAL_KEY).unwrap();
    assert_eq!(source.record_count(), sample_records().len());
    let count = |effect| {
        source
            .findings
            .iter()
            .filter(|it| it.effect == effect)
            .count()
    };
    assert_eq!(count(FindingEffect::Changed), 7);
    assert_eq!(count(FindingEffect::NotImported), 4);
}

#[test]
fn damage_stops_the_import() {
    let check = |name: &str, change: &dyn Fn(&Path) -> std::io::Result<()>, expected: &str| {
        let root = storage(&[]);
        change(&root.path().join(name)).unwrap();
        let error = open(&root, &SEAL_KEY).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    };
    check("logical/_123456789", &|it| fs::write(it, "{"), "truncated");
    check(
        "logical/a/_b",
        &|it| symlink("_new", it),
        "cannot be decrypted",
    );
    check("logical/b", &|it| symlink("gone", it), "cannot be followed");
    check("logical/b", &|it| symlink("..", it), "reached twice");
    check(
        "logical/_b",
        &|it| symlink("/dev/null", it),
        "not a regular file",
    );
    check("vault.db", &|it| fs::write(it, ""), "raft snapshot save");
    check("core", &|it| fs::remove_dir_all(it), "no core/_keyring");
}

#[test]
fn a_record_that_changes_during_the_read_stops_the_import() {
    for (name, is_deleted) in [
        ("core/_keyring", false),
        ("core/_keyring", true),
        ("core/_added", false),
        ("logical/a/_old", false),
        ("logical/a/_old", true),
    ] {
        let root = storage(&[]);
        let file = root.path().join(name);
        let mut change = |done, _| match done {
            3 if is_deleted => fs::remove_file(&file).unwrap(),
            3 => fs::write(&file, "{").unwrap(),
            _ => {}
        };
        let read = EncryptedSourceSnapshot::read_directory(root.path(), &mut change);
        let error = read.err().unwrap().to_string();
        assert!(error.contains("changed while it was read"), "{error}");
    }
}

#[test]
fn shares_from_before_stored_keys_are_proved_by_the_keyring() {
    let root = storage(&[]);
    fs::remove_dir_all(root.path().join("core/hsm")).unwrap();
    assert!(open(&root, &ROOT_KEY).is_ok());
    assert!(matches!(
        open(&root, &SEAL_KEY),
        Err(ImportError::WrongKey(_))
    ));
}

#[test]
fn a_name_that_a_migration_to_raft_changed_is_reported() {
    let mut records = sample_records();
    put_barrier_value(&mut records, "sys/config/", 1, 2, b"");
    let value = records.remove("sys/config/").unwrap();
    records.insert("sys/config".to_owned(), value);
    let source = fuzz::open(&fuzz::build_snapshot_file(&records)).unwrap();
    assert_eq!(source.record_count(), sample_records().len());
    assert_eq!(source.findings[0].subject, "sys/config");
}
