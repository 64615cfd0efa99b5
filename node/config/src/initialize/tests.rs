use serde_json::{Value, json};
use strongroom_base::environment::Environment;

use super::*;
use crate::{load::read_entries, report::ConfigReport, section::ConfigSection};

const SECRET: &str = "hunter\"2";

fn parse(files: &[&str]) -> Result<InitializePlan, InvalidPlanError> {
    let folder = tempfile::tempdir().unwrap();
    for (index, text) in files.iter().enumerate() {
        std::fs::write(folder.path().join(format!("{index}.hcl")), text).unwrap();
    }
    let mut report = ConfigReport::default();
    let environment = Environment::from_pairs(&[("PASSWORD", SECRET), ("COUNT", "3")]);
    let mut top = ConfigSection::top_level(read_entries(folder.path(), &mut report), &environment);
    let plan = parse_stanzas(&mut top, &mut report).unwrap();
    assert!(report.errors.is_empty(), "{report:?}");
    assert_eq!(report.warnings.len(), usize::from(plan.is_err()));
    plan
}

fn request(settings: &str) -> String {
    format!("initialize \"b\" {{ request \"r\" {{ {settings} }} }}")
}

fn with_value(source: &str) -> String {
    request(&format!(
        r#"operation = "update" path = "p" data = {{ v = {{ {source} }} }}"#
    ))
}

#[test]
fn requests_keep_their_order_across_files_and_languages() {
    let hcl = r#"
        initialize "z" {
          request "y" { operation = "create" path = "/a b?c" }
          request "skipped" { operation = "read" path = "p" when = false }
          request "x" { operation = "read" path = "p" data { version = 2 } allow_failure = true }
        }
        initialize "skipped" {
          when = { eval_source = "env" eval_type = "bool" env_var = "UNSET" }
          request "r" { operation = "read" path = "p" }
        }"#;
    let json =
        r#"{"initialize": [{"a": [{"request": [{"w": {"operation": "list", "path": "p"}}]}]}]}"#;
    let plan = parse(&[hcl, json]).unwrap();
    let mut run = plan.start();
    for expected in [
        "z.y POST /v1/a%20b%3Fc false",
        "z.x GET /v1/p?version=2 true",
        "a.w LIST /v1/p false",
    ] {
        let PlannedRequest {
            name,
            allow_failure,
            http,
        } = run.next_request().unwrap().unwrap();
        assert_eq!(
            format!("{name} {} {} {allow_failure}", http.method(), http.uri()),
            expected
        );
        assert!(!http.headers().contains_key("x-vault-token"));
    }
    assert!(run.next_request().unwrap().is_none());
}

#[test]
fn sources_are_checked_in_advance_if_their_request_is_certain_to_run() {
    let unset =
        r#"eval_source = "env" eval_type = "string" env_var = "UNSET" require_present = true"#;
    let file = |path| format!(r#"eval_source = "file" eval_type = "string" path = "{path}""#);
    let later = r#"eval_source = "template" eval_type = "bool" template = "{{ .responses.a.b }}""#;
    let when = |when: &str| {
        request(&format!(
            r#"operation = "read" path = {{ {unset} }} when = {when}"#
        ))
    };
    for (text, expected) in [
        (with_value(unset), Some("UNSET")),
        (with_value(&file("/no/such/file")), Some("/no/such/file")),
        (with_value(&file("/dev/zero")), None),
        (with_value(later), None),
        (
            with_value(&format!("a = {{ {later} }} b = [{{ {unset} }}]")),
            Some("UNSET"),
        ),
        (when("true"), Some("UNSET")),
        (when("false"), None),
        (when(&format!("{{ {later} }}")), None),
    ] {
        match (parse(&[&text]).unwrap().check_sources(), expected) {
            (Err(error), Some(cause)) => assert!(error.to_string().contains(cause), "{error}"),
            (outcome, _) => assert_eq!(outcome.is_ok(), expected.is_none(), "{text}"),
        }
    }
}

#[test]
fn sources_are_evaluated_and_converted() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let first = with_value(r#"eval_source = "env" eval_type = "string" env_var = "PASSWORD""#);
    let second = r#"initialize "c" { request "s" {
        operation = "update" path = "p" token = "" headers = { X-Vault-Namespace = ["team"] }
        data = {
          count = { eval_source = "env" eval_type = "int" env_var = "COUNT" }
          file = { eval_source = "file" eval_type = "[]string" path = "FILE" }
          sent = [{ eval_source = "request" eval_type = "string" initialize_name = "b"
                    request_name = "r" field_selector = ["data", "v"] }]
          got = { eval_source = "response" eval_type = "map" initialize_name = "b"
                  response_name = "r" field_selector = "data" }
          text = { eval_source = "template" eval_type = "string" data = { n = 1 }
                   template = "a.b {{ printf \"%s.c\" .responses.b.r.data.eval_source }} {{.n}}" }
        }
    } }"#;
    let plan = parse(&[
        &first,
        &second.replace("FILE", file.path().to_str().unwrap()),
    ])
    .unwrap();
    std::fs::write(file.path(), "written later\n").unwrap();
    let mut run = plan.start();
    run.next_request().unwrap();
    run.record_response(json!({ "data": { "eval_source": "env" } }));
    let http = run.next_request().unwrap().unwrap().http;
    assert_eq!(http.headers()["x-vault-token"], "");
    assert_eq!(http.headers()["x-vault-namespace"], "team");
    let expected = json!({
        "count": 3, "file": ["written later\n"], "sent": [SECRET], "got": { "eval_source": "env" },
        "text": "a.b env.c 1",
    });
    assert_eq!(
        serde_json::from_slice::<Value>(http.body()).unwrap(),
        expected
    );
}

#[test]
#[rustfmt::skip]
fn a_malformed_block_is_a_warning_that_names_the_cause() {
    for (text, cause) in [
        (request(r#"operation = "read""#), "path is required"),
        (request(r#"operation = "write" path = "p""#), "operation must be"),
        (request(r#"operation = "read" path = "p" dat = {}"#), "\"dat\""),
        (request(r#"operation = "read" path = "p""#).repeat(2), "defined twice"),
        (with_value(r#"eval_source = "cel" eval_type = "int""#), "eval_source must be"),
        (with_value(r#"eval_source = "env" env_var = "COUNT""#), "eval_type is required"),
        (with_value("mode = 0600"), "leading zeros"),
        ("initialize = true".to_owned(), "blocks with a name"),
    ] {
        let error = parse(&[&text]).unwrap_err().to_string();
        assert!(error.contains(cause) && error.contains("0.hcl:1"), "{error}");
    }
}

#[test]
#[rustfmt::skip]
fn a_failed_evaluation_names_the_request_and_no_value() {
    for (source, cause) in [
        (r#""env" env_var = "UNSET" require_present = true"#, "UNSET is not set"),
        (r#""env" env_var = "PASSWORD""#, "convertible"),
        (r#""file" path = "no-such-file""#, "cannot be read"),
        (r#""response" initialize_name = "b" response_name = "r" field_selector = "x""#, "responses.b.r.x"),
    ] {
        let plan = parse(&[&with_value(&format!("eval_type = \"int\" eval_source = {source}"))]).unwrap();
        let error = plan.start().next_request().err().unwrap().to_string();
        assert!(error.contains("\"b.r\"") && error.contains(cause) && !error.contains("hunter"), "{error}");
    }
}

#[test]
fn no_form_of_a_result_stays_in_a_message() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "Tr0ub4dor,Xy \"Zq\"\nÄÖ #!? my-password").unwrap();
    let path = file.path().display();
    let source =
        format!(r#"pasword = {{ eval_source = "file" eval_type = "string" path = "{path}" }}"#);
    let plan = parse(&[&with_value(&source)]).unwrap();
    let mut run = plan.start();
    assert_eq!(run.redact("invalid \"Xy\""), "invalid \"Xy\"");
    run.next_request().unwrap();
    for form in [
        "Tr0ub4dor,Xy \"Zq\"\nÄÖ #!?",
        r#""Tr0ub4dor,Xy \"Zq\"\n\u00c4""#,
        "[tr0ub4dor xy]",
        "TR0UB...",
        "auth/xy/login",
        "äö",
        "%C3%84",
        "'T'",
        "\"decoded from it\"",
    ] {
        let message = run.redact(&format!("invalid value {form} for \"v.pasword\""));
        assert_eq!(message, "invalid value [redacted] for \"v.pasword\"");
    }
}

#[test]
fn a_failed_source_does_not_quote_the_source_inside_it() {
    for outer in [
        r#""file" path"#,
        r#""env" require_present = true env_var"#,
        r#""response" initialize_name = "b" response_name = "r" field_selector"#,
    ] {
        let inner = r#"{ eval_source = "env" eval_type = "string" env_var = "PASSWORD" }"#;
        let source = format!(r#"eval_type = "string" eval_source = {outer} = {inner}"#);
        let plan = parse(&[&with_value(&source)]).unwrap();
        let error = plan.start().next_request().err().unwrap().to_string();
        assert!(
            error.contains("[redacted]") && !error.contains("hunter"),
            "{error}"
        );
    }
}
