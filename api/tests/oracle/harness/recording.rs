//! Vault's outcomes on disk: a header with Vault's version and a digest of the cases, then one line
//! for each case.

use std::{fs, path::PathBuf};

use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::vault::VERSION;

/// The recording that belongs to a list of cases.
pub(super) struct Recording {
    path: PathBuf,
    header: String,
}

impl Recording {
    pub(super) fn of(name: &str, cases: &[impl Serialize]) -> Self {
        let mut json = serde_json::to_value(cases).unwrap();
        // The order of keys would otherwise depend on a feature of serde_json.
        json.sort_all_objects();
        let digest = hex::encode(Sha256::digest(json.to_string()));
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/oracle/recordings");
        Self {
            path: PathBuf::from(folder).join(format!("{name}.txt")),
            header: format!("# Vault {VERSION}, {} cases, sha256 {digest}", cases.len()),
        }
    }

    pub(super) fn read(&self) -> Vec<String> {
        let path = self.path.display();
        let text = fs::read_to_string(&self.path)
            .unwrap_or_else(|error| panic!("{path}: {error}; run deploy/record-oracle"));
        let mut lines = text.lines();
        assert_eq!(
            lines.next(),
            Some(self.header.as_str()),
            "{path} was recorded for other cases or another Vault; run deploy/record-oracle"
        );
        lines.map(str::to_owned).collect()
    }

    pub(super) fn write(&self, outcomes: &[String]) {
        let multiline = outcomes.iter().find(|outcome| outcome.contains('\n'));
        assert_eq!(multiline, None, "an outcome is one line");
        let text = format!("{}\n{}\n", self.header, outcomes.join("\n"));
        fs::create_dir_all(self.path.parent().unwrap()).unwrap();
        fs::write(&self.path, text).unwrap();
    }
}
