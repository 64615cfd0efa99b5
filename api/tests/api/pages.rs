//! Paging through large folders: what it costs, and that every page is current.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use futures_util::future::join_all;
use serde_json::json;
use strongroom_api::storage::MAX_LISTED;

use crate::support::{lab::Lab, watch::MAX_CHANGES};

/// More than a folder has that is not indexed at once.
const NAMES: usize = 80;

async fn list(lab: &Lab, node: usize, request_line: &str) -> Vec<String> {
    let request_line = format!("LIST {request_line}");
    let response = lab.as_root(node, &request_line).await;
    if response.code() == 404 {
        return Vec::new();
    }
    assert_eq!(response.code(), 200, "{request_line}: {response:?}");
    serde_json::from_value(response.json()["data"]["keys"].take()).unwrap()
}

/// All pages of `limit` keys, joined. `path` ends with `?` or `&`.
async fn paged(lab: &Lab, node: usize, path: &str, limit: usize) -> Vec<String> {
    let mut keys = Vec::<String>::new();
    loop {
        let after = keys.last().map_or("", String::as_str);
        let page = list(lab, node, &format!("{path}limit={limit}&after={after}")).await;
        let len = page.len();
        keys.extend(page);
        if len != limit {
            assert!(len < limit, "{path}: a page of {len}");
            return keys;
        }
    }
}

async fn delete(lab: &Lab, path: &str) {
    let request_line = format!("DELETE {path}");
    assert_eq!(lab.as_root(0, &request_line).await.code(), 204);
}

/// Folders walked, and values read.
fn work(lab: &Lab) -> [usize; 2] {
    [&lab.cluster.walks, &lab.cluster.value_reads].map(|count| count.load(Ordering::SeqCst))
}

/// `kv/d/` with [`NAMES`] secrets.
async fn large_folder(nodes: usize) -> (Lab, BTreeSet<String>) {
    let lab = Lab::new(nodes).await;
    let names: BTreeSet<_> = (0..NAMES).map(|n| format!("n{n}")).collect();
    for name in &names {
        lab.set(&format!("kv/d/{name}"), json!({ "v": 1 })).await;
    }
    (lab, names)
}

#[tokio::test]
async fn paging_walks_a_folder_once_and_reads_no_more_than_a_full_list() {
    let (lab, _) = large_folder(1).await;
    let version_2 = json!({ "type": "kv", "options": { "version": "2" } });
    lab.set("sys/mounts/v2", version_2).await;
    lab.set("sys/auth/approle", json!({ "type": "approle" }))
        .await;
    lab.set("auth/approle/role/r", json!({})).await;
    for n in 0..NAMES {
        lab.set(&format!("v2/data/n{n}"), json!({ "data": {} }))
            .await;
        lab.set("identity/entity", json!({ "name": format!("n{n}") }))
            .await;
        lab.set("identity/group", json!({ "name": format!("n{n}") }))
            .await;
        lab.set("auth/approle/role/r/secret-id", json!({})).await;
        let policy = json!({ "policy": "path \"a\" { capabilities = [\"read\"] }" });
        lab.set(&format!("sys/policies/acl/n{n}"), policy).await;
        lab.token(json!({ "policies": ["kv"], "ttl": "1h" })).await;
    }
    for (path, most_walks) in [
        ("kv/d?", 1),
        // Also twice for what version 1 may have left.
        ("v2/metadata?", 3),
        ("v2/detailed-metadata?", 3),
        ("identity/entity/id?", 1),
        ("identity/entity/name?", 1),
        ("identity/group/name?", 1),
        ("auth/approle/role/r/secret-id?", 1),
        ("auth/token/accessors?", 1),
        ("sys/policies/acl?", 1),
        ("sys/leases/lookup/auth/token/create?", 1),
    ] {
        let [_, start] = work(&lab);
        let mut whole = list(&lab, 0, path).await;
        whole.sort();
        assert!(whole.len() >= NAMES, "{path}");
        let [walks_before, reads_before] = work(&lab);
        assert_eq!(paged(&lab, 0, path, 10).await, whole, "{path}");
        let [walks, reads] = work(&lab);
        assert!(walks - walks_before <= most_walks, "{path}");
        // Each request reads a few values besides the folder's.
        let (full, pages) = (reads_before - start, reads - reads_before);
        assert!(pages <= full + NAMES / 2, "{path}: {pages} and {full}");
    }
}

#[tokio::test]
async fn finished_folders_do_not_evict_smaller_ones_that_are_being_paged() {
    let lab = Lab::new(1).await;
    for folder in 0..35 {
        for name in 0..if folder < 33 { 4 } else { 3 } {
            lab.set(&format!("kv/d{folder}/n{name}"), json!({ "v": 1 }))
                .await;
        }
    }
    for folder in 0..33 {
        list(&lab, 0, &format!("kv/d{folder}?limit=9&after=a")).await;
    }
    let [before, _] = work(&lab);
    for (after, next) in [("a", "n0"), ("n0", "n1"), ("n1", "n2")] {
        for folder in 33..35 {
            let path = format!("kv/d{folder}?limit=1&after={after}");
            assert_eq!(list(&lab, 0, &path).await, [next]);
        }
    }
    assert_eq!(work(&lab)[0], before + 2);
}

#[tokio::test]
async fn concurrent_first_pages_share_one_walk() {
    let (lab, _) = large_folder(1).await;
    let [before, _] = work(&lab);
    let pages = join_all((0..8).map(|_| list(&lab, 0, "kv/d?limit=1"))).await;
    assert_eq!(pages, vec![["n0"]; 8]);
    assert_eq!(work(&lab)[0], before + 1);
}

#[tokio::test]
async fn a_page_shows_every_earlier_write_on_every_node_without_another_walk() {
    let (lab, mut names) = large_folder(2).await;
    for node in 0..2 {
        list(&lab, node, "kv/d?limit=1").await;
    }
    let scanned = lab.cluster.state.lock().unwrap().scanned.clone();
    let before = scanned.load(Ordering::SeqCst);
    for (path, is_write, name, is_listed) in [
        ("a", true, "a", true),
        ("a", true, "a", true),
        ("a/b/c", true, "a/", true),
        ("a/d", true, "a/", true),
        ("a", false, "a", false),
        ("a/d", false, "a/", true),
        ("a/b/c", false, "a/", false),
        ("n7", false, "n7", false),
    ] {
        lab.cluster.fall_behind(1);
        let path = format!("kv/d/{path}");
        if is_write {
            lab.set(&path, json!({ "v": 2 })).await;
        } else {
            delete(&lab, &path).await;
        }
        names.remove(name);
        names.extend(is_listed.then(|| name.to_owned()));
        for node in 0..2 {
            let got = paged(&lab, node, "kv/d?", 30).await;
            assert!(got.iter().eq(&names), "{path} on node {node}: {got:?}");
        }
    }
    // Only the check whether a subfolder is empty visits keys.
    assert!(scanned.load(Ordering::SeqCst) - before < NAMES);
}

#[tokio::test]
async fn an_index_that_has_missed_changes_is_built_again() {
    let (lab, mut names) = large_folder(1).await;
    list(&lab, 0, "kv/d?limit=1").await;
    for _ in 0..MAX_CHANGES {
        delete(&lab, &format!("kv/d/{}", names.pop_first().unwrap())).await;
    }
    assert_eq!(paged(&lab, 0, "kv/d?", 7).await, Vec::from_iter(names));
}

#[tokio::test]
async fn pages_follow_renamed_entities_and_revoked_tokens() {
    let lab = Lab::new(1).await;
    let mut ids = Vec::new();
    for name in ["b", "c", "d"] {
        let entity = lab.set("identity/entity", json!({ "name": name })).await;
        ids.push(entity["data"]["id"].as_str().unwrap().to_owned());
    }
    let names = async || list(&lab, 0, "identity/entity/name?after=a").await;
    assert_eq!(names().await, ["b", "c", "d"]);
    for (id, name) in [(&ids[0], "e"), (&ids[1], "b")] {
        let path = format!("identity/entity/id/{id}");
        lab.set(&path, json!({ "name": name })).await;
    }
    delete(&lab, "identity/entity/name/d").await;
    assert_eq!(names().await, ["b", "e"]);

    let accessors = async || list(&lab, 0, "auth/token/accessors?after=-").await;
    let before = accessors().await;
    let token = lab.token(json!({ "policies": ["kv"] })).await;
    assert_eq!(accessors().await.len(), before.len() + 1);
    lab.set("auth/token/revoke", json!({ "token": token }))
        .await;
    assert_eq!(accessors().await, before);
}

/// The responses of OpenBao 2.7.2 for KV version 2.
#[tokio::test]
async fn after_is_compared_with_keys_as_they_are_listed() {
    let lab = Lab::new(1).await;
    for name in ["a", "a/x", "a-b", "b/c/d", "c"] {
        lab.set(&format!("kv/d/{name}"), json!({ "v": 1 })).await;
    }
    for (query, want) in [
        ("limit=2", "a a-b"),
        ("limit=", "a a-b a/ b/ c"),
        ("after=a", "a-b a/ b/ c"),
        ("after=a/", "b/ c"),
        ("after=b", "b/ c"),
        ("after=b/c", "c"),
        ("after=..", "a a-b a/ b/ c"),
        ("after=z", ""),
    ] {
        let keys = list(&lab, 0, &format!("kv/d?{query}")).await;
        assert_eq!(keys.join(" "), want, "{query}");
    }
    let get = lab.as_root(0, "GET kv/d?list=true&limit=1");
    assert_eq!(get.await.json()["data"]["keys"], json!(["a"]));
}

#[tokio::test]
async fn exclude_deleted_fills_a_page_from_beyond_many_deleted_secrets() {
    let lab = Lab::new(1).await;
    let version_2 = json!({ "type": "kv", "options": { "version": "2" } });
    lab.set("sys/mounts/v2", version_2).await;
    for n in 0..110 {
        let path = format!("v2/data/n{n:03}");
        lab.set(&path, json!({ "data": {} })).await;
        if (1..107).contains(&n) {
            delete(&lab, &path).await;
        }
    }
    let live = paged(&lab, 0, "v2/metadata?exclude_deleted=true&", 3).await;
    assert_eq!(live, ["n000", "n107", "n108", "n109"]);
}

#[tokio::test]
async fn a_folder_that_is_too_large_for_an_index_is_walked_once_for_each_page() {
    let lab = Lab::new(1).await;
    lab.set("kv/d/last", json!({ "v": 1 })).await;
    {
        let map = &mut lab.cluster.state.lock().unwrap().map;
        let last = map.keys().find(|key| key.ends_with(b"/d/last")).unwrap();
        let folder = String::from_utf8_lossy(last.strip_suffix(b"last").unwrap());
        let keys = (0..MAX_LISTED).map(|n| format!("{folder}{n:07}").into_bytes());
        let mut rows = keys.map(|key| (key, Default::default())).collect();
        map.append(&mut rows);
    }
    let end = list(&lab, 0, "kv/d?after=0999998").await;
    assert_eq!(end, ["0999999", "last"]);
    let [before, _] = work(&lab);
    let next = list(&lab, 0, "kv/d?limit=2&after=0999990").await;
    assert_eq!(next, ["0999991", "0999992"]);
    assert_eq!(work(&lab)[0], before + 1);
}
