//! Which files a plugin may use, and how much of that the kernel can enforce.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use landlock::{
    ABI, Access as _, AccessFs, BitFlags, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _,
    Scope,
};
use serde::{Deserialize, Serialize};

/// The newest version of Landlock whose restrictions are used. Older kernels enforce a subset.
pub(crate) const LANDLOCK_ABI: ABI = ABI::V9;

/// What programs need in order to run, resolve names and verify certificates.
#[rustfmt::skip]
const SYSTEM_PATHS: &[&str] = &[
    "/bin", "/lib", "/lib64", "/sbin",
    "/usr/bin", "/usr/lib", "/usr/lib64", "/usr/libexec", "/usr/sbin", "/usr/share",
    "/usr/local/bin", "/usr/local/lib", "/usr/local/share",
    "/etc/ca-certificates", "/etc/crypto-policies", "/etc/pki/ca-trust", "/etc/pki/tls/certs",
    "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem", "/etc/ssl/certs", "/etc/ssl/openssl.cnf",
    "/var/lib/ca-certificates",
    "/etc/gai.conf", "/etc/host.conf", "/etc/krb5.conf", "/etc/protocols", "/etc/services",
    "/etc/group", "/etc/ld.so.cache", "/etc/localtime", "/etc/os-release", "/etc/passwd",
    "/dev/random", "/dev/urandom", "/dev/zero",
    "/proc/cpuinfo", "/proc/meminfo", "/proc/self", "/sys/devices/system/cpu",
];
/// System files that are replaced while a host runs.
const RESOLVER_FILES: [&str; 3] = ["/etc/hosts", "/etc/nsswitch.conf", "/etc/resolv.conf"];

/// A node's settings for plugins.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HostSettings {
    /// The directory of the plugins' files. Without it, no plugin runs.
    pub directory: Option<PathBuf>,
    /// Where each process gets its private directory. By default, the system's temporary directory.
    pub temporary_directory: Option<PathBuf>,
    /// Further files and directories that plugins may read and execute.
    pub read_paths: Vec<PathBuf>,
    /// Further files, directories and Unix sockets that plugins may read and write.
    pub write_paths: Vec<PathBuf>,
    /// The server's own files, which are excluded from all of these.
    pub protected_paths: Vec<PathBuf>,
}

/// Access to a file, or to everything in a directory.
pub(crate) type Grant = (PathBuf, BitFlags<AccessFs>);

/// Everything but creating devices.
pub(crate) fn write_access() -> BitFlags<AccessFs> {
    AccessFs::from_all(LANDLOCK_ABI) & !(AccessFs::MakeBlock | AccessFs::MakeChar)
}

impl HostSettings {
    /// What every plugin may use, besides its own file and its private directory.
    pub(crate) fn grants(&self) -> Vec<Grant> {
        let protected = self.protected_paths.iter();
        let protected: Vec<_> = protected.filter_map(|path| resolve(path)).collect();
        let system = SYSTEM_PATHS.iter().chain(&RESOLVER_FILES).map(Path::new);
        let granted = self.directory.iter().chain(&self.read_paths);
        let readable = system.chain(granted.map(PathBuf::as_path));
        let writable = self.write_paths.iter().map(PathBuf::as_path);
        let writable = writable.chain([Path::new("/dev/null")]);

        let mut grants = Vec::new();
        let readable = readable.map(|path| (path, AccessFs::from_read(LANDLOCK_ABI)));
        for (path, access) in readable.chain(writable.map(|path| (path, write_access()))) {
            if let Ok(path) = path.canonicalize() {
                grant_except(path, access, &protected, &mut grants);
            }
        }
        grants
    }

    /// Identifies the single files that are granted and may be replaced. Landlock grants a file and
    /// not its name, so a running plugin cannot read a replacement.
    pub(crate) fn granted_files(&self) -> Vec<Option<u64>> {
        let granted = self.read_paths.iter().chain(&self.write_paths);
        let paths = granted.map(PathBuf::as_path);
        let paths = paths.chain(RESOLVER_FILES.map(Path::new));
        paths.map(|it| Some(fs::metadata(it).ok()?.ino())).collect()
    }
}

/// The canonical form of a path, which need not exist yet.
fn resolve(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let of_missing = || Some(resolve(path.parent()?)?.join(path.file_name()?));
    path.canonicalize().ok().or_else(of_missing)
}

/// Grants the canonical `path`. Landlock has no exceptions, so a directory that contains a
/// protected path is granted entry by entry.
fn grant_except(
    path: PathBuf,
    access: BitFlags<AccessFs>,
    protected: &[PathBuf],
    grants: &mut Vec<Grant>,
) {
    if protected.iter().any(|other| path.starts_with(other)) {
        return;
    }
    let mut inside = protected.iter().filter(|other| other.starts_with(&path));
    if inside.clone().next().is_none() {
        return grants.push((path, access));
    }
    // The right to list a directory extends to the directories in it.
    if inside.all(|other| other.is_file()) {
        grants.push((path.clone(), AccessFs::ReadDir.into()));
    }
    for entry in fs::read_dir(&path).into_iter().flatten().flatten() {
        // A symbolic link leads only to what is granted in its own place.
        if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
            grant_except(entry.path(), access, protected, grants);
        }
    }
}

/// How well this kernel confines plugins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Confinement {
    /// All restrictions are enforced.
    Full,
    /// A plugin cannot read the server's files or memory, but newer restrictions are missing.
    Partial {
        /// What a plugin can still do, such as "sending signals".
        unrestricted: Vec<&'static str>,
    },
    /// The kernel lacks Landlock, or a filter of system calls blocks it.
    None,
}

/// Asks the kernel how well it confines plugins.
#[must_use]
pub fn confinement() -> Confinement {
    let required = || Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    let lacks = |access: AccessFs| required().handle_access(access).is_err();
    if lacks(AccessFs::ReadFile) {
        return Confinement::None;
    }
    let features = [
        (lacks(AccessFs::Truncate), "truncating files"),
        (required().scope(Scope::Signal).is_err(), "sending signals"),
        (lacks(AccessFs::ResolveUnix), "connecting to Unix sockets"),
    ];
    let missing = features.into_iter().filter(|(is_missing, _)| *is_missing);
    let unrestricted: Vec<_> = missing.map(|(_, action)| action).collect();
    if unrestricted.is_empty() {
        Confinement::Full
    } else {
        Confinement::Partial { unrestricted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_grant_covers_a_protected_path() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        for folder in ["data", "etc", "plugins"] {
            fs::create_dir(root.join(folder)).unwrap();
        }
        for file in ["data/log", "etc/pin", "etc/public"] {
            fs::write(root.join(file), "").unwrap();
        }
        std::os::unix::fs::symlink(root.join("etc/pin"), root.join("link")).unwrap();
        let settings = HostSettings {
            directory: Some(root.clone()),
            read_paths: vec![root.join("link"), root.join("data/log")],
            protected_paths: ["data", "link", "later/file"]
                .map(|it| root.join(it))
                .into(),
            ..HostSettings::default()
        };

        let mut grants = settings.grants();
        grants.retain(|(path, _)| path.starts_with(&root));
        grants.sort_by(|first, second| first.0.cmp(&second.0));
        let read = AccessFs::from_read(LANDLOCK_ABI);
        let wanted = [
            (root.join("etc"), AccessFs::ReadDir.into()),
            (root.join("etc/public"), read),
            (root.join("plugins"), read),
        ];
        assert_eq!(grants, wanted);
    }
}
