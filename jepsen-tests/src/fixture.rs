//! Data directories of earlier versions, kept so that every later version can be shown to open them.
//!
//! An archive (`.tar.gz`) holds the data directory of a single node as `kill -9` left it, the token of its HSM, and
//! `fixture.json`: the root token, the recovery keys, and every value that was acknowledged. That of a release also holds
//! every kind of record (see `node/tests/estate`) and a snapshot of the same data. Nothing in it protects anything.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use serde_json::{Value, json};

use crate::{
    cli,
    cluster::{Cluster, Options, write},
    hsm::{PIN, TOKEN_LABEL},
    machine::{in_repository, program, softhsm_module, wait_for},
};

/// In an archive: what the clients of the estate hold.
const ESTATE: &str = "estate.json";
/// In an archive: the snapshot.
const SNAPSHOT: &str = "cluster.snap";

/// Makes `archive` with the server `binary`.
///
/// # Panics
/// If `archive` exists, or anything goes wrong.
pub fn make(binary: &Path, archive: &Path) {
    assert!(
        !archive.exists(),
        "{} exists, and a fixture is never replaced",
        archive.display()
    );
    let mut cluster = prepare(binary);
    let dir = unpacked(&cluster);
    // The first part of the log ends up behind a Raft snapshot.
    let eager = "trailing_logs = 1\n  snapshot_threshold = 16\n  snapshot_interval = \"100ms\"";
    cluster.configure(1, |config| eager.clone_into(&mut config.storage_extra));
    cluster.start_node(1);
    let shares = json!({
        "recovery_shares": 3, "recovery_threshold": 2, "break_glass_shares": 2, "break_glass_threshold": 2,
    });
    let initialized = cluster.anonymous(1).put("sys/init", &shares);
    let init = cluster.keep_init(&initialized.expect(200).json());
    cluster.wait_all();
    cluster.mount_kv("plain", false);
    cluster.mount_kv("wrapped", true);
    let mut values = BTreeMap::new();
    let put =
        |cluster: &Cluster, values: &mut BTreeMap<String, String>, range: std::ops::Range<u32>| {
            for number in range {
                let mount = if number.is_multiple_of(4) {
                    "wrapped"
                } else {
                    "plain"
                };
                // Some are written more than once.
                let (path, value) = (
                    format!("{mount}/folder/{}", number % 30),
                    format!("value-{number}"),
                );
                write(&cluster.client(1), &path, &value);
                values.insert(path, value);
            }
        };
    put(&cluster, &mut values, 0..40);
    wait_for("a Raft snapshot", Duration::from_secs(60), || {
        let mut snapshots = fs::read_dir(cluster.data_dir(1).join("snapshots")).ok()?;
        snapshots.next()?.ok()
    });
    // In table files from here on.
    assert!(cluster.terminate(1).success());
    cluster.configure(1, |config| config.storage_extra.clear());
    cluster.start_node(1);
    cluster.wait_all();
    let shares = fill_estate(&cluster, &dir.join(ESTATE));
    put(&cluster, &mut values, 40..50);
    let gone = "plain/folder/1";
    let _ = cluster.client(1).delete(gone).expect(204);
    values.remove(gone);
    cluster.adopt_token_of(1);
    cluster.kill9(1);

    let mut copy = Command::new(program("cp", "coreutils"));
    let copy = copy.arg("-R").arg(cluster.data_dir(1)).arg(&dir);
    assert!(copy.status().expect("cp").success());
    let _ = cluster.golden().copy_to(&dir.join("hsm"));
    // Only now, because saving a snapshot moves everything from the log into table files.
    cluster.start_node(1);
    cluster.wait_all();
    let snapshot = cluster.client(1).get("sys/storage/raft/snapshot");
    fs::write(dir.join(SNAPSHOT), snapshot.expect(200).body).expect(SNAPSHOT);

    let level = cluster.client(1).get("sys/storage/raft/feature-level");
    let about = json!({
        "version": cluster.seal_status(1)["version"],
        // Null from a build that has no feature levels.
        "feature_level": level.json()["data"]["active"],
        "root_token": init.root_token,
        "recovery_keys": shares,
        "values": values,
        "deleted": [gone],
    });
    fs::write(dir.join("fixture.json"), format!("{about:#}\n")).expect("fixture.json");
    let mut pack = Command::new(program("tar", "tar"));
    // RocksDB's notes for people are of no use to a database.
    pack.args([
        "--exclude=LOG",
        "--exclude=LOG.old*",
        "--exclude=raft.lock",
        "--exclude=softhsm2.conf",
    ]);
    pack.args([
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--mtime=@0",
        "-czf",
    ]);
    let pack = pack.arg(archive).arg("-C").arg(&dir).args([
        "data",
        "hsm",
        "fixture.json",
        ESTATE,
        SNAPSHOT,
    ]);
    assert!(pack.status().expect("tar").success());
}

/// A cluster whose single node has the data and the token of `archive`; started, and unsealed. With what the archive says
/// about itself.
///
/// # Panics
/// If it does not come up.
#[must_use]
pub fn start(binary: &Path, archive: &Path) -> (Cluster, Value) {
    let (mut cluster, about) = unpack(binary, archive);
    let _ = cluster.keep_init(&about);
    cluster.start_node(1);
    cluster.wait_unsealed(1);
    cluster.wait_all();
    (cluster, about)
}

/// A newly initialized cluster of one node that has the token of `archive` and none of its data. With what the archive says
/// about itself; [`restore`] brings in its snapshot.
///
/// # Panics
/// If it does not come up.
#[must_use]
pub fn start_empty(binary: &Path, archive: &Path) -> (Cluster, Value) {
    let (mut cluster, about) = unpack(binary, archive);
    cluster.wipe(1);
    cluster.bring_up();
    (cluster, about)
}

/// Restores the archive's snapshot into a cluster of [`start_empty`], whose root token is the archive's afterwards.
///
/// # Panics
/// If the snapshot is refused.
pub fn restore(cluster: &mut Cluster, about: &Value) {
    let file = unpacked(cluster).join(SNAPSHOT).display().to_string();
    let words = ["operator", "raft", "snapshot", "restore", "-force", &file];
    let _ = cluster.strongroom(1, &words).ok();
    let _ = cluster.keep_init(about);
    cluster.wait_all();
}

/// Checks every kind of record in a cluster that has the data of a release's archive.
///
/// # Panics
/// If a check fails.
pub fn check_estate(cluster: &Cluster) {
    let state = unpacked(cluster).join(ESTATE);
    let status = estate(cluster, "check", &state).status().expect("python3");
    assert!(status.success(), "estate check has failed");
}

/// Runs the checks of the estate, and returns a line for each failure and one with the counts.
pub(crate) fn estate_report(cluster: &Cluster, state: &Path) -> String {
    let mut command = estate(cluster, "check", state);
    let output = command.stderr(Stdio::inherit()).output().expect("python3");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Creates every kind of record. That replaces the recovery shares; returns the new ones.
pub(crate) fn fill_estate(cluster: &Cluster, state: &Path) -> Value {
    let status = estate(cluster, "fill", state).status().expect("python3");
    assert!(status.success(), "estate fill has failed");
    read_json(state)["recovery_keys"].take()
}

fn estate(cluster: &Cluster, action: &str, state: &Path) -> Command {
    let mut command = cli::clean(&program("python3", "python3"));
    command
        .arg("-B")
        .arg(in_repository("node/tests/estate"))
        .arg(action)
        .arg(state)
        .env("VAULT_ADDR", cluster.url(1))
        .env("VAULT_CACERT", &cluster.tls().ca_file)
        .env("VAULT_TOKEN", cluster.root_token().expect("a root token"))
        .env("ESTATE_RECOVERY_KEYS", cluster.recovery_keys().join(","))
        .env("ESTATE_HSM_TOKEN", TOKEN_LABEL)
        .env("ESTATE_HSM_PIN", PIN);
    command
}

/// Lets node 1 generate seal keys and use managed keys.
pub(crate) fn configure_for_estate(cluster: &mut Cluster) {
    let module = softhsm_module().display().to_string();
    cluster.configure(1, |config| {
        config.generate_key = true;
        config.extra =
            format!("kms_library \"pkcs11\" {{\n  name = \"hsm\"\n  library = \"{module}\"\n}}");
    });
}

fn prepare(binary: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: binary.to_owned(),
        nodes: 1,
        key_made_before: true,
    });
    configure_for_estate(&mut cluster);
    fs::create_dir_all(unpacked(&cluster)).expect("directory of the fixture");
    cluster
}

fn unpack(binary: &Path, archive: &Path) -> (Cluster, Value) {
    let mut cluster = prepare(binary);
    let dir = unpacked(&cluster);
    let mut unpack = Command::new(program("tar", "tar"));
    let unpack = unpack.arg("-xzf").arg(archive).arg("-C").arg(&dir);
    assert!(unpack.status().expect("tar").success());
    cluster.take_over(1, &dir.join("data"), &dir.join("hsm"));
    (cluster, read_json(&dir.join("fixture.json")))
}

/// Where the archive's files are.
fn unpacked(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("fixture")
}

fn read_json(path: &Path) -> Value {
    let text = fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_slice(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "a fixture is never replaced")]
    fn an_existing_fixture_is_refused() {
        let archive = tempfile::NamedTempFile::new().unwrap();
        make(Path::new("strongroom"), archive.path());
    }
}
