//! Address templates, such as `https://{{ GetPrivateIP }}:8200`.
//!
//! Each `{{ … }}` action in a setting is replaced by its value on this host.
//!
//! Invariant: an action that finds no address is an error. It would otherwise turn `{{ … }}:8200`
//! into `:8200`, which binds all interfaces.
//!
//! Source: the documentation of `hashicorp/go-sockaddr/template`. Of Go's template language,
//! pipelines and parentheses are supported.

mod functions;
mod interfaces;
mod ranges;
#[cfg(test)]
mod tests;

use self::{
    functions::{SockaddrValue, call},
    interfaces::InterfaceAddress,
};

/// Maximum nesting depth of parentheses.
const MAX_DEPTH: usize = 16;
const MAX_TEMPLATE_BYTES: usize = 4096;

/// Expands the templates in `text`. An error is worded to follow the setting's name.
pub(super) fn expand(text: &str) -> Result<String, String> {
    if !text.contains("{{") {
        return Ok(text.to_owned());
    }
    let addresses = interfaces::list_addresses().map_err(|error| {
        format!(
            "has a template, and the network interfaces cannot be listed (under systemd that \
             needs AF_NETLINK): {error}"
        )
    })?;
    render(text, &addresses).map_err(|reason| format!("has a template that fails: {reason}"))
}

fn render(text: &str, host_addresses: &[InterfaceAddress]) -> Result<String, String> {
    if text.len() > MAX_TEMPLATE_BYTES {
        return Err("it is too long".to_owned());
    }

    let mut output = String::new();
    let mut rest = text;
    while let Some((before, action)) = rest.split_once("{{") {
        let (before, action) = match action.strip_prefix("- ") {
            Some(action) => (before.trim_end(), action),
            None => (before, action),
        };

        let mut action = TemplateActionEvaluator {
            rest: action,
            host_addresses,
        };
        let value = match action.eval_pipeline(0)? {
            SockaddrValue::Text(value) => value,
            SockaddrValue::Addresses(_) => {
                return Err("it must end with attr \"address\"".to_owned());
            }
        };
        if value.is_empty() {
            return Err("it finds no address on this machine".to_owned());
        }
        if value.contains(' ') {
            return Err(format!(
                "it finds several addresses ({value}); add `limit 1`"
            ));
        }

        output.extend([before, &value]);
        let trimmed = action.rest.strip_prefix("-}}").map(str::trim_start);
        let after = trimmed.or_else(|| action.rest.strip_prefix("}}"));
        rest = after.ok_or("expected }}")?;
    }
    output.push_str(rest);
    Ok(output.trim().to_owned())
}

/// Evaluates what follows a `{{`.
struct TemplateActionEvaluator<'a> {
    rest: &'a str,
    host_addresses: &'a [InterfaceAddress],
}

impl<'a> TemplateActionEvaluator<'a> {
    /// The value of each command is the last argument of the next.
    fn eval_pipeline(&mut self, depth: usize) -> Result<SockaddrValue, String> {
        if depth > MAX_DEPTH {
            return Err("parentheses are nested too deeply".to_owned());
        }
        let mut value = self.eval_command(None, depth)?;
        while let Some(rest) = self.rest.strip_prefix('|') {
            self.rest = rest;
            value = self.eval_command(Some(value), depth)?;
        }
        Ok(value)
    }

    fn eval_command(
        &mut self,
        piped: Option<SockaddrValue>,
        depth: usize,
    ) -> Result<SockaddrValue, String> {
        self.rest = self.rest.trim_start();
        let function = if self.rest.starts_with(char::is_alphabetic) {
            Some(self.take_word())
        } else {
            None
        };
        let mut arguments = Vec::new();
        while !self.is_at_end_of_command() {
            arguments.push(self.eval_argument(depth)?);
        }
        arguments.extend(piped);
        match function {
            Some(function) => call(function, arguments, self.host_addresses),
            None => <[SockaddrValue; 1]>::try_from(arguments)
                .map(|[value]| value)
                .map_err(|_| "expected a function".to_owned()),
        }
    }

    fn is_at_end_of_command(&mut self) -> bool {
        self.rest = self.rest.trim_start();
        let ends = ["|", ")", "}}", "-}}"];
        self.rest.is_empty() || ends.iter().any(|end| self.rest.starts_with(end))
    }

    fn eval_argument(&mut self, depth: usize) -> Result<SockaddrValue, String> {
        if let Some(inner) = self.rest.strip_prefix('(') {
            self.rest = inner;
            let value = self.eval_pipeline(depth + 1)?;
            self.rest = self.rest.strip_prefix(')').ok_or("expected )")?;
            return Ok(value);
        }
        if self.rest.starts_with(['"', '`']) {
            let string = self.take_string().ok_or("a string is malformed")?;
            return Ok(SockaddrValue::Text(string));
        }
        match self.take_word() {
            "." => Ok(SockaddrValue::Addresses(self.host_addresses.to_vec())),
            word if word.parse::<i64>().is_ok() => Ok(SockaddrValue::Text(word.to_owned())),
            word if word.starts_with(char::is_alphabetic) => {
                call(word, Vec::new(), self.host_addresses)
            }
            _ => Err(
                "only functions, strings, numbers and | are supported, no variables or fields"
                    .to_owned(),
            ),
        }
    }

    fn take_string(&mut self) -> Option<String> {
        if let Some(raw) = self.rest.strip_prefix('`') {
            let (string, rest) = raw.split_once('`')?;
            self.rest = rest;
            return Some(string.to_owned());
        }
        let mut strings = serde_json::Deserializer::from_str(self.rest).into_iter();
        let string = strings.next()?.ok()?;
        self.rest = self.rest.get(strings.byte_offset()..)?;
        Some(string)
    }

    fn take_word(&mut self) -> &'a str {
        let end = self
            .rest
            .find(|c: char| !c.is_alphanumeric() && !"_.+-".contains(c));
        let (word, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        word
    }
}
