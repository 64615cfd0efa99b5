//! Simulates power loss. Each node gets its own file system in an image file, mounted through a
//! loop device.
//!
//! [`power_off`] shuts the file system down without flushing its journal. As after a real power
//! loss, everything that was not synced is gone after the next mount, including new files and
//! renames. `kill -9` cannot reveal a missing sync, because the kernel still writes the dead
//! process's data.
//!
//! Needs root, loop devices, e2fsprogs and xfsprogs.
//!
//! Source: `ioctl(EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH)`, `XFS_IOC_GOINGDOWN`; the same
//! number for both.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use crate::machine::{program, wait_for};

/// The size of an image in bytes. The file is sparse. XFS requires at least 300 MB.
const SIZE: u64 = 400 << 20;
/// Shuts the given file systems down together. It is Python because this crate forbids `unsafe`.
const GOING_DOWN: &str = "
import fcntl, os, struct, sys
FS_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
for fd in [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]:
    fcntl.ioctl(fd, FS_IOC_SHUTDOWN, struct.pack('I', NO_LOG_FLUSH))
";

/// The type of file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// ext4 with a journal and Debian's defaults.
    Ext4,
    /// XFS, with Debian's defaults.
    Xfs,
}

/// A mounted file system in an image file. Dropping it unmounts it.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
}

impl Disk {
    /// Creates the file system in `dir` and mounts it there.
    ///
    /// # Panics
    /// If this machine or user cannot do that. The message says what is missing.
    #[must_use]
    pub fn make(dir: &Path, kind: Kind) -> Self {
        assert!(
            rustix::process::geteuid().is_root(),
            "disks that lose power are mounted images, and mounting needs root"
        );

        fs::create_dir_all(dir).expect("directory of a disk");
        let disk = Self {
            image: dir.join("image"),
            mount: dir.join("mount"),
        };
        fs::create_dir_all(&disk.mount).expect("mount point");
        let image = fs::File::create(&disk.image).expect("image");
        image.set_len(SIZE).expect("size of the image");

        let mut make = match kind {
            Kind::Ext4 => {
                let mut make = Command::new(program("mkfs.ext4", "e2fsprogs"));
                // Disable lazy initialization by a background kernel thread.
                make.args(["-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0"]);
                // Reserve no blocks for root, so that a full disk is also full for the server.
                make.args(["-m", "0"]);
                make
            }
            Kind::Xfs => {
                let mut make = Command::new(program("mkfs.xfs", "xfsprogs"));
                make.args(["-q", "-f"]);
                make
            }
        };
        must(make.arg(&disk.image));
        disk.mount();
        disk
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Mounts the file system, which recovers as it would after any crash.
    pub fn mount(&self) {
        let mut mount = Command::new(program("mount", "mount"));
        must(mount.args(["-o", "loop"]).arg(&self.image).arg(&self.mount));
    }

    /// Flushes all pending writes to the image.
    pub fn sync(&self) {
        let mut sync = Command::new(program("sync", "coreutils"));
        must(sync.arg("-f").arg(&self.mount));
    }

    /// Fills the file system until about `free` bytes remain.
    pub fn fill(&self, free: u64) {
        let ballast = fs::File::create(self.mount.join("ballast")).expect("ballast");
        let mut size = 0;
        // Use decreasing steps, because other processes write concurrently and the file system
        // needs blocks for itself.
        for step in [16 << 20, 1 << 20, 4096] {
            loop {
                let stat = rustix::fs::statvfs(&self.mount).expect("free space");
                if stat.f_bavail * stat.f_frsize < free + step {
                    break;
                }
                match rustix::fs::fallocate(
                    &ballast,
                    rustix::fs::FallocateFlags::empty(),
                    size,
                    step,
                ) {
                    Err(rustix::io::Errno::NOSPC) => break,
                    other => other.expect("ballast"),
                }
                size += step;
            }
        }
    }

    /// Undoes [`Disk::fill`], if that was done.
    pub fn make_room(&self) {
        let ballast = self.mount.join("ballast");
        if ballast.exists() {
            fs::remove_file(ballast).expect("removing ballast");
            self.sync();
        }
    }

    /// Unmounts the unused file system. Retries because the kernel may briefly still consider it
    /// busy.
    pub fn unmount(&self) {
        wait_for("a disk to be let go", Duration::from_secs(10), || {
            self.try_unmount().then_some(())
        });
    }

    fn try_unmount(&self) -> bool {
        let mut unmount = Command::new(program("umount", "mount"));
        let unmount = unmount.arg(&self.mount).stderr(Stdio::null());
        unmount.status().is_ok_and(|status| status.success())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        for _ in 0..40 {
            if self.try_unmount() {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        // Fall back to a lazy unmount, which completes when the last process releases the file
        // system.
        let mut lazily = Command::new(program("umount", "mount"));
        let _ = lazily
            .arg("-l")
            .arg(&self.mount)
            .stderr(Stdio::null())
            .status();
    }
}

/// Cuts the power to all `disks` at once, which loses all unsynced data. All I/O fails until they
/// are mounted again.
///
/// # Panics
/// If a file system does not shut down.
pub fn power_off(disks: &[&Disk]) {
    let mut down = Command::new(program("python3", "python3"));
    must(
        down.args(["-c", GOING_DOWN])
            .args(disks.iter().map(|disk| disk.path())),
    );
}

/// Runs a command, which must succeed.
pub(crate) fn must(command: &mut Command) {
    let output = command
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("starting {command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// Synced data must survive and unsynced data must be lost, or runs on these disks would prove
    /// nothing.
    #[test]
    #[ignore = "needs root: deploy/test root-tests"]
    fn a_disk_without_power_keeps_what_was_synced_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        for kind in [Kind::Ext4, Kind::Xfs] {
            let disk = Disk::make(&dir.path().join(format!("{kind:?}")), kind);
            for (name, sync) in [("synced", true), ("not-synced", false)] {
                let mut file = fs::File::create(disk.path().join(name)).unwrap();
                file.write_all(b"something").unwrap();
                if sync {
                    file.sync_all().unwrap();
                }
            }
            let mut file = fs::File::options()
                .append(true)
                .open(disk.path().join("synced"))
                .unwrap();
            file.write_all(b" more").unwrap();
            drop(file);
            power_off(&[&disk]);
            assert!(fs::write(disk.path().join("later"), b"x").is_err());
            disk.unmount();
            disk.mount();
            assert_eq!(fs::read(disk.path().join("synced")).unwrap(), b"something");
            assert!(!disk.path().join("not-synced").exists(), "{kind:?}");
        }
    }
}
