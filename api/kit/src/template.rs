//! Names made by a template, as operators of Vault write them for users of databases and the like:
//!
//! ```text
//! {{ printf "v-%s-%s" (.RoleName | truncate 8) (random 20) | lowercase }}
//! ```
//!
//! That is the part of Go's text/template that makes a text of texts: fields, functions, `|` and parentheses. Conditions, loops and
//! variables are refused.

use std::fmt::Write as _;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use sha2::{Digest as _, Sha256};

use super::{Failure, made};

/// Longest template, bytes.
const MAX_LEN: usize = 4096;
/// Longest text that it may make, bytes.
const MAX_MADE: usize = 64 << 10;
/// Parentheses inside one another.
const MAX_DEPTH: usize = 16;

/// A template that can be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Made(Pipeline),
}

/// What stands between `|`: the value of each is the last argument of the next.
type Pipeline = Vec<Command>;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Command {
    function: Option<Function>,
    arguments: Vec<Argument>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Argument {
    Text(String),
    Number(usize),
    /// `.Name`, without the dot.
    Field(String),
    Inner(Pipeline),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Function {
    Base64,
    Lowercase,
    Printf,
    Random,
    Replace,
    Sha256,
    Timestamp,
    Truncate,
    TruncateSha256,
    UnixTime,
    UnixTimeMillis,
    Uppercase,
    Uuid,
}

impl Function {
    const ALL: [(&'static str, Self); 13] = [
        ("base64", Self::Base64),
        ("lowercase", Self::Lowercase),
        ("printf", Self::Printf),
        ("random", Self::Random),
        ("replace", Self::Replace),
        ("sha256", Self::Sha256),
        ("timestamp", Self::Timestamp),
        ("truncate", Self::Truncate),
        ("truncate_sha256", Self::TruncateSha256),
        ("unix_time", Self::UnixTime),
        ("unix_time_millis", Self::UnixTimeMillis),
        ("uppercase", Self::Uppercase),
        ("uuid", Self::Uuid),
    ];
}

fn invalid(why: &str) -> Failure {
    Failure::BadRequest(format!("unable to parse template: {why}"))
}

impl Template {
    /// Reads a template. `fields` are those that it may name.
    pub fn parse(text: &str, fields: &[&str]) -> Result<Self, Failure> {
        if text.len() > MAX_LEN {
            return Err(invalid("it is too long"));
        }
        let (mut parts, mut rest, mut trims) = (Vec::new(), text, false);
        while let Some((before, after)) = rest.split_once("{{") {
            let (after, trims_before) = match after.strip_prefix("- ") {
                Some(after) => (after, true),
                None => (after, false),
            };
            let before = if trims { before.trim_start() } else { before };
            let before = if trims_before {
                before.trim_end()
            } else {
                before
            };
            parts.push(Part::Text(before.to_owned()));
            let mut words = Words {
                rest: after,
                fields,
            };
            let pipeline = words.pipeline(0)?;
            let ended = match words.rest.strip_prefix("-}}") {
                Some(after) => {
                    trims = true;
                    Some(after)
                }
                None => {
                    trims = false;
                    words.rest.strip_prefix("}}")
                }
            };
            rest = ended.ok_or_else(|| invalid("unclosed action"))?;
            parts.push(Part::Made(pipeline));
        }
        let rest = if trims { rest.trim_start() } else { rest };
        parts.push(Part::Text(rest.to_owned()));
        parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
        Ok(Self(parts))
    }

    /// The text that it makes now, `now_ms` after the Unix epoch, of these fields.
    pub fn make(&self, fields: &[(&str, &str)], now_ms: u64) -> Result<String, Failure> {
        let mut made = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => made.push_str(text),
                Part::Made(pipeline) => made.push_str(&value(pipeline, fields, now_ms)?),
            }
            check_length(&made)?;
        }
        Ok(made)
    }
}

/// What is left of an action.
struct Words<'t, 'f> {
    rest: &'t str,
    fields: &'f [&'f str],
}

impl<'t> Words<'t, '_> {
    fn skip_spaces(&mut self) {
        // A minus before the end belongs to that.
        self.rest = self.rest.trim_start();
    }

    fn pipeline(&mut self, depth: usize) -> Result<Pipeline, Failure> {
        if depth > MAX_DEPTH {
            return Err(invalid("too many parentheses"));
        }
        let mut commands = vec![self.command(depth)?];
        while let Some(rest) = self.rest.strip_prefix('|') {
            self.rest = rest;
            commands.push(self.command(depth)?);
        }
        // Only a function takes what comes before it.
        if commands.iter().skip(1).any(|one| one.function.is_none()) {
            return Err(invalid("only a function can follow |"));
        }
        Ok(commands)
    }

    fn command(&mut self, depth: usize) -> Result<Command, Failure> {
        self.skip_spaces();
        let is_letter = |one: char| one.is_ascii_alphanumeric() || one == '_';
        let word = self
            .rest
            .split(|one| !is_letter(one))
            .next()
            .unwrap_or_default();
        let mut function = None;
        if word.starts_with(|one: char| !one.is_ascii_digit()) {
            let mut all = Function::ALL.iter();
            let found = all.find(|(name, _)| *name == word);
            let found = found.ok_or_else(|| invalid(&format!("function {word:?} not defined")))?;
            function = Some(found.1);
            self.rest = self.rest.get(word.len()..).unwrap_or_default();
        }
        let mut arguments = Vec::new();
        loop {
            self.skip_spaces();
            if self.rest.is_empty() {
                return Err(invalid("unclosed action"));
            }
            if ["|", ")", "}}", "-}}"]
                .iter()
                .any(|end| self.rest.starts_with(end))
            {
                break;
            }
            arguments.push(self.argument(depth)?);
        }
        match (function, arguments.len()) {
            (None, 0) => Err(invalid("missing value for command")),
            (None, 2..) => Err(invalid("can't give argument to non-function")),
            _ => Ok(Command {
                function,
                arguments,
            }),
        }
    }

    fn argument(&mut self, depth: usize) -> Result<Argument, Failure> {
        let rest = self.rest;
        if let Some(inner) = rest.strip_prefix('(') {
            self.rest = inner;
            let inner = self.pipeline(depth + 1)?;
            let after = self.rest.strip_prefix(')');
            self.rest = after.ok_or_else(|| invalid("unclosed left paren"))?;
            return Ok(Argument::Inner(inner));
        }
        if let Some(text) = rest.strip_prefix('`') {
            let (text, after) = text
                .split_once('`')
                .ok_or_else(|| invalid("unterminated raw quoted string"))?;
            self.rest = after;
            return Ok(Argument::Text(text.to_owned()));
        }
        if rest.starts_with('"') {
            // The escapes that operators use are JSON's too.
            let mut values = serde_json::Deserializer::from_str(rest).into_iter::<String>();
            let text = values.next().and_then(Result::ok);
            let text = text.ok_or_else(|| invalid("unterminated quoted string"))?;
            let end = values.byte_offset();
            self.rest = rest.get(end..).unwrap_or_default();
            return Ok(Argument::Text(text));
        }
        let is_part = |one: char| one.is_ascii_alphanumeric() || one == '_';
        let (dot, name) = match rest.strip_prefix('.') {
            Some(name) => (true, name),
            None => (false, rest),
        };
        let word = name.split(|one| !is_part(one)).next().unwrap_or_default();
        self.rest = name.get(word.len()..).unwrap_or_default();
        if dot {
            if !self.fields.contains(&word) {
                return Err(invalid(&format!("can't evaluate field {word}")));
            }
            return Ok(Argument::Field(word.to_owned()));
        }
        let number = word.parse();
        number
            .map(Argument::Number)
            .map_err(|_| invalid("unexpected text in an action"))
    }
}

fn value(pipeline: &Pipeline, fields: &[(&str, &str)], now_ms: u64) -> Result<String, Failure> {
    let mut before = None;
    for command in pipeline {
        let mut arguments = Vec::with_capacity(command.arguments.len() + 1);
        for argument in &command.arguments {
            arguments.push(match argument {
                Argument::Text(text) => text.clone(),
                Argument::Number(number) => number.to_string(),
                Argument::Field(name) => {
                    let field = fields.iter().find(|(field, _)| field == name);
                    field.map_or("", |(_, value)| value).to_owned()
                }
                Argument::Inner(inner) => value(inner, fields, now_ms)?,
            });
        }
        arguments.extend(before.take());
        let made = match command.function {
            Some(function) => call(function, &arguments, now_ms)?,
            None => arguments.pop().unwrap_or_default(),
        };
        check_length(&made)?;
        before = Some(made);
    }
    Ok(before.unwrap_or_default())
}

fn check_length(output: &str) -> Result<(), Failure> {
    if output.len() > MAX_MADE {
        return Err(Failure::bad("a template makes a text that is too long"));
    }
    Ok(())
}

fn call(function: Function, arguments: &[String], now_ms: u64) -> Result<String, Failure> {
    let wrong = || {
        let name = Function::ALL.iter().find(|(_, one)| *one == function);
        let name = name.map_or("", |(name, _)| name);
        Failure::BadRequest(format!("wrong arguments of {name} in a template"))
    };
    let number = |text: &str| text.parse::<usize>().map_err(|_| wrong());
    let hash = |text: &str| hex::encode(Sha256::digest(text));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    Ok(match (function, arguments.as_slice()) {
        (Function::Base64, [text]) => BASE64.encode(text),
        (Function::Lowercase, [text]) => text.to_lowercase(),
        (Function::Uppercase, [text]) => text.to_uppercase(),
        (Function::Printf, [format, values @ ..]) => print(format, values).ok_or_else(wrong)?,
        (Function::Random, [len]) => {
            let len = number(len)?;
            if len == 0 || len > MAX_MADE {
                return Err(wrong());
            }
            made::base62(len)?.to_string()
        }
        (Function::Replace, [old, new, text]) => {
            // Each could grow by the length of the other.
            if old.is_empty() || text.len().saturating_mul(new.len()) > MAX_MADE * 8 {
                return Err(wrong());
            }
            text.replace(old, new)
        }
        (Function::Sha256, [text]) => hash(text),
        (Function::Truncate, [len, text]) => match number(len)? {
            0 => return Err(wrong()),
            len => text.chars().take(len).collect(),
        },
        (Function::TruncateSha256, [len, text]) => match number(len)? {
            len if len <= 8 => return Err(wrong()),
            len if text.chars().count() <= len => (*text).to_owned(),
            len => {
                let kept: String = text.chars().take(len - 8).collect();
                let rest: String = text.chars().skip(len - 8).collect();
                let hash = hash(&rest);
                kept + hash.get(..8).unwrap_or_default()
            }
        },
        (Function::UnixTime, []) => (now_ms / 1000).to_string(),
        (Function::UnixTimeMillis, []) => now_ms.to_string(),
        (Function::Timestamp, [layout]) => timestamp(layout, now_ms).ok_or_else(wrong)?,
        (Function::Uuid, []) => made::uuid()?,
        _ => return Err(wrong()),
    })
}

/// `%s`, `%v`, `%d` and `%%`.
fn print(format: &str, values: &[&str]) -> Option<String> {
    let (mut made, mut values, mut format) = (String::new(), values.iter(), format.chars());
    while let Some(one) = format.next() {
        match one {
            '%' => match format.next()? {
                '%' => made.push('%'),
                's' | 'v' | 'd' => made.push_str(values.next()?),
                _ => return None,
            },
            one => made.push(one),
        }
        if made.len() > MAX_MADE {
            return None;
        }
    }
    values.next().is_none().then_some(made)
}

/// A time in Go's notation, which writes a certain moment as it shall look.
fn timestamp(layout: &str, now_ms: u64) -> Option<String> {
    let seconds = now_ms / 1000;
    let (days, second) = (seconds / 86_400, seconds % 86_400);
    let (year, month, day) = date(days);
    let parts = [
        ("2006", format!("{year:04}")),
        ("01", format!("{month:02}")),
        ("02", format!("{day:02}")),
        ("15", format!("{:02}", second / 3600)),
        ("04", format!("{:02}", second / 60 % 60)),
        ("05", format!("{:02}", second % 60)),
        ("06", format!("{:02}", year % 100)),
        ("Z07:00", "Z".to_owned()),
        ("-0700", "+0000".to_owned()),
        ("MST", "UTC".to_owned()),
    ];
    let (mut made, mut rest) = (String::new(), layout);
    while let Some(one) = rest.chars().next() {
        match parts.iter().find(|(part, _)| rest.starts_with(part)) {
            Some((part, value)) => {
                made.push_str(value);
                rest = rest.get(part.len()..)?;
            }
            // Words and one-digit numbers have meanings that are not known here.
            None if one.is_ascii_digit() => return None,
            None => {
                write!(made, "{one}").ok()?;
                rest = rest.get(one.len_utf8()..)?;
            }
        }
    }
    Some(made)
}

/// Year, month and day of the Gregorian calendar, so many days after 1970-01-01.
///
/// Source: Hinnant, "chrono-Compatible Low-Level Date Algorithms", `civil_from_days`.
fn date(days: u64) -> (u64, u64, u64) {
    let days = days + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (year + era * 400 + u64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW_MS: u64 = 1_797_533_130_123;

    fn make(template: &str) -> Result<String, Failure> {
        let fields = [("DisplayName", "token"), ("RoleName", "web-application")];
        Template::parse(template, &["DisplayName", "RoleName"])?.make(&fields, NOW_MS)
    }

    /// The results are those of the real server.
    #[test]
    fn names_are_made_as_vault_makes_them() {
        for (template, want) in [
            ("plain", "plain"),
            ("", ""),
            ("{{.RoleName}}", "web-application"),
            ("a {{- .RoleName -}} b", "aweb-applicationb"),
            ("a {{- .RoleName }} b", "aweb-application b"),
            ("{{.RoleName | truncate 3 | uppercase}}x", "WEBx"),
            ("{{ truncate 3 .RoleName }}", "web"),
            (
                "{{ printf \"v-%s-%s%%\" (.RoleName | truncate 3) .DisplayName }}",
                "v-web-token%",
            ),
            (
                "{{ printf `%s%d` \"a\\\"b\" 7 | replace \"a\" \"c\" }}",
                "c\"b7",
            ),
            (
                "{{ unix_time }}/{{ unix_time_millis }}",
                "1797533130/1797533130123",
            ),
            (
                "{{ timestamp \"2006-01-02T15:04:05Z\" }}",
                "2026-12-17T18:45:30Z",
            ),
            ("{{ base64 .DisplayName }}", "dG9rZW4="),
            ("{{ .DisplayName | sha256 | truncate 8 }}", "3c469e9d"),
            ("{{ .RoleName | truncate_sha256 12 }}", "web-1fe28920"),
        ] {
            assert_eq!(make(template).as_deref(), Ok(want), "{template}");
        }
        assert_eq!(make("{{ random 20 }}").unwrap().len(), 20);
        assert_eq!(make("{{ uuid }}").unwrap().len(), 36);
    }

    #[test]
    fn what_is_no_template_is_refused() {
        for template in [
            "{{",
            "{{.Foo}}",
            "{{.RoleName",
            "{{}}",
            "{{ nope }}",
            "{{ if .RoleName }}a{{ end }}",
            "{{ (.RoleName }}",
            "{{ \"a }}",
            "{{ `a }}",
            "{{ .RoleName .RoleName }}",
            "{{ .RoleName | .RoleName }}",
            "{{ $a := 1 }}",
            "{{ - }}",
        ] {
            assert!(make(template).is_err(), "{template}");
        }
        for template in [
            "{{ truncate 0 .RoleName }}",
            "{{ random 0 }}",
            "{{ random 9999999 }}",
            "{{ printf \"%s\" }}",
            "{{ printf \"a\" 1 }}",
            "{{ timestamp \"Jan 2\" }}",
            "{{ replace \"\" \"a\" .RoleName }}",
            "{{ unix_time 1 }}",
        ] {
            assert!(make(template).is_err(), "{template}");
        }
        assert!(make(&"(".repeat(4000)).is_ok());
        assert!(make(&format!("{{{{{}", "(".repeat(4000))).is_err());
    }

    #[test]
    fn the_length_limit_applies_to_all_actions_together() {
        let half = "{{ random 32768 }}";
        assert_eq!(make(&half.repeat(2)).unwrap().len(), MAX_MADE);
        assert!(make(&half.repeat(3)).is_err());
    }

    proptest! {
        #[test]
        fn whatever_is_written_ends(template in "(\\{\\{|\\}\\}|[-|()`\"%. a-z0-9]|random|printf|truncate|\\.RoleName){0,30}") {
            let _ = make(&template);
        }
    }
}
