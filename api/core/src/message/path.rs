//! Rules for the characters and segments of a request's path.

/// Whether a character is invisible, or changes how the rest is displayed, so that it could make
/// different names look the same. Letters that merely look alike are not detected.
pub(crate) fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
            | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Why no request could address a path.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidPathError {
    #[error("must not contain a `.` or `..` segment")]
    Relative,
    #[error("must not contain unprintable characters")]
    Unprintable,
}

/// Rejects relative segments and unprintable characters, as for URLs, in a path that arrives in a
/// request's body.
pub(crate) fn validate_path(path: &str) -> Result<(), InvalidPathError> {
    if path.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Err(InvalidPathError::Relative);
    }
    if path.chars().any(is_unprintable) {
        return Err(InvalidPathError::Unprintable);
    }
    Ok(())
}
