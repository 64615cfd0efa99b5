//! Reads the source's unseal keys: from a prompt without echo, or one from each line of standard
//! input.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read},
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
};

use strongroom_kit::encoding;
use strongroom_seal::{secret::SecretBytes, shares::combine};
use zeroize::Zeroizing;

/// The maximum number of bytes read from standard input for each key.
const MAX_INPUT_BYTES: usize = 1024;
/// The length of the key. With a threshold above 1, each share is one byte longer.
const KEY_BYTES: usize = 32;
/// How often the prompt is repeated for a mistyped key.
const MAX_RETRIES: u8 = 2;

type ShareBytes = Zeroizing<Vec<u8>>;

/// Why the shares yield no key. No text contains any part of a share.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadSharesError {
    #[error("the unseal keys cannot be read")]
    Read(#[from] io::Error),
    #[error(
        "the unseal keys cannot be read: standard input is the snapshot, and there is no terminal"
    )]
    NoTerminal,
    #[error(
        "too few unseal keys: the snapshot needs {threshold}, one on each line, and standard input \
         has {provided}"
    )]
    TooFew { threshold: u8, provided: usize },
    #[error("unseal key {number} {mistake}")]
    Mistyped { number: u8, mistake: ShareMistake },
    #[error("the unseal keys do not open the snapshot: they are not shares of one key")]
    SharesOfDifferentKeys,
}

/// What is wrong with one share. At a prompt, the operator may type it again.
#[derive(Debug, thiserror::Error)]
pub(super) enum ShareMistake {
    #[error("was already provided")]
    Duplicate,
    #[error("is not valid: it must be {len} bytes in base64 or hexadecimal")]
    Invalid { len: usize },
}

/// Reads `threshold` shares and combines them.
pub(super) fn read_and_combine(
    threshold: u8,
    snapshot: &File,
) -> Result<SecretBytes, ReadSharesError> {
    // Bypass `Stdin`: its buffer is never zeroized, and another thread may hold its lock.
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    if is_same_file(&input, snapshot) {
        File::open("/dev/tty").map_err(|_| ReadSharesError::NoTerminal)?;
    } else if !input.is_terminal() {
        return collect_shares(threshold, 0, |_, _| read_line(&mut input));
    }
    collect_shares(threshold, MAX_RETRIES, |number, retry_hint| {
        let prompt = format!(
            "{retry_hint}Unseal key {number} of {threshold} of the source (will be hidden): "
        );
        let typed = rpassword::prompt_password(prompt)?;
        Ok(Some(Zeroizing::new(typed.into_bytes())))
    })
}

fn is_same_file(first: &File, second: &File) -> bool {
    let id = |file: &File| {
        file.metadata()
            .ok()
            .map(|metadata| (metadata.dev(), metadata.ino()))
    };
    id(first).is_some_and(|first| Some(first) == id(second))
}

/// Reads the next line that is not blank. Returns `None` at the end of the input.
fn read_line(input: &mut dyn Read) -> io::Result<Option<ShareBytes>> {
    let mut line: ShareBytes = Zeroizing::new(Vec::with_capacity(MAX_INPUT_BYTES));
    let mut byte = [0_u8];
    for _ in 0..MAX_INPUT_BYTES {
        let is_end = input.read(&mut byte)? == 0;
        let is_blank = line.trim_ascii().is_empty();
        if is_end || (matches!(byte, [b'\n' | b'\r']) && !is_blank) {
            return Ok((!is_blank).then_some(line));
        }
        line.extend(byte);
    }
    Err(io::Error::other("a line is too long"))
}

/// Collects and combines `threshold` shares. `next_input` is called with the number of the key and,
/// for a retry, a line that explains the mistake.
fn collect_shares(
    threshold: u8,
    retries: u8,
    mut next_input: impl FnMut(u8, &str) -> io::Result<Option<ShareBytes>>,
) -> Result<SecretBytes, ReadSharesError> {
    let len = KEY_BYTES + usize::from(threshold > 1);
    let mut shares: Vec<ShareBytes> = Vec::new();
    for number in 1..=threshold {
        let mut retries_left = retries;
        let mut retry_hint = String::new();
        let share = loop {
            let Some(text) = next_input(number, &retry_hint)? else {
                return Err(ReadSharesError::TooFew {
                    threshold,
                    provided: shares.len(),
                });
            };

            let mistake = match decode_share(&text, len) {
                Some(share) if !shares.contains(&share) => break share,
                Some(_) => ShareMistake::Duplicate,
                None => ShareMistake::Invalid { len },
            };
            if retries_left == 0 {
                return Err(ReadSharesError::Mistyped { number, mistake });
            }
            retries_left -= 1;
            retry_hint = format!("That key {mistake}.\n");
        };
        shares.push(share);
    }

    combine(&shares, threshold).map_err(|_| ReadSharesError::SharesOfDifferentKeys)
}

fn decode_share(text: &[u8], len: usize) -> Option<ShareBytes> {
    let text = encoding::trimmed(str::from_utf8(text).ok()?);
    let mut share = Zeroizing::new(vec![0; len]);
    if hex::decode_to_slice(text, share.as_mut_slice()).is_err() {
        share = encoding::base64(text).ok()?;
    }
    (share.len() == len).then_some(share)
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
    use strongroom_base::errors::format_chain;
    use strongroom_seal::shares::split;

    use super::{collect_shares, read_line};

    fn key(threshold: u8, input: &str) -> Result<Vec<u8>, String> {
        let mut input = input.as_bytes();
        let key = collect_shares(threshold, 0, |_, _| read_line(&mut input));
        key.map(|key| key.to_vec())
            .map_err(|error| format_chain(&error))
    }

    #[test]
    fn shares_are_lines_of_base64_or_hexadecimal() {
        let shares = split(&[5; 32], 3, 2).unwrap();
        let (one, two) = (hex::encode(&*shares[0]), BASE64.encode(&*shares[2]));
        assert_eq!(key(2, &format!("\n{one}\r\n\n {two}")), Ok(vec![5; 32]));
        assert_eq!(key(2, &format!("\u{feff}{one}\r{two}\r")), Ok(vec![5; 32]));
        assert_eq!(key(1, &BASE64.encode([5; 32])), Ok(vec![5; 32]));
        for (input, expected) in [
            (format!("{one}\n"), "too few"),
            (format!("{one}\n{one}\n"), "key 2 was already provided"),
            (format!("{one}\nhvs.token\n"), "key 2 is not valid"),
            ("a".repeat(2000), "too long"),
        ] {
            let error = key(2, &input).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
