//! Which rule counts: against the real server's answers, and against a slow second implementation.

use std::{cmp::Reverse, sync::LazyLock};

use super::*;

/// By path, what it gives: a policy.
type Rules = Vec<(String, String)>;

#[derive(serde::Deserialize)]
struct Recorded {
    policies: Vec<Rules>,
    capabilities: BTreeMap<String, String>,
    sees: Vec<String>,
}

fn written(rules: &Rules) -> String {
    let path = |(path, capabilities): &(String, String)| {
        let capabilities: Vec<_> = capabilities.split_whitespace().collect();
        format!("path {path:?} {{ capabilities = {capabilities:?} }}\n")
    };
    rules.iter().map(path).collect()
}

fn compiled(policies: &[Rules]) -> Acl {
    let texts: Vec<_> = policies.iter().map(written).collect();
    nobody(&texts.iter().map(String::as_str).collect::<Vec<_>>())
}

/// What OpenBao 2.7.2 said of random policies: `sys/capabilities`, and which of four mounts
/// `sys/internal/ui/mounts` shows.
static RECORDED: LazyLock<Vec<Recorded>> =
    LazyLock::new(|| serde_json::from_str(include_str!("recorded.json")).unwrap());

#[test]
fn decisions_match_vault() {
    for Recorded {
        policies,
        capabilities,
        sees,
    } in RECORDED.iter()
    {
        let acl = compiled(policies);
        // For a folder OpenBao chooses another rule than Vault does.
        for (path, want) in capabilities.iter().filter(|(path, _)| !path.ends_with('/')) {
            let answer = acl.capability_names(path).join(" ");
            assert_eq!(answer, *want, "{path} in {policies:?}");
            assert_eq!(
                slow(policies, path),
                *want,
                "the slow one: {path} in {policies:?}"
            );
        }
        let mut rules = policies.iter().flatten();
        // Without a `+` in any rule it shows what is below a `*`, denied or not.
        if rules.any(|(rule, _)| rule.contains('+')) {
            let seen = ["a/", "ab/", "b/", "ba/b/"].into_iter();
            let seen: Vec<_> = seen.filter(|mount| acl.can_see_mount(mount)).collect();
            assert_eq!(seen, *sees, "{policies:?}");
        }
    }
}

/// The documented rules, word by word: every rule is compared with the path, and the best of those
/// that match is looked for. The path is one that is listed if it ends with a slash.
fn slow(policies: &[Rules], path: &str) -> String {
    let rules = || policies.iter().flatten();
    let exact = |path: &str| {
        let rule = rules().find(|(rule, _)| rule == path && !rule.contains(['+', '*']));
        rule.map(|(rule, _)| rule.clone())
    };
    let matches = |rule: &str, path: &str| {
        let (rule, is_glob) = match rule.strip_suffix('*') {
            Some(rule) => (rule, true),
            None => (rule, false),
        };
        let (rule, path): (Vec<_>, Vec<_>) = (rule.split('/').collect(), path.split('/').collect());
        let last = rule.len() - 1;
        path.len() >= rule.len()
            && (is_glob || path.len() == rule.len())
            && rule.iter().enumerate().all(|(at, part)| {
                *part == "+"
                    || *part == path[at]
                    || (is_glob && at == last && path[at].starts_with(part))
            })
    };
    let rank = |rule: &String| {
        let wildcards = rule.matches('+').count();
        (
            rule.find(['+', '*']),
            !rule.ends_with('*'),
            Reverse(wildcards),
            rule.len(),
        )
    };
    // The most specific one first.
    let wild = |path: &str| {
        let rules = rules().map(|(rule, _)| rule.clone());
        let mut found: Vec<_> = rules
            .filter(|rule| rule.contains(['+', '*']) && matches(rule, path))
            .collect();
        found.sort_by_key(|rule| Reverse((rank(rule), rule.clone())));
        found
    };
    let says = |rule: &String, capability: &str| {
        rules().any(|(other, given)| other == rule && given.contains(capability))
    };
    let for_folder = |folder: &str| {
        let chosen = wild(folder).into_iter().next()?;
        let mut narrower = wild(path)
            .into_iter()
            .filter(|rule| rank(rule) > rank(&chosen));
        let narrower = narrower.find(|rule| says(rule, "deny") || says(rule, "list"));
        narrower.filter(|rule| says(rule, "deny")).or(Some(chosen))
    };
    let folder = path.strip_suffix('/');
    let rule = exact(path)
        .or_else(|| exact(folder?))
        .or_else(|| for_folder(folder?))
        .or_else(|| wild(path).into_iter().next());
    let same = rules().filter(|(other, _)| Some(other) == rule.as_ref());
    let mut given: Vec<_> = same
        .flat_map(|(_, given)| given.split_whitespace())
        .collect();
    given.sort_unstable();
    given.dedup();
    if given.is_empty() || given.contains(&"deny") {
        return "deny".to_owned();
    }
    given.join(" ")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn fast_and_slow_agree(
        policies in prop::collection::vec(
            prop::collection::vec(
                (r"(a|b|ab|\+)(/(a|b|ab|\+)){0,3}(/|/\*|/a\*|/ab\*)?|a?b?\*", "(read|list|deny|update sudo|)"),
                0..12,
            ),
            1..4,
        ),
        paths in prop::collection::vec("(a|b|ab|abb|c)(/(a|b|ab|abb|c)){0,4}/?", 1..20),
    ) {
        let acl = compiled(&policies);
        for path in paths {
            prop_assert_eq!(acl.capability_names(&path).join(" "), slow(&policies, &path), "{}", path);
        }
    }

    #[test]
    fn any_text_is_a_policy_or_an_error(
        text in r#"(path|"a/\+"|"\{\{"|"\}\}"|"\*"|capabilities|policy|allowed_parameters|=|\{|\}|\[|\]|"read"|,| |\n|1){0,40}"#,
        path in r"(\{\{|\}\}|\+|\*|/|a|identity\.entity\.name|ä){0,12}",
    ) {
        for text in [text, format!("path {path:?} {{ policy = \"read\" }}")] {
            if let Ok(policy) = AclPolicy::parse("any", &text) {
                let acl = Acl::new(&[Arc::new(policy)], &somebody("a"));
                let can = acl.capability_names(&path);
                let explained = acl.explain(&path, Operation::List);
                prop_assert_eq!(can, explained.capabilities);
            }
        }
    }
}

#[test]
fn five_hundred_rules_are_distinguished() {
    let policies: Vec<Rules> = (0..10)
        .map(|policy| {
            let rule = |at| match at % 3 {
                0 => (format!("secret/{policy}/{at}"), "read".to_owned()),
                1 => (format!("secret/{policy}/{at}/*"), "list".to_owned()),
                _ => (format!("secret/{policy}/+/{at}"), "update".to_owned()),
            };
            (0..50).map(rule).collect()
        })
        .collect();
    let acl = compiled(&policies);
    for policy in 0..10 {
        for at in 0..50 {
            let (path, want) = match at % 3 {
                0 => (format!("secret/{policy}/{at}"), Capabilities::READ),
                1 => (format!("secret/{policy}/{at}/x/y"), Capabilities::LIST),
                _ => (format!("secret/{policy}/x/{at}"), Capabilities::UPDATE),
            };
            assert_eq!(acl.capabilities_for(&path, Operation::Read), want, "{path}");
            assert_eq!(
                acl.capabilities_for(&format!("{path}z"), Operation::Read),
                if at % 3 == 1 {
                    want
                } else {
                    Capabilities::default()
                }
            );
        }
    }
}

#[test]
fn what_is_denied_is_so_however_it_is_written() {
    let policy = r#"
        path "sys/policies/acl/*" { capabilities = ["update"] }
        path "sys/policies/acl/admin" { capabilities = ["deny"] }
        path "auth/userpass/users/*" { capabilities = ["deny"] }
        path "auth/userpass/users/Ann" { capabilities = ["update"] }
        path "kv/*" { capabilities = ["update"] }
        path "kv/a" { capabilities = ["deny"] }
    "#;
    let acl = nobody(&[policy]);
    for (path, allowed) in [
        ("sys/policies/acl/web", true),
        ("sys/policies/acl/Web/", true),
        ("sys/policies/acl/admin", false),
        ("sys/policies/acl/admin/", false),
        ("sys/policies/acl/ADMIN", false),
        ("sys/policies/acl/Admin/", false),
        // Whoever wrote it so meant it.
        ("auth/userpass/users/Ann", true),
        ("auth/userpass/users/ann", false),
        ("auth/userpass/users/Bob", false),
        // Of secrets, names in capitals are others.
        ("kv/A", true),
        ("kv/a/", false),
        ("kv/a/b", true),
    ] {
        let rights = acl.capabilities_for(path, Operation::Write);
        assert_eq!(rights.contains(Capabilities::UPDATE), allowed, "{path}");
        assert_eq!(
            acl.explain(path, Operation::Write).allowed,
            allowed,
            "{path}"
        );
    }
}

#[test]
fn a_listing_follows_vault_but_heeds_a_more_specific_deny() {
    for (rules, allowed) in [
        ([("kv/+", "deny"), ("kv/*", "list")], false),
        ([("kv/+", "list"), ("kv/*", "read")], true),
        ([("kv/*", "list"), ("kv/d/*", "read")], true),
        ([("kv/*", "read"), ("kv/d/*", "list")], false),
        ([("kv/*", "deny"), ("kv/d/*", "list")], false),
        ([("kv/+", "list"), ("kv/*", "deny")], true),
        ([("kv/d", "list"), ("kv/d/*", "deny")], true),
        // Vault lists these.
        ([("kv/+", "list"), ("kv/d/*", "deny")], false),
        ([("kv/*", "list"), ("kv/d/*", "deny")], false),
    ] {
        let policy = rules.map(|(path, given)| (path.to_owned(), given.to_owned()));
        let acl = compiled(&[policy.into()]);
        let rights = acl.allows("kv/d/", Operation::List, &RequestFields::default(), None);
        assert_eq!(rights.is_some(), allowed, "{rules:?}");
        let explained = acl.explain("kv/d/", Operation::List);
        assert_eq!(explained.allowed, allowed, "{rules:?}");
    }
}

#[test]
fn a_narrower_rule_covers_every_spelling_of_its_object() {
    for (narrow, path, is_covered) in [
        ("sys/policies/acl/own", "sys/policies/acl/OWN", true),
        ("sys/policies/acl/Own", "sys/policies/acl/own/", true),
        ("sys/policy/team/Own", "sys/policy/TEAM/own", true),
        ("sys/mounts/kv", "sys/mounts/kv/", true),
        (
            "identity/group/name/Admins",
            "identity/group/name/admins",
            true,
        ),
        (
            "identity/+/name/Admin*",
            "identity/entity/name/aDMINs",
            true,
        ),
        ("identity/entity/name/ÄΣ*", "identity/entity/name/äσα", true),
        (
            "identity/entity/name/k",
            "identity/entity/name/\u{212a}",
            true,
        ),
        ("auth/Corp/users/ann", "auth/Corp/users/ANN", true),
        (
            "auth/+/users/Ann/password",
            "auth/Corp/users/ann/password",
            true,
        ),
        ("auth/a/B/role/Web/*", "auth/a/B/role/web/secret-id", true),
        // These are other objects.
        ("auth/corp/users/ann", "auth/Corp/users/ann", false),
        ("auth/token/roles/web", "auth/token/roles/WEB", false),
        ("sys/mounts/kv", "sys/mounts/KV", false),
        ("kv/auth/a/b", "kv/auth/a/B", false),
    ] {
        for restriction in [
            r#"capabilities = ["read"]"#,
            r#"capabilities = ["deny"]"#,
            r#"policy = "write" required_parameters = ["n"]"#,
        ] {
            let text =
                format!(r#"path "*" {{ policy = "write" }} path "{narrow}" {{ {restriction} }}"#);
            let acl = nobody(&[&text]);
            let rights = acl.allows(path, Operation::Write, &RequestFields::default(), None);
            assert_eq!(rights.is_none(), is_covered, "{path} under {text}");
            let explained = acl.explain(path, Operation::Write);
            let decides = if is_covered { narrow } else { "*" };
            assert_eq!(explained.decided_by[0].path, decides, "{path} under {text}");
        }
    }
}

#[test]
fn a_rule_for_another_spelling_grants_nothing() {
    let acl = nobody(&[r#"
        path "sys/policies/acl/*" { policy = "read" }
        path "sys/policies/acl/own" { policy = "write" }"#]);
    assert_eq!(
        acl.capability_names("sys/policies/acl/OWN"),
        ["list", "read"]
    );
}
