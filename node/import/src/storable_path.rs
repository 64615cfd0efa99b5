//! Which paths the server can store.

/// The maximum length of a path, in bytes. The server stores paths of up to 4096 bytes.
const MAX_PATH_LEN: usize = 3900;

/// Whether the server can store a record under `path`, after adding its own prefix and name. A path
/// that it cannot store would make it reject the whole import.
pub(crate) fn is_storable_path(path: &str) -> bool {
    let is_name = |segment: &str| !matches!(segment, "" | "..");
    path.len() <= MAX_PATH_LEN
        && path.split('/').all(is_name)
        && !path.chars().any(char::is_control)
}
