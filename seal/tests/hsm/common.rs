//! A SoftHSM token of its own for each test.
//!
//! PKCS#11 state and `SOFTHSM2_CONF` belong to the process, and setting a variable in a running one
//! is unsafe; so each test starts this test binary again for itself alone, with the variable set,
//! and checks how that ended.
#![allow(unreachable_pub)]

use std::{
    fmt::Display,
    fs,
    hash::{DefaultHasher, Hasher as _},
    panic::Location,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use strongroom_seal::{
    config::{SealConfig, SealKey, ShareConfig},
    hsm::{Hsm, HsmConfig, HsmError, OaepHash, SealHealth, TokenFilter},
};

pub const MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";
pub const PIN: &str = "12345678";
pub const TOKEN: &str = "strongroom";
const SO_PIN: &str = "87654321";
const DIR: &str = "STRONGROOM_SEAL_TEST_DIR";
const PASSED: &str = "the isolated test passed";

/// Runs `body` in a process of its own with a fresh token.
#[track_caller]
pub fn isolated(test: &str, body: fn(Token)) {
    if let Some(dir) = std::env::var_os(DIR) {
        body(Token { dir: dir.into() });
        // A name that matches no test also ends with success.
        println!("{PASSED}");
        leave();
    }
    let module = Path::new(Location::caller().file()).file_stem().unwrap();
    let test = format!("{}::{test}", module.display());
    // Each login syncs the PIN guard, and a busy disk can take longer than a call's deadline.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let dir = dir.unwrap();
    let token = Token {
        dir: dir.path().to_owned(),
    };
    token.init();
    std::os::unix::fs::symlink(chaos_library(), token.chaos()).unwrap();
    token.imitate(&serde_json::json!({}));
    let output = token
        .command(std::env::current_exe().unwrap())
        .env("CHAOS_MODULE", MODULE)
        .env("CHAOS_CTL", token.dir.join("chaos.ctl"))
        .env("CHAOS_PROFILE", token.dir.join("chaos.json"))
        .env("CHAOS_LOG", token.dir.join("chaos.log"))
        .env(DIR, dir.path())
        .arg(test)
        .args(["--exact", "--ignored", "--nocapture", "--test-threads=1"])
        .output()
        .unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains(PASSED),
        "{}\n{}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// The fault-injecting module, compiled once for each version of its sources.
fn chaos_library() -> PathBuf {
    let mut sources = DefaultHasher::new();
    for name in ["chaos.c", "chaos_json.h", "chaos_profile.h"] {
        sources.write(&fs::read(in_crate("tests").join(name)).unwrap());
    }
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let library = dir.join(format!("chaos-{:016x}.so", sources.finish()));
    if !library.exists() {
        let output = tempfile::NamedTempFile::new_in(dir)
            .unwrap()
            .into_temp_path();
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(&output)
            .arg(in_crate("tests/chaos.c"))
            .args(["-ldl", "-lpthread"])
            .status()
            .unwrap();
        assert!(status.success());
        // Another test may have been faster, and may have loaded its copy already.
        let stored = output.persist_noclobber(&library);
        assert!(library.exists(), "{stored:?}");
    }
    library
}

/// Ends a process that has loaded the module, with success, as the server ends: without exit
/// handlers. OpenSSL's would free its locks under a thread that is still in SoftHSM, logging in
/// again, say.
pub fn leave() -> ! {
    signal_hook::low_level::exit(0)
}

/// A directory with a SoftHSM token in it.
pub struct Token {
    pub dir: PathBuf,
}

impl Token {
    pub fn at(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
        }
    }

    pub fn conf(&self) -> PathBuf {
        self.dir.join("softhsm2.conf")
    }

    pub fn tokens(&self) -> PathBuf {
        self.dir.join("tokens")
    }

    pub fn guard(&self) -> PathBuf {
        self.dir.join("pin-guard.json")
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env("SOFTHSM2_CONF", self.conf());
        command
    }

    pub fn init(&self) {
        fs::create_dir_all(self.tokens()).unwrap();
        fs::write(
            self.conf(),
            format!(
                "directories.tokendir = {}\nobjectstore.backend = file\nlog.level = ERROR\nslots.removable = false\n",
                self.tokens().display()
            ),
        )
        .unwrap();
        self.add_token(TOKEN);
    }

    pub fn add_token(&self, label: &str) {
        let output = self
            .command("softhsm2-util")
            .args(["--init-token", "--free", "--label", label])
            .args(["--so-pin", SO_PIN, "--pin", PIN])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Erases the token and gives it another label. It stays in its slot.
    pub fn reinitialize_as(&self, label: &str) {
        let output = self
            .command("softhsm2-util")
            .args(["--init-token", "--token", TOKEN, "--label", label])
            .args(["--so-pin", SO_PIN, "--pin", PIN])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Runs pkcs11-tool, logged in, in a process of its own.
    pub fn tool(&self, arguments: &[&str]) -> String {
        let output = self
            .command("pkcs11-tool")
            .args([
                "--module",
                MODULE,
                "--token-label",
                TOKEN,
                "--login",
                "--pin",
                PIN,
            ])
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn chaos(&self) -> PathBuf {
        self.dir.join("chaos.so")
    }

    /// Gives the fault-injecting module an order; see `chaos.c`.
    pub fn order(&self, order: &str) {
        let temporary = self.dir.join("chaos.tmp");
        fs::write(&temporary, order).unwrap();
        fs::rename(temporary, self.dir.join("chaos.ctl")).unwrap();
    }

    /// Makes the fault-injecting module imitate `profiles/NAME.json` from its next C_Initialize,
    /// and returns that profile.
    pub fn profile(&self, name: &str) -> serde_json::Value {
        let profile = read_profile(name);
        self.imitate(&profile["device"]);
        profile
    }

    /// As [`Token::profile`], for the `device` object of a profile.
    pub fn imitate(&self, device: &serde_json::Value) {
        let profile = serde_json::json!({"format": 1, "device": device});
        let temporary = self.dir.join("chaos.json.tmp");
        fs::write(&temporary, profile.to_string()).unwrap();
        fs::rename(temporary, self.dir.join("chaos.json")).unwrap();
    }

    /// How often `function` was called through the fault-injecting module.
    pub fn calls(&self, function: &str) -> usize {
        let log = fs::read_to_string(self.dir.join("chaos.log")).unwrap_or_default();
        log.lines().filter(|line| *line == function).count()
    }

    /// As [`Token::config`], through the fault-injecting module.
    pub fn chaos_config(&self) -> HsmConfig {
        HsmConfig {
            lib: self.chaos(),
            ..self.config()
        }
    }

    /// Token information without logging in.
    pub fn flags(&self) -> String {
        let output = self
            .command("pkcs11-tool")
            .args(["--module", MODULE, "--list-token-slots"])
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn make_aes(&self, label: &str, id: &str) {
        self.tool(&[
            "--keygen",
            "--key-type",
            "aes:32",
            "--label",
            label,
            "--id",
            id,
            "--sensitive",
        ]);
    }

    pub fn config(&self) -> HsmConfig {
        HsmConfig {
            lib: MODULE.into(),
            slot: None,
            token_label: Some(TOKEN.to_owned()),
            token_filter: TokenFilter::default(),
            module_parameters: None,
            pin: PIN.into(),
            key_label: "seal".to_owned(),
            key_id: None,
            hmac_key_label: None,
            hmac_key_id: None,
            mechanism: None,
            rsa_oaep_hash: OaepHash::Sha1,
            rsa_encrypt_local: None,
            generate_key: true,
            force_rw_session: false,
            max_parallel: 2,
            call_deadline: Duration::from_secs(5),
            pin_guard: self.guard(),
            ignore_pin_flags: false,
            client_pin: None,
            gives_entropy: false,
            helper: None,
        }
    }
}

/// Returns the path of a file in the `seal` crate.
pub fn in_crate(path: &str) -> PathBuf {
    Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap())
        .join("../../seal")
        .join(path)
}

/// Reads `profiles/NAME.json`.
pub fn read_profile(name: &str) -> serde_json::Value {
    let path = in_crate(&format!("tests/profiles/{name}.json"));
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// Runs a future to its end.
pub fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

pub fn seal_config(key: SealKey) -> SealConfig {
    let recovery = ShareConfig {
        shares: 1,
        threshold: 1,
    };
    SealConfig::new(recovery, vec![key])
}

/// Does what an init does.
pub async fn establish(hsm: &Hsm) -> Result<SealConfig, HsmError> {
    hsm.connected().await;
    let intent = hsm.plan_key().await?;
    let config = seal_config(hsm.establish_key(&intent).await?);
    hsm.open(&config).await?;
    Ok(config)
}

/// Polls until `probe` succeeds; fails with its last error if it never does.
pub async fn eventually<T, E: Display>(mut probe: impl AsyncFnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match probe().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until health is as wanted.
pub async fn until(hsm: &Hsm, what: &str, wanted: impl Fn(&SealHealth) -> bool) {
    eventually(async || match hsm.health() {
        health if wanted(&health) => Ok(()),
        health => Err(format!("waiting for {what}: {health}")),
    })
    .await;
}

pub fn copy_dir(from: &Path, to: &Path) {
    let status = Command::new("cp")
        .arg("-a")
        .arg(from)
        .arg(to)
        .status()
        .unwrap();
    assert!(status.success());
}
