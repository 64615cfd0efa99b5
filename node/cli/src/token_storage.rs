//! Stores the CLI's token between commands, in a token helper or in `~/.vault-token`. Both are
//! shared with Vault's own tools.

mod helper;

use std::path::{Path, PathBuf};

use strongroom_base::{
    environment::Environment,
    files::{WriteMode, write_atomically},
};
use strongroom_kit::encoding;
use zeroize::Zeroizing;

use self::helper::TokenHelper;
use crate::text_input::read_text_file;

/// Maximum size of a token, password or share from standard input, a file or a token helper.
pub(crate) const MAX_SECRET_BYTES: u64 = 64 << 10;

const TOKEN_FILE_NAME: &str = ".vault-token";

/// The path of `~/.vault-token`; `None` if `HOME` is not set.
fn token_file_path(environment: &Environment) -> Option<PathBuf> {
    environment
        .get("HOME")
        .map(|home| Path::new(&home).join(TOKEN_FILE_NAME))
}

/// Returns the token from the environment, or else the stored one.
///
/// # Errors
/// The helper fails, or the token file exists and cannot be read.
pub fn load(environment: &Environment) -> std::io::Result<Option<Zeroizing<String>>> {
    if let Some((_, token)) = environment.find_prefixed("TOKEN") {
        return Ok(non_empty_token(&Zeroizing::new(token)));
    }
    if let Some(helper) = TokenHelper::from_config(environment)? {
        return Ok(non_empty_token(&helper.get()?));
    }
    let Some(path) = token_file_path(environment) else {
        return Ok(None);
    };
    match read_text_file(path, MAX_SECRET_BYTES) {
        Ok(text) => Ok(non_empty_token(&text)),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn non_empty_token(text: &str) -> Option<Zeroizing<String>> {
    let token = encoding::trimmed(text);
    if token.is_empty() {
        return None;
    }
    Some(Zeroizing::new(token.to_owned()))
}

fn is_not_found(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory
    )
}

/// Passes `token` to the helper or, if none is configured, stores it in a file that only its owner
/// can read.
///
/// # Errors
/// The helper fails, or there is no home directory, or it cannot be written to.
pub fn store(environment: &Environment, token: &str) -> std::io::Result<()> {
    if let Some(helper) = TokenHelper::from_config(environment)? {
        return helper.store(token);
    }
    let path = token_file_path(environment)
        .ok_or_else(|| std::io::Error::other("HOME is not set, so the token cannot be stored"))?;
    write_atomically(&path, token.as_bytes(), WriteMode::ReplaceShared)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_stored_token_is_loaded_unless_the_environment_has_one() {
        let home = tempfile::tempdir().unwrap();
        let home_text = home.path().display().to_string();
        let environment = Environment::from_pairs(&[("HOME", &home_text)]);
        assert!(load(&environment).unwrap().is_none());
        store(&environment, "first").unwrap();
        store(&environment, "hvs.x").unwrap();
        assert_eq!(load(&environment).unwrap().unwrap().as_str(), "hvs.x");
        let mode = std::fs::metadata(home.path().join(TOKEN_FILE_NAME))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 1);

        let environment = Environment::from_pairs(&[
            ("HOME", &home_text),
            ("BAO_TOKEN", "b"),
            ("VAULT_TOKEN", "v"),
        ]);
        assert_eq!(load(&environment).unwrap().unwrap().as_str(), "v");
        assert!(store(&Environment::from_pairs(&[]), "x").is_err());
    }
}
