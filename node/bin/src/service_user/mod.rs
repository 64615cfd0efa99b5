//! Lets root run an offline command as the server would run: with the credentials, groups and
//! environment of its systemd unit, and as the owner of the data directory.
//!
//! Root copies the credentials into anonymous files, drops its privileges and executes the command
//! again. Changing the IDs alone is not enough: without libc that affects one thread, and the
//! allocator has started another.
//!
//! Invariants
//! - Root loads no PKCS#11 library and creates no file for a node that belongs to another user.
//! - No secret is put into a command line or an environment variable that was not in one.
//! - A unit's credentials go only to the unit's user. Any other file is passed on only if no user
//!   but root can have chosen it.

mod account;
mod unit;

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::{fs::MetadataExt as _, process::CommandExt as _},
    },
    path::{Path, PathBuf},
    process::Command,
};

use rustix::{
    fs::{MemfdFlags, Mode, memfd_create},
    process::{self, DumpableBehavior, Gid, Resource, Rlimit, Uid},
    thread,
};
use serde::{Deserialize, Serialize};
use strongroom_base::{environment::Environment, files, limited_input::limit_input};
use strongroom_config::{NodeFiles, find_node_files};

use self::{
    account::{Account, Accounts},
    unit::Unit,
};

/// Has the [`Handover`], in JSON, when the command is executed again.
const HANDOVER_VARIABLE: &str = "STRONGROOM_INTERNAL_HANDOVER";
/// As much as any file of the configuration may have.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// What root has read for the command.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Handover {
    /// For a path in the configuration, the path to read instead.
    redirects: BTreeMap<PathBuf, PathBuf>,
    /// The files among them that the server has to read by itself.
    server_files: Vec<PathBuf>,
}

impl Handover {
    /// The files that this command can read only because root started it, and that the server
    /// therefore cannot.
    pub(crate) fn unreadable_for_server(&self) -> impl Iterator<Item = &PathBuf> {
        let paths = self.server_files.iter();
        paths.filter(|path| File::open(path).is_err())
    }
}

/// If root runs this command, executes it again as the service's user, and returns only in that
/// new process. For other users it does nothing. Call it first, before the configuration at `paths`
/// is loaded and before anything is printed.
///
/// # Errors
/// The process may still be root's, so the caller must not use a seal.
pub(crate) fn assume(paths: &[PathBuf], environment: &Environment) -> Result<Handover, String> {
    if let Some(json) = environment.get(HANDOVER_VARIABLE) {
        // As early as possible, deny the user's other processes access to the anonymous files.
        process::set_dumpable_behavior(DumpableBehavior::NotDumpable)
            .map_err(|error| format!("core dumps could not be disabled: {error}"))?;
        let handover: Handover = serde_json::from_str(&json)
            .map_err(|_| format!("{HANDOVER_VARIABLE} is internal, and must not be set"))?;
        files::redirect(handover.redirects.clone());
        return Ok(handover);
    }
    if !process::geteuid().is_root() {
        return Ok(Handover::default());
    }

    let service = Service::find(paths, environment)?;
    service.redirect_credentials();
    let Some(account) = service.account(&Accounts::read())? else {
        return Ok(Handover::default());
    };
    let Err(error) = service.execute_as(&account);
    Err(format!(
        "this command could not continue as user {}: {error}",
        account.name
    ))
}

/// For a command that uses no seal: lets root load a configuration that names the credentials of a
/// stopped service.
pub(crate) fn use_credentials(paths: &[PathBuf], environment: &Environment) {
    // After a failure, loading the configuration reports the file that is missing.
    if process::geteuid().is_root()
        && let Ok(service) = Service::find(paths, environment)
    {
        service.redirect_credentials();
    }
}

/// Fails unless this process runs as the owner of `data_dir`, where an HSM login writes the PIN
/// guard that the server must read.
pub(crate) fn require_owner(data_dir: &Path) -> Result<(), String> {
    let dir = data_dir.display();
    match fs::metadata(data_dir) {
        Ok(metadata) if metadata.uid() == process::geteuid().as_raw() => Ok(()),
        Ok(metadata) => Err(format!(
            "run this command as root, or as user {}, who owns {dir}",
            Accounts::read().owner(metadata.uid(), metadata.gid()).name
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(format!("create {dir} first")),
        Err(error) => Err(format!("{dir} cannot be read: {error}")),
    }
}

/// How the node of a configuration is run.
struct Service {
    files: NodeFiles,
    /// The unit that runs this configuration, or whose credentials it names.
    unit: Option<Unit>,
    /// The unit's environment variables that the caller has not set.
    variables: Vec<(String, String)>,
}

impl Service {
    fn find(paths: &[PathBuf], environment: &Environment) -> Result<Self, String> {
        let mut files = find_node_files(paths, environment);
        let mut secrets = files.secrets.iter();
        let named = secrets.find_map(|secret| unit::of_credential(&secret.path));
        let unit = Unit::read(Path::new("/"), named.unwrap_or(unit::PACKAGED))?;
        let is_named = named.is_some();
        let unit = unit.filter(|unit| is_named || unit.runs(paths));

        // Only for the unit's own configuration: a variable could send its PIN to another HSM.
        let mut variables = Vec::new();
        if let Some(unit) = unit.as_ref().filter(|unit| unit.runs(paths)) {
            variables = unit.variables(environment)?;
            files = find_node_files(paths, &environment.with_defaults(variables.clone()));
        }
        Ok(Self {
            files,
            unit,
            variables,
        })
    }

    fn credentials(&self) -> BTreeMap<PathBuf, PathBuf> {
        let credentials = self.unit.as_ref().map(Unit::credentials);
        credentials.unwrap_or_default()
    }

    fn redirect_credentials(&self) {
        let credentials = self.credentials();
        if !credentials.is_empty() {
            files::redirect(credentials);
        }
    }

    /// The account to continue with, or `None` if this process already matches the server's.
    fn account(&self, accounts: &Accounts) -> Result<Option<Account>, String> {
        let Some(data_dir) = &self.files.data_dir else {
            return Ok(None);
        };
        let owner = fs::metadata(data_dir).ok();
        let owner = owner.map(|metadata| accounts.owner(metadata.uid(), metadata.gid()));
        let Some(unit) = &self.unit else {
            return Ok(owner.filter(|owner| owner.uid != 0));
        };

        let account = accounts.of_unit(unit)?;
        let (name, dir) = (&account.name, data_dir.display());
        match owner {
            Some(owner) if owner.uid == account.uid => Ok(Some(account)),
            Some(owner) => Err(format!(
                "{dir} belongs to user {}, but the service runs as user {name}: run `chown -R \
                 {name}: {dir}` first",
                owner.name
            )),
            None => Err(format!(
                "{dir} does not exist yet: run `install -d -m 0700 -o {name} -g {} {dir}` first",
                accounts.group_name(account.gid)
            )),
        }
    }

    /// Replaces this process. After an error, the thread may have lost some of its privileges.
    fn execute_as(&self, account: &Account) -> io::Result<Infallible> {
        let mut handover = Handover::default();
        let mut sources = self.credentials();
        let configuration = &self.files.configuration;
        let is_trusted = configuration.iter().all(|path| only_root_controls(path));
        for secret in &self.files.secrets {
            let path = &secret.path;
            if !sources.contains_key(path)
                && (is_trusted || !secret.is_in_configuration)
                && only_root_controls(path)
            {
                sources.insert(path.clone(), path.clone());
                if secret.is_in_configuration {
                    handover.server_files.push(path.clone());
                }
            }
        }

        let mut copies = Vec::new();
        for (path, mut source) in sources {
            // Otherwise the command tries the source itself, and reports why that fails.
            if let Ok(copy) = copy_to_memory(&source) {
                source = format!("/proc/self/fd/{}", copy.as_raw_fd()).into();
                copies.push(copy);
            }
            handover.redirects.insert(path, source);
        }

        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("strongroom")
            .args(std::env::args_os().skip(1))
            .env("USER", &account.name)
            .env("LOGNAME", &account.name)
            .env("HOME", &account.home)
            .envs(self.variables.clone())
            .env(HANDOVER_VARIABLE, serde_json::to_string(&handover)?);
        drop_privileges(account)?;
        Err(command.exec())
    }
}

/// Copies a file into an anonymous one, which stays open across `exec`.
fn copy_to_memory(source: &Path) -> io::Result<File> {
    let mut source = limit_input(File::open(source)?, MAX_FILE_BYTES);
    let mut copy = File::from(memfd_create("credential", MemfdFlags::empty())?);
    io::copy(&mut source, &mut copy)?;
    Ok(copy)
}

/// Changes the calling thread, which `exec` then makes the whole process.
fn drop_privileges(account: &Account) -> io::Result<()> {
    // As in the unit. Root in a container may not raise the limit; locking memory then reports it.
    let unlimited = Rlimit {
        current: None,
        maximum: None,
    };
    let _ = process::setrlimit(Resource::Memlock, unlimited);
    process::umask(Mode::RWXG | Mode::RWXO);

    let groups: Vec<Gid> = account.groups.iter().copied().map(Gid::from_raw).collect();
    let (uid, gid) = (Uid::from_raw(account.uid), Gid::from_raw(account.gid));
    thread::set_no_new_privs(true)?;
    thread::set_thread_groups(&groups)?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    thread::set_thread_res_uid(uid, uid, uid)?;
    Ok(())
}

/// Whether `path` exists, and no other user can change it or make it lead to another file.
fn only_root_controls(path: &Path) -> bool {
    const STICKY: u32 = 0o1000;
    let is_controlled = |step: &Path| match step.symlink_metadata() {
        Ok(metadata) if metadata.uid() != 0 => false,
        Ok(metadata) if metadata.is_symlink() => fs::read_link(step)
            .is_ok_and(|target| only_root_controls(&step.with_file_name(".").join(target))),
        Ok(metadata) => {
            metadata.mode() & 0o022 == 0 || (metadata.is_dir() && metadata.mode() & STICKY != 0)
        }
        Err(_) => false,
    };
    // A loop of links does not exist, so the recursion ends.
    path.exists() && std::path::absolute(path).is_ok_and(|path| path.ancestors().all(is_controlled))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_path_through_a_directory_that_others_can_write_to_is_not_trusted() {
        let dir = tempfile::tempdir().unwrap();
        let open = dir.path().join("open");
        fs::create_dir(&open).unwrap();
        fs::set_permissions(&open, fs::Permissions::from_mode(0o777)).unwrap();
        symlink("/etc/passwd", open.join("pin")).unwrap();
        symlink("open/pin", dir.path().join("indirect")).unwrap();
        symlink("loop", dir.path().join("loop")).unwrap();
        for name in ["open/pin", "indirect", "loop", "missing"] {
            assert!(!only_root_controls(&dir.path().join(name)), "{name}");
        }
    }

    #[test]
    fn a_copy_is_read_from_its_start_each_time() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "1234").unwrap();
        let copy = copy_to_memory(file.path()).unwrap();
        let path = format!("/proc/self/fd/{}", copy.as_raw_fd());
        for _ in 0..2 {
            assert_eq!(fs::read_to_string(&path).unwrap(), "1234");
        }
    }
}
