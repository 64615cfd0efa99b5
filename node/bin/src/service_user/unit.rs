//! Reads the `[Service]` section of a systemd unit and its drop-ins. `systemctl show` cannot
//! replace this: it does not print `LoadCredential`.
//!
//! Invariant: a variable's value may be a PIN, so it is never guessed and never in a message.
//!
//! Source: systemd.unit(5), systemd.exec(5) and systemd.syntax(7).

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use strongroom_base::environment::Environment;

use super::error::ServiceUserError;

/// The name of the supplied unit.
pub(super) const PACKAGED: &str = "strongroom.service";
const CREDENTIALS_DIR: &str = "/run/credentials";
/// In order of precedence.
const UNIT_DIRS: [&str; 5] = [
    "etc/systemd/system",
    "run/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];

/// The name of the unit that has a credential at `path` while it runs.
pub(super) fn of_credential(path: &Path) -> Option<&str> {
    let mut components = path.strip_prefix(CREDENTIALS_DIR).ok()?.iter();
    components.next()?.to_str()
}

/// A service's settings.
pub(super) struct Unit {
    name: String,
    /// Keys and values, in the order in which systemd applies them.
    settings: Vec<(String, String)>,
}

impl Unit {
    /// Reads the unit from the file system at `root`. Returns `None` if it is not installed.
    pub(super) fn read(root: &Path, name: &str) -> Result<Option<Self>, ServiceUserError> {
        let dirs = UNIT_DIRS.map(|dir| root.join(dir));
        let mut candidates = dirs.iter().map(|dir| dir.join(name));
        // This skips the link to /dev/null that masks a unit.
        let Some(main_file) = candidates.find(|file| file.is_file()) else {
            return Ok(None);
        };
        let mut drop_ins = BTreeMap::new();
        for dir in &dirs {
            let entries = fs::read_dir(dir.join(format!("{name}.d")));
            for entry in entries.into_iter().flatten().flatten() {
                let path = entry.path();
                if path
                    .extension()
                    .is_some_and(|extension| extension == "conf")
                {
                    drop_ins.entry(entry.file_name()).or_insert(path);
                }
            }
        }

        let mut texts = Vec::new();
        for file in std::iter::once(main_file).chain(drop_ins.into_values()) {
            texts.push(
                fs::read_to_string(&file).map_err(|error| ServiceUserError::Read(file, error))?,
            );
        }
        Ok(Some(Self::parse(name, &texts)))
    }

    pub(super) fn parse(name: &str, files: &[String]) -> Self {
        let mut settings = Vec::new();
        for text in files {
            let lines: Vec<&str> = without_comments(text).collect();
            let mut is_service = false;
            for line in lines.join("\n").replace("\\\n", " ").lines() {
                if line.starts_with('[') {
                    is_service = line == "[Service]";
                } else if is_service && let Some((key, value)) = line.split_once('=') {
                    settings.push((key.trim().to_owned(), value.trim().to_owned()));
                }
            }
        }
        Self {
            name: name.to_owned(),
            settings,
        }
    }

    /// The values of a setting. An empty assignment discards the earlier ones.
    pub(super) fn values(&self, wanted: &str) -> Vec<&str> {
        let mut values = Vec::new();
        for (_, value) in self.settings.iter().filter(|(key, _)| key == wanted) {
            if value.is_empty() {
                values.clear();
            } else {
                values.push(value.as_str());
            }
        }
        values
    }

    /// Whether the unit's command has one of `paths` as a `-config`.
    pub(super) fn runs(&self, paths: &[PathBuf]) -> bool {
        let commands = self.values("ExecStart").join(" ");
        let words = split_words(&commands.replace("-config=", "-config "));
        let flagged = words.iter().zip(words.iter().skip(1));
        let given: Vec<PathBuf> = paths.iter().flat_map(fs::canonicalize).collect();
        flagged
            .filter(|(flag, _)| flag.ends_with("-config"))
            .any(|(_, path)| fs::canonicalize(path).is_ok_and(|path| given.contains(&path)))
    }

    /// For each path at which the service finds a credential, the file that systemd copies there.
    pub(super) fn credentials(&self) -> BTreeMap<PathBuf, PathBuf> {
        let dir = Path::new(CREDENTIALS_DIR).join(&self.name);
        let mut credentials = BTreeMap::new();
        for (key, value) in &self.settings {
            let (id, source) = value
                .split_once(':')
                .unwrap_or((value.as_str(), value.as_str()));
            match key.as_str() {
                "LoadCredential" | "LoadCredentialEncrypted" if value.is_empty() => {
                    credentials.clear();
                }
                "LoadCredential" => {
                    credentials.insert(dir.join(id), Path::new("/etc/credstore").join(source));
                }
                // It replaces a file that may have an outdated PIN.
                "LoadCredentialEncrypted" => {
                    credentials.remove(&dir.join(id));
                }
                _ => {}
            }
        }
        credentials
    }

    /// The files of `EnvironmentFile`, which may not exist.
    pub(super) fn environment_files(&self) -> Vec<&Path> {
        let settings = self.values("EnvironmentFile").into_iter();
        settings
            .map(|setting| Path::new(setting.trim_start_matches('-')))
            .collect()
    }

    /// The variables of `Environment` and `EnvironmentFile` that `caller` does not have.
    pub(super) fn variables(
        &self,
        caller: &Environment,
    ) -> Result<Vec<(String, String)>, ServiceUserError> {
        // `None` for a value with escapes or specifiers.
        let mut variables: BTreeMap<String, Option<String>> = BTreeMap::new();
        let credentials = format!("{CREDENTIALS_DIR}/{}", self.name);
        for word in self.values("Environment").into_iter().flat_map(split_words) {
            if let Some((name, value)) = word.split_once('=') {
                let value = value.replace("%d/", &format!("{credentials}/"));
                let is_plain = !value.contains(['\\', '%']);
                variables.insert(name.to_owned(), is_plain.then_some(value));
            }
        }
        for setting in self.values("EnvironmentFile") {
            let file = Path::new(setting.trim_start_matches('-'));
            let text = match fs::read_to_string(file) {
                Ok(text) => text,
                Err(_) if setting.starts_with('-') => continue,
                Err(error) => return Err(ServiceUserError::Read(file.to_owned(), error)),
            };
            for (name, value) in without_comments(&text).filter_map(|line| line.split_once('=')) {
                let value = value.trim();
                let unquote = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
                let value = unquote('"').or(unquote('\'')).unwrap_or(value);
                let is_plain = !value.contains(['\\', '"', '\'']);
                variables.insert(name.trim().to_owned(), is_plain.then(|| value.to_owned()));
            }
        }

        variables.retain(|name, _| caller.get(name).is_none());
        let require_plain = |(name, value): (String, Option<String>)| match value {
            Some(value) => Ok((name, value)),
            None => Err(ServiceUserError::EscapedVariable {
                unit: self.name.clone(),
                name,
            }),
        };
        variables.into_iter().map(require_plain).collect()
    }
}

fn without_comments(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.starts_with(['#', ';']))
}

/// Splits at white space outside quotes, and removes the quotes.
fn split_words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    for character in text.chars() {
        match quote {
            Some(open) if open == character => quote = None,
            None if matches!(character, '"' | '\'') => quote = Some(character),
            None if character.is_whitespace() => words.push(std::mem::take(&mut word)),
            Some(_) | None => word.push(character),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUPPLIED: &str = include_str!("../../../../deploy/systemd/strongroom.service");
    const PIN: &str = "/run/credentials/strongroom.service/hsm-pin";

    fn with_drop_in(settings: &str) -> Unit {
        let files = [SUPPLIED.to_owned(), format!("[Service]\n{settings}")];
        Unit::parse(PACKAGED, &files)
    }

    #[test]
    fn a_credential_leads_to_its_latest_source() {
        assert_eq!(of_credential(Path::new(PIN)), Some(PACKAGED));
        for (settings, source) in [
            ("", Some("/etc/strongroom/hsm-pin")),
            ("LoadCredential=hsm-pin:/a", Some("/a")),
            ("LoadCredential=hsm-pin", Some("/etc/credstore/hsm-pin")),
            ("LoadCredential=", None),
            ("LoadCredentialEncrypted=hsm-pin:/a", None),
        ] {
            let found = with_drop_in(settings).credentials().remove(Path::new(PIN));
            assert_eq!(found, source.map(PathBuf::from), "{settings}");
        }
    }

    #[test]
    fn drop_ins_apply_by_name_and_those_in_etc_win() {
        let root = tempfile::tempdir().unwrap();
        assert!(Unit::read(root.path(), "a").unwrap().is_none());
        for (dir, file, group) in [
            ("usr/lib", "a", "main"),
            ("usr/lib", "a.d/1.conf", "first"),
            ("usr/lib", "a.d/2.conf", "hidden"),
            ("etc", "a.d/2.conf", "second"),
            ("etc", "a.d/3.conf~", "backup"),
        ] {
            let path = root.path().join(format!("{dir}/systemd/system/{file}"));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("[Service]\nGroup={group}\n[Unit]\nGroup=x")).unwrap();
        }
        let unit = Unit::read(root.path(), "a").unwrap().unwrap();
        assert_eq!(unit.values("Group"), ["main", "first", "second"]);
    }

    #[test]
    fn a_unit_runs_only_its_own_configuration() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let paths = [file.path().to_owned()];
        assert!(!with_drop_in("").runs(&paths));
        for flag in ["-config=", "--config \\\n  "] {
            let command = format!("ExecStart=/a server {flag}{}", file.path().display());
            assert!(with_drop_in(&command).runs(&paths), "{flag}");
        }
    }

    #[test]
    fn variables_are_exact_or_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "# A=0\nB = \"from file\"\n").unwrap();
        let unit = with_drop_in(&format!(
            "EnvironmentFile={}\nEnvironmentFile=-/dev/null/none\n\
             Environment=\"A=1 2\" B=x C=file://%d/hsm-pin D=12\\x34",
            file.path().display()
        ));
        let error = unit
            .variables(&Environment::empty())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("sets D ") && !error.contains("12"),
            "{error}"
        );

        let caller = Environment::from_pairs(&[("D", "124")]);
        let variables = unit.variables(&caller).unwrap();
        let lines: Vec<_> = variables.iter().map(|(n, v)| format!("{n}={v}")).collect();
        let reference = format!("C=file://{PIN}");
        assert_eq!(lines, ["A=1 2", "B=from file", reference.as_str()]);
    }
}
