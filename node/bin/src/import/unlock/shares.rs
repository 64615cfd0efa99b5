//! The source's unseal keys: typed without echo, or one on each line of standard input.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read},
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
};

use strongroom_kit::encoding;
use strongroom_seal::{secret::SecretBytes, shares::combine};
use zeroize::Zeroizing;

/// Bytes of standard input that are read for each key.
const MAX_INPUT: usize = 1024;
/// Bytes of the key. One of several shares has one more.
const KEY: usize = 32;
/// How often a mistyped key is asked for again.
const RETRIES: u8 = 2;

type Bytes = Zeroizing<Vec<u8>>;

/// Reads `threshold` shares and combines them.
pub(super) fn ask(threshold: u8, snapshot: &File) -> Result<SecretBytes, String> {
    // Not through `Stdin`: its buffer is never wiped, and another thread may hold its lock.
    let input = io::stdin().as_fd().try_clone_to_owned();
    let mut input = File::from(input.map_err(|error| unreadable(&error))?);
    if is_same_file(&input, snapshot) {
        File::open("/dev/tty").map_err(|_| {
            "the unseal keys cannot be read: standard input is the snapshot, and there is no terminal"
        })?;
    } else if !input.is_terminal() {
        return collect(threshold, 0, |_, _| line(&mut input));
    }
    collect(threshold, RETRIES, |number, mistake| {
        let prompt =
            format!("{mistake}Unseal key {number} of {threshold} of the source (will be hidden): ");
        let typed = rpassword::prompt_password(prompt)?;
        Ok(Some(Zeroizing::new(typed.into_bytes())))
    })
}

fn is_same_file(one: &File, other: &File) -> bool {
    let id = |file: &File| file.metadata().ok().map(|it| (it.dev(), it.ino()));
    id(one).is_some_and(|one| Some(one) == id(other))
}

fn unreadable(error: &io::Error) -> String {
    format!("the unseal keys cannot be read: {error}")
}

/// The next line that is not blank.
fn line(input: &mut dyn Read) -> io::Result<Option<Bytes>> {
    let mut line: Bytes = Zeroizing::new(Vec::with_capacity(MAX_INPUT));
    let mut byte = [0_u8];
    for _ in 0..MAX_INPUT {
        let is_end = input.read(&mut byte)? == 0;
        let is_blank = line.trim_ascii().is_empty();
        if is_end || (byte == *b"\n" && !is_blank) {
            return Ok((!is_blank).then_some(line));
        }
        line.extend(byte);
    }
    Err(io::Error::other("a line is too long"))
}

/// `next` gets the number of the key and, for a retry, a line that explains it.
fn collect(
    threshold: u8,
    retries: u8,
    mut next: impl FnMut(u8, &str) -> io::Result<Option<Bytes>>,
) -> Result<SecretBytes, String> {
    let len = KEY + usize::from(threshold > 1);
    let mut shares: Vec<Bytes> = Vec::new();
    for number in 1..=threshold {
        let (mut left, mut mistake) = (retries, String::new());
        let share = loop {
            let Some(text) = next(number, &mistake).map_err(|error| unreadable(&error))? else {
                return Err(format!(
                    "too few unseal keys: the snapshot needs {threshold}, one on each line, and standard input has {}",
                    shares.len()
                ));
            };
            let why = match decode(&text, len) {
                Some(share) if !shares.contains(&share) => break share,
                Some(_) => "was already provided".to_owned(),
                None => format!("is not valid: it must be {len} bytes in base64 or hexadecimal"),
            };
            if left == 0 {
                return Err(format!("unseal key {number} {why}"));
            }
            left -= 1;
            mistake = format!("That key {why}.\n");
        };
        shares.push(share);
    }
    let key = combine(&shares, threshold);
    key.map_err(|_| {
        "the unseal keys do not open the snapshot: they are not shares of one key".to_owned()
    })
}

fn decode(text: &[u8], len: usize) -> Option<Bytes> {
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
    use strongroom_seal::shares::split;

    use super::{collect, line};

    fn key(threshold: u8, input: &str) -> Result<Vec<u8>, String> {
        let mut input = input.as_bytes();
        collect(threshold, 0, |_, _| line(&mut input)).map(|key| key.to_vec())
    }

    #[test]
    fn shares_are_lines_of_base64_or_hexadecimal() {
        let shares = split(&[5; 32], 3, 2).unwrap();
        let (one, two) = (hex::encode(&*shares[0]), BASE64.encode(&*shares[2]));
        assert_eq!(key(2, &format!("\n{one}\r\n\n {two}")), Ok(vec![5; 32]));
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
