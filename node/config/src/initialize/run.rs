//! Evaluates the requests one by one, because each can use the responses before it.

use std::slice;

use bytes::Bytes;
use serde_json::Value;

use super::{
    error::{PlanEvaluationError, PlanProblem},
    http_request,
    plan::{InitializeBlock, InitializePlan, RequestBlock},
    sources::{REQUESTS, RESPONSES, SourceEvaluator},
    value_type::{PlanFields, flag, to_bool},
};

/// A request that is ready to be sent.
pub struct PlannedRequest {
    /// `BLOCK.REQUEST`.
    pub name: String,
    pub allow_failure: bool,
    /// Has `X-Vault-Token` only if the block sets a token, which may be empty.
    pub http: http::Request<Bytes>,
}

/// One pass through an [`InitializePlan`].
pub struct PlanRun<'a> {
    blocks: slice::Iter<'a, InitializeBlock>,
    /// The rest of the current block.
    requests: slice::Iter<'a, RequestBlock>,
    block_name: &'a str,
    request_name: &'a str,
    evaluator: SourceEvaluator<'a>,
}

impl InitializePlan {
    pub fn start(&self) -> PlanRun<'_> {
        PlanRun {
            blocks: self.blocks.iter(),
            requests: slice::Iter::default(),
            block_name: "",
            request_name: "",
            evaluator: SourceEvaluator::new(&self.environment),
        }
    }

    /// Evaluates the `env` and `file` sources of the requests that are certain to run.
    pub fn check_sources(&self) -> Result<(), PlanEvaluationError> {
        let mut run = self.start();
        run.evaluator.is_dry_run = true;
        run.check_requests().map_err(|problem| run.error(&problem))
    }
}

impl<'a> PlanRun<'a> {
    /// The next request that no `when` skips, or `None` after the last.
    pub fn next_request(&mut self) -> Result<Option<PlannedRequest>, PlanEvaluationError> {
        self.advance()
            .and_then(|request| request.map(|request| self.evaluate(request)).transpose())
            .map_err(|problem| self.error(&problem))
    }

    /// Hides whatever `message` may quote from an `eval_source` of this or an earlier request.
    pub fn redact(&self, message: &str) -> String {
        self.evaluator.redactor.redact(message)
    }

    /// Whether any `eval_source` has been evaluated.
    pub fn has_evaluated_sources(&self) -> bool {
        self.evaluator.redactor.has_results()
    }

    /// Records the JSON body with which the last request has succeeded.
    pub fn record_response(&mut self, body: Value) {
        self.evaluator
            .record(RESPONSES, self.block_name, self.request_name, body);
    }

    fn name(&self) -> String {
        format!("{}.{}", self.block_name, self.request_name)
    }

    fn error(&self, problem: &PlanProblem) -> PlanEvaluationError {
        PlanEvaluationError {
            name: self.name(),
            redacted_problem: self.redact(&problem.to_string()),
        }
    }

    fn check_requests(&mut self) -> Result<(), PlanProblem> {
        while let Some(request) = self.advance()? {
            for value in request.settings.values() {
                self.evaluator.check(value)?;
            }
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<Option<&'a RequestBlock>, PlanProblem> {
        loop {
            if let Some(request) = self.requests.next() {
                self.request_name = &request.name;
                if self.is_enabled(&request.settings)? {
                    return Ok(Some(request));
                }
            } else if let Some(block) = self.blocks.next() {
                self.block_name = &block.name;
                self.request_name = "*";
                if self.is_enabled(&block.settings)? {
                    self.requests = block.requests.iter();
                }
            } else {
                return Ok(None);
            }
        }
    }

    fn is_enabled(&mut self, settings: &PlanFields) -> Result<bool, PlanProblem> {
        let Some(when) = settings.get("when") else {
            return Ok(true);
        };
        match self.evaluator.evaluate(when) {
            Err(PlanProblem::Deferred) => Ok(false),
            when => to_bool(&when?).ok_or(PlanProblem::Expected("when", "true or false")),
        }
    }

    fn evaluate(&mut self, request: &RequestBlock) -> Result<PlannedRequest, PlanProblem> {
        let mut fields = self.evaluator.evaluate_fields(&request.settings)?;
        let planned = PlannedRequest {
            name: self.name(),
            allow_failure: flag(&fields, "allow_failure")?,
            http: http_request::build(&fields)?,
        };
        // OpenBao documents `data`, and selects it as `map`.
        if let Some(data) = fields.get("data").cloned() {
            fields.insert("map".to_owned(), data);
        }
        self.evaluator
            .record(REQUESTS, self.block_name, self.request_name, fields.into());
        Ok(planned)
    }
}
