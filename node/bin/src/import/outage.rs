//! The outage of a cut-over: its flags, its start, and the dry run's forecast.

use clap::Args;
use serde::Serialize;
use strongroom_cli::CliError;
use strongroom_import::{ExpiringCredentials, SourceExpiries, SourceSnapshot};
use strongroom_kit::{duration, time};

use super::conversion_error;

/// The estimated time for stopping the source, entering keys and redirecting clients.
const MANUAL_STEPS_SECS: u64 = 120;
/// A cautious rate of saving and importing together: the slowest seen on two overloaded cores.
const RECORDS_PER_SECOND: u64 = 500;
/// The forecast also covers those of these outages that are longer than the expected one.
const LONGER_OUTAGES_SECS: [u64; 2] = [900, 3600];

#[derive(Args)]
pub(super) struct OutageFlags {
    /// Keep the tokens, leases and secret IDs that expire between the snapshot and the activation,
    /// which then extends them by that time.
    #[arg(long, requires = "snapshot")]
    extend_ttls: bool,
    /// When the source was stopped, in RFC 3339 format. -extend-ttls needs it for a directory.
    #[arg(long, value_name = "TIME", requires = "snapshot", value_parser = parse_time)]
    stopped_at: Option<u64>,
    /// The length of the outage: with -dry-run instead of the estimate, and with -activate instead
    /// of the time since the snapshot.
    #[arg(long = "outage", value_name = "DURATION", value_parser = parse_seconds)]
    pub(super) outage_secs: Option<u64>,
}

fn parse_time(text: &str) -> Result<u64, &'static str> {
    let ms = time::parse_ms(text).and_then(|ms| u64::try_from(ms).ok());
    // The end of that second, so that nothing counts as valid that ended within it.
    ms.map(|ms| (ms / 1000 + 1) * 1000)
        .ok_or("expected a time such as 2026-01-31T22:00:00Z")
}

fn parse_seconds(text: &str) -> Result<u64, &'static str> {
    duration::parse(text).ok_or("expected a duration such as 90s or 10m")
}

/// What would expire in an outage of one length.
#[derive(Serialize)]
pub(super) struct OutageForecast {
    pub(super) seconds: u64,
    #[serde(flatten)]
    pub(super) expiring: ExpiringCredentials,
}

impl OutageFlags {
    /// Fails if `-outage` is set although nothing `uses_length`.
    pub(super) fn check_length_is_used(&self, uses_length: bool) -> Result<(), CliError> {
        if self.outage_secs.is_some() && !uses_length {
            let reason = "-outage needs -dry-run or -activate.";
            return Err(CliError::Local(reason.to_owned()));
        }
        Ok(())
    }

    /// With `-extend-ttls`, the moment as of which credentials count as valid.
    pub(super) fn start_ms(&self, source: &SourceSnapshot) -> Result<Option<u64>, CliError> {
        if !self.extend_ttls {
            return Ok(None);
        }
        let Some(start_ms) = self.stopped_at.or(source.saved_ms()) else {
            let reason = "This source does not record when it was stopped, so -extend-ttls needs \
                          -stopped-at=TIME.";
            return Err(CliError::Local(reason.to_owned()));
        };
        // Vault marks a lease as revoked by letting it expire, so an earlier start could revive it.
        let last_change_ms = read_expiries(source)?.last_change_ms();
        let running_ms = last_change_ms.max(source.saved_ms().unwrap_or(0));
        if start_ms < running_ms {
            return Err(CliError::Local(format!(
                "The outage cannot start at {}: the source was still running at {}. Give a later \
                 time with -stopped-at.",
                time::rfc3339(start_ms),
                time::rfc3339(running_ms)
            )));
        }
        Ok(Some(start_ms))
    }

    /// The forecast for the expected outage, and then for longer ones.
    pub(super) fn forecast(
        &self,
        source: &SourceSnapshot,
    ) -> Result<Vec<OutageForecast>, CliError> {
        let expiries = read_expiries(source)?;
        let start_ms = self.stopped_at.or(source.saved_ms());
        let start_ms = start_ms.unwrap_or(expiries.last_change_ms());
        let estimate = MANUAL_STEPS_SECS + source.record_count() as u64 / RECORDS_PER_SECOND;
        let expected = self.outage_secs.unwrap_or(estimate);
        let mut lengths = vec![expected];
        lengths.extend(LONGER_OUTAGES_SECS.iter().filter(|secs| **secs > expected));
        let forecast = |seconds: u64| {
            let end_ms = start_ms.saturating_add(seconds.saturating_mul(1000));
            let expiring = expiries.between(start_ms, end_ms);
            OutageForecast { seconds, expiring }
        };
        Ok(lengths.into_iter().map(forecast).collect())
    }
}

fn read_expiries(source: &SourceSnapshot) -> Result<SourceExpiries, CliError> {
    SourceExpiries::read(source).map_err(|error| conversion_error(&error))
}
