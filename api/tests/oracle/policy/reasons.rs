//! Which listed difference explains a case in which Strongroom is stricter. Shares no code with the
//! server's matcher.

use serde_json::Value;
use strongroom_kit::case::Case as _;

use super::case::{Action, Case, Parameters, Rule, TEAM};

type Applies = fn(&Case) -> bool;

const REASONS: [(&str, Applies); 8] = [
    ("policy-list-deny", lists_a_denied_folder),
    ("policy-spelling", has_a_rule_for_another_spelling),
    ("policy-template", has_an_unsafe_template_value),
    ("policy-required-value", omits_a_required_value),
    ("policy-denied-value", resembles_a_denied_value),
    ("policy-allowed-comma", has_a_comma_under_a_glob),
    ("policy-json-boolean", is_limited_to_json_booleans),
    ("policy-wrap-ttl-zero", has_a_wrap_ttl_of_zero),
];

pub(super) fn why_stricter(case: &Case) -> Option<&'static str> {
    let (id, _) = REASONS.iter().find(|(_, applies)| applies(case))?;
    Some(id)
}

fn lists_a_denied_folder(case: &Case) -> bool {
    let bare = case.path.trim_end_matches('/');
    let denies_contents = |rule: &Rule| {
        let pattern = filled(case, rule);
        rule.capabilities.contains(&"deny")
            && matches(&pattern, &format!("{bare}/"))
            && !matches(&pattern, bare)
    };
    is_about_a_folder(case) && case.token.rules().any(denies_contents)
}

fn has_a_rule_for_another_spelling(case: &Case) -> bool {
    let (path, bare) = (case.path.as_str(), case.path.trim_end_matches('/'));
    let case_sensitive = ["kv/", "v2/", "auth/token/"];
    let ignores_case = !case_sensitive.iter().any(|mount| path.starts_with(mount));
    let is_other_spelling = |rule: &Rule| {
        let pattern = filled(case, rule);
        let folded = |path: &str| matches(&pattern.fold_case(), &path.fold_case());
        !matches(&pattern, path)
            && (!is_about_a_folder(case) && matches(&pattern, bare)
                || ignores_case && (folded(path) || folded(bare)))
    };
    let names_no_policy = path.starts_with("sys/policies/acl/") && path != bare;
    case.token.rules().any(is_other_spelling) || names_no_policy && case.action == Action::Delete
}

fn has_an_unsafe_template_value(case: &Case) -> bool {
    let is_unsafe = |team: &str| team.is_empty() || team.contains(['/', '*', '+']);
    let bare = case.path.trim_end_matches('/');
    let applies = |rule: &Rule| {
        let pattern = filled(case, rule);
        rule.path.contains(TEAM)
            && (matches(&pattern, bare) || matches(&pattern, &format!("{bare}/")))
    };
    case.token.team.is_some_and(is_unsafe) && case.token.rules().any(applies)
}

fn omits_a_required_value(case: &Case) -> bool {
    let mut required = case
        .token
        .rules()
        .flat_map(|rule| &rule.required_parameters);
    required.any(|name| {
        let value = case.parameters.get(name.fold_case().as_str());
        value.is_some_and(|value| matches!(&*value.to_string(), "null" | "\"\"" | "[]"))
    })
}

fn resembles_a_denied_value(case: &Case) -> bool {
    let resembles = |denied: &Value, sent: &Value| {
        let sent = words(sent);
        let is_sent = |word: &String| sent.iter().any(|sent| sent.contains(word));
        denied == "*" || words(denied).iter().all(is_sent)
    };
    case.token.rules().any(|rule| {
        constrained(case, &rule.denied_parameters)
            .any(|(denied, sent)| denied.iter().any(|denied| resembles(denied, sent)))
    })
}

fn has_a_comma_under_a_glob(case: &Case) -> bool {
    let holds = |value: &Value, character| value.as_str().is_some_and(|s| s.contains(character));
    case.token.rules().any(|rule| {
        constrained(case, &rule.allowed_parameters)
            .any(|(allowed, sent)| holds(sent, ',') && allowed.iter().any(|v| holds(v, '*')))
    })
}

fn is_limited_to_json_booleans(case: &Case) -> bool {
    let in_json = case.token.policies.iter().filter(|policy| policy.is_json);
    in_json.flat_map(|policy| &policy.rules).any(|rule| {
        constrained(case, &rule.allowed_parameters)
            .any(|(allowed, _)| !allowed.is_empty() && allowed.iter().all(Value::is_boolean))
    })
}

fn has_a_wrap_ttl_of_zero(case: &Case) -> bool {
    let mut rules = case.token.rules();
    case.wrap_ttl == Some("0") && rules.any(|rule| rule.max_wrapping_ttl.is_some())
}

fn is_about_a_folder(case: &Case) -> bool {
    case.action == Action::List || case.action == Action::Capabilities && case.path.ends_with('/')
}

fn filled(case: &Case, rule: &Rule) -> String {
    let path = rule.path.trim_start_matches('/');
    path.replace(TEAM, case.token.team.unwrap_or(TEAM))
}

fn matches(pattern: &str, path: &str) -> bool {
    let (pattern, is_glob) = pattern
        .strip_suffix('*')
        .map_or((pattern, false), |p| (p, true));
    let wanted: Vec<_> = pattern.split('/').collect();
    let given: Vec<_> = path.split('/').collect();
    let fits = |(at, (wanted_segment, segment)): (usize, (&&str, &&str))| {
        let is_open = is_glob && at + 1 == wanted.len();
        *wanted_segment == "+"
            || wanted_segment == segment
            || is_open && segment.starts_with(wanted_segment)
    };
    (given.len() == wanted.len() || is_glob && given.len() > wanted.len())
        && wanted.iter().zip(&given).enumerate().all(fits)
}

/// Each sent value for which `parameters` has a list, with that list.
fn constrained<'a>(
    case: &'a Case,
    parameters: &'a Parameters,
) -> impl Iterator<Item = (&'a Vec<Value>, &'a Value)> {
    parameters.iter().flat_map(|(name, listed)| {
        let sent = case.parameters.iter();
        let sent = sent.filter(move |(sent, _)| sent.eq_ignore_ascii_case(name));
        sent.map(move |(_, value)| (listed, value))
    })
}

/// The words and numbers in a value, each in one of its equivalent spellings.
fn words(value: &Value) -> Vec<String> {
    let text = value.to_string().fold_case();
    let words = text.split(|c: char| !c.is_alphanumeric());
    let words = words
        .filter(|word| !word.is_empty())
        .map(|word| match word {
            "1" | "true" => "<1>",
            "0" | "false" | "null" => "<0>",
            "1h" | "60m" | "3600" => "<3600>",
            "05" | "5" => "<5>",
            word => word,
        });
    let words: Vec<_> = words.map(str::to_owned).collect();
    if words.is_empty() {
        return vec!["<0>".to_owned()];
    }
    words
}
