//! Each folder of `src` uses only those below it.

use std::{fs, path::Path};

/// From the top.
const LAYERS: [&str; 12] = [
    "fuzz", "format0", "import", "http", "dispatch", "jobs", "sys", "state", "audit", "message",
    "storage", "ports",
];

/// The first segment of every path that starts with `crate::`, outside comments.
fn imports(source: &str) -> Vec<String> {
    let lines = source.lines().filter(|line| !line.trim().starts_with("//"));
    let code: String = lines.flat_map(|line| line.split_whitespace()).collect();
    let segment = |path: &str| {
        path.chars()
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect()
    };
    let mut found = Vec::new();
    for path in code.split("crate::").skip(1) {
        if !path.starts_with('{') {
            found.push(segment(path));
            continue;
        }
        let mut depth = 0;
        for (at, character) in path.char_indices() {
            depth += i32::from(character == '{') - i32::from(character == '}');
            match (depth, character) {
                (0, _) => break,
                (1, '{' | ',') => found.push(segment(&path[at + 1..])),
                _ => {}
            }
        }
    }
    found.retain(|name: &String| !name.is_empty());
    found
}

fn check(path: &Path, allowed: &[&str], faults: &mut Vec<String>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            check(&entry.unwrap().path(), allowed, faults);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let mut names = imports(&fs::read_to_string(path).unwrap());
        names.retain(|name| !allowed.contains(&name.as_str()));
        faults.extend(
            names
                .iter()
                .map(|name| format!("{} uses crate::{name}", path.display())),
        );
    }
}

#[test]
fn imports_point_down() {
    assert_eq!(
        imports("use crate::{a::{b, c}, d};\n// crate::e\ncrate::f::g()"),
        ["a", "d", "f"]
    );
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut faults = Vec::new();
    for entry in fs::read_dir(&source).unwrap() {
        let name = entry.unwrap().file_name();
        match LAYERS.iter().position(|layer| name == *layer) {
            Some(at) => check(&source.join(name), &LAYERS[at..], &mut faults),
            None => assert_eq!(name, "lib.rs", "every other file belongs to a layer"),
        }
    }
    assert_eq!(faults, [""; 0]);
}
