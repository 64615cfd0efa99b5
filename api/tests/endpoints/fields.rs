//! No request field of Vault or OpenBao is dropped silently: on an operation that we serve, each is
//! implemented or declared as unsupported.

use std::collections::BTreeSet;

use strongroom_kit::reference;

use super::{
    assert_none,
    call::{Endpoint, endpoints},
};

/// Whether `pattern`, with `{name}` for a segment and `{*name}` or `{+name}` for several, covers
/// `path`.
fn covers(pattern: &str, path: &str) -> bool {
    let Some((literal, rest)) = pattern.split_once('{') else {
        return pattern == path;
    };
    let (name, after) = rest.split_once('}').unwrap();
    path.strip_prefix(literal).is_some_and(|path| {
        let longest = match name.starts_with(['*', '+']) {
            true => path.len(),
            false => path.find('/').unwrap_or(path.len()),
        };
        (1..=longest).any(|end| covers(after, &path[end..]))
    })
}

/// The fields that the row implements, under every name.
fn implemented(endpoint: &Endpoint) -> BTreeSet<String> {
    let schema = (endpoint.row.ask)();
    let fields = reference::fields(&schema).map(|(name, ..)| name);
    let aliases = endpoint.row.aliases.iter().map(|(old, _)| *old);
    let in_path = endpoint.pattern.split(['{', '}']).skip(1).step_by(2);
    fields
        .chain(aliases)
        .chain(in_path)
        .map(str::to_owned)
        .collect()
}

#[test]
fn every_field_is_implemented_or_declared_as_unsupported() {
    let ours: Vec<_> = endpoints().collect();
    let (mut failures, mut served) = (Vec::new(), 0);
    for line in include_str!("fields.txt").lines().skip(1) {
        let mut words = line.split(' ');
        let (method, path) = (words.next().unwrap(), words.next().unwrap());
        let candidates = ours
            .iter()
            .filter(|ours| ours.method() == method && covers(&ours.route, path));
        let literal = |ours: &&Endpoint| {
            ours.pattern
                .split(['{', '}'])
                .step_by(2)
                .map(str::len)
                .sum::<usize>()
        };
        let Some(endpoint) = candidates
            .max_by_key(literal)
            .filter(|ours| ours.row.listed)
        else {
            continue;
        };
        served += 1;
        let mut known = implemented(endpoint);
        known.extend(
            endpoint
                .row
                .unsupported
                .iter()
                .map(|field| field.name.to_owned()),
        );
        // The core implements it, for every endpoint that supports loaded snapshots.
        known.insert("read_snapshot_id".to_owned());
        let dropped: Vec<_> = words.filter(|name| !known.contains(*name)).collect();
        if !dropped.is_empty() {
            failures.push(format!(
                "{method} {path} ({}): {}",
                endpoint.pattern,
                dropped.join(" ")
            ));
        }
    }
    assert_none(&failures);
    assert!(served >= 250, "only {served} operations were found");
}

#[test]
fn no_field_is_both_implemented_and_unsupported() {
    let mut failures = Vec::new();
    for endpoint in endpoints() {
        let implemented = implemented(&endpoint);
        let both = endpoint
            .row
            .unsupported
            .iter()
            .filter(|field| implemented.contains(field.name));
        failures.extend(both.map(|field| format!("{endpoint}: {}", field.name)));
    }
    assert_none(&failures);
}
