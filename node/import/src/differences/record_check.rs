//! Runs tables of checks on the JSON records of a mount.

use serde_json::Value;
use strongroom_api::mounts::Mount;

use super::dialect::SourceDialect;
use crate::{
    FindingEffect, ImportError,
    job::MountJob,
    source::{
        ConversionStatus,
        json_record::{JsonRecord, is_zero},
    },
};

/// A difference that depends on the settings of an object.
pub(super) struct RecordCheck {
    /// Pairs of a mount type, such as `pki` or `auth/ldap`, and the prefix of the records to check.
    pub(super) records: &'static [(&'static str, &'static str)],
    pub(super) applies: fn(&CheckedRecord<'_>) -> bool,
    pub(super) reason: &'static str,
}

/// A converted record, as the source stored it.
pub(super) struct CheckedRecord<'a> {
    stored: JsonRecord,
    token_type: &'static str,
    pub(super) mount: &'a Mount,
    pub(super) dialect: SourceDialect,
}

impl CheckedRecord<'_> {
    /// The field at `path`, such as `a.b`, or `null`.
    pub(super) fn field(&self, path: &str) -> &Value {
        let mut names = path.split('.');
        let first = names.next().and_then(|name| self.stored.peek(name));
        let value = first.and_then(|first| names.try_fold(first, |value, name| value.get(name)));
        value.unwrap_or(&Value::Null)
    }

    /// Whether a field has a nonzero value.
    pub(super) fn has(&self, path: &str) -> bool {
        !is_zero(self.field(path))
    }

    pub(super) fn text(&self, path: &str) -> &str {
        self.field(path).as_str().unwrap_or_default()
    }

    pub(super) fn number(&self, path: &str) -> u64 {
        self.field(path).as_u64().unwrap_or(0)
    }

    /// The number in `token_NAME`, or else in the deprecated `NAME`.
    pub(super) fn token_setting(&self, name: &str) -> u64 {
        match self.number(&format!("token_{name}")) {
            0 => self.number(name),
            number => number,
        }
    }

    /// Whether the role or its mount selects batch tokens, always or by default.
    pub(super) fn issues_batch_tokens(&self) -> bool {
        self.token_type.ends_with("batch") || self.mount.config.token_type.ends_with("batch")
    }
}

pub(super) fn run(job: &MountJob<'_, '_>, checks: &[RecordCheck]) -> Result<(), ImportError> {
    let qualified_type = job.mount.qualified_type();
    for check in checks {
        for (mount_type, prefix) in check.records {
            if qualified_type == *mount_type {
                run_below(job, check, prefix)?;
            }
        }
    }
    Ok(())
}

fn run_below(job: &MountJob<'_, '_>, check: &RecordCheck, prefix: &str) -> Result<(), ImportError> {
    for name in job.source.relative_paths(prefix) {
        let path = [prefix, name].concat();
        let Some(mut stored) = read_converted(job, &path)? else {
            continue;
        };
        let record = CheckedRecord {
            token_type: stored.take_token_type().unwrap_or_default(),
            stored,
            mount: &job.mount.target,
            dialect: SourceDialect::of(job.context.source),
        };
        if (check.applies)(&record) {
            job.add_finding(FindingEffect::Changed, &path, check.reason);
        }
    }
    Ok(())
}

/// Reads the JSON record at `path`, unless it was left out or disabled.
pub(super) fn read_converted(
    job: &MountJob<'_, '_>,
    path: &str,
) -> Result<Option<JsonRecord>, ImportError> {
    if job.source.status(path) != Some(ConversionStatus::Converted) {
        return Ok(None);
    }
    let json = job.source.get(path)?;
    Ok(json.and_then(|json| JsonRecord::parse(&json).ok()))
}
