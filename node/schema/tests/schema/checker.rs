//! Each kind of change to a small workspace, and what the check makes of it.

use strongroom_schema::{ParsedWorkspace, WorkspaceSources, check, extract, feature_levels};

const FILES: &[(&str, &str)] = &[
    ("Cargo.toml", "[workspace]\nmembers = [\"api\", \"raft\"]"),
    (
        "Cargo.lock",
        "name = \"librocksdb-sys\"\nversion = \"0.19.0\"",
    ),
    ("api/Cargo.toml", "[package]\nname = \"the-api\""),
    ("raft/Cargo.toml", "[package]\nname = \"the-raft\""),
    (
        "api/src/lib.rs",
        r#"
        mod limits;
        mod roles;
        pub use self::limits::*;

        enum Feature { Regions, Later }
        impl Feature {
            fn level(self) -> u32 { match self { Self::Regions => 2, Self::Later => 3 } }
        }

        macro_rules! with_ttl {
            ($(#[$about:meta])* struct $name:ident { $($field:ident: $kind:ty,)* }) => {
                $(#[$about])* struct $name { $($field: $kind,)* token_ttl: $crate::Seconds, }
            };
        }

        const EXPIRY: &str = "sys/expiry";

        #[derive(Serialize, Deserialize)]
        struct TokenEntry { accessor: String, policies: Vec<String>, uses: u64 }

        #[derive(Deserialize)]
        struct Renewal { role_name: String }
        async fn renew(cx: Cx<'_>, stored: Renewal) {}
        fn endpoints() -> Endpoints { Endpoints::new("approle", "About", []).on_token_renewal(renew) }

        fn parse_rule(name: &str) -> Result<(), Error> {
            match name {
                "capabilities" => {}
                "control_group" => { return Err(unsupported()); }
            }
        }
        // more
        "#,
    ),
    (
        "api/src/limits.rs",
        r#"
        #[derive(Serialize, Deserialize)]
        pub struct Seconds(u64);

        #[derive(Serialize, Deserialize)]
        pub struct Limit { rate: u32 }

        #[derive(Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Usage { SignOnly, Wrap(Limit) }
        "#,
    ),
    (
        "api/src/roles.rs",
        r#"
        use crate::{Limit, Usage};

        with_ttl! {
            #[derive(Serialize, Deserialize)]
            struct Role { name: String, limits: BTreeMap<String, Limit>, usage: Option<Usage>, }
        }

        impl StoredRecord for Role { const FOLDER: &str = "role"; }
        "#,
    ),
    (
        "raft/src/lib.rs",
        r#"
        const PROTOCOL: u32 = 1;
        const IDEMPOTENCY_WINDOW_ENTRIES: u64 = 900_000;
        const HEADER: usize = 12;

        #[derive(prost::Message)]
        struct Reply {
            #[prost(uint64, tag = "1")] term: u64,
            #[prost(uint64, tag = "2")] index: u64,
            #[prost(oneof = "Kind", tags = "3")] kind: Option<Kind>,
        }

        #[derive(prost::Oneof)]
        enum Kind { #[prost(message, tag = "3")] Health(Health), }

        #[derive(prost::Message)]
        struct Health { #[prost(bool, tag = "1")] ready: bool, }

        fn frame(length: u32) -> Vec<u8> { pad(length.to_be_bytes(), HEADER) }
        fn table(table: &mut Options) { table.set_format_version(7); }
        "#,
    ),
];

/// The problems after replacing texts in all files, with `level_2` as the file of that level.
fn problems(edits: &[(&str, &str)], level_2: &str) -> String {
    let files = FILES.iter();
    let files = files.map(|(path, text)| ((*path).to_owned(), (*text).to_owned()));
    let mut sources = WorkspaceSources(files.collect());
    let level_1 = extract(&ParsedWorkspace::parse(&sources).unwrap()).unwrap();
    for (old, new) in edits {
        let edited = sources.0.iter();
        let edited = edited.map(|(path, text)| (path.replace(old, new), text.replace(old, new)));
        let edited = WorkspaceSources(edited.collect());
        assert_ne!(edited.0, sources.0, "nothing has `{old}`");
        sources = edited;
    }
    let levels = [level_1.to_string(), level_2.to_owned()];
    let checked = ParsedWorkspace::parse(&sources).and_then(|workspace| {
        let features = feature_levels(&workspace);
        Ok(check(&extract(&workspace)?, &levels, &features))
    });
    checked.map_or_else(|error| error, |problems| problems.join("\n"))
}

/// Old text, new text, and part of the report.
type Change = (&'static str, &'static str, &'static str);

#[rustfmt::skip]
const ADDITIONS: &[Change] = &[
    ("uses: u64", "uses: u64, #[serde(default, skip_serializing_if = \"is_empty\")] region: String", ".region = string, default, omitted"),
    ("rate: u32", "rate: u32, #[serde(skip_serializing_if = \"Option::is_none\")] burst: Option<u32>", ".limits.burst = option<u32>"),
    ("token_ttl: $crate::Seconds,", "token_ttl: $crate::Seconds, #[serde(default, skip_serializing_if = \"no\")] idle: bool,", ".idle = bool"),
    ("uses: u64", "uses: u64, #[serde(skip_serializing_if = \"no\")] last: Option<Seconds>", ".last = option<u64>"),
    ("uses: u64", "uses: u64, #[serde(skip_serializing_if = \"no\")] limit: Option<Limit>", ".limit.rate = u32"),
    ("role_name: String", "role_name: String, #[serde(default)] region: String", "[json api Renewal]\n.region"),
    ("SignOnly,", "SignOnly, KeyAgreement,", ".usage::key-agreement = unit"),
    ("// more", "struct Key { id: u8 } impl StoredRecord for Key { const FOLDER: &str = \"key\"; }", "[json api \"key\"]"),
    ("// more", "#[derive(Serialize, Deserialize)] struct Lease { id: u8 }", "[json api Lease]"),
    ("// more", "fn f() { #[derive(serde::Serialize, serde::Deserialize)] struct Local(u8); }", "[json api Local]"),
    ("// more", "#[derive(Message)] struct Ping { #[prost(bool, tag = \"1\")] up: bool }", "[proto api Ping]"),
    ("ready: bool,", "ready: bool, #[prost(uint32, tag = \"2\")] level: u32,", ".3.2 = uint32 (level)"),
    ("Health(Health),", "Health(Health), #[prost(bool, tag = \"4\")] Busy(bool),", ".4 = bool, in oneof 3 (Busy)"),
    ("// more", "const INDEX: &str = \"sys/index\";", "value = \"sys/index\""),
    ("// more", "const INDEX_FORMAT: u8 = 1;", "INDEX_FORMAT"),
    ("// more", "fn key(at: u64) -> [u8; 8] { at.to_le_bytes() }", "[code api crate::key]"),
    ("// more", "fn saml() -> Endpoints { Endpoints::new(\"saml\", \"About\", []) }", "[words mount types and options]\nsaml"),
    ("\"capabilities\" =>", "\"capabilities\" | \"region\" =>", "[words policy keywords]\nregion"),
    ("{ return Err(unsupported()); }", "{}", "[words policy keywords]\ncontrol_group"),
];

/// Changes that only a reviewer can judge.
#[rustfmt::skip]
const REVISIONS: &[Change] = &[
    ("to_be_bytes", "to_le_bytes", "[code raft crate::frame]"),
    ("HEADER: usize = 12", "HEADER: usize = 16", "[code raft crate::frame]"),
    ("0.19.0", "0.20.0", "version = 0.20.0"),
    ("ready: bool", "is_ready: bool", ".3.1 = bool (is_ready)"),
];

#[rustfmt::skip]
const BREAKS: &[Change] = &[
    (", uses: u64", "", "Removed:\n[json api TokenEntry]\n.uses = u64"),
    ("uses: u64", "uses: u32", "# was: u64\n.uses = u32"),
    ("uses: u64", "#[serde(rename = \"num_uses\")] uses: u64", ".uses = u64"),
    ("uses: u64", "#[serde(skip)] uses: u64", ".uses = u64"),
    ("uses: u64", "#[serde(default, skip_serializing_if = \"is_zero\")] uses: u64", "# was: u64"),
    ("Seconds(u64)", "Seconds(String)", ".token_ttl = string"),
    ("kebab-case", "snake_case", ".usage::sign-only"),
    ("SignOnly,", "", ".usage::sign-only"),
    ("= \"role\";", "= \"roles\";", "folder = \"roles\""),
    ("= \"role\";", "= \"role\"; const WRAPPED: bool = true;", "wrapped = true"),
    ("uint64, tag = \"2\"", "uint64, tag = \"9\"", ".2 = uint64 (index)"),
    ("uint64, tag = \"2\"", "sint64, tag = \"2\"", ".2 = sint64 (index)"),
    ("\"1\")] term: u64,\n            #[prost(uint64, tag = \"2\"", "\"2\")] term: u64, #[prost(uint64, tag = \"1\"", ".1 = uint64 (index)"),
    ("PROTOCOL: u32 = 1", "PROTOCOL: u32 = 2", "value = 2"),
    ("900_000", "800_000", "value = 800_000"),
    ("sys/expiry", "sys/expire", "value = \"sys/expire\""),
    ("\"approle\"", "\"app-role\"", "Removed:\n[words mount types and options]\napprole"),
];

/// The report for one change, which must not be empty.
fn report(&(old, new, expected): &Change) -> String {
    let report = problems(&[(old, new)], "");
    assert!(report.contains(expected), "{new}: {report}");
    report
}

#[test]
fn an_addition_or_revision_fails_until_its_report_is_declared() {
    for change @ &(old, new, _) in ADDITIONS.iter().chain(REVISIONS) {
        let report = report(change);
        for gate in ["feature: Regions", "compatible: Older nodes ignore it."] {
            let level_2 = format!("{gate}\n{report}");
            assert_eq!(problems(&[(old, new)], &level_2), "", "{new}");
            assert_ne!(problems(&[], &level_2), "", "stale: {new}");
        }
    }
}

#[test]
fn a_removal_or_change_fails_even_if_declared() {
    for change @ &(old, new, _) in BREAKS {
        let level_2 = format!("feature: Regions\n{}", report(change));
        assert_ne!(problems(&[(old, new)], &level_2), "", "{new}");
    }
    let level_2 = "feature: Regions\n[json api TokenEntry]\n.uses = removed";
    let report = problems(&[(", uses: u64", "")], level_2);
    assert!(report.contains("cannot be changed or removed"), "{report}");
}

#[test]
fn a_declaration_needs_a_feature_of_its_level_or_a_reason() {
    let change @ (old, new, _) = ADDITIONS[0];
    for (gate, expected) in [
        ("", "needs a `feature:` or `compatible:` line"),
        ("compatible:", "needs a reason"),
        ("feature: Unknown", "not a variant of `enum Feature`"),
        ("feature: Later", "with level 2"),
    ] {
        let report = problems(&[(old, new)], &format!("{gate}\n{}", report(&change)));
        assert!(report.contains(expected), "{gate}: {report}");
    }
}

#[test]
fn a_compatible_field_needs_a_default_but_may_always_be_written() {
    for (new, is_accepted) in [
        ("uses: u64, #[serde(default)] region: String", true),
        ("uses: u64, region: String", false),
    ] {
        let declared = report(&("uses: u64", new, ".region"));
        let level_2 = format!("compatible: Older nodes ignore it.\n{declared}");
        let report = problems(&[("uses: u64", new)], &level_2);
        assert_eq!(report.is_empty(), is_accepted, "{new}: {report}");
    }
}

#[test]
fn an_added_field_must_be_absent_at_its_default() {
    #[rustfmt::skip]
    let changes = [
        ("uses: u64", "uses: u64, region: String", ".region"),
        ("uses: u64", "uses: u64, region: Option<String>", ".region"),
        ("uses: u64", "uses: u64, #[serde(default)] region: String", ".region"),
        ("uses: u64", "uses: u64, #[serde(skip_serializing_if = \"no\")] region: String", ".region"),
        ("rate: u32", "rate: u32, #[serde(default)] burst: u32", ".usage::wrap.burst"),
        ("ready: bool,", "ready: bool, #[prost(uint32, required, tag = \"2\")] level: u32,", ".3.2"),
    ];
    for change @ (old, new, _) in changes {
        let level_2 = format!("feature: Regions\n{}", report(&change));
        let report = problems(&[(old, new)], &level_2);
        assert!(report.contains("absent at its default"), "{new}: {report}");
    }
}

#[test]
fn the_table_format_of_rocksdb_is_watched() {
    let edit = [("version(7)", "version(8)")];
    assert!(problems(&edit, "").contains("set_format_version(8)"));
    let level_2 =
        "feature: Regions\n[code RocksDB]\nset_format_version(7) = removed\nset_format_version(8)";
    assert_eq!(problems(&edit, level_2), "");
}

#[test]
fn what_would_defeat_the_strict_decoder_or_the_schema_is_refused() {
    #[rustfmt::skip]
    let changes = [
        ("rate: u32", "#[serde(flatten)] rate: Rate", "`serde(flatten)`"),
        ("rename_all = \"kebab-case\"", "untagged", "`serde(untagged)`"),
        ("rename_all = \"kebab-case\"", "tag = \"type\"", "`serde(tag)`"),
        ("rate: u32", "#[serde(skip_deserializing)] rate: u32", "`serde(skip_deserializing)`"),
        ("rate: u32", "#[serde(rename(serialize = \"r\"))] rate: u32", "writes and does not read"),
        ("// more", "macro_rules! kept { ($t:ty) => { impl StoredRecord for $t {} }; }", "a macro hides"),
    ];
    for change in &changes {
        report(change);
    }
}

#[test]
fn refactoring_changes_nothing() {
    #[rustfmt::skip]
    let edits = [
        ("mod roles;", "mod auth_roles;"),
        ("src/roles.rs", "src/auth_roles/mod.rs"),
        ("Role", "AppRole"),
        ("Limit", "RateLimit"),
        ("TokenEntry", "StoredToken"),
        ("Reply", "Response"),
        ("EXPIRY", "EXPIRATIONS"),
        ("HEADER", "HEADER_LEN"),
        ("fn frame(length: u32) -> Vec<u8> {", "fn encode_frame(length: u32) -> Vec<u8> { // Comment.\n"),
        ("accessor: String, policies: Vec<String>", "/** Comment. */ policies: Vec<String>, pub accessor: Box<str>"),
        ("uses: u64", "#[serde(rename = \"uses\")] uses_left: u64, #[serde(skip)] cache: Cache"),
        ("// more", "#[derive(Deserialize)] struct Request { a: u8 } #[cfg(test)] mod tests;"),
    ];
    assert_eq!(problems(&edits, ""), "");
    // A change is still reported under the name in the level's file.
    let changed = [&edits[..], &[("uses_left: u64", "uses_left: u8")]].concat();
    let report = problems(&changed, "");
    assert!(
        report.contains("Changed:\n[json api TokenEntry]"),
        "{report}"
    );
}
