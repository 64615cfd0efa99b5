//! Fuzz target for the syntax of configuration files. It skips validation of the settings, which
//! opens files and resolves names.

use super::{
    report::ConfigReport,
    syntax::{self, ConfigSource},
};

/// Valid inputs.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let files = [
        include_str!("../../../deploy/config/one-node.hcl"),
        "a \"b\" c {\n  d = [-1.5, (true), null, { e = \"$${f}\", \"g\" : 2 }]\n  \
         h = <<-E\n  i\n  E\n}\n",
        r#"{"listener": [{"tcp": {"address": "\u00e4", "n": -1e3, "on": true, "off": null}}]}"#,
    ];
    files.map(Vec::from).into()
}

/// Whether the parser accepts `input`.
#[must_use]
pub fn check(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else {
        return false;
    };
    let source = ConfigSource {
        file_index: 0,
        name: "fuzz".into(),
        text,
    };
    let mut report = ConfigReport::default();
    syntax::parse(&source, &mut report);
    report.errors.is_empty()
}

#[test]
fn the_parser_accepts_its_seeds() {
    for (index, seed) in seeds().iter().enumerate() {
        assert!(check(seed), "seed {index}");
    }
}
