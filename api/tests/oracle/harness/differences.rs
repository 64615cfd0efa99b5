//! The list in docs/reference/compatibility.md of where Strongroom's access control is stricter
//! than Vault's.

use std::collections::BTreeSet;

const HEADING: &str = "## Stricter access control";

/// The IDs in the first column of the list.
pub(crate) fn listed() -> BTreeSet<String> {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/compatibility.md"
    );
    parse(&std::fs::read_to_string(path).unwrap())
}

fn parse(page: &str) -> BTreeSet<String> {
    let mut lines = page.lines().skip_while(|line| *line != HEADING);
    assert!(lines.next().is_some(), "the page has no `{HEADING}`");
    let section = lines.take_while(|line| !line.starts_with("## "));
    let mut ids = BTreeSet::new();
    // The first two rows are the table's header.
    for row in section.filter(|line| line.starts_with('|')).skip(2) {
        let id = row
            .strip_prefix("| `")
            .and_then(|row| row.split_once("` |"));
        let (id, _) = id.unwrap_or_else(|| panic!("a row without an ID: {row}"));
        assert!(ids.insert(id.to_owned()), "{id} is listed twice");
    }
    ids
}

#[test]
fn only_the_rows_of_the_section_count() {
    let page = format!(
        "| `a` | x |\n{HEADING}\nText.\n\n| ID | Vault |\n|---|---|\n| `b-c` | `x` |\n\n## Next\n| `d` | x |\n"
    );
    assert_eq!(parse(&page), ["b-c".to_owned()].into());
}
