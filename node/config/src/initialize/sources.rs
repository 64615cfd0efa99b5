//! Values that are evaluated: objects with `eval_source` and `eval_type`.

use std::{path::Path, sync::Arc};

use serde_json::Value;
use strongroom_base::environment::Environment;
use strongroom_kit::{RequestFields, fields::wipe};

use super::{
    error::PlanProblem,
    redaction::SourceRedactor,
    template,
    value_type::{
        PlanFields, check_keys, conversion, flag, map_or_empty, required_text, select, to_texts,
    },
};
use crate::limited_file::{FileError, read_limited_file};

const MAX_FILE_BYTES: u64 = 1 << 20;
pub(super) const REQUESTS: &str = "requests";
pub(super) const RESPONSES: &str = "responses";

enum ValueSource {
    Variable,
    File,
    Request,
    Response,
    Template,
}

impl ValueSource {
    /// `None` for an ordinary object.
    fn parse(fields: &PlanFields) -> Result<Option<Self>, PlanProblem> {
        if !fields.contains_key("eval_source") && !fields.contains_key("eval_type") {
            return Ok(None);
        }
        conversion(&required_text(fields, "eval_type")?)?;
        #[rustfmt::skip]
        let (source, required, optional): (_, &[_], &[_]) = match required_text(fields, "eval_source")?.as_str() {
            "env"      => (Self::Variable, &["env_var"], &["require_present"]),
            "file"     => (Self::File,     &["path"], &[]),
            "request"  => (Self::Request,  &["initialize_name", "request_name", "field_selector"], &[]),
            "response" => (Self::Response, &["initialize_name", "response_name", "field_selector"], &[]),
            "template" => (Self::Template, &["template"], &["data"]),
            _ => return Err(PlanProblem::Expected("eval_source", "env, file, request, response or template")),
        };
        check_keys(
            fields,
            required,
            &[optional, &["eval_source", "eval_type"]].concat(),
        )?;
        Ok(Some(source))
    }

    fn is_known_in_advance(&self, fields: &PlanFields) -> Result<bool, PlanProblem> {
        Ok(match self {
            Self::Variable => true,
            // Reading a pipe would consume it.
            Self::File => {
                let metadata = std::fs::metadata(required_text(fields, "path")?).ok();
                metadata.is_none_or(|metadata| metadata.is_file() || metadata.is_dir())
            }
            Self::Request | Self::Response | Self::Template => false,
        })
    }
}

/// Checks the form of every source in `value`, without evaluating any.
pub(super) fn validate(value: &Value) -> Result<(), PlanProblem> {
    if let Some(fields) = value.as_object() {
        ValueSource::parse(fields)?;
        return fields.values().try_for_each(validate);
    }
    value
        .as_array()
        .into_iter()
        .flatten()
        .try_for_each(validate)
}

/// What sources are evaluated with.
pub(super) struct SourceEvaluator<'a> {
    environment: &'a Environment,
    /// By [`REQUESTS`] or [`RESPONSES`], block, and request.
    history: PlanFields,
    pub(super) redactor: SourceRedactor,
    /// Whether a source that needs earlier requests, or can be read only once, is `Deferred`.
    pub(super) is_dry_run: bool,
}

impl Drop for SourceEvaluator<'_> {
    fn drop(&mut self) {
        self.history.values_mut().for_each(wipe);
    }
}

impl<'a> SourceEvaluator<'a> {
    pub(super) fn new(environment: &'a Environment) -> Self {
        Self {
            environment,
            history: PlanFields::new(),
            redactor: SourceRedactor::default(),
            is_dry_run: false,
        }
    }

    pub(super) fn record(&mut self, kind: &str, block: &str, request: &str, value: Value) {
        let requests = [kind, block]
            .into_iter()
            .try_fold(&mut self.history, |parent, key| {
                parent
                    .entry(key)
                    .or_insert(PlanFields::new().into())
                    .as_object_mut()
            });
        if let Some(requests) = requests {
            requests.insert(request.to_owned(), value);
        }
    }

    pub(super) fn evaluate_fields(
        &mut self,
        fields: &PlanFields,
    ) -> Result<PlanFields, PlanProblem> {
        for (key, value) in fields {
            self.redactor.add_public_name(key);
            if let ("path" | "env_var", Some(name)) = (key.as_str(), value.as_str()) {
                self.redactor.add_public_name(name);
            }
        }
        fields
            .iter()
            .map(|(key, value)| Ok((key.clone(), self.evaluate(value)?)))
            .collect()
    }

    /// Replaces every source in `value` by its result, which is not evaluated again.
    pub(super) fn evaluate(&mut self, value: &Value) -> Result<Value, PlanProblem> {
        if let Some(items) = value.as_array() {
            return items.iter().map(|item| self.evaluate(item)).collect();
        }
        let Some(fields) = value.as_object() else {
            return Ok(value.clone());
        };
        let Some(source) = ValueSource::parse(fields)? else {
            return self.evaluate_fields(fields).map(Value::from);
        };
        let fields = RequestFields::from(self.evaluate_fields(fields)?);
        if self.is_dry_run && !source.is_known_in_advance(&fields)? {
            return Err(PlanProblem::Deferred);
        }
        let mut result = match source {
            ValueSource::Variable => self.read_variable(&fields)?.into(),
            ValueSource::File => read_file(required_text(&fields, "path")?)?,
            ValueSource::Request => self.recall(REQUESTS, "request_name", &fields)?,
            ValueSource::Response => self.recall(RESPONSES, "response_name", &fields)?,
            ValueSource::Template => {
                let mut context = map_or_empty(&fields, "data")?;
                context.extend(self.history.clone());
                let context = RequestFields::from(context);
                template::render(&required_text(&fields, "template")?, &context)?.into()
            }
        };
        let converted = conversion(&required_text(&fields, "eval_type")?)?(&result);
        self.redactor.add_result(&result);
        wipe(&mut result);
        converted.ok_or(PlanProblem::Expected(
            "the result of an eval_source",
            "convertible to its eval_type",
        ))
    }

    /// Evaluates every source in `value` that is not deferred, and discards the results.
    pub(super) fn check(&mut self, value: &Value) -> Result<(), PlanProblem> {
        match self.evaluate(value) {
            Err(PlanProblem::Deferred) => {
                let fields = value.as_object().into_iter().flat_map(|it| it.values());
                let items = value.as_array().into_iter().flatten();
                fields.chain(items).try_for_each(|inner| self.check(inner))
            }
            outcome => outcome.map(|mut result| wipe(&mut result)),
        }
    }

    fn read_variable(&self, fields: &PlanFields) -> Result<String, PlanProblem> {
        let name = required_text(fields, "env_var")?;
        match self.environment.get(&name) {
            None if flag(fields, "require_present")? => Err(PlanProblem::UnsetVariable(name)),
            value => Ok(value.unwrap_or_default()),
        }
    }

    fn recall(
        &self,
        kind: &str,
        name_key: &'static str,
        fields: &PlanFields,
    ) -> Result<Value, PlanProblem> {
        let mut path = vec![
            kind.to_owned(),
            required_text(fields, "initialize_name")?,
            required_text(fields, name_key)?,
        ];
        let selector = fields.get("field_selector").and_then(to_texts);
        path.extend(selector.ok_or(PlanProblem::Expected(
            "field_selector",
            "a string or a list of strings",
        ))?);
        select(&self.history, &path).cloned()
    }
}

fn read_file(path: String) -> Result<Value, PlanProblem> {
    read_limited_file(Path::new(&path), MAX_FILE_BYTES)
        .and_then(|bytes| {
            std::str::from_utf8(&bytes)
                .map(Value::from)
                .map_err(|_| FileError::NotText)
        })
        .map_err(|error| PlanProblem::File(path, Arc::new(error)))
}
