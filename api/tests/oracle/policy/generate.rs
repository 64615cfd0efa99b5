//! The cases. Each family makes a token's policies and then requests that are likely to meet its
//! rules.

use serde_json::{Value, json};

use super::case::{Action, Case, Parameters, Policy, Rule, TEAM, Token};
use crate::oracle::harness::Rng;

const CAPABILITIES: [&str; 7] = [
    "create", "read", "update", "patch", "delete", "list", "sudo",
];
const SEGMENTS: [&str; 8] = ["a", "a", "a", "b", "b", "ab", "A", "a+b"];

type Family = fn(&mut Rng) -> Vec<Case>;

pub(super) fn cases() -> Vec<Case> {
    let families: [(Family, usize); 7] = [
        (paths, 200),
        (folders, 120),
        (parameters, 220),
        (wrapping, 40),
        (names, 80),
        (sudo, 20),
        (templates, 60),
    ];
    let mut cases = Vec::new();
    // A seed for each family, so that a change to one leaves the others' cases alone.
    for ((family, tokens), seed) in families.into_iter().zip(1..) {
        let mut rng = Rng::new(seed);
        for _ in 0..tokens {
            cases.extend(family(&mut rng));
        }
    }
    cases
}

/// Exact, `*` and `+` rules on both versions of the key-value engine.
fn paths(rng: &mut Rng) -> Vec<Case> {
    use Action::{Capabilities, Create, Delete, List, Patch, Read, Update};
    let (mount, special) = rng.pick(&[("kv", List), ("kv", List), ("v2/data", Patch)]);
    let rules = repeat(rng, 2, 7, |rng| {
        let path = rule_path(rng, mount);
        rule(rng, path)
    });
    let token = token(rng, rules);
    repeat(rng, 12, 12, |rng| {
        let action = rng.pick(&[Read, Create, Update, Delete, special, special, Capabilities]);
        Case::new(&token, action, request_path(rng, &token, mount))
    })
}

/// Rules that compete for one folder, with and without its slash.
fn folders(rng: &mut Rng) -> Vec<Case> {
    let paths = [
        "*", "kv/*", "kv/+", "kv/+/", "kv/+/*", "kv/+/+", "kv/+/b", "kv/+/b/*", "kv/a", "kv/a/",
        "kv/a*", "kv/a/*", "kv/a/+", "kv/a/b", "kv/a/b/*", "+/a", "+/a/*",
    ];
    let rules = repeat(rng, 2, 4, |rng| Rule {
        path: rng.pick(&paths).to_owned(),
        capabilities: vec![rng.pick(&["list", "list", "read", "deny"])],
        ..Rule::default()
    });
    let token = token(rng, rules);
    let cases = ["kv/", "kv/a/", "kv/a/b/"].into_iter().flat_map(|path| {
        [Action::List, Action::Capabilities].map(|action| Case::new(&token, action, path.into()))
    });
    cases.collect()
}

/// Allowed, denied and required parameters, also merged from several rules.
fn parameters(rng: &mut Rng) -> Vec<Case> {
    use Action::{Create, Delete, List, Patch, Read, Update};
    let (path, actions) = rng.pick(&[
        ("kv/a", [Update, Update, Update, Create, Read, Delete]),
        ("kv/a", [Update, Update, Update, Update, Read, List]),
        ("v2/data/a", [Patch, Patch, Patch, Update, Update, Create]),
    ]);
    let count = rng.pick(&[1, 1, 2, 3]);
    let policies = repeat(rng, count, count, |rng| {
        let is_json = rng.chance(20);
        let mut rule = Rule {
            path: path.to_owned(),
            capabilities: CAPABILITIES.to_vec(),
            required_parameters: rng.subset(&["n", "M"], 8),
            ..Rule::default()
        };
        let kind = rng.below(5);
        if kind <= 2 {
            rule.allowed_parameters = parameter_rules(rng, is_json, 25);
            rule.allowed_parameters.insert("data", Vec::new());
        }
        if kind >= 2 {
            rule.denied_parameters = parameter_rules(rng, is_json, 4);
        }
        let rules = vec![rule];
        Policy { is_json, rules }
    });
    let token = Token {
        policies,
        team: None,
    };
    repeat(rng, 14, 14, |rng| {
        let mut case = Case::new(&token, rng.pick(&actions), path.to_owned());
        for (name, percent) in [("n", 85), ("N", 6), ("m", 15), ("o", 6)] {
            if rng.chance(percent) {
                let value = parameter_value(rng, case.has_body());
                case.parameters.insert(name, value);
            }
        }
        case
    })
}

fn parameter_rules(rng: &mut Rng, is_json: bool, wildcard_percent: usize) -> Parameters {
    let scalars = json!([
        "a", "a", "a", "b", "b", "B", "a*", "a*", "*b", "*c*", "*", "", "a,b", "a,*", "5", 5, 5.5,
        0, true, false, "true", "1h", "k=a"
    ]);
    // Vault cannot parse these in JSON.
    let compound = json!([["a", "b"], ["a"], [], [5], { "k": "a" }, { "k": { "j": "a" } }]);
    let value = |rng: &mut Rng| {
        let is_compound = !is_json && rng.chance(12);
        let values = if is_compound { &compound } else { &scalars };
        rng.pick(values.as_array().unwrap())
    };
    let mut parameters = Parameters::new();
    let name = rng.pick(&["n", "n", "n", "N"]);
    for (name, percent) in [(name, 92), ("m", 35), ("*", wildcard_percent)] {
        if rng.chance(percent) {
            let count = rng.pick(&[0, 1, 1, 2, 2, 2, 3, 3, 4]);
            parameters.insert(name, repeat(rng, count, count, value));
        }
    }
    parameters
}

fn parameter_value(rng: &mut Rng, is_in_body: bool) -> Value {
    let in_query = json!([
        "a",
        "a",
        "b",
        "A",
        "ab",
        "acb",
        "x",
        "*",
        "",
        " a",
        "a,b",
        "b, a",
        "a,x",
        "ax,b",
        "a,",
        "5",
        "05",
        "1",
        "true",
        "false",
        "3600",
        "60m",
        "k=a",
        ["a", "b"],
        ["b", "a"],
        ["a", "x"]
    ]);
    let only_in_body = json!([
        5, 5.5, 0, 3600, true, false, null, [], ["a"], ["ab"], ["a,x"], [" a"], [5], [true],
        [["a", "b"]], { "k": "a" }, { "k": "a", "j": "b" }, { "k": { "j": "a" } }
    ]);
    let is_typed = is_in_body && rng.chance(40);
    let values = if is_typed { only_in_body } else { in_query };
    rng.pick(values.as_array().unwrap())
}

/// Bounds on the wrapping TTL, also merged from several rules.
fn wrapping(rng: &mut Rng) -> Vec<Case> {
    use Action::{Delete, List, Read, Update};
    let bounds = [json!(10), json!("30s"), json!("1m"), json!("1h")];
    let rules = repeat(rng, 1, 3, |rng| {
        let min = rng.below(bounds.len());
        let max = rng.between(min, bounds.len() - 1);
        Rule {
            path: rng.pick(&["kv/a", "kv/a", "kv/*"]).to_owned(),
            capabilities: rng.subset(&CAPABILITIES, 90),
            min_wrapping_ttl: rng.chance(50).then(|| bounds[min].clone()),
            max_wrapping_ttl: rng.chance(60).then(|| bounds[max].clone()),
            ..Rule::default()
        }
    });
    let token = token(rng, rules);
    let ttls = ["0", "9", "10", "29s", "30", "31", "1m", "61", "1h", "3601"];
    repeat(rng, 10, 10, |rng| {
        let action = rng.pick(&[Read, Read, List, Update, Delete]);
        let mut case = Case::new(&token, action, "kv/a".to_owned());
        case.wrap_ttl = rng.chance(85).then(|| rng.pick(&ttls));
        case
    })
}

/// Names in several spellings, at endpoints that ignore their case and at one that does not.
fn names(rng: &mut Rng) -> Vec<Case> {
    use Action::{Capabilities, Create, Delete, Read, Update};
    let folder = rng.pick(&[
        "sys/policies/acl",
        "identity/group/name",
        "auth/Corp/role",
        "auth/token/roles",
        "sys/config/auditing/request-headers",
    ]);
    let mut rules = repeat(rng, 1, 2, |rng| {
        let name = rng.pick(&["own", "own", "Own", "OWN", "ow*", "Ow*", "own/*", "+"]);
        rule(rng, format!("{folder}/{name}"))
    });
    rules.push(Rule {
        path: format!("{folder}/*"),
        capabilities: rng.subset(&CAPABILITIES, 85),
        ..Rule::default()
    });
    let token = token(rng, rules);
    repeat(rng, 10, 10, |rng| {
        let action = rng.pick(&[Read, Create, Update, Delete, Capabilities]);
        let name = rng.pick(&["own", "own", "Own", "OWN", "own/", "OWN/", "other"]);
        Case::new(&token, action, format!("{folder}/{name}"))
    })
}

/// Endpoints that need `sudo`.
fn sudo(rng: &mut Rng) -> Vec<Case> {
    let paths = [
        "*",
        "sys/*",
        "sys/+",
        "sys/audit",
        "sys/config/*",
        "sys/+/cors",
        "auth/token/*",
        "auth/token/accessors",
        "auth/token/accessors/",
        "auth/+/accessors/*",
    ];
    let rules = repeat(rng, 3, 6, |rng| Rule {
        path: rng.pick(&paths).to_owned(),
        capabilities: rng.subset(&["read", "list", "sudo"], 70),
        ..Rule::default()
    });
    let token = token(rng, rules);
    let requests = [
        (Action::Read, "sys/audit"),
        (Action::Read, "sys/config/cors"),
        (Action::Read, "sys/mounts"),
        (Action::List, "auth/token/accessors"),
    ];
    let case = |(action, path): (Action, &str)| Case::new(&token, action, path.to_owned());
    requests.map(case).into()
}

/// Templated paths, with values that are empty or hold slashes and wildcards.
fn templates(rng: &mut Rng) -> Vec<Case> {
    use Action::{Capabilities, Delete, List, Read, Update};
    let paths = [
        "kv/T", "kv/T", "kv/T/*", "kv/T/*", "kv/T*", "kv/+/T", "kv/aT", "kv/*", "kv/*", "kv/a/*",
        "kv/a/b",
    ];
    let rules = repeat(rng, 2, 4, |rng| {
        let path = rng.pick(&paths).replace('T', TEAM);
        rule(rng, path)
    });
    let mut token = token(rng, rules);
    let teams = ["a", "b", "a/b", "a/b", "", "*", "+", "a+b"];
    token.team = rng.chance(90).then(|| rng.pick(&teams));
    repeat(rng, 10, 10, |rng| {
        let action = rng.pick(&[Read, Update, Delete, List, Capabilities]);
        Case::new(&token, action, request_path(rng, &token, "kv"))
    })
}

fn repeat<T>(rng: &mut Rng, min: usize, max: usize, make: impl Fn(&mut Rng) -> T) -> Vec<T> {
    (0..rng.between(min, max)).map(|_| make(rng)).collect()
}

fn rule(rng: &mut Rng, path: String) -> Rule {
    let mut capabilities = rng.subset(&CAPABILITIES, 60);
    if rng.chance(18) {
        capabilities.truncate(rng.below(2));
        capabilities.push("deny");
    }
    Rule {
        path,
        capabilities,
        ..Rule::default()
    }
}

/// Spreads the rules over up to three policies.
fn token(rng: &mut Rng, rules: Vec<Rule>) -> Token {
    let mut policies = repeat(rng, 1, 3, |rng| Policy {
        is_json: rng.chance(20),
        rules: Vec::new(),
    });
    for rule in rules {
        let at = rng.below(policies.len());
        policies[at].rules.push(rule);
    }
    policies.retain(|policy| !policy.rules.is_empty());
    Token {
        policies,
        team: None,
    }
}

fn rule_path(rng: &mut Rng, mount: &str) -> String {
    let mut path = match rng.below(12) {
        0 => mount.replace("kv", "+").replace("v2", "+"),
        1 => format!("/{mount}"),
        _ => mount.to_owned(),
    };
    for _ in 0..rng.pick(&[0, 1, 1, 1, 2, 2, 2, 3]) {
        path.push('/');
        path.push_str(match rng.below(20) {
            0..=5 => "+",
            6 => "+b",
            _ => rng.pick(&SEGMENTS),
        });
    }
    let ending = rng.pick(&["", "", "", "/", "/*", "/*", "*"]);
    // `+*` is forbidden.
    (path + ending).replace("+*", "+/*")
}

/// A path in `mount` that matches one of the token's rules, or nearly does.
fn request_path(rng: &mut Rng, token: &Token, mount: &str) -> String {
    let rule = rng.pick(&token.rules().collect::<Vec<_>>());
    let filled = rule.path.trim_end_matches('*');
    let filled = filled.replace(TEAM, token.team.unwrap_or("a"));
    let written = filled.split('/').filter(|segment| !segment.is_empty());
    let mut segments = Vec::new();
    for segment in written.skip(mount.split('/').count()) {
        let is_replaced = rng.chance(if segment == "+" { 90 } else { 8 });
        let other = rng.pick(&SEGMENTS);
        segments.push(if is_replaced { other } else { segment });
    }
    if segments.is_empty() || rng.chance(if rule.path.ends_with('*') { 55 } else { 10 }) {
        segments.push(rng.pick(&SEGMENTS));
    }
    let slash = if rng.chance(15) { "/" } else { "" };
    format!("{mount}/{}{slash}", segments.join("/"))
}
