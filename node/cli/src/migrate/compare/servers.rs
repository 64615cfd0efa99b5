//! Sends the same request to both servers, and records how the responses compare.

use std::collections::BTreeSet;

use strongroom_base::clock;
use strongroom_kit::time;

use super::{fields, report::ComparisonReport};
use crate::migrate::server::{MigrateError, MigratedFields, MigrationSource, list_recursively};

/// The source's response and the target's. `None` if the server has no such object.
pub(super) type ResponsePair<T = MigratedFields> = [Option<T>; 2];

pub(super) struct ComparedServers {
    pub(super) source: MigrationSource,
    pub(super) target: MigrationSource,
    /// The `data/` folders of the KV version 2 mounts seen so far, with their namespaces.
    pub(super) kv_data_folders: Vec<String>,
    pub(super) report: ComparisonReport,
}

impl ComparedServers {
    /// Both responses, the source's first. `None` if either fails, which is reported for `path`.
    pub(super) fn fetch<T>(
        &mut self,
        path: &str,
        request: impl Fn(&mut MigrationSource) -> Result<T, MigrateError>,
    ) -> Result<Option<[T; 2]>, MigrateError> {
        match request(&mut self.source).and_then(|old| Ok([old, request(&mut self.target)?])) {
            Err(MigrateError::ItemFailed(reason)) => {
                self.report.add_unreadable(path, &reason);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// The names in a folder of either server.
    pub(super) fn list(&mut self, folder: &str) -> Result<BTreeSet<String>, MigrateError> {
        let listings = self.fetch(folder, |server| server.list(folder))?;
        Ok(listings.into_iter().flatten().flatten().collect())
    }

    /// The names below a folder of either server, at any depth.
    pub(super) fn list_all(&mut self, folder: &str) -> Result<Vec<String>, MigrateError> {
        let listing = list_recursively(folder, |folder| self.list(folder))?;
        for (path, reason) in listing.failures {
            self.report.add_unreadable(&path, &reason);
        }
        let names = listing
            .paths
            .iter()
            .filter_map(|path| path.strip_prefix(folder));
        Ok(names.map(str::to_owned).collect())
    }

    /// Reads an object that a server has listed.
    pub(super) fn read_listed(&mut self, path: &str) -> Result<ResponsePair, MigrateError> {
        let pair = self.fetch(path, |server| server.read(path))?;
        if matches!(pair, Some([None, None])) {
            self.report
                .add_unreadable(path, "it is listed, but neither server returns it");
        }
        Ok(pair.unwrap_or_default())
    }

    /// Reads and compares settings that need not exist.
    pub(super) fn compare_optional(
        &mut self,
        path: &str,
        ignored: &[&str],
    ) -> Result<(), MigrateError> {
        let pair = self.fetch(path, |server| server.read(path))?;
        self.compare_settings(path, pair.unwrap_or_default(), ignored);
        Ok(())
    }

    /// Returns both objects if both exist, whether or not they are equal.
    pub(super) fn compare_settings(
        &mut self,
        path: &str,
        pair: ResponsePair,
        ignored: &[&str],
    ) -> Option<[MigratedFields; 2]> {
        let [old, new] = self.require_both(path, pair)?;
        let comparison = fields::compare(&old, &new, ignored);
        for name in comparison.only_on_target {
            self.report
                .skip("fields that only the target returns", &name);
        }
        if comparison.different.is_empty() {
            self.report.equal += 1;
        } else {
            let difference = format!("differs in {}", comparison.different.join(", "));
            self.report.add_difference(path, &difference);
        }
        Some([old, new])
    }

    /// Like [`ComparedServers::compare_settings`], for a credential. A source may still return one
    /// that has expired.
    pub(super) fn compare_expiring(
        &mut self,
        path: &str,
        pair: ResponsePair,
        ignored: &[&str],
    ) -> Option<[MigratedFields; 2]> {
        if let [Some(old), None] = &pair {
            let mut times = ["expire_time", "expiration_time"]
                .into_iter()
                .filter_map(|name| u64::try_from(time::parse_ms(fields::text(old, name))?).ok());
            if times.any(|expires_ms| expires_ms <= clock::now_ms()) {
                return None;
            }
        }
        self.compare_settings(path, pair, ignored)
    }

    pub(super) fn compare_secrets<T: PartialEq>(&mut self, path: &str, pair: ResponsePair<T>) {
        match self.require_both(path, pair) {
            Some([old, new]) if old == new => self.report.equal += 1,
            Some(_) => self.report.add_difference(path, "the value differs"),
            None => {}
        }
    }

    fn require_both<T>(&mut self, path: &str, pair: ResponsePair<T>) -> Option<[T; 2]> {
        match pair {
            [Some(old), Some(new)] => return Some([old, new]),
            [Some(_), None] => self.report.add_difference(path, "only on the source"),
            [None, Some(_)] => self.report.add_difference(path, "only on the target"),
            [None, None] => {}
        }
        None
    }
}
