//! `operator hsm qualify`: the flags, output and exit code of [`strongroom_seal::hsm::qualify`].

mod target;

use std::time::Duration;

use clap::Args;
use serde_json::json;
use strongroom_base::{clock, errors::format_chain};
use strongroom_cli::{
    CliError, CommandContext, options::RunCommand, output::OutputFormat, response,
    signals::catch_signals,
};
use strongroom_seal::hsm::{
    HsmError, guard,
    qualify::{self, ChallengeAnswer, Options, Report},
};
use strongroom_server::{harden, in_process_hsm_config};

use self::target::Target;
use crate::{serve::ConfigFlags, service_user, user_pin_guard};

const EXIT_INCOMPLETE: u8 = 1;
const EXIT_ANSWER_IS_NO: u8 = 2;

/// `operator hsm qualify`.
#[derive(Args)]
pub(crate) struct QualifyCommand {
    #[command(flatten)]
    files: ConfigFlags,
    /// Name of the seal, if there are several HSMs.
    #[arg(long, value_name = "NAME")]
    seal: Option<String>,
    /// Test the configured key and generate none, even with generate_key.
    #[arg(long)]
    existing_key: bool,
    /// Encrypt and decrypt until Ctrl-C, and report each outage.
    #[arg(long)]
    watch: bool,
    /// How long each throughput measurement lasts [default: 500ms]. With -watch, when to stop.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Print a challenge that only the configured key can answer.
    #[arg(long, conflicts_with_all = ["watch", "duration", "challenge"])]
    new_challenge: bool,
    /// Check that the configured key is the one that created this challenge.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["watch", "duration"])]
    challenge: Option<String>,
    /// Allow one more attempt with a PIN that the PIN guard blocks.
    #[arg(long)]
    reset_pin_guard: bool,
}

impl RunCommand for QualifyCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let paths = self.files.paths()?;
        service_user::assume(paths, cx.environment)
            .map_err(|error| CliError::Local(error.to_string()))?;
        let runtime = tokio::runtime::Runtime::new().map_err(|error| {
            CliError::Local(format!("the runtime could not be started: {error}"))
        })?;
        let outcome = runtime.block_on(Box::pin(self.execute(cx)));
        // A thread may be in an HSM call that never returns.
        runtime.shutdown_background();
        outcome
    }
}

impl QualifyCommand {
    async fn execute(&self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let target = Box::pin(Target::load(self.files.paths()?, self.seal.as_deref(), cx)).await?;
        if let Err(error) = harden(target.memory_locking) {
            cx.print_stderr(&format!("Warning: {}", format_chain(&error)));
        }
        if self.reset_pin_guard {
            let path = &target.seal.pin_guard_path;
            guard::reset(path).map_err(|error| {
                CliError::Local(format!("writing {} failed: {error}", path.display()))
            })?;
        }

        if self.existing_key || self.new_challenge || self.challenge.is_some() {
            let label = &target.seal.key_label;
            cx.print_stderr(&format!(
                "Only the key labeled `{label}` is tested. After `operator seal rotate`, a cluster \
                 uses another: test a copy of the stanza with the label that `operator seal keys` \
                 shows as active."
            ));
        }

        // Also for a challenge: a login that a signal cuts short has an unknown outcome.
        let stop = catch_signals()?;
        let mut config = in_process_hsm_config(&target.seal);
        config.gives_entropy = target.written.augments_entropy;
        let has_slot = config.slot.is_some();
        let failed =
            |error: HsmError| CliError::Local(user_pin_guard::describe_failure(&error, has_slot));
        if self.new_challenge {
            let challenge = Box::pin(qualify::create_challenge(config))
                .await
                .map_err(failed)?;
            return print(cx, &challenge, &json!({"challenge": challenge}));
        }
        if let Some(challenge) = &self.challenge {
            let answer = Box::pin(qualify::answer_challenge(config, challenge)).await;
            return print_answer(cx, &answer.map_err(failed)?);
        }

        let mut options = Options {
            use_existing_key: self.existing_key,
            is_strict: target.seal.strict,
            stop,
            kept_settings: target.kept_settings(),
            ..Options::default()
        };
        let mut progress = |line: &str| cx.print_stderr(line);
        let report = if self.watch {
            Box::pin(qualify::watch(
                config,
                &options,
                self.duration,
                &mut progress,
            ))
            .await
        } else {
            options.sample_duration = self.duration.unwrap_or(options.sample_duration);
            Box::pin(qualify::qualify(config, &options, &mut progress)).await
        };
        print_report(cx, &report.map_err(failed)?)
    }
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    strongroom_config::parse_duration(text)
        .filter(|duration| !duration.is_zero())
        .ok_or("expected a duration above zero, such as 500ms or 10m")
}

fn print(
    cx: &mut CommandContext<'_>,
    text: &str,
    structured: &impl serde::Serialize,
) -> Result<(), CliError> {
    if cx.format == OutputFormat::Table {
        cx.print(&format!("{}\n", text.trim_end()))
    } else {
        response::print_structured(cx, structured)
    }
}

fn print_answer(cx: &mut CommandContext<'_>, answer: &ChallengeAnswer) -> Result<(), CliError> {
    match answer {
        ChallengeAnswer::SameKey => {
            let text = "Same key: the configured key decrypts the challenge.";
            print(cx, text, &json!({"same_key": true}))
        }
        ChallengeAnswer::OtherKey { reason } => {
            let text = format!("Not the same key: {reason}.");
            print(cx, &text, &json!({"same_key": false}))?;
            Err(CliError::ExitCode(EXIT_ANSWER_IS_NO))
        }
    }
}

fn print_report(cx: &mut CommandContext<'_>, report: &Report) -> Result<(), CliError> {
    // The profile only counts these keys.
    if cx.format != OutputFormat::Table {
        for label in &report.unremoved_keys {
            cx.print_stderr(&format!("This run's key {label} may remain on the token"));
        }
        for label in &report.leftover_keys {
            cx.print_stderr(&format!("The token has another run's key {label}"));
        }
    }

    let time = clock::rfc3339(clock::now_ms());
    let profile = report.profile(env!("CARGO_PKG_VERSION"), &time);
    print(cx, &report.to_string(), &profile)?;
    if !report.is_complete() {
        Err(CliError::ExitCode(EXIT_INCOMPLETE))
    } else if report.has_negative_result() {
        Err(CliError::ExitCode(EXIT_ANSWER_IS_NO))
    } else {
        Ok(())
    }
}
