//! Disks that misbehave. One that fills up: the node transfers leadership before, serves what it
//! can, and goes on by itself; and a disk that is full in spite of it ends the node with a message,
//! and nothing is lost. One that is slow, or hangs: leadership moves away, and so do the writes
//! that wait. One that fails a sync: the node ends at once.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use serde_json::json;
use strongroom_core::ports::ConditionKind;
use strongroom_jepsen_tests::{
    Client, Cluster, Options,
    logs::{NODES_AWAY, STARTING},
    machine::{program, wait_for},
};

use crate::{
    BINARY,
    conditions::{Operator, observe},
};

const MIB: u64 = 1 << 20;
const SIZE: u64 = 400 * MIB;
const RESERVE: u64 = 64 * MIB;

/// A small ext4 in a file, mounted where a node keeps its data.
struct SmallDisk {
    mount: PathBuf,
}

impl SmallDisk {
    /// Needs root, e2fsprogs and a loop device.
    fn mount(image: &Path, mount: &Path) -> Self {
        let file = fs::File::create(image).unwrap();
        file.set_len(SIZE).unwrap();
        let run = |command: &mut Command| {
            let output = command.output().unwrap();
            assert!(output.status.success(), "{command:?}: {output:?}");
        };
        run(Command::new(program("mkfs.ext4", "e2fsprogs"))
            .args(["-q", "-F", "-m", "0"])
            .arg(image));
        run(Command::new("mount")
            .args(["-o", "loop"])
            .arg(image)
            .arg(mount));
        Self {
            mount: mount.to_owned(),
        }
    }

    fn ballast(&self) -> PathBuf {
        self.mount.join("ballast")
    }

    /// Leaves this many bytes free.
    fn leave(&self, free: u64) {
        let stat = rustix::fs::statvfs(&self.mount).unwrap();
        let now = stat.f_bavail * stat.f_frsize;
        let held = fs::metadata(self.ballast()).map_or(0, |ballast| ballast.len());
        let file = fs::File::options()
            .create(true)
            .append(true)
            .open(self.ballast())
            .unwrap();
        let size = (held + now).saturating_sub(free);
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, size).unwrap();
    }

    fn make_room(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Its node may still run, if the test has failed.
        let unmount = Command::new("umount").arg("-l").arg(&self.mount).status();
        if !unmount.is_ok_and(|status| status.success()) {
            eprintln!("{} stays mounted", self.mount.display());
        }
    }
}

fn put(client: &Client, name: &str) -> u16 {
    client
        .put(&format!("kv/{name}"), &json!({"v": name}))
        .status
}

fn wait_read(client: &Client, name: &str) {
    wait_for("a read", Duration::from_secs(30), || {
        (client.get(&format!("kv/{name}")).status == 200).then_some(())
    });
}

#[test]
#[ignore = "needs root: deploy/test root-tests"]
fn a_full_disk() {
    let options = Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    };
    let mut cluster = Cluster::prepare(&options);
    let image = cluster.dir().join("image");
    let disk = SmallDisk::mount(&image, &cluster.data_dir(1));
    for number in 1..=3 {
        let reserve = if number == 1 { RESERVE } else { 1 };
        cluster.configure(number, |node| {
            node.storage_extra = format!("disk_reserve = {reserve}");
            observe(node);
        });
        cluster.start_node(number);
    }
    cluster.init();
    cluster.wait_all();
    assert_eq!(cluster.leader(), 1, "the node that was initialised leads");
    let clients = [1, 2].map(|number| cluster.client(number));
    let [one, two] = &clients;
    assert_eq!(one.put("sys/mounts/kv", &json!({"type": "kv"})).status, 204);
    assert_eq!(put(one, "before"), 204);

    let operator = Operator::log_in(&cluster, 2);
    refuses_a_snapshot(&disk, one);
    disk.leave(2 * RESERVE);
    operator.assert_verdict(&cluster, 1, ConditionKind::DiskLow);
    disk.make_room();
    gives_leadership_away(&cluster, &disk, one);
    takes_nothing_and_says_so(&cluster, &disk, one, two);
    disk.make_room();
    wait_read(one, "critical");
    assert_eq!(put(one, "after"), 204);

    ends_on_an_error_and_comes_back(&mut cluster, &disk);
    let allowed = [
        "the disk is nearly full",
        "the disk is full except for",
        "this node is unfit to lead",
        "rejected a restore",
        "No space left",
        "a request could not be completed",
        "syncing the Raft log failed",
        // What is still under way when the log has failed.
        "openraft::",
        "flushing the state at shutdown failed",
    ];
    cluster.assert_logs_clean(&[STARTING, NODES_AWAY, &allowed]);
    // Before the directory goes.
    drop(disk);
}

/// A restore would take room that the leader needs: it is refused, and nothing of it stays.
fn refuses_a_snapshot(disk: &SmallDisk, one: &Client) {
    let restore = |size: u64| {
        let body = vec![0; usize::try_from(size).unwrap()];
        let path = b"/v1/sys/storage/raft/snapshot";
        one.request_bytes("POST", path, &body).unwrap()
    };
    let nonsense = restore(8 * MIB).expect(400);
    assert!(!nonsense.errors().is_empty());
    disk.leave(RESERVE + 6 * MIB);
    let refused = restore(8 * MIB).expect(503);
    assert!(
        refused.text().contains("disk_reserve"),
        "{}",
        refused.text()
    );
    assert_eq!(put(one, "small"), 204);
    disk.make_room();
}

/// Below the reserve another node leads; this one still takes part, for reads and for forwarded
/// writes.
fn gives_leadership_away(cluster: &Cluster, disk: &SmallDisk, one: &Client) {
    disk.leave(RESERVE * 3 / 4);
    wait_for("another leader", Duration::from_secs(20), || {
        cluster.find_leader().filter(|leader| *leader != 1)
    });
    assert_eq!(put(one, "low"), 204);
    wait_read(one, "low");
    assert!(cluster.log_text(1).contains("the disk is nearly full"));
}

/// Below half of it the node takes no entries: others go on, and have the leader answer what is
/// read here.
fn takes_nothing_and_says_so(cluster: &Cluster, disk: &SmallDisk, one: &Client, two: &Client) {
    disk.leave(RESERVE / 4);
    wait_for("the node to notice", Duration::from_secs(20), || {
        let log = cluster.log_text(1);
        log.contains("the disk is full except for").then_some(())
    });
    assert_eq!(put(two, "critical"), 204);
    let read = one.get("kv/critical").expect(200);
    assert_eq!(read.json()["data"]["v"], "critical");
    assert_eq!(one.list("kv").len(), 4);
    let here = one
        .clone()
        .with_header("X-Vault-No-Request-Forwarding", "true")
        .get("kv/critical");
    assert_eq!(here.status, 503, "{}", here.text());
    assert_eq!(here.header("retry-after"), Some("1"));
    let stale = one
        .clone()
        .with_header("X-Strongroom-Consistency", "stale")
        .get("kv/low")
        .expect(200);
    assert_eq!(stale.header("x-strongroom-consistency"), Some("stale"));
    let page = one.get("sys/metrics?format=prometheus").expect(200).text();
    assert!(page.contains("strongroom_disk_free_bytes"));
}

/// Without a reserve the disk is full at some moment: the node ends and says why, and with room it
/// is back.
fn ends_on_an_error_and_comes_back(cluster: &mut Cluster, disk: &SmallDisk) {
    let _ = cluster.terminate(1);
    cluster.configure(1, |node| {
        node.storage_extra = "disk_reserve = 1".to_owned();
    });
    cluster.start_node(1);
    cluster.wait_all();
    disk.leave(4096);
    let two = cluster.client(2);
    let value = "x".repeat(700 << 10);
    for number in 0..120 {
        let body = json!({ "v": value });
        let status = two.put(&format!("kv/large-{number}"), &body).status;
        assert_eq!(status, 204, "two of three nodes have room");
        if !cluster.runs(1) {
            break;
        }
    }
    let status = cluster.wait_ended(1);
    assert_eq!(status.code(), Some(1), "{status}");
    let log = cluster.log_text(1);
    assert!(log.contains("No space left on device"), "{log}");
    assert!(
        log.contains("free up disk space and start the node again"),
        "{log}"
    );
    disk.make_room();
    cluster.start_node(1);
    cluster.wait_all();
    wait_read(&cluster.client(1), "large-0");
    wait_read(&cluster.client(1), "after");
    let _ = cluster.terminate(1);
}

/// What `syncs` says happens to every sync of the process: `hang`, `slow` or `fail`, anything else
/// nothing. With `large`, syncs hang once a write of 100 KiB or more has been made.
const SYNCS: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int ordered(const char *what) {
    char order[8] = {0};
    FILE *file = fopen(getenv("SYNCS"), "r");
    if (file) { size_t n = fread(order, 1, 7, file); (void)n; fclose(file); }
    return !strncmp(order, what, 4);
}
static _Atomic int wrote_large;
ssize_t pwrite64(int fd, const void *bytes, size_t size, off64_t offset) {
    if (size >= 100 << 10 && ordered("large")) wrote_large = 1;
    return syscall(SYS_pwrite64, fd, bytes, size, offset);
}
static int disturbed(void) {
    while (ordered("hang") || wrote_large) usleep(20 * 1000);
    if (ordered("slow")) usleep(250 * 1000);
    if (ordered("fail")) { errno = EIO; return 1; }
    return 0;
}
int fsync(int fd) { return disturbed() ? -1 : (int)syscall(SYS_fsync, fd); }
int fdatasync(int fd) { return disturbed() ? -1 : (int)syscall(SYS_fdatasync, fd); }
"#;

/// Has these nodes sync as the file says whose path this gives.
fn order_syncs(cluster: &mut Cluster, nodes: &[usize]) -> PathBuf {
    let (source, library) = (
        cluster.dir().join("syncs.c"),
        cluster.dir().join("syncs.so"),
    );
    fs::write(&source, SYNCS).unwrap();
    let mut compile = Command::new("cc");
    compile
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(&source);
    assert!(compile.status().unwrap().success());
    let order = cluster.dir().join("syncs");
    for number in nodes {
        cluster.configure(*number, |node| {
            let value = |path: &Path| path.display().to_string();
            node.environment
                .push(("LD_PRELOAD".to_owned(), value(&library)));
            node.environment.push(("SYNCS".to_owned(), value(&order)));
        });
    }
    order
}

/// It has no seal data file, as after an init that was cut off after its last step, and its disk
/// hangs while it looks.
#[test]
#[ignore = "needs SoftHSM"]
fn who_does_not_know_whether_there_is_a_cluster_keeps_others_from_founding_one() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 2,
        key_made_before: true,
    });
    let order = order_syncs(&mut cluster, &[1]);
    cluster.start_node(1);
    cluster.init();
    cluster.wait_unsealed(1);
    assert!(cluster.terminate(1).success());
    fs::remove_file(cluster.data_dir(1).join("seal.json")).unwrap();
    fs::write(&order, "hang").unwrap();
    cluster.start_node(1);
    let unknown = cluster.anonymous(1).get("sys/init").expect(503);
    assert_eq!(
        unknown.errors(),
        ["the node is starting and does not know yet whether it is initialized"]
    );
    cluster.start_node(2);
    let request = json!({"recovery_shares": 1, "recovery_threshold": 1});
    let refused = cluster.anonymous(2).put("sys/init", &request).expect(503);
    let why = refused.errors().join("; ");
    assert!(why.contains("has just started and does not know"), "{why}");
    fs::write(&order, "").unwrap();
    cluster.wait_all();
    let members = cluster.servers(2);
    assert_eq!(members.len(), 2, "{members:?}");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_disk_that_hangs() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    });
    let order = order_syncs(&mut cluster, &[1]);
    cluster.bring_up();
    assert_eq!(cluster.leader(), 1, "the node that was initialised leads");
    let clients = [1, 2, 3].map(|number| cluster.client(number));
    let one = &clients[0];
    assert_eq!(one.put("sys/mounts/kv", &json!({"type": "kv"})).status, 204);
    // However quick it was before.
    for number in 0..200 {
        assert_eq!(put(one, &format!("quick-{number}")), 204);
    }

    fs::write(&order, "hang").unwrap();
    let began = Instant::now();
    std::thread::scope(|scope| {
        for (client, number) in clients.iter().zip(1..) {
            scope.spawn(move || {
                // Their outcome is known before the disk goes on.
                assert_eq!(put(client, &format!("hanging-{number}")), 204);
                println!("a write through node {number}: {:?}", began.elapsed());
            });
        }
        wait_for("another leader", Duration::from_secs(30), || {
            cluster.find_leader().filter(|leader| *leader != 1)
        });
        println!("another leader: {:?}", began.elapsed());
    });
    // The others answer for it.
    assert_eq!(put(one, "later"), 204);
    assert_eq!(one.get("kv/later").status, 200);

    fs::write(&order, "").unwrap();
    let here = one
        .clone()
        .with_header("X-Vault-No-Request-Forwarding", "true");
    wait_read(&here, "hanging-1");
    cluster.assert_logs_clean(&[STARTING, NODES_AWAY]);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_follower_whose_disk_hangs_does_not_count_for_the_quorum() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    });
    let order = order_syncs(&mut cluster, &[3]);
    cluster.bring_up();
    assert_eq!(cluster.leader(), 1, "the node that was initialised leads");
    let one = cluster.client(1);
    assert_eq!(one.put("sys/mounts/kv", &json!({"type": "kv"})).status, 204);
    let wait_for_health = |is_healthy: bool| {
        wait_for("node 3's health", Duration::from_secs(60), || {
            // With writes, the leader also reconnects to send them again.
            assert_eq!(put(&one, "busy"), 204);
            let state = one.get("sys/storage/raft/autopilot/state").json();
            let node = &state["data"]["servers"][cluster.name(3)];
            (node["healthy"] == is_healthy).then_some(())
        });
    };
    wait_for_health(true);

    fs::write(&order, "hang").unwrap();
    wait_for_health(false);
    let node_2 = json!({"server_id": cluster.name(2)});
    let refused = one.put("sys/storage/raft/remove-peer", &node_2);
    assert!(
        refused.text().contains("a quorum needs"),
        "{}",
        refused.text()
    );
    assert_eq!(put(&one, "later"), 204);

    fs::write(&order, "").unwrap();
    wait_for_health(true);
}

/// The newest segment of a node's Raft log, and how much of it is written.
fn newest_segment(cluster: &Cluster, number: usize) -> (PathBuf, u64) {
    let files = fs::read_dir(cluster.data_dir(number).join("raft")).unwrap();
    let segments = files
        .map(|file| file.unwrap().path())
        .filter(|file| file.extension().is_some_and(|ending| ending == "seg"));
    let newest = segments.max().unwrap();
    let bytes = fs::read(&newest).unwrap();
    let pages = bytes.chunks(4096).take_while(|page| **page != [0; 4096]);
    let length = pages.count() as u64 * 4096;
    (newest, length)
}

/// All lose what they have not synced, but for some pages that had reached the disk, later ones and
/// not earlier ones.
#[test]
#[ignore = "needs SoftHSM"]
fn power_fails_everywhere_at_once() {
    const PAGE: u64 = 4096;
    // As in `SYNCS`.
    const LARGE: usize = 100 << 10;
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    });
    let order = order_syncs(&mut cluster, &[1, 2, 3]);
    cluster.bring_up();
    let one = cluster.client(1);
    assert_eq!(one.put("sys/mounts/kv", &json!({"type": "kv"})).status, 204);
    assert_eq!(put(&one, "acknowledged"), 204);
    let lengths = |cluster: &Cluster| [1, 2, 3].map(|number| newest_segment(cluster, number));
    let before = lengths(&cluster);

    fs::write(&order, "large").unwrap();
    let writer = std::thread::spawn(move || {
        let body = json!({"v": "x".repeat(LARGE)});
        one.request("PUT", "/v1/kv/lost", Some(&body))
    });
    let written = wait_for("it to be written", Duration::from_secs(60), || {
        let written = lengths(&cluster);
        let grown = |((_, before), (_, now)): (&(PathBuf, u64), &(PathBuf, u64))| {
            *now >= before + LARGE as u64
        };
        before.iter().zip(&written).all(grown).then_some(written)
    });
    for (number, (segment, length)) in (1..).zip(&written) {
        cluster.kill9(number);
        let file = fs::File::options().write(true).open(segment).unwrap();
        // In the middle of the large record, which is the last one.
        let page = (length - LARGE as u64 / 2).next_multiple_of(PAGE);
        file.write_all_at(&[0; PAGE as usize], page).unwrap();
    }
    let response = writer.join().unwrap();
    let acknowledged = response.is_ok_and(|response| response.status == 204);
    assert!(!acknowledged, "nobody has synced it");
    fs::write(&order, "").unwrap();
    for number in 1..=3 {
        cluster.start_node(number);
    }
    cluster.wait_all();
    for number in 1..=3 {
        wait_read(&cluster.client(number), "acknowledged");
        assert!(cluster.log_text(number).contains("incomplete last write"));
    }
    assert_eq!(put(&cluster.client(1), "later"), 204);
    cluster.assert_logs_clean(&[STARTING, NODES_AWAY]);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_slow_disk_and_one_that_fails() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    });
    let order = order_syncs(&mut cluster, &[1]);
    cluster.bring_up();
    assert_eq!(cluster.leader(), 1, "the node that was initialised leads");
    let one = cluster.client(1);
    assert_eq!(one.put("sys/mounts/kv", &json!({"type": "kv"})).status, 204);

    fs::write(&order, "slow").unwrap();
    let mut written = 0;
    wait_for("another leader", Duration::from_secs(60), || {
        assert_eq!(put(&one, &format!("slow-{written}")), 204);
        written += 1;
        cluster.find_leader().filter(|leader| *leader != 1)
    });
    assert!(cluster.log_text(1).contains("this node is unfit to lead"));
    // It stays away although it is asked for nothing else.
    for number in 0..20 {
        assert_eq!(put(&one, &format!("later-{number}")), 204);
    }
    assert_ne!(cluster.leader(), 1);

    fs::write(&order, "fail").unwrap();
    let two = cluster.client(2);
    assert_eq!(put(&two, "failing"), 204);
    let status = cluster.wait_ended(1);
    assert_eq!(status.code(), Some(1), "{status}");
    assert!(cluster.log_text(1).contains("syncing the Raft log failed"));
    fs::write(&order, "").unwrap();
    cluster.start_node(1);
    cluster.wait_all();
    wait_read(&cluster.client(1), "failing");
    wait_read(&cluster.client(1), &format!("slow-{}", written - 1));
    let allowed = [
        "this node is unfit to lead",
        "syncing the Raft log failed",
        "storage failed",
        "a request could not be completed",
        // What is still under way when the log has failed.
        "openraft::",
        "flushing the state at shutdown failed",
    ];
    cluster.assert_logs_clean(&[STARTING, NODES_AWAY, &allowed]);
}
