use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::*;
use crate::{
    Data, KeyList, NamePath, StoredRecord, delete_record, exists, list_records, read_record,
    testing::TestMount, write_record,
};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Role {
    /// Policies of the tokens.
    policies: Vec<String>,
    /// Uses.
    uses: u64,
}

impl StoredRecord for Role {
    const FOLDER: &str = "role";
}

#[derive(Deserialize, JsonSchema)]
struct Path {
    path: String,
}

async fn say(_: Cx<'_>, Path { path }: Path) -> Result<Data<String>, Failure> {
    Ok(Data(path))
}

async fn nothing(_: Cx<'_>, (): ()) -> Result<(), Failure> {
    Ok(())
}

#[rustfmt::skip]
fn table() -> Endpoints {
    Endpoints::new("test", "A table for tests", [
        write ("login",               nothing,               "Gives a token").unauthenticated(),
        list  ("role",                list_records::<Role>,  "Names of all roles"),
        read  ("role/{name}",         read_record::<Role>,   "Settings of a role"),
        write ("role/{name}",         write_record::<Role>,  "Makes or changes a role").existence_check(exists::<Role>).field_aliases(&[("num_uses", "uses")]),
        delete("role/{name}",         delete_record::<Role>, "Removes a role"),
        write ("seal",                nothing,               "Ends it all").sudo(),
        read  ("data/{*path}",        say,                   "Says its path"),
        list  ("data/{*path}",        say,                   "Says its path"),
        write ("mounts/{*path}/tune", say,                   "Says its path"),
        write ("mounts/{+path}",      nothing,               "Says nothing"),
    ])
}

/// Asks a mount on behalf of somebody with these rights.
fn ask(
    mount: &mut TestMount,
    rights: Option<Capabilities>,
    operation: Operation,
    path: &str,
    body: &str,
) -> Result<Response, Failure> {
    mount.rights = rights;
    mount.run_blocking(operation, path, body)
}

#[test]
fn the_table_authorizes_every_request() {
    let table = table();
    let open: Vec<_> = table
        .rows()
        .filter(|row| row.auth == AuthRequirement::None)
        .map(|row| row.pattern)
        .collect();
    assert_eq!(open, ["login"]);
    for row in table.rows() {
        let path = row
            .pattern
            .replace("{name}", "web")
            .replace("{*path}", "a/b")
            .replace("{+path}", "a/b");
        let may = |rights| {
            let answer = ask(
                &mut TestMount::new(&table),
                rights,
                row.operation,
                &path,
                "{}",
            );
            !matches!(answer, Err(Failure::Denied))
        };
        // A write may need either: nothing is there yet.
        let needed = Capabilities::for_operation(row.operation).union(Capabilities::CREATE);
        let others = Capabilities(Capabilities::ROOT.0 & !needed.0);
        let open = row.auth == AuthRequirement::None;
        let what = format!("{:?} {path}", row.operation);
        assert_eq!(may(None), open, "{what} without a token");
        assert_eq!(may(Some(others)), open, "{what} without the capability");
        assert_eq!(
            may(Some(needed)),
            row.auth != AuthRequirement::Sudo,
            "{what} with the capability"
        );
        assert!(may(Some(Capabilities::ROOT)), "{what} with everything");
    }
}

#[test]
fn paths_lead_where_vaults_do() {
    use Operation::{Delete, List, Read, Write};
    let no_path = || Err(Failure::unsupported_path());
    let no_operation = || Err(Failure::UnsupportedOperation);
    let table = table();
    let mut mount = TestMount::new(&table);
    for (operation, path, body, want) in [
        (
            Write,
            "role/web",
            r#"{"policies":"a, b","num_uses":"3","nonsense":1}"#,
            Ok(""),
        ),
        (Write, "role/web", r#"{"uses":4,"num_uses":5}"#, Ok("")),
        (
            Read,
            "role/web",
            "{}",
            Ok(r#"{"policies":["a","b"],"uses":4}"#),
        ),
        (Read, "role/web/", "{}", no_path()),
        (Read, "role/", "{}", no_operation()),
        (List, "role", "{}", Ok(r#"{"keys":["web"]}"#)),
        (List, "role/web", "{}", no_path()),
        (Write, "role/w b", "{}", no_path()),
        (Read, "data/a/b", "{}", Ok(r#""a/b""#)),
        (Read, "data/a/b/", "{}", Ok(r#""a/b/""#)),
        (List, "data", "{}", Ok(r#""""#)),
        (List, "data/a", "{}", Ok(r#""a""#)),
        (Delete, "data/a", "{}", no_operation()),
        (Write, "mounts/a/b/tune", "{}", Ok(r#""a/b""#)),
        (Write, "mounts/a/b", "{}", Ok("")),
        (Write, "mounts/tune", "{}", Ok("")),
        (Write, "mounts/", "{}", no_path()),
        (Read, "", "{}", no_path()),
    ] {
        let answer = ask(&mut mount, Some(Capabilities::ROOT), operation, path, body);
        let answer = answer.map(|answer| {
            let data = answer.data.unwrap_or_default();
            String::from_utf8(data.to_vec()).unwrap()
        });
        assert_eq!(
            answer,
            want.map(str::to_owned),
            "{operation:?} {path} {body}"
        );
    }
}

#[test]
fn create_and_update_need_different_capabilities() {
    let table = table();
    let mut mount = TestMount::new(&table);
    let mut put = |rights| {
        ask(
            &mut mount,
            Some(rights),
            Operation::Write,
            "role/web",
            r#"{"a":1}"#,
        )
    };
    let (create, update) = (Capabilities::CREATE, Capabilities::UPDATE);
    let allowed = [update, create, create, update].map(|rights| put(rights).is_ok());
    assert_eq!(allowed, [false, true, false, true]);
}

#[test]
fn responses_warn_of_ignored_fields() {
    let table = table();
    let mount = TestMount::new(&table);
    let warnings = |operation| {
        let answer = mount.run_blocking(operation, "role/web", r#"{"uses":1,"b":2,"a":1}"#);
        answer.unwrap().warnings
    };
    assert!(warnings(Operation::Write).is_empty());
    assert_eq!(
        warnings(Operation::Read),
        ["Endpoint ignored these unrecognized parameters: [a b uses]"]
    );
}

#[test]
fn keys_are_a_list_or_nothing() {
    assert!(matches!(
        KeyList::or_not_found(Vec::new()),
        Err(Failure::NotFound)
    ));
    assert!(
        matches!(NamePath::deserialize(serde_json::json!({})), Ok(name) if name.name.is_empty())
    );
}

#[test]
fn the_table_explains_itself() {
    let rows = table();
    let document = crate::reference::openapi(rows.rows().map(|row| ("t/".to_owned(), "test", row)));
    let put = &document["paths"]["/t/role/{name}"]["post"];
    let sent = &put["requestBody"]["content"]["application/json"]["schema"]["properties"];
    assert_eq!(sent["uses"]["description"], "Uses.", "{document}");
    assert_eq!(
        document["paths"]["/t/login"]["post"]["x-vault-unauthenticated"],
        true
    );
    assert_eq!(put["operationId"], "t-write-role-by-name");
    assert!(document["paths"]["/t/role/"]["get"].is_object());
}

#[test]
fn a_gated_endpoint_needs_its_feature_level() {
    let gated = write("role/{name}", write_record::<Role>, "Creates a role");
    let table = Endpoints::new(
        "test",
        "A table",
        [gated.requires_feature(Feature::DowngradeProtection)],
    );
    let mut mount = TestMount::new(&table);
    mount.data.set_feature_level(1);
    let denied = ask(&mut mount, None, Operation::Write, "role/a", "{}");
    assert_eq!(denied.unwrap_err(), Failure::Denied);
    let root = Some(Capabilities::ROOT);
    let error = ask(&mut mount, root, Operation::Write, "role/a", "{}").unwrap_err();
    assert!(matches!(&error, Failure::BadRequest(why) if why.contains("needs feature level 2")));
    mount.data.set_feature_level(2);
    assert!(ask(&mut mount, root, Operation::Write, "role/a", "{}").is_ok());
}

#[test]
fn an_unsupported_field_is_refused_or_gets_a_warning() {
    let fields = [
        UnsupportedField::refused("bound", "no bounds"),
        UnsupportedField::ignored("cache", "no cache"),
    ];
    let table = Endpoints::new(
        "test",
        "",
        [write("role/{name}", write_record::<Role>, "").unsupported(&fields)],
    );
    let mount = TestMount::new(&table);
    let warnings = |body| {
        mount
            .run_blocking(Operation::Write, "role/web", body)
            .map(|answer| answer.warnings)
    };
    assert_eq!(
        warnings(r#"{"bound":"a"}"#),
        Err(Failure::bad_request("bound is not supported: no bounds"))
    );
    assert!(mount.data.paths().is_empty());
    assert_eq!(warnings(r#"{"bound":"","cache":false}"#), Ok(Vec::new()));
    assert_eq!(
        warnings(r#"{"cache":true}"#).unwrap(),
        ["cache is ignored: no cache"]
    );
}
