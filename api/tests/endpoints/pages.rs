//! Every list endpoint takes `limit` and `after`, and its pages add up to its whole list.

use serde_json::{Map, Value, json};
use strongroom_kit::{Operation, reference};

use super::{
    assert_none,
    call::{Call, Endpoint, endpoints},
    fixture::Fixture,
    server::Server,
};

fn lists() -> impl Iterator<Item = Endpoint> {
    endpoints().filter(|endpoint| endpoint.row.operation == Operation::List)
}

#[test]
fn every_list_endpoint_documents_limit_and_after() {
    for endpoint in lists() {
        let schema = reference::request_schema(endpoint.row);
        for wanted in [("after", "string"), ("limit", "integer")] {
            let mut fields = reference::fields(&schema);
            let found = fields.any(|(name, kind, _)| (name, kind) == wanted);
            assert!(found, "{endpoint}: {wanted:?}");
        }
    }
}

/// What is wrong with the pages of one key each, given the `data` of the whole list.
async fn check_pages(server: &mut Server, call: &Call, whole: &Value) -> Option<String> {
    let mut keys: Vec<String> = serde_json::from_value(whole["keys"].clone()).unwrap();
    keys.sort();
    let mut page = call.clone().field("limit", json!(1));
    for key in &keys {
        let got = server.send(&page).await.response.json();
        let info = whole["key_info"].get(key).cloned();
        let info = info.map(|info| Value::from(Map::from_iter([(key.clone(), info)])));
        if got["data"]["keys"] != json!([key])
            || got["data"].get("key_info") != info.as_ref()
            || !got["warnings"].is_null()
        {
            return Some(format!("the page of {key} is {got}"));
        }
        page = page.field("after", json!(key));
    }
    let beyond = server.send(&page).await.response;
    (beyond.code() != 404).then(|| format!("the page after the last is {beyond:?}"))
}

#[tokio::test]
async fn the_pages_of_every_list_endpoint_add_up_to_its_list() {
    let fixture = Fixture::new().await;
    let mut server = Server::start(&fixture).await;
    let (mut failures, mut paged, mut longer) = (Vec::new(), 0, 0);
    for endpoint in lists() {
        let mut call = endpoint.valid_call(&fixture);
        call.fields.clear();
        if let Some((top, _)) = endpoint.route.split_once("{*") {
            top.clone_into(&mut call.path);
        }
        let invalid = call.clone().field("limit", json!("many"));
        let invalid = server.send(&invalid).await.response;
        if invalid.code() != 400 || !invalid.error().contains("\"limit\"") {
            failures.push(format!("{endpoint}: an invalid limit gives {invalid:?}"));
        }
        let whole = server.send(&call).await.response.json()["data"].take();
        let Some(keys) = whole["keys"].as_array() else {
            continue;
        };
        paged += 1;
        longer += usize::from(keys.len() > 1);
        let failure = check_pages(&mut server, &call, &whole).await;
        failures.extend(failure.map(|failure| format!("{endpoint}: {failure}")));
        for all in [json!(0), json!(-1), json!("max"), json!("")] {
            let unlimited = call.clone().field("limit", all.clone());
            if server.send(&unlimited).await.response.json()["data"] != whole {
                failures.push(format!("{endpoint}: a limit of {all} does not list all"));
            }
        }
    }
    assert_none(&failures);
    assert!(
        paged >= 55 && longer >= 8,
        "only {paged} lists had keys, and {longer} more than one"
    );
}
