//! Username templates, in the syntax of Go's text/template and with Vault's functions:
//!
//! ```text
//! {{ if .DisplayName }}{{ .DisplayName }}{{ else }}v{{ end }}-{{ printf "%.8s-%s" .RoleName (random 20) | lowercase }}
//! ```
//!
//! Pipelines, `if`, `with`, variables and comments are supported. `range` and nested templates are rejected, so rendering always ends.

mod functions;
mod parse;
#[cfg(test)]
mod tests;
mod timestamp;

use self::functions::{Function, Value};
use super::Failure;

/// Longest template, bytes.
const MAX_LEN: usize = 4096;
/// Longest text that it may make, bytes.
const MAX_MADE: usize = 64 << 10;
/// The cursor, which is treated as a variable that `with` declares.
const DOT: &str = ".";
/// The variable that holds the fields.
const ROOT: &str = "$";

/// A template that can be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    nodes: Vec<Node>,
    is_extended: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Node {
    Text(String),
    Action(Pipeline),
    /// The first branch whose condition holds, or else the nodes.
    Choice(Vec<Branch>, Vec<Node>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Branch {
    /// `with`, not `if`.
    sets_dot: bool,
    condition: Pipeline,
    body: Vec<Node>,
}

/// An operand, and the calls after `|`: each gets the value before it as its last argument.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Pipeline {
    target: Option<Target>,
    first: Operand,
    calls: Vec<Call>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Target {
    /// `$name :=`
    Declare(String),
    /// `$name =`
    Assign(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Call {
    function: Function,
    arguments: Vec<Operand>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Operand {
    Literal(Value),
    /// A variable, and the field of it that is selected.
    Variable(String, Option<String>),
    Call(Call),
    Inner(Box<Pipeline>),
}

impl Template {
    /// Reads a template. `fields` are those that it may name.
    pub fn parse(text: &str, fields: &[&str]) -> Result<Self, Failure> {
        parse::template(text, fields)
    }

    /// Whether it has syntax that version 0.1.0 rejects. Storing it then needs [`Feature::VaultSettings`](crate::Feature).
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.is_extended
    }

    /// The text that it makes now, `now_ms` after the Unix epoch, of these fields.
    pub fn make(&self, fields: &[(&str, &str)], now_ms: u64) -> Result<String, Failure> {
        let mut renderer = Renderer {
            fields,
            now_ms,
            variables: vec![(ROOT, Value::Fields), (DOT, Value::Fields)],
            output: String::new(),
        };
        renderer.render(&self.nodes)?;
        Ok(renderer.output)
    }
}

struct Renderer<'a> {
    fields: &'a [(&'a str, &'a str)],
    now_ms: u64,
    /// The innermost last.
    variables: Vec<(&'a str, Value)>,
    output: String,
}

impl<'a> Renderer<'a> {
    fn render(&mut self, nodes: &'a [Node]) -> Result<(), Failure> {
        for node in nodes {
            match node {
                Node::Text(text) => self.output.push_str(text),
                Node::Action(pipeline) => {
                    let value = self.pipeline(pipeline)?;
                    if pipeline.target.is_none() {
                        self.output.push_str(&value.text()?);
                    }
                }
                Node::Choice(branches, otherwise) => {
                    let scope = self.variables.len();
                    let body = self.choose(branches)?;
                    self.render(body.unwrap_or(otherwise))?;
                    self.variables.truncate(scope);
                }
            }
            check_length(self.output.len())?;
        }
        Ok(())
    }

    fn choose(&mut self, branches: &'a [Branch]) -> Result<Option<&'a [Node]>, Failure> {
        for branch in branches {
            let value = self.pipeline(&branch.condition)?;
            if value.is_true() {
                self.variables
                    .extend(branch.sets_dot.then_some((DOT, value)));
                return Ok(Some(&branch.body));
            }
        }
        Ok(None)
    }

    fn pipeline(&mut self, pipeline: &'a Pipeline) -> Result<Value, Failure> {
        let mut value = self.operand(&pipeline.first)?;
        for call in &pipeline.calls {
            value = self.call(call, Some(value))?;
        }
        match &pipeline.target {
            Some(Target::Declare(name)) => self.variables.push((name, value.clone())),
            Some(Target::Assign(name)) => *self.variable(name)? = value.clone(),
            None => {}
        }
        Ok(value)
    }

    fn variable(&mut self, name: &str) -> Result<&mut Value, Failure> {
        let found = self.variables.iter_mut().rfind(|(known, _)| *known == name);
        let undefined = || Failure::BadRequest(format!("undefined variable {name} in a template"));
        found.map(|(_, value)| value).ok_or_else(undefined)
    }

    fn operand(&mut self, operand: &'a Operand) -> Result<Value, Failure> {
        match operand {
            Operand::Literal(value) => Ok(value.clone()),
            Operand::Variable(name, None) => self.variable(name).cloned(),
            Operand::Variable(name, Some(field)) => {
                if *self.variable(name)? != Value::Fields {
                    return Err(Failure::BadRequest(format!(
                        "can't evaluate field {field} of a plain value in a template; use $.{field}"
                    )));
                }
                let found = self.fields.iter().find(|(known, _)| known == field);
                Ok(Value::Text(found.map_or("", |(_, value)| value).to_owned()))
            }
            Operand::Call(call) => self.call(call, None),
            Operand::Inner(pipeline) => self.pipeline(pipeline),
        }
    }

    fn call(&mut self, call: &'a Call, piped: Option<Value>) -> Result<Value, Failure> {
        let mut arguments = Vec::with_capacity(call.arguments.len() + 1);
        for argument in &call.arguments {
            let value = self.operand(argument)?;
            if call.function.is_decided_by(&value) {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(piped);
        call.function.apply(&arguments, self.now_ms)
    }
}

fn check_length(length: usize) -> Result<(), Failure> {
    if length > MAX_MADE {
        return Err(Failure::bad("the template's output is too long"));
    }
    Ok(())
}
