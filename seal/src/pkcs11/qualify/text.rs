//! A report as text for the operator. It ends with the verdicts and the stanza.

use std::fmt::{self, Display, Formatter};

use super::report::{KeyReport, KeyRole, Outage, Recovery, Report};
use crate::capabilities::IvSource;

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.write_token(f)?;
        self.write_behavior(f)?;
        for key in &self.keys {
            write_key(f, key)?;
        }
        self.write_throughput(f)?;
        self.write_watch(f)?;

        write_list(f, "Notes", &self.notes)?;
        let leftovers = "Keys of other runs (remove them if no other run is in progress)";
        write_list(f, leftovers, &self.leftover_keys)?;
        let unremoved = "Keys of this run that may remain (remove them with the vendor's tool)";
        write_list(f, unremoved, &self.unremoved_keys)?;
        write_list(f, "The run is incomplete", &self.failures)?;
        self.write_verdicts(f)
    }
}

impl Report {
    fn write_token(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let device = &self.device;
        writeln!(f, "Token")?;
        row(f, "Label", &self.token_label)?;
        row(f, "Serial number", &self.token_serial)?;
        let Some(mechanisms) = &device.mechanisms else {
            return Ok(());
        };

        row(f, "Manufacturer", &device.manufacturer)?;
        row(f, "Model", &device.model)?;
        row(f, "Firmware", &device.firmware)?;
        row(f, "Hardware", &device.hardware)?;
        let library = format!(
            "{} {}, PKCS#11 {}",
            device.library, device.library_version, device.pkcs11_version
        );
        row(f, "Library", library)?;
        row(f, "Mechanisms", list(mechanisms))?;
        optional_row(f, "Generates", device.generates.as_deref().map(list))?;
        let limit = device.max_sessions.map(|limit| limit.to_string());
        row(f, "Session limit", limit.as_deref().unwrap_or("none found"))?;
        let read_only = device.read_only_sessions.map(yes_or_no);
        optional_row(f, "Read-only sessions", read_only)
    }

    fn write_behavior(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.trials.is_empty() {
            return Ok(());
        }
        writeln!(f, "\nSeal mechanisms")?;
        for trial in &self.trials {
            let outcome = trial.problem.as_deref().unwrap_or("works");
            writeln!(f, "  {}: {outcome}", trial.mechanism.name())?;
        }

        let device = &self.device;
        let bytes = |count: Option<usize>| count.map(|count| format!("{count} bytes"));
        optional_row(f, "AES-GCM IV", device.gcm_iv.map(describe_iv))?;
        optional_row(f, "IV length", bytes(device.gcm_iv_bytes))?;
        optional_row(f, "Largest input", bytes(device.max_input_bytes))?;
        optional_row(f, "Largest associated data", bytes(device.max_aad_bytes))?;
        optional_row(f, "Largest sum of both", bytes(device.max_combined_bytes))?;
        optional_row(f, "Code for a long input", device.too_long_error.as_ref())?;
        optional_row(f, "Code for a wrong tag", device.wrong_tag_error.as_ref())?;
        let delay = device.new_key_delay_ms.map(|ms| format!("{ms} ms"));
        optional_row(f, "New key usable after", delay)
    }

    fn write_throughput(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if !self.throughput.is_empty() {
            writeln!(f, "\nThroughput, for 32 bytes")?;
            writeln!(f, "  Sessions  Encryptions/s  Decryptions/s")?;
        }
        for rate in &self.throughput {
            writeln!(
                f,
                "  {:8}  {:13}  {:13}",
                rate.sessions, rate.encryptions_per_second, rate.decryptions_per_second
            )?;
        }
        Ok(())
    }

    fn write_watch(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Some(watch) = &self.watch else {
            return Ok(());
        };
        writeln!(f, "\nWatch")?;
        row(f, "Duration", seconds(watch.duration_ms))?;
        row(f, "Round trips", watch.round_trips)?;
        row(f, "Outages", watch.outages.len())?;
        for outage in &watch.outages {
            writeln!(f, "  {outage}")?;
        }
        Ok(())
    }

    fn write_verdicts(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if !self.verdicts.is_empty() {
            writeln!(f, "\nVerdicts")?;
        }
        for verdict in &self.verdicts {
            let answer = verdict.supported.map_or("not tested", yes_or_no);
            let text = format!("{answer}: {}", verdict.reason);
            row(f, verdict.feature.title(), text)?;
        }
        match &self.stanza {
            Some(stanza) => write!(f, "\nRecommended stanza\n\n{stanza}"),
            None => Ok(()),
        }
    }
}

impl Display for Outage {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let end = match self.recovery {
            None => "not recovered",
            Some(Recovery::Waiting) => "ended by itself",
            Some(Recovery::NewSession) => "ended by a new session",
            Some(Recovery::NewKeySearch) => "ended by a new search for the key",
            Some(Recovery::NewLogin) => "ended by a new login",
            Some(Recovery::Reinitialization) => "ended by reinitializing the module",
        };
        let key = match self.same_key {
            Some(true) => "the key is the same",
            Some(false) => "THE KEY WAS MISSING OR ANOTHER ONE",
            None => "the key is unknown",
        };
        write!(
            f,
            "At {}, for {}: {end}; {key}; {} round trips failed",
            seconds(self.start_ms),
            seconds(self.duration_ms),
            self.failed_round_trips
        )?;
        for error in &self.errors {
            write!(f, "\n    {error}")?;
        }
        Ok(())
    }
}

fn write_key(f: &mut Formatter<'_>, key: &KeyReport) -> fmt::Result {
    let role = match key.role {
        KeyRole::Seal => "Seal key",
        KeyRole::Hmac => "HMAC key",
    };
    let origin = if key.generated {
        "temporary"
    } else {
        "existing"
    };
    writeln!(f, "\n{role} ({origin})")?;
    optional_row(f, "Bits", key.strength.bits)?;
    for (name, value) in [
        ("CKA_PRIVATE", key.strength.private),
        ("CKA_SENSITIVE", key.attributes.sensitive),
        ("CKA_ALWAYS_SENSITIVE", key.attributes.always_sensitive),
        ("CKA_EXTRACTABLE", key.attributes.extractable),
        ("CKA_NEVER_EXTRACTABLE", key.attributes.never_extractable),
        ("CKA_LOCAL", key.attributes.local),
    ] {
        row(f, name, value.map_or("not reported", yes_or_no))?;
    }
    for weakness in &key.weaknesses {
        row(f, "Weakness", weakness)?;
    }
    Ok(())
}

fn describe_iv(source: IvSource) -> &'static str {
    match source {
        IvSource::Server => "generated by the server",
        IvSource::HsmReplaces => "generated by the HSM, which replaces the server's",
        IvSource::HsmOverwritesZeros => "generated by the HSM, which overwrites an IV of zeros",
        IvSource::HsmAppends => "generated by the HSM, which appends it to the ciphertext",
        IvSource::HsmMessageApi => "generated by the HSM, in C_EncryptMessage",
        IvSource::None => "none",
    }
}

fn write_list(f: &mut Formatter<'_>, title: &str, lines: &[String]) -> fmt::Result {
    if !lines.is_empty() {
        writeln!(f, "\n{title}")?;
    }
    lines.iter().try_for_each(|line| writeln!(f, "  {line}"))
}

fn row(f: &mut Formatter<'_>, name: &str, value: impl Display) -> fmt::Result {
    writeln!(f, "  {name:24} {value}")
}

fn optional_row(f: &mut Formatter<'_>, name: &str, value: Option<impl Display>) -> fmt::Result {
    value.map_or(Ok(()), |value| row(f, name, value))
}

fn list(names: &[&str]) -> String {
    if names.is_empty() {
        return "none".to_owned();
    }
    names.join(", ")
}

fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

fn seconds(ms: u64) -> String {
    format!("{}.{:02} s", ms / 1000, ms % 1000 / 10)
}
