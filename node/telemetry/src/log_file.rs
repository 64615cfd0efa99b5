//! Writes the server's log to standard error and to a file, which it rotates by age and size.
//!
//! Invariants
//! - An unwritable file never stops the node: every line still goes to standard error, and the file
//!   is retried later.
//! - No line is split across two files, and only files that match the name pattern of rotated logs
//!   are deleted.
//!
//! Source: the file names and mode follow Vault's `log_file`.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::{Duration, UNIX_EPOCH},
};

use parking_lot::Mutex;
use strongroom_base::clock;
use strongroom_core::ports::MonitorFormat;
use tracing::{Level, Subscriber};
use tracing_subscriber::{Layer, registry::LookupSpan};

use super::log_line::{LogLine, LogLineLayer};

/// The file name if `log_file` is a directory. It is Vault's, so that existing log collectors find
/// the file.
const DEFAULT_FILE_NAME: &str = "vault.log";
/// Delay before retrying after a failure to open or rotate the file.
const RETRY_DELAY_MS: u64 = 10_000;
/// Width of the timestamp in a rotated file's name, which is in nanoseconds since the Unix epoch.
const TIMESTAMP_DIGITS: usize = 19;

static LOG_FILE: OnceLock<Mutex<LogFile>> = OnceLock::new();

/// `log_file` and `log_rotate_*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFileOptions {
    /// A file or a directory. `None` disables the log file.
    pub path: Option<PathBuf>,
    /// Age at which the file is rotated. Zero is no limit.
    pub max_age: Duration,
    /// Size at which the file is rotated. Zero is no limit.
    pub max_bytes: u64,
    /// Number of rotated files to keep. Zero keeps all, and a negative number keeps none.
    pub max_files: i64,
}

/// Makes [`layer`] write to the configured file, if there is one.
pub fn configure(options: &LogFileOptions) {
    if let Some(path) = &options.path {
        LOG_FILE.get_or_init(|| Mutex::new(LogFile::new(path, options.clone())));
    }
}

/// Opens the file immediately, and logs any failure. Called at startup, and after another program
/// has rotated the file.
pub fn reopen() {
    let Some(file) = LOG_FILE.get() else { return };
    let mut file = file.lock();
    let path = file.path.clone();
    let opened = file.reopen(clock::now_ms());
    file.is_failing = opened.is_err();
    // Release the lock first, because logging takes it.
    drop(file);
    if let Err(error) = opened {
        tracing::error!(
            %error,
            path = %path.display(),
            "log_file cannot be opened; the log goes to standard error only"
        );
    }
}

/// The layer that writes every event to standard error and the log file.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(format: MonitorFormat) -> impl Layer<S> {
    LogLineLayer(move |line: &LogLine| write(line, format))
}

fn write(line: &LogLine, format: MonitorFormat) {
    let mut text = line.render(format);
    if let Some(file) = LOG_FILE.get() {
        let mut file = file.lock();
        let written = file.append(text.as_bytes(), clock::now_ms());
        let was_failing = std::mem::replace(&mut file.is_failing, written.is_err());
        if let Err(error) = written
            && !was_failing
        {
            // Bypass `tracing`, which is in the middle of writing this line.
            let path = file.path.display();
            let message = format!("log_file {path} cannot be written or rotated: {error}");
            text += &LogLine::notice(Level::ERROR, module_path!(), message).render(format);
        }
    }
    // A closed log pipe must not stop a node.
    drop(io::stderr().write_all(text.as_bytes()));
}

struct LogFile {
    path: PathBuf,
    options: LogFileOptions,
    file: Option<File>,
    size_bytes: u64,
    created_ms: u64,
    /// After a failure, the file is not opened or rotated before this time.
    retry_at_ms: u64,
    /// Whether the last attempt failed, so that a persistent failure is reported only once.
    is_failing: bool,
}

impl LogFile {
    fn new(path: &Path, options: LogFileOptions) -> Self {
        let is_directory = path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/");
        Self {
            path: if is_directory {
                path.join(DEFAULT_FILE_NAME)
            } else {
                path.to_owned()
            },
            options,
            file: None,
            size_bytes: 0,
            created_ms: 0,
            retry_at_ms: 0,
            is_failing: false,
        }
    }

    fn append(&mut self, line: &[u8], now_ms: u64) -> io::Result<()> {
        let prepared = self.open_or_rotate_if_due(now_ms);
        if prepared.is_err() {
            self.retry_at_ms = now_ms.saturating_add(RETRY_DELAY_MS);
        }
        // Keep writing to the current file even if it could not be rotated.
        let Some(file) = &mut self.file else {
            return prepared.and(Err(io::ErrorKind::NotFound.into()));
        };
        file.write_all(line)?;
        self.size_bytes = self.size_bytes.saturating_add(line.len() as u64);
        prepared
    }

    fn open_or_rotate_if_due(&mut self, now_ms: u64) -> io::Result<()> {
        if now_ms < self.retry_at_ms {
            return Ok(());
        }
        if self.file.is_none() {
            self.reopen(now_ms)?;
        }
        let LogFileOptions {
            max_age, max_bytes, ..
        } = self.options;
        let age = Duration::from_millis(now_ms.saturating_sub(self.created_ms));
        let is_old = !max_age.is_zero() && age >= max_age;
        let is_full = max_bytes > 0 && self.size_bytes >= max_bytes;
        if self.size_bytes > 0 && (is_old || is_full) {
            self.rotate(now_ms)?;
        }
        Ok(())
    }

    fn reopen(&mut self, now_ms: u64) -> io::Result<()> {
        let mut options = File::options();
        let file = options
            .append(true)
            .create(true)
            .mode(0o640)
            .open(&self.path)?;
        let metadata = file.metadata()?;
        // Use the creation time of a non-empty file, so that a restart does not reset its age.
        let created_ms = if metadata.len() > 0 {
            creation_time_ms(&metadata)
        } else {
            None
        };
        self.created_ms = created_ms.unwrap_or(now_ms);
        self.size_bytes = metadata.len();
        self.file = Some(file);
        Ok(())
    }

    fn rotate(&mut self, now_ms: u64) -> io::Result<()> {
        match fs::symlink_metadata(&self.path) {
            Ok(metadata) if metadata.is_file() => {}
            // Not a regular file, such as /dev/stdout, so it must not be renamed.
            Ok(_) => {
                self.size_bytes = 0;
                self.created_ms = now_ms;
                return Ok(());
            }
            // Another program has moved it.
            Err(_) => return self.reopen(now_ms),
        }

        let mut timestamps = self.list_rotated_timestamps()?;
        let after_last = timestamps.last().map_or(0, |last| last.saturating_add(1));
        let timestamp = now_ms.saturating_mul(1_000_000).max(after_last);
        fs::rename(&self.path, self.rotated_path(timestamp))?;
        timestamps.push(timestamp);
        self.file = None;
        self.reopen(now_ms)?;

        let max_retained = match self.options.max_files {
            0 => usize::MAX,
            count => usize::try_from(count).unwrap_or(0),
        };
        let mut expired = timestamps.iter().rev().skip(max_retained);
        expired.try_for_each(|timestamp| fs::remove_file(self.rotated_path(*timestamp)))
    }

    /// `vault.log` becomes `vault-TIMESTAMP.log`.
    fn rotated_path(&self, timestamp: u64) -> PathBuf {
        let mut name = self.path.file_stem().unwrap_or_default().to_owned();
        name.push(format!("-{timestamp:0TIMESTAMP_DIGITS$}."));
        name.push(self.path.extension().unwrap_or("log".as_ref()));
        self.path.with_file_name(name)
    }

    /// The timestamps of the rotated files, oldest first.
    fn list_rotated_timestamps(&self) -> io::Result<Vec<u64>> {
        let mut timestamps = Vec::new();
        for entry in fs::read_dir(self.path.with_file_name("."))? {
            let name = entry?.file_name();
            let stem = Path::new(&name).file_stem().and_then(|stem| stem.to_str());
            let timestamp = stem.and_then(|stem| stem.rsplit_once('-')?.1.parse().ok());
            if let Some(timestamp) = timestamp
                && self.rotated_path(timestamp).file_name() == Some(&name)
            {
                timestamps.push(timestamp);
            }
        }
        timestamps.sort_unstable();
        Ok(timestamps)
    }
}

/// Milliseconds since the Unix epoch, if the file system records creation times.
fn creation_time_ms(metadata: &fs::Metadata) -> Option<u64> {
    let since_epoch = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since_epoch.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn log_file(path: &Path, max_bytes: u64, max_files: i64) -> LogFile {
        let options = LogFileOptions {
            path: None,
            max_age: Duration::from_secs(60),
            max_bytes,
            max_files,
        };
        LogFile::new(path, options)
    }

    /// The contents of the files in `dir`, in the order of their names.
    fn contents(dir: &Path) -> Vec<String> {
        let mut paths: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        paths.sort();
        paths
            .iter()
            .map(|path| fs::read_to_string(path).unwrap())
            .collect()
    }

    #[test]
    fn full_files_are_rotated_and_only_the_oldest_of_them_deleted() {
        for (max_files, want) in [
            (0, &["ab", "cd", "ef", "audit", "g"][..]),
            (2, &["cd", "ef", "audit", "g"]),
            (-1, &["audit", "g"]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("vault-2024.log"), "audit").unwrap();
            let mut file = log_file(dir.path(), 2, max_files);
            for line in b"abcdefg" {
                file.append(&[*line], NOW).unwrap();
            }
            assert_eq!(contents(dir.path()), want, "{max_files}");
            assert!(dir.path().join("vault.log").exists());
        }
    }

    #[test]
    fn an_old_file_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = log_file(&dir.path().join("server"), 0, 0);
        for (line, after_ms) in [(b"a", 0), (b"b", 59_999), (b"c", 60_000), (b"d", 60_001)] {
            file.append(line, NOW + after_ms).unwrap();
        }
        assert_eq!(contents(dir.path()), ["cd", "ab"]);
        assert!(dir.path().join("server-1800000060000000000.log").exists());
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_tried_again() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("later/");
        let mut file = log_file(&dir, 0, 0);
        assert!(file.append(b"a", NOW).is_err());
        fs::create_dir(&dir).unwrap();
        file.append(b"b", NOW + RETRY_DELAY_MS).unwrap();
        assert_eq!(contents(&dir), ["b"]);
    }
}
