//! Software HSMs: one golden token and a copy of it for every node, like a vendor's replicated HSM.
//!
//! Invariants
//! - No two processes share a token directory. SoftHSM truncates the token at each login, so a
//!   `kill -9` or a second start at that moment destroys the token for all its users (SoftHSM issue
//!   #757).
//! - The token of a killed node is restored from the golden token before the node starts again.
//! - Within a test, every golden token has its own serial number and key. Different tests may have
//!   the same.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
};

use serde_json::{Value, json};

use crate::{
    launcher,
    machine::{program, softhsm_module},
};

/// Label of the token of every node.
pub const TOKEN_LABEL: &str = "strongroom-test";
/// Label of the seal key.
pub const KEY_LABEL: &str = "strongroom-seal";
/// PIN of the token; no other text in a test contains it.
pub const PIN: &str = "pin-84619375028";

/// A directory with one SoftHSM token, and the configuration file that names it.
#[derive(Clone, Debug)]
pub struct Token {
    dir: PathBuf,
}

impl Token {
    /// A token without keys. `dir` must not exist.
    #[must_use]
    pub fn make(dir: &Path) -> Self {
        let token = Self { dir: dir.into() };
        token.call("create_token", json!({"label": TOKEN_LABEL, "pin": PIN}));
        token
    }

    /// A token with the seal key. `dir` must not exist.
    ///
    /// The tests of one nextest run share prepared tokens: the nth call in each process copies the
    /// nth of them.
    pub(crate) fn with_seal_key(dir: &Path) -> Self {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let Ok(run) = std::env::var("NEXTEST_RUN_ID") else {
            return Self::make_with_seal_key(dir);
        };
        let number = CALLS.fetch_add(1, Ordering::Relaxed);
        let all = std::env::temp_dir().join(format!("strongroom-tokens-{run}"));
        Self::copy_prepared(&all.join(number.to_string()), dir)
    }

    fn make_with_seal_key(dir: &Path) -> Self {
        let token = Self::make(dir);
        token.make_key(KEY_LABEL, "5352");
        token
    }

    /// Copies the token files in `prepared`, and first creates them if no other process has.
    fn copy_prepared(prepared: &Path, dir: &Path) -> Self {
        if !prepared.exists() {
            let parent = prepared.parent().expect("a parent directory");
            fs::create_dir_all(parent).expect("directory of prepared tokens");
            let scratch = tempfile::tempdir_in(parent).expect("temporary directory");
            let made = Self::make_with_seal_key(scratch.path());
            // The rename is atomic and fails if another process was faster, so no process sees a
            // partial token.
            let moved = fs::rename(made.objects(), prepared);
            assert!(prepared.exists(), "{}: {moved:?}", prepared.display());
        }
        let token = Self::existing(dir);
        copy_dir(prepared, &token.objects());
        token
    }

    /// Opens a token that [`Token::make`] or [`Token::copy_to`] created, in this run or another.
    #[must_use]
    pub fn existing(dir: &Path) -> Self {
        let token = Self { dir: dir.into() };
        token.call("open_token", json!({}));
        token
    }

    /// Calls a function of the launcher with this token's paths and `arguments`.
    #[track_caller]
    pub(crate) fn call(&self, function: &str, mut arguments: Value) -> Value {
        arguments["tokens"] = json!(self.objects());
        arguments["conf"] = json!(self.conf());
        launcher::call(function, &arguments)
    }

    /// Value of `SOFTHSM2_CONF`.
    #[must_use]
    pub fn conf(&self) -> PathBuf {
        self.dir.join("softhsm2.conf")
    }

    fn objects(&self) -> PathBuf {
        self.dir.join("tokens")
    }

    fn away(&self) -> PathBuf {
        self.dir.join("tokens-away")
    }

    /// Generates a non-extractable AES-256 key under `label`.
    pub fn make_key(&self, label: &str, id: &str) {
        let key = json!({
            "module": softhsm_module(),
            "label": TOKEN_LABEL,
            "pin": PIN,
            "key_label": label,
            "key_id": id,
        });
        self.call("generate_key", key);
    }

    /// Removes the key under `label`.
    pub fn remove_key(&self, label: &str) {
        let mut command = Command::new(program("pkcs11-tool", "opensc"));
        command.arg("--module").arg(softhsm_module()).args([
            "--token-label",
            TOKEN_LABEL,
            "--login",
            "--pin",
            PIN,
        ]);
        command.args(["--delete-object", "--type", "secrkey", "--label", label]);
        self.run(&mut command);
    }

    /// Tries a wrong PIN once, which the token reports until the next login.
    pub(crate) fn mistype_pin(&self) {
        let mut command = Command::new(program("pkcs11-tool", "opensc"));
        command.arg("--module").arg(softhsm_module());
        command.args(["--token-label", TOKEN_LABEL, "--list-objects"]);
        command.args(["--login", "--pin", "mistyped"]);
        let output = command.env("SOFTHSM2_CONF", self.conf()).output();
        let slots = self.describe_slots();
        assert!(slots.contains("user PIN count low"), "{output:?}\n{slots}");
    }

    /// The output of `pkcs11-tool` about the token and its flags. It lacks the token's label while
    /// the HSM is unavailable.
    #[must_use]
    pub fn describe_slots(&self) -> String {
        let mut command = Command::new(program("pkcs11-tool", "opensc"));
        command
            .arg("--module")
            .arg(softhsm_module())
            .arg("--list-token-slots")
            .env("SOFTHSM2_CONF", self.conf());
        let output = command.output().expect("pkcs11-tool");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// How many keys are on the token under `label`.
    #[must_use]
    pub fn count_keys(&self, label: &str) -> usize {
        let mut command = Command::new(program("pkcs11-tool", "opensc"));
        command.arg("--module").arg(softhsm_module()).args([
            "--token-label",
            TOKEN_LABEL,
            "--login",
            "--pin",
            PIN,
        ]);
        command.args(["--list-objects", "--type", "secrkey"]);
        let listed = self.run(&mut command);
        listed
            .lines()
            .filter(|line| line.trim().strip_prefix("label:").map(str::trim) == Some(label))
            .count()
    }

    fn run(&self, command: &mut Command) -> String {
        let output = command.env("SOFTHSM2_CONF", self.conf()).output();
        let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "{command:?}: {}\n{text}{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        text
    }

    /// A copy of this token in `dir`, replacing what is there.
    #[must_use]
    pub fn copy_to(&self, dir: &Path) -> Self {
        let copy = Self::existing(dir);
        copy.restore_from(self);
        copy
    }

    /// Replaces the contents of this token with those of `golden`.
    pub fn restore_from(&self, golden: &Self) {
        for old in [self.objects(), self.away()] {
            if old.exists() {
                fs::remove_dir_all(&old).expect("removing a token's copy");
            }
        }
        copy_dir(&golden.objects(), &self.objects());
    }

    /// Adds the keys of `golden` that this token lacks, as an import from a backup does. A node may
    /// be using the token.
    pub fn import_missing(&self, golden: &Self) {
        copy_missing(&golden.objects(), &self.objects());
    }

    /// Deletes the keys that `golden` no longer has. It does not log in, so a node may be using
    /// this token.
    pub fn retain_keys_of(&self, golden: &Self) {
        let entries = |dir: &Path| fs::read_dir(dir).expect("token directory").flatten();
        for token in entries(&self.objects()) {
            let original = golden.objects().join(token.file_name());
            for file in entries(&token.path()) {
                if !original.join(file.file_name()).exists() {
                    fs::remove_file(file.path()).expect("deleting a key");
                }
            }
        }
    }

    /// Whether a kill at the wrong moment has emptied one of the token's files.
    #[must_use]
    pub fn is_destroyed(&self) -> bool {
        has_empty_file(&self.objects())
    }

    /// Makes the HSM unavailable by renaming its directory.
    pub fn take_away(&self) {
        if self.objects().exists() {
            fs::rename(self.objects(), self.away()).expect("moving a token away");
        }
    }

    /// Undoes [`Token::take_away`].
    pub fn give_back(&self) {
        if self.away().exists() {
            fs::rename(self.away(), self.objects()).expect("moving a token back");
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("token directory");
    for entry in fs::read_dir(from).expect("token directory") {
        let entry = entry.expect("token directory");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("type of a file").is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("copying a token");
        }
    }
}

fn copy_missing(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("token directory") {
        let entry = entry.expect("token directory");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("type of a file").is_dir() {
            copy_missing(&entry.path(), &target);
        } else if !target.exists() {
            fs::copy(entry.path(), target).expect("copying a key");
        }
    }
}

fn has_empty_file(dir: &Path) -> bool {
    fs::read_dir(dir).expect("token directory").any(|entry| {
        let entry = entry.expect("token directory");
        let data = entry.metadata().expect("size of a file");
        let object = entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "object");
        if data.is_dir() {
            has_empty_file(&entry.path())
        } else {
            object && data.len() == 0
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs SoftHSM"]
    fn tests_that_race_for_a_prepared_token_get_the_same_and_the_next_one_differs() {
        let dir = tempfile::tempdir().unwrap();
        let slots = |prepared: &str, copy: &str| {
            let token = Token::copy_prepared(&dir.path().join(prepared), &dir.path().join(copy));
            assert_eq!(token.count_keys(KEY_LABEL), 1);
            // The description includes the serial number.
            token.describe_slots()
        };
        let (first, second) = std::thread::scope(|scope| {
            let first = scope.spawn(|| slots("all/0", "a"));
            let second = slots("all/0", "b");
            (first.join().unwrap(), second)
        });
        assert_eq!(first, second);
        assert_ne!(first, slots("all/1", "c"));
    }

    #[test]
    #[ignore = "needs SoftHSM"]
    fn a_copy_holds_the_golden_token_and_an_outage_hides_it() {
        let dir = tempfile::tempdir().unwrap();
        let golden = Token::make(&dir.path().join("golden"));
        golden.make_key(KEY_LABEL, "01");
        let copy = golden.copy_to(&dir.path().join("copy"));
        assert_eq!(copy.count_keys(KEY_LABEL), 1);
        copy.make_key(KEY_LABEL, "02");
        assert_eq!(
            (copy.count_keys(KEY_LABEL), golden.count_keys(KEY_LABEL)),
            (2, 1)
        );

        assert!(copy.describe_slots().contains(TOKEN_LABEL));
        copy.take_away();
        assert!(!copy.describe_slots().contains(TOKEN_LABEL));
        copy.give_back();
        assert_eq!(copy.count_keys(KEY_LABEL), 2);
        copy.restore_from(&golden);
        assert_eq!(copy.count_keys(KEY_LABEL), 1);
    }
}
