//! Injects HSM faults through a PKCS#11 proxy module in front of a node's software HSM.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    config::NodeConfig,
    machine::{in_repository, softhsm_module},
};

/// The proxy module of one node.
#[derive(Debug)]
pub struct Chaos {
    dir: PathBuf,
}

impl Chaos {
    /// Compiles the module in the existing directory `dir`. It forwards every call until
    /// [`Chaos::order`] sets a fault.
    ///
    /// # Panics
    /// If it does not compile.
    #[must_use]
    pub fn make(dir: &Path) -> Self {
        let chaos = Self {
            dir: dir.to_owned(),
        };
        chaos.order("");
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(chaos.module())
            .arg(in_repository("seal/tests/chaos.c"))
            .args(["-ldl", "-lpthread"])
            .status()
            .expect("cc, from the package gcc");
        assert!(status.success(), "cc ended with {status}");
        chaos
    }

    /// Makes the node with this configuration use the module from its next start.
    pub fn configure(&self, config: &mut NodeConfig) {
        config.lib = self.module();
        for (name, value) in [
            ("CHAOS_MODULE", softhsm_module()),
            ("CHAOS_CTL", self.control()),
        ] {
            let value = value.to_str().expect("a path in UTF-8").to_owned();
            config.environment.push((name.to_owned(), value));
        }
    }

    /// As [`Chaos::configure`], and records every call for [`Chaos::calls`].
    pub fn configure_with_log(&self, config: &mut NodeConfig) {
        self.configure(config);
        let log = self.log().display().to_string();
        config.environment.push(("CHAOS_LOG".to_owned(), log));
    }

    /// The names of the PKCS#11 functions called so far, in order.
    #[must_use]
    pub fn calls(&self) -> Vec<String> {
        let log = fs::read_to_string(self.log()).expect("the log of HSM calls");
        log.lines().map(str::to_owned).collect()
    }

    /// Sets the fault to inject from now on. `chaos.c` lists the faults; an empty string clears the
    /// fault.
    pub fn order(&self, order: &str) {
        let temporary = self.dir.join("chaos.tmp");
        fs::write(&temporary, order).expect("an order for the HSM");
        fs::rename(temporary, self.control()).expect("an order for the HSM");
    }

    fn module(&self) -> PathBuf {
        self.dir.join("chaos.so")
    }

    fn log(&self) -> PathBuf {
        self.dir.join("chaos.log")
    }

    fn control(&self) -> PathBuf {
        self.dir.join("chaos.ctl")
    }
}
