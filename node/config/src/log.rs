//! `log_file` and its rotation.

use std::time::Duration;

use strongroom_telemetry::log_file::LogFileOptions;

use super::{
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
    values::parse_signed,
};

settings! {
    table:
    /// Also write the log to this file, or to `vault.log` in this directory
    LOG_FILE = Setting::with_default_text("log_file", "none");
    /// Rotate the log file at this age
    LOG_ROTATE_DURATION: Duration = Setting::new("log_rotate_duration", Duration::from_secs(24 * 3600));
    /// Rotate the log file at this size, in bytes; 0 is no limit
    LOG_ROTATE_BYTES: u64 = Setting::new("log_rotate_bytes", 0);
    /// Number of rotated files to keep; 0 keeps all, -1 none
    LOG_ROTATE_MAX_FILES: i64 = Setting::new("log_rotate_max_files", 0);
}

pub(super) fn take_log_file_options(
    top: &mut ConfigSection,
    report: &mut ConfigReport,
) -> LogFileOptions {
    let duration = top.take_duration(LOG_ROTATE_DURATION, report);
    let bytes = top.take_number(LOG_ROTATE_BYTES, 0..=u64::MAX, report);
    let files = top.take_parsed(LOG_ROTATE_MAX_FILES, "a whole number", parse_signed, report);
    LogFileOptions {
        path: top
            .take_string(LOG_FILE, report)
            .map(|path| path.value.into()),
        max_age: duration
            .map(|duration| duration.value)
            .filter(|duration| !duration.is_zero())
            .unwrap_or(LOG_ROTATE_DURATION.default),
        max_bytes: bytes.unwrap_or(LOG_ROTATE_BYTES.default),
        max_files: files.map_or(LOG_ROTATE_MAX_FILES.default, |files| files.value),
    }
}
