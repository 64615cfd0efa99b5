//! Each restore of a continuous backup equals a prefix of the history, or is refused and changes
//! nothing.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use strongroom_jepsen_tests::{
    Client, Cluster, Options, Output, cluster::write, hsm::KEY_LABEL, machine::wait_for,
};

use crate::{BINARY, seals::wait_fully_wrapped};

const TIMEOUT: Duration = Duration::from_secs(90);
const NEXT_LABEL: &str = "next";

// Positions in `History::points`.
const AT_THE_START: usize = 0;
const AFTER_THE_CRASH: usize = 1;
const AFTER_THE_FREEZE: usize = 2;
const AFTER_THE_BARRIER_ROTATION: usize = 3;
const AFTER_THE_SEAL_ROTATION: usize = 4;

#[derive(Clone, Default)]
struct Model {
    /// For each secret, its version and the number of the operation that wrote it.
    secrets: BTreeMap<String, (u64, u64)>,
    /// How many of `History::tokens` exist.
    tokens: usize,
}

#[derive(Default)]
struct History {
    operations: u64,
    latest: Model,
    tokens: Vec<String>,
    /// Log indexes, and the state at each.
    points: Vec<(u64, Model)>,
    /// For each rotation, the chain whose change files contain it, and the state at its end.
    rotations: Vec<(String, Model)>,
}

impl History {
    fn operate(&mut self, client: &Client) {
        self.operations += 1;
        let number = self.operations;
        let key = format!("key-{}", number % 7);
        let version = self.latest.secrets.get(&key).map_or(0, |stored| stored.0);
        let put = |cas: u64| {
            let body = json!({"data": {"number": number}, "options": {"cas": cas}});
            client.put(&format!("secret/data/{key}"), &body)
        };
        match number % 5 {
            0 => {
                let _ = client.delete(&format!("secret/metadata/{key}")).expect(204);
                self.latest.secrets.remove(&key);
            }
            3 => {
                let _ = put(version + 1).expect(400);
            }
            _ => {
                let _ = put(version).expect(200);
                self.latest.secrets.insert(key, (version + 1, number));
            }
        }
    }

    /// Adds a point with a put directly before and after it, so that it usually lies inside a file.
    /// No file has two points.
    fn extend(&mut self, client: &Client) {
        let request = json!({"policies": ["default"]});
        let created = client.put("auth/token/create", &request).expect(200).json();
        let token = created["auth"]["client_token"].as_str().unwrap();
        self.tokens.push(token.to_owned());
        self.latest.tokens += 1;
        (0..6).for_each(|_| self.operate(client));
        self.points.push((applied(client), self.latest.clone()));
        (0..4).for_each(|_| self.operate(client));
        catch_up(client);
    }

    /// A new chain starts when the rewrap after a rotation is complete.
    fn await_next_chain(&mut self, client: &Client, former: String) {
        wait_for("a new chain", TIMEOUT, || {
            write(client, "filler/a", "a value");
            (chain(client) != former).then_some(())
        });
        self.rotations.push((former, self.latest.clone()));
    }

    #[track_caller]
    fn assert_state(&self, cluster: &Cluster, node: usize, expected: &Model) {
        let client = cluster.client(node);
        wait_for("the node to serve", TIMEOUT, || {
            (client.get("sys/mounts").status == 200).then_some(())
        });
        let read = |key: String| {
            let body = client.get(&format!("secret/data/{key}")).expect(200).json();
            let version = body["data"]["metadata"]["version"].as_u64().unwrap();
            let number = body["data"]["data"]["number"].as_u64().unwrap();
            (key, (version, number))
        };
        let keys = client.list("secret/metadata");
        let stored: BTreeMap<_, _> = keys.into_iter().map(read).collect();
        assert_eq!(stored, expected.secrets, "node {node}");
        for (at, token) in self.tokens.iter().enumerate() {
            let holder = cluster.anonymous(node).with_token(token);
            let status = if at < expected.tokens { 200 } else { 403 };
            let response = holder.get("auth/token/lookup-self");
            assert_eq!(response.status, status, "token {at} on node {node}");
        }
    }

    #[track_caller]
    fn assert_restores(&self, cluster: &Cluster, node: usize, from: &Path, point: usize) {
        let (index, expected) = &self.points[point];
        let shown = restore(cluster, node, from, &[&self.until(point)]).ok();
        assert!(shown.all().contains(&index.to_string()), "{}", shown.all());
        cluster.wait_unsealed(node);
        self.assert_state(cluster, node, expected);
    }

    fn until(&self, point: usize) -> String {
        format!("-until={}", self.points[point].0)
    }

    /// The change file that contains `point`.
    fn file_of(&self, dir: &Path, point: usize) -> PathBuf {
        let index = self.points[point].0;
        let contains = |path: &PathBuf| {
            let name = path.file_name().unwrap().to_str().unwrap();
            let indexes = name.split('-').filter(|part| part.len() == 20);
            let range: Vec<u64> = indexes.map(|part| part.parse().unwrap()).collect();
            range[0] < index && index <= range[1]
        };
        files(dir, "changes").into_iter().find(contains).unwrap()
    }
}

/// An index that includes every acknowledged write, because a read waits for them.
fn applied(client: &Client) -> u64 {
    let _ = client.list("secret/metadata");
    let leader = client.get("sys/leader").expect(200).json();
    leader["raft_applied_index"].as_u64().unwrap()
}

fn status(client: &Client) -> Value {
    let response = client.get("sys/storage/raft/backup/status");
    response.expect(200).json()["data"].take()
}

fn chain(client: &Client) -> String {
    status(client)["chain"].as_str().unwrap().to_owned()
}

fn catch_up(client: &Client) {
    let index = applied(client);
    wait_for("the backup to catch up", TIMEOUT, || {
        // The entry at `index` may be the status itself, which causes no file.
        write(client, "filler/a", "a value");
        (status(client)["last_index"].as_u64() >= Some(index)).then_some(())
    });
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect()
}

fn copy_backup(cluster: &Cluster, from: &Path, name: &str) -> PathBuf {
    let to = cluster.dir().join(name);
    fs::create_dir(&to).unwrap();
    for file in [files(from, "snap"), files(from, "changes")].concat() {
        fs::copy(&file, to.join(file.file_name().unwrap())).unwrap();
    }
    to
}

/// A copy without the other chains, so that a restore cannot avoid this one.
fn copy_chain(cluster: &Cluster, from: &Path, chain: &str, name: &str) -> PathBuf {
    let dir = copy_backup(cluster, from, name);
    for file in [files(&dir, "snap"), files(&dir, "changes")].concat() {
        let name = file.file_name().unwrap().to_str().unwrap();
        // The time of the base.
        if name.split('-').nth(3) != chain.split('-').next() {
            fs::remove_file(&file).unwrap();
        }
    }
    dir
}

fn flip_a_byte(file: &Path) {
    let mut content = fs::read(file).unwrap();
    // In a change file, this is in the ciphertext.
    let at = content.len() - 40;
    content[at] ^= 1;
    fs::write(file, content).unwrap();
}

fn restore(cluster: &Cluster, node: usize, from: &Path, flags: &[&str]) -> Output {
    let from = format!("-from={}", from.display());
    let command = ["operator", "raft", "snapshot", "restore", from.as_str()];
    cluster.strongroom(node, &[command.as_slice(), flags].concat())
}

#[track_caller]
fn assert_refused(output: &Output) {
    let shown = output.all();
    assert!(matches!(output.code, 1 | 2), "{}: {shown}", output.command);
}

fn successor(cluster: &Cluster, former: usize) -> usize {
    wait_for("a new leader", TIMEOUT, || {
        (1..=3).filter(|node| *node != former).find(|node| {
            let leader = cluster.anonymous(*node).get("sys/leader");
            leader.json()["is_self"] == true
        })
    })
}

/// Leaves node 1 running without data.
fn lose_the_cluster(cluster: &mut Cluster, key_label: &str, destroyed: Option<&str>) {
    for node in 1..=3 {
        cluster.kill9(node);
        cluster.wipe(node);
    }
    if let Some(label) = destroyed {
        cluster.token(1).remove_key(label);
    }
    cluster.configure(1, |config| key_label.clone_into(&mut config.key_label));
    cluster.start_node(1);
}

/// Three running nodes, their history, and a copy of their backup, which later restores and
/// retention do not change.
fn eventful_cluster() -> (Cluster, History, PathBuf) {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    });
    cluster.golden().make_key(NEXT_LABEL, "0b");
    (1..=3).for_each(|node| cluster.token(node).restore_from(cluster.golden()));
    cluster.bring_up();
    cluster.mount_kv("filler", false);
    wait_fully_wrapped(&cluster, 1);
    let first = cluster.leader();
    let client = cluster.client(first);
    let mount = json!({"type": "kv", "seal_wrap": true, "options": {"version": "2"}});
    let _ = client.put("sys/mounts/secret", &mount).expect(204);
    let shared = cluster.dir().join("continuous");
    fs::create_dir(&shared).unwrap();
    let config =
        json!({"storage_type": "local", "interval": "1s", "retain": 16, "path_prefix": shared});
    let written = client.put("sys/storage/raft/backup/config", &config);
    assert_eq!(written.status, 204);
    catch_up(&client);
    let mut history = History::default();
    history.extend(&client);

    // The next leader has to back these up.
    (0..5).for_each(|_| history.operate(&client));
    cluster.kill9(first);
    let second = successor(&cluster, first);
    cluster.start_node(first);
    history.extend(&cluster.client(second));
    cluster.wait_all();

    // A partition needs root. A frozen leader also returns with an outdated view of the log and the
    // folder.
    let frozen = cluster.leader();
    (0..5).for_each(|_| history.operate(&cluster.client(frozen)));
    cluster.freeze(frozen);
    let client = cluster.client(successor(&cluster, frozen));
    cluster.resume(frozen);
    history.extend(&client);

    let former = chain(&client);
    let rotated = client.put("sys/rotate", &json!({}));
    assert!(matches!(rotated.status, 200 | 204), "{}", rotated.text());
    history.await_next_chain(&client, former);
    history.extend(&client);

    let former = chain(&client);
    for node in 1..=3 {
        cluster.configure(node, |config| NEXT_LABEL.clone_into(&mut config.key_label));
        assert!(cluster.terminate(node).success());
        cluster.start_node(node);
        cluster.wait_all();
    }
    wait_fully_wrapped(&cluster, 2);
    let client = cluster.client(cluster.leader());
    history.await_next_chain(&client, former);
    history.extend(&client);
    let backup = copy_backup(&cluster, &shared, "copy");
    (cluster, history, backup)
}

/// One history serves all steps, because it takes as long to build as they take to run.
#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_equals_a_prefix_of_the_history_or_is_refused() {
    let (mut cluster, history, backup) = eventful_cluster();
    let flipped = damage_is_refused_and_a_point_before_it_restores(&cluster, &history, &backup);
    each_restore_equals_a_prefix_of_the_history(&mut cluster, &history, &backup);

    // The base and the early files need only the first key.
    lose_the_cluster(&mut cluster, KEY_LABEL, Some(NEXT_LABEL));
    assert_refused(&restore(&cluster, 1, &backup, &[]));
    assert_eq!(cluster.seal_status(1)["initialized"], false);
    history.assert_restores(&cluster, 1, &flipped, AT_THE_START);
    cluster.assert_no_panics();
}

fn each_restore_equals_a_prefix_of_the_history(
    cluster: &mut Cluster,
    history: &History,
    backup: &Path,
) {
    // Backward and forward in time.
    for point in [
        AFTER_THE_SEAL_ROTATION,
        AT_THE_START,
        AFTER_THE_BARRIER_ROTATION,
        AFTER_THE_FREEZE,
    ] {
        history.assert_restores(cluster, point % 3 + 1, backup, point);
        // The cluster changes to the configured seal key again.
        wait_fully_wrapped(cluster, 2);
    }
    // Each rotation is replayed from a base that predates it.
    for (chain, expected) in &history.rotations {
        let alone = copy_chain(cluster, backup, chain, chain);
        let _ = restore(cluster, 1, &alone, &[]).ok();
        history.assert_state(cluster, 2, expected);
        wait_fully_wrapped(cluster, 2);
    }
    let _ = restore(cluster, 1, backup, &[]).ok();
    (1..=3).for_each(|node| history.assert_state(cluster, node, &history.latest));

    lose_the_cluster(cluster, NEXT_LABEL, None);
    history.assert_restores(cluster, 1, backup, AFTER_THE_SEAL_ROTATION);
    cluster.start_node(2);
    cluster.wait_unsealed(2);
    history.assert_state(cluster, 2, &history.points[AFTER_THE_SEAL_ROTATION].1);
}

/// Returns a copy of the first chain with a flipped byte after the first point.
fn damage_is_refused_and_a_point_before_it_restores(
    cluster: &Cluster,
    history: &History,
    backup: &Path,
) -> PathBuf {
    let first = &history.rotations[0].0;
    let damaged = |name: &str, damage: fn(&Path, &Path)| {
        let dir = copy_chain(cluster, backup, first, name);
        let file = history.file_of(&dir, AFTER_THE_CRASH);
        damage(&file, &history.file_of(&dir, AFTER_THE_FREEZE));
        dir
    };
    let missing = damaged("missing", |file, _| fs::remove_file(file).unwrap());
    let flipped = damaged("flipped", |file, _| flip_a_byte(file));
    let swapped = damaged("swapped", |file, later| {
        let content = fs::read(file).unwrap();
        fs::copy(later, file).unwrap();
        fs::write(later, content).unwrap();
    });
    // With a name that matches the content, only the server can notice the damage.
    let renamed = damaged("renamed", |file, _| {
        flip_a_byte(file);
        let digest = hex::encode(Sha256::digest(fs::read(file).unwrap()));
        let (start, _) = file.to_str().unwrap().rsplit_once('-').unwrap();
        fs::rename(file, format!("{start}-{}.changes", &digest[..16])).unwrap();
    });
    let within = history.until(AFTER_THE_CRASH);
    assert_refused(&restore(cluster, 1, &renamed, &[&within, "-force"]));
    let base = copy_chain(cluster, backup, first, "base");
    flip_a_byte(&files(&base, "snap")[0]);

    let before = history.until(AT_THE_START);
    let behind = history.until(AFTER_THE_FREEZE);
    for dir in [&missing, &flipped, &swapped, &base] {
        assert_refused(&restore(cluster, 1, dir, &[&behind]));
        assert_refused(&restore(cluster, 1, dir, &[&behind, "-force"]));
        assert_refused(&restore(cluster, 1, dir, &[]));
        history.assert_state(cluster, 1, &history.latest);
    }
    for dir in [&missing, &flipped, &swapped] {
        let _ = restore(cluster, 1, dir, &[&before, "-verify-only"]).ok();
    }
    for outside in ["-until=1", "-until=1000000"] {
        assert_refused(&restore(cluster, 1, backup, &[outside]));
    }

    (1..=3).for_each(|node| cluster.token(node).remove_key(KEY_LABEL));
    let refused = restore(cluster, 1, backup, &[&before, "-force"]);
    assert_refused(&refused);
    assert!(refused.all().contains(KEY_LABEL), "{}", refused.all());
    (1..=3).for_each(|node| history.assert_state(cluster, node, &history.latest));
    (1..=3).for_each(|node| cluster.token(node).import_missing(cluster.golden()));
    history.assert_restores(cluster, 1, &missing, AT_THE_START);
    wait_fully_wrapped(cluster, 2);
    flipped
}
