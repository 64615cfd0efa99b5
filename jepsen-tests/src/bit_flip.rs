//! Flips one bit in a node's files, as a failing disk would.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

/// Flips a bit in the written part of a file below `dir`, preferably one whose path contains
/// `preferred`, and returns its location. The node may be running and deleting files concurrently.
///
/// # Panics
/// If no file has any content.
pub fn flip_a_bit(dir: &Path, preferred: &str, random: &mut StdRng) -> String {
    let mut all = files(dir);
    all.shuffle(random);
    all.sort_by_key(|file| !file.to_string_lossy().contains(preferred));
    let flipped = all.iter().find_map(|path| {
        let at = flip_in(path, random)?;
        let name = path.strip_prefix(dir).unwrap();
        Some(format!("byte {at} of {}", name.display()))
    });
    flipped.unwrap_or_else(|| panic!("nothing is stored in {}", dir.display()))
}

/// The offset of the changed byte; `None` if the file is empty or gone.
fn flip_in(path: &Path, random: &mut StdRng) -> Option<usize> {
    let bytes = fs::read(path).ok()?;
    let pages = bytes.chunks(512).take_while(|page| **page != [0; 512]);
    let written: usize = pages.map(<[u8]>::len).sum();
    let at = (written > 0).then(|| random.random_range(0..written))?;
    let flipped = bytes[at] ^ (1 << random.random_range(0..8));
    let file = fs::File::options().write(true).open(path).ok()?;
    file.write_all_at(&[flipped], at as u64)
        .expect("a node's file");
    Some(at)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let below = |path: PathBuf| {
        if path.is_dir() {
            files(&path)
        } else {
            vec![path]
        }
    };
    entries.flat_map(|entry| below(entry.path())).collect()
}
