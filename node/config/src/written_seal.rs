//! Reads a PKCS#11 seal's settings as the operator wrote them, for `operator hsm qualify`. A loaded
//! configuration has combined or resolved them.

use std::path::PathBuf;

use strongroom_base::environment::Environment;

use super::{
    load::merge_files,
    pkcs11_settings::{MAX_PARALLEL, PIN},
    pkcs11_uri,
    report::ConfigReport,
    seal_health::{ENABLED, INTERVAL, TIMEOUT, UNHEALTHY_INTERVAL},
    seal_reader::SealStanzaReader,
    seals::{DISABLED, NAME, PRIORITY},
    section::ConfigSection,
    setting::Setting,
};

/// What a configuration says about a PKCS#11 seal, and [`HsmSeal`](crate::HsmSeal) does not show.
#[derive(Debug)]
#[non_exhaustive]
pub struct WrittenSeal {
    /// The keys and values of the settings that all seal types have, and of `max_parallel`, if they
    /// are set. `pin` is included only if it names a file or a variable.
    pub settings: Vec<(&'static str, String)>,
    /// Whether there is an `entropy` stanza.
    pub augments_entropy: bool,
}

impl WrittenSeal {
    /// Reads the seal `name` from the configuration at `paths`. Errors are ignored, so load the
    /// configuration first.
    pub fn read(paths: &[PathBuf], environment: &Environment, name: &str) -> Self {
        let report = &mut ConfigReport::default();
        let mut merged = Vec::new();
        merge_files(&mut merged, paths, report);
        let mut top = ConfigSection::top_level(merged, environment);

        // Without a stanza, the environment configures the seal.
        let mut selected = ConfigSection::top_level(Vec::new(), environment);
        for block in top.take_labelled("seal", report) {
            let mut section = top.subsection("seal", block.origin, block.entries);
            let written = section.take_string(NAME, report).map(|name| name.value);
            section.seal_name = written.filter(|written| *written != block.label);
            if section.seal_name.as_ref().unwrap_or(&block.label) == name {
                selected = section;
            }
        }

        let mut reader = SealStanzaReader {
            section: selected,
            report,
        };
        pkcs11_uri::expand_into_settings(&mut reader);
        let section = &mut reader.section;
        let settings = [
            section.seal_name.clone().map(|name| (NAME.key, name)),
            take(section, PRIORITY),
            take(section, DISABLED),
            take(section, ENABLED),
            take(section, INTERVAL),
            take(section, UNHEALTHY_INTERVAL),
            take(section, TIMEOUT),
            take(section, MAX_PARALLEL),
            take_pin_reference(section),
        ];
        Self {
            settings: settings.into_iter().flatten().collect(),
            augments_entropy: top.has_key("entropy"),
        }
    }
}

fn take(
    section: &mut ConfigSection,
    setting: Setting<impl Copy>,
) -> Option<(&'static str, String)> {
    let text = section.take_string(setting, &mut ConfigReport::default())?;
    Some((setting.key, text.value))
}

fn take_pin_reference(section: &mut ConfigSection) -> Option<(&'static str, String)> {
    let pin = section.take_secret_text(PIN, &mut ConfigReport::default())?;
    let is_reference = pin.value.starts_with("file://") || pin.value.starts_with("env://");
    is_reference.then(|| (PIN.key, (*pin.value).clone()))
}
