//! Reads the settings of any seal.

use std::path::Path;

use strongroom_base::environment::parse_bool;
use zeroize::Zeroizing;

use crate::{
    report::{Origin, Report},
    section::{Located, Section},
    setting::Setting,
};

const MAX_SECRET_FILE: u64 = 4096;

/// Reads the settings of a seal. An empty text counts as absent, and only the value that counts is parsed.
pub(super) struct Reader<'a> {
    pub(super) section: Section,
    pub(super) report: &'a mut Report,
}

impl Reader<'_> {
    pub(super) fn secret(&mut self, setting: Setting) -> Option<Located<Zeroizing<String>>> {
        let found = self.section.take_text(setting.verbatim(), self.report);
        found.filter(|text| !text.value.is_empty())
    }

    pub(super) fn text(&mut self, setting: Setting<impl Copy>) -> Option<Located<String>> {
        self.section.take_string(setting, self.report)
    }

    pub(super) fn parsed<T>(
        &mut self,
        setting: Setting<impl Copy>,
        wanted: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.text(setting)?;
        let parsed = parse(&text.value);
        if parsed.is_none() {
            self.problem(&text.at, format!("{} must be {wanted}", setting.key));
        }
        parsed
    }

    pub(super) fn flag(&mut self, setting: Setting<bool>) -> bool {
        self.parsed(setting, "true or false", parse_bool)
            .unwrap_or(setting.default)
    }

    pub(super) fn required(&mut self, setting: Setting) -> Option<Located<String>> {
        let found = self.text(setting);
        if found.is_none() {
            let at = self.section.at.clone();
            self.problem(&at, format!("{} must be set", setting.key));
        }
        found
    }

    pub(super) fn problem(&mut self, at: &Origin, what: impl std::fmt::Display) {
        let what = format!("{}: {what}", self.section.title);
        self.report.problem(at, what);
    }

    pub(super) fn warn(&mut self, at: &Origin, what: impl std::fmt::Display) {
        let what = format!("{}: {what}", self.section.title);
        self.report.warn(at, what);
    }
}

/// The content of a file that holds the secret `key`.
pub(super) fn secret_file(key: &str, path: &Path) -> Result<Zeroizing<Vec<u8>>, String> {
    use std::io::Read as _;
    let shown = path.display();
    let cannot = |error: std::io::Error| format!("{key}: {shown} cannot be read: {error}");
    let file = std::fs::File::open(path).map_err(cannot)?;
    let mut bytes = Zeroizing::new(Vec::new());
    file.take(MAX_SECRET_FILE + 1)
        .read_to_end(&mut bytes)
        .map_err(cannot)?;
    if bytes.len() as u64 > MAX_SECRET_FILE {
        return Err(format!("{key}: {shown} is too long"));
    }
    Ok(bytes)
}
