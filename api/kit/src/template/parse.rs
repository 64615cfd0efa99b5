//! Parses a template. Fields, variables and functions are checked here, also in branches that are rarely taken.

use super::{
    Branch, Call, DOT, Function, MAX_LEN, Node, Operand, Pipeline, ROOT, Target, Template, Value,
};
use crate::Failure;

/// Parentheses and conditions inside one another.
const MAX_DEPTH: usize = 16;

pub(super) fn template(text: &str, fields: &[&str]) -> Result<Template, Failure> {
    if text.len() > MAX_LEN {
        return Err(invalid("it is too long"));
    }
    let mut parser = Parser {
        rest: text,
        fields,
        variables: vec![ROOT.to_owned()],
        is_extended: false,
    };
    match parser.nodes(0)? {
        (nodes, Stop::Eof) => Ok(Template {
            nodes,
            is_extended: parser.is_extended,
        }),
        (_, Stop::Else | Stop::End) => Err(invalid("{{else}} or {{end}} without {{if}}")),
    }
}

fn invalid(why: &str) -> Failure {
    Failure::BadRequest(format!("unable to parse template: {why}"))
}

fn check_depth(depth: usize) -> Result<(), Failure> {
    if depth > MAX_DEPTH {
        return Err(invalid("it is nested too deeply"));
    }
    Ok(())
}

/// What follows a list of nodes. The rest of its action is still to be parsed.
#[derive(PartialEq, Eq)]
enum Stop {
    Eof,
    Else,
    End,
}

struct Parser<'t> {
    rest: &'t str,
    fields: &'t [&'t str],
    /// Those in scope.
    variables: Vec<String>,
    is_extended: bool,
}

impl<'t> Parser<'t> {
    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let after = self.rest.strip_prefix(prefix);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn peek_word(&self) -> &'t str {
        let is_separator = |one: char| !one.is_alphanumeric() && one != '_';
        self.rest.split(is_separator).next().unwrap_or_default()
    }

    fn word(&mut self) -> &'t str {
        let word = self.peek_word();
        self.eat(word);
        word
    }

    fn eat_keyword(&mut self, keyword: &str) -> bool {
        self.skip_spaces();
        self.peek_word() == keyword && self.eat(keyword)
    }

    /// Consumes `if` or `with`, and returns whether it is `with`.
    fn branch_keyword(&mut self) -> Option<bool> {
        let is_with = self.eat_keyword("with");
        (is_with || self.eat_keyword("if")).then_some(is_with)
    }

    fn close_action(&mut self) -> Result<(), Failure> {
        self.skip_spaces();
        if self.eat("-}}") {
            self.skip_spaces();
        } else if !self.eat("}}") {
            return Err(invalid("unclosed action"));
        }
        Ok(())
    }

    fn nodes(&mut self, depth: usize) -> Result<(Vec<Node>, Stop), Failure> {
        check_depth(depth)?;
        let mut nodes = Vec::new();
        while let Some((mut text, action)) = self.rest.split_once("{{") {
            self.rest = action;
            if let Some(after) = action.strip_prefix('-')
                && after.starts_with(char::is_whitespace)
            {
                self.is_extended |= !after.starts_with(' ');
                (text, self.rest) = (text.trim_end(), after);
            }
            nodes.push(Node::Text(text.to_owned()));
            if self.eat_keyword("else") {
                return Ok((nodes, Stop::Else));
            }
            if self.eat_keyword("end") {
                return Ok((nodes, Stop::End));
            }
            if let Some(sets_dot) = self.branch_keyword() {
                nodes.push(self.choice(sets_dot, depth + 1)?);
            } else if self.eat("/*") {
                self.is_extended = true;
                self.until("*/", "unclosed comment")?;
            } else {
                nodes.push(Node::Action(self.pipeline(depth)?));
            }
            self.close_action()?;
        }
        nodes.push(Node::Text(std::mem::take(&mut self.rest).to_owned()));
        Ok((nodes, Stop::Eof))
    }

    /// From after `if` or `with` up to and including the word `end`.
    fn choice(&mut self, mut sets_dot: bool, depth: usize) -> Result<Node, Failure> {
        self.is_extended = true;
        let (scope, mut branches) = (self.variables.len(), Vec::new());
        let (otherwise, stop) = loop {
            let condition = self.pipeline(depth)?;
            self.close_action()?;
            let (body, stop) = self.nodes(depth)?;
            branches.push(Branch {
                sets_dot,
                condition,
                body,
            });
            if stop != Stop::Else {
                break (Vec::new(), stop);
            }
            let Some(is_with) = self.branch_keyword() else {
                self.close_action()?;
                break self.nodes(depth)?;
            };
            sets_dot = is_with;
        };
        if stop != Stop::End {
            return Err(invalid("expected {{end}}"));
        }
        self.variables.truncate(scope);
        Ok(Node::Choice(branches, otherwise))
    }

    fn pipeline(&mut self, depth: usize) -> Result<Pipeline, Failure> {
        check_depth(depth)?;
        let target = self.target()?;
        let first = match self.call(depth)? {
            Some(call) => Operand::Call(call),
            None if self.ends_command() => return Err(invalid("missing value for command")),
            None => self.operand(depth)?,
        };
        if !self.ends_command() {
            return Err(invalid("can't give argument to non-function"));
        }
        let mut calls = Vec::new();
        while self.eat("|") {
            let call = self.call(depth)?;
            calls.push(call.ok_or_else(|| invalid("only a function can follow |"))?);
        }
        if let Some(Target::Declare(name)) = &target {
            self.variables.push(name.clone());
        }
        Ok(Pipeline {
            target,
            first,
            calls,
        })
    }

    fn target(&mut self) -> Result<Option<Target>, Failure> {
        self.skip_spaces();
        let start = self.rest;
        if self.eat(ROOT) {
            self.is_extended = true;
            let name = [ROOT, self.word()].concat();
            self.skip_spaces();
            if self.eat(":=") {
                return Ok(Some(Target::Declare(name)));
            }
            if self.eat("=") {
                return self.defined(name).map(Target::Assign).map(Some);
            }
        }
        self.rest = start;
        Ok(None)
    }

    fn defined(&self, name: String) -> Result<String, Failure> {
        if !self.variables.contains(&name) {
            return Err(invalid(&format!("undefined variable {name:?}")));
        }
        Ok(name)
    }

    fn ends_command(&mut self) -> bool {
        self.skip_spaces();
        let ends = ["|", ")", "}}", "-}}"];
        self.rest.is_empty() || ends.iter().any(|end| self.rest.starts_with(end))
    }

    /// A function with its arguments, if one comes next.
    fn call(&mut self, depth: usize) -> Result<Option<Call>, Failure> {
        self.skip_spaces();
        let Some(function) = Function::named(self.peek_word()) else {
            return Ok(None);
        };
        self.word();
        let mut arguments = Vec::new();
        while !self.ends_command() {
            arguments.push(self.operand(depth)?);
        }
        let literal = match arguments.first() {
            Some(Operand::Literal(Value::Text(text))) => Some(text.as_str()),
            Some(_) | None => None,
        };
        self.is_extended |= function.is_extended(literal);
        Ok(Some(Call {
            function,
            arguments,
        }))
    }

    fn until(&mut self, end: &str, error: &str) -> Result<&'t str, Failure> {
        let (text, after) = self.rest.split_once(end).ok_or_else(|| invalid(error))?;
        self.rest = after;
        Ok(text)
    }

    fn operand(&mut self, depth: usize) -> Result<Operand, Failure> {
        if self.eat("(") {
            let inner = self.pipeline(depth + 1)?;
            if !self.eat(")") {
                return Err(invalid("unclosed left paren"));
            }
            return Ok(Operand::Inner(Box::new(inner)));
        }
        if self.eat("`") {
            let text = self.until("`", "unterminated raw quoted string")?;
            return Ok(Operand::Literal(Value::Text(text.to_owned())));
        }
        if self.rest.starts_with('"') {
            // The escapes that operators use are JSON's too.
            let mut values = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
            let text = values.next().and_then(Result::ok);
            let text = text.ok_or_else(|| invalid("invalid or unterminated quoted string"))?;
            self.rest = self.rest.get(values.byte_offset()..).unwrap_or_default();
            return Ok(Operand::Literal(Value::Text(text)));
        }
        if self.eat(ROOT) {
            self.is_extended = true;
            let name = [ROOT, self.word()].concat();
            return Ok(Operand::Variable(self.defined(name)?, self.field()?));
        }
        if self.rest.starts_with(DOT) {
            let field = self.field()?;
            self.is_extended |= field.is_none();
            return Ok(Operand::Variable(DOT.to_owned(), field));
        }
        self.word_operand()
    }

    fn field(&mut self) -> Result<Option<String>, Failure> {
        if !self.eat(DOT) {
            return Ok(None);
        }
        match self.word() {
            "" => Ok(None),
            name if self.fields.contains(&name) => Ok(Some(name.to_owned())),
            name => Err(invalid(&format!("can't evaluate field {name}"))),
        }
    }

    /// A number, a boolean, or a function without arguments.
    fn word_operand(&mut self) -> Result<Operand, Failure> {
        let sign = if self.eat("-") { "-" } else { "" };
        let word = [sign, self.word()].concat();
        self.is_extended |= word.parse::<u64>().is_err();
        if let Some(function) = Function::named(&word) {
            return Ok(Operand::Call(Call {
                function,
                arguments: Vec::new(),
            }));
        }
        let value = match (word.as_str(), word.parse()) {
            (_, Ok(number)) => Value::Number(number),
            ("true" | "false", _) => Value::Bool(word == "true"),
            ("range" | "define" | "template" | "block", _) => {
                return Err(invalid(&format!("{word} is not supported")));
            }
            _ if word.starts_with(char::is_alphabetic) => {
                return Err(invalid(&format!("function {word:?} not defined")));
            }
            _ => return Err(invalid("unexpected text in an action")),
        };
        Ok(Operand::Literal(value))
    }
}
