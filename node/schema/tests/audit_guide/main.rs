//! The audit guide names only files and tests that exist, covers the whole threat model and every
//! direct call of a cipher, and states the sizes of its stages.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test")]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// Cargo starts a test in the directory of its package.
const TOP: &str = "../..";
const GUIDE: &str = "docs/reference/audit-guide.md";
const SOURCE_FOLDERS: [&str; 4] = ["api/", "node/", "raft/", "seal/"];
/// By how much a stated size may be off, so that ordinary changes need not update it.
const TOLERANCE_PERCENT: usize = 15;
/// The files that are exempt from a ban in `clippy.toml` other than that of the ciphers.
const OTHER_EXEMPTIONS: [&str; 4] = [
    "api/kit/src/case.rs",
    "api/kit/src/http_client.rs",
    "node/base/src/clock.rs",
    "raft/src/process/mod.rs",
];

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(TOP).join(path)).unwrap_or_default()
}

/// The text below `heading`, up to the next heading.
fn section<'a>(page: &'a str, heading: &str) -> Option<&'a str> {
    let (_, rest) = page.split_once(&format!("# {heading}\n"))?;
    rest.split("\n#").next()
}

/// The cells of each row of the table in `text`, without its header.
fn table_rows(text: &str) -> Vec<Vec<&str>> {
    let rows = text.lines().filter(|line| line.starts_with('|')).skip(2);
    rows.map(|row| row.split('|').skip(1).map(str::trim).collect())
        .collect()
}

/// The code spans that name a file, a folder, or a function as `FILE::NAME`.
fn references(text: &str) -> impl Iterator<Item = &str> {
    let spans = text.split('`').skip(1).step_by(2);
    spans.filter(|span| SOURCE_FOLDERS.iter().any(|top| span.starts_with(top)))
}

/// The attributes and comments before the function `name` in `source`, if it has one.
fn preamble<'a>(source: &'a str, name: &str) -> Option<&'a str> {
    let (before, _) = source.split_once(&format!("fn {name}("))?;
    before.rsplit("\n\n").next()
}

fn is_test(source: &str, name: &str) -> bool {
    let has_attribute = |text: &str| text.contains("#[test]") || text.contains("#[tokio::test");
    preamble(source, name).is_some_and(has_attribute)
}

/// The Rust files at or below `path`, except those of tests and fuzz targets.
fn production_files(path: &Path) -> Vec<PathBuf> {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if ["tests", "testing", "fuzz", "examples", "target"].contains(&name)
        || name.ends_with("_tests")
    {
        return Vec::new();
    }
    match fs::read_dir(Path::new(TOP).join(path)) {
        Ok(entries) => entries
            .flat_map(|entry| production_files(&path.join(entry.unwrap().file_name())))
            .collect(),
        Err(_) if path.extension().is_some_and(|it| it == "rs") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// The text of a file, up to its module of tests.
fn production_code(file: &Path) -> String {
    let source = read(file);
    let code = source.split("#[cfg(test)]\nmod tests {").next();
    code.unwrap().to_owned()
}

/// The name, the stated size and the files of each stage. A file belongs to the first that names it.
fn stages(guide: &str) -> Vec<(&str, usize, Vec<PathBuf>)> {
    let mut seen = BTreeSet::new();
    let mut stages = Vec::new();
    for row in table_rows(section(guide, "Three stages").unwrap()) {
        let named = references(section(guide, row[0]).unwrap());
        let files = named.flat_map(|path| production_files(Path::new(path)));
        let files = files.filter(|file| seen.insert(file.clone())).collect();
        stages.push((row[0], row[1].replace(',', "").parse().unwrap(), files));
    }
    stages
}

#[test]
fn the_guide_names_only_files_and_functions_that_exist() {
    let guide = read(GUIDE);
    let is_missing = |reference: &&str| match reference.split_once("::") {
        Some((file, name)) => preamble(&read(file), name).is_none(),
        None => !Path::new(TOP).join(reference).exists(),
    };
    let missing: Vec<_> = references(&guide).filter(is_missing).collect();
    assert!(missing.is_empty(), "correct these in {GUIDE}: {missing:#?}");
}

#[test]
fn every_attacker_of_the_threat_model_has_code_and_tests() {
    let (guide, model) = (read(GUIDE), read("docs/concepts/security.md"));
    let attackers = table_rows(section(&model, "Threat model").unwrap());
    assert!(!attackers.is_empty());
    for attacker in attackers.iter().map(|row| row[0]) {
        let defenses = table_rows(section(&guide, attacker).unwrap_or_default());
        assert!(!defenses.is_empty(), "{GUIDE} lacks \"{attacker}\"");
        for row in defenses {
            let names_both = references(row[1]).count() > 0 && references(row[2]).count() > 0;
            assert!(names_both, "no code or no test: {}", row[0]);
            for test in references(row[2]) {
                let (file, name) = test.split_once("::").unwrap_or_default();
                assert!(is_test(&read(file), name), "{test} is not a test");
            }
        }
    }
}

#[test]
fn the_stages_have_about_their_stated_sizes() {
    let guide = read(GUIDE);
    let stages = stages(&guide);
    assert_eq!(stages.len(), 3);
    let (mut report, mut is_accurate) = (String::new(), true);
    for (name, stated, files) in stages {
        let lines = |file: &PathBuf| production_code(file).lines().count();
        let actual: usize = files.iter().map(lines).sum();
        is_accurate &= stated.abs_diff(actual) * 100 <= actual * TOLERANCE_PERCENT;
        report += &format!("{name}: {actual} lines, stated as {stated}\n");
    }
    print!("{report}");
    assert!(is_accurate, "update the sizes in {GUIDE}:\n{report}");
}

#[test]
fn every_direct_call_of_a_cipher_is_in_a_stage() {
    let guide = read(GUIDE);
    let mut covered: BTreeSet<_> = OTHER_EXEMPTIONS.map(PathBuf::from).into();
    covered.extend(stages(&guide).into_iter().flat_map(|(_, _, files)| files));
    let outside: Vec<_> = SOURCE_FOLDERS
        .iter()
        .flat_map(|top| production_files(Path::new(top)))
        .filter(|file| !covered.contains(file))
        .filter(|file| production_code(file).contains("clippy::disallowed_methods"))
        .collect();
    assert!(
        outside.is_empty(),
        "add these to a stage of {GUIDE}, or to OTHER_EXEMPTIONS if they use no cipher: {outside:#?}"
    );
}
