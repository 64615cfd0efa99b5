//! Converts KV mounts of both versions. Values are copied byte for byte.

mod messages;
#[cfg(test)]
mod tests;
mod versioned;

use strongroom_engines::import::kv_v1_secret;
use strongroom_kit::{StorageWrite, ZeroizingVec};

use crate::{ImportError, error::ConversionError, job::MountJob, source::json_record::JsonRecord};

/// The maximum length, in bytes, of a storage path after `logical/<uuid>/`.
const MAX_PATH_LEN: usize = 4096 - 45;
/// The bytes of a Raft entry that are reserved for the value's path and the overhead of encryption.
const ENTRY_OVERHEAD_BYTES: usize = 8 << 10;

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let options = job.mount.target.options.as_ref();
    let version = options.and_then(|options| options.get("version"));
    if version.is_some_and(|version| version == "2") {
        return versioned::convert(job);
    }
    job.convert_each("", |name, data| {
        check_name(name, MAX_PATH_LEN)?;
        put_secret_data(
            job,
            name,
            kv_v1_secret(name, ZeroizingVec::new(data.to_vec()))?,
        )
    })?;
    Ok(())
}

/// Fails for a name that is longer than `max_len` bytes, or that no request can reach.
fn check_name(name: &str, max_len: usize) -> Result<(), ConversionError> {
    if name.len() > max_len {
        return Err(ConversionError::Skipped(format!(
            "its path is longer than {max_len} bytes; copy the secret to a shorter path"
        )));
    }
    let has_invalid_segment = name
        .split('/')
        .any(|segment| matches!(segment, "" | "." | ".."));
    if has_invalid_segment || name.contains(char::is_control) {
        return Err(ConversionError::skipped(
            "its path has a control character, or an empty, `.` or `..` segment; copy the secret \
             to another path",
        ));
    }
    Ok(())
}

/// In an [atomic conversion](MountJob::convert_atomically): queues the write of a secret's data.
/// Fails if the data is too large for any cluster to store.
fn put_secret_data(
    job: &MountJob<'_, '_>,
    subject: &str,
    write: StorageWrite,
) -> Result<(), ConversionError> {
    let size = write.value.as_ref().map_or(0, |value| value.len()) + ENTRY_OVERHEAD_BYTES;
    if size > 4 << 20 {
        return Err(ConversionError::skipped(
            "it exceeds the largest max_entry_size, 4 MiB; split the secret",
        ));
    }
    if size > 1 << 20 {
        job.report_difference(
            subject,
            "it is imported, but writing it again may exceed the default max_entry_size of 1 MiB; \
             raise that setting",
        );
    }
    if write.value.as_ref().is_some_and(|json| is_too_deep(json)) {
        job.report_difference(
            subject,
            "it can be read, but not patched or written again, because it is nested more than 127 \
             levels deep",
        );
    }
    job.put(write);
    Ok(())
}

/// Whether `json` exceeds the parser's depth limit. Few secrets have enough brackets to be parsed.
fn is_too_deep(json: &[u8]) -> bool {
    let mut brackets = json.iter().filter(|byte| matches!(byte, b'{' | b'['));
    brackets.nth(127).is_some() && JsonRecord::parse(json).is_err()
}
