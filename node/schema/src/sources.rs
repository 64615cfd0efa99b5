//! Reads the files of a workspace as text.

use std::{collections::BTreeMap, fs, path::Path};

/// Manifests, the lock file and Rust sources, by their path from the root of the workspace.
#[derive(Clone, Debug, Default)]
pub struct WorkspaceSources(pub BTreeMap<String, String>);

impl WorkspaceSources {
    /// Reads the workspace at `root`.
    ///
    /// # Errors
    /// A file or directory cannot be read.
    pub fn read(root: &Path) -> Result<Self, String> {
        let mut sources = Self::default();
        sources.add(root, "Cargo.toml")?;
        sources.add(root, "Cargo.lock")?;
        for member in sources.members() {
            sources.add(root, &format!("{member}/Cargo.toml"))?;
            if root.join(&member).join("src").is_dir() {
                sources.add(root, &format!("{member}/src"))?;
            }
        }
        Ok(sources)
    }

    fn add(&mut self, root: &Path, path: &str) -> Result<(), String> {
        let full_path = root.join(path);
        let read_error = |error| format!("{path}: {error}");
        if !full_path.is_dir() {
            let text = fs::read_to_string(full_path).map_err(read_error)?;
            self.0.insert(path.to_owned(), text);
            return Ok(());
        }
        for entry in fs::read_dir(full_path).map_err(read_error)? {
            let entry = entry.map_err(read_error)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(".rs") || entry.path().is_dir() {
                self.add(root, &format!("{path}/{name}"))?;
            }
        }
        Ok(())
    }

    /// The text between `start` and the next `end` in a file.
    fn text_between(&self, path: &str, start: &str, end: char) -> Option<&str> {
        let (_, rest) = self.0.get(path)?.split_once(start)?;
        Some(rest.split_once(end)?.0)
    }

    /// The directories of the workspace's crates.
    pub(crate) fn members(&self) -> Vec<String> {
        let list = self.text_between("Cargo.toml", "\nmembers = [", ']');
        let quoted = list.unwrap_or_default().split('"').skip(1).step_by(2);
        quoted.map(str::to_owned).collect()
    }

    /// The name under which other crates import a member.
    pub(crate) fn crate_name(&self, member: &str) -> Option<String> {
        let name = self.text_between(&format!("{member}/Cargo.toml"), "\nname = \"", '"')?;
        Some(name.replace('-', "_"))
    }

    pub(crate) fn locked_version(&self, package: &str) -> Option<&str> {
        let start = format!("name = \"{package}\"\nversion = \"");
        self.text_between("Cargo.lock", &start, '"')
    }
}
