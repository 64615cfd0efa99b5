//! Lets root run an offline command as the server would run: with the credentials, groups and
//! environment of its systemd unit, and as the owner of the data directory.
//!
//! Root copies the credentials into anonymous files, drops its privileges and executes the command
//! again. Changing the IDs alone is not enough: without libc that affects one thread, and the
//! allocator has started another.
//!
//! Invariants
//! - After [`assume`], root loads no PKCS#11 library and creates no file for a node that belongs to
//!   another user.
//! - No secret is put into a command line or an environment variable that was not in one.
//! - A unit's credentials go only to the unit's user. Any other file is passed on only if no user
//!   but root can have chosen it.

mod account;
mod error;
mod unit;

use std::{
    collections::BTreeMap,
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
    error::ServiceUserError,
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
/// The process may still be root's. The caller may then use a seal only if the configuration
/// [`is_root_controlled`], and an HSM only after [`require_owner`].
pub(crate) fn assume(
    paths: &[PathBuf],
    environment: &Environment,
) -> Result<Handover, ServiceUserError> {
    if let Some(json) = environment.get(HANDOVER_VARIABLE) {
        // As early as possible, deny the user's other processes access to the anonymous files.
        process::set_dumpable_behavior(DumpableBehavior::NotDumpable)
            .map_err(ServiceUserError::CoreDumps)?;
        let handover: Handover = serde_json::from_str(&json)
            .map_err(|_| ServiceUserError::InternalVariable(HANDOVER_VARIABLE))?;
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
    if let Some(path) = service.unreadable_configuration(&account) {
        return Err(ServiceUserError::UnreadableConfiguration {
            user: account.name,
            path: path.clone(),
        });
    }
    let Err(error) = service.execute_as(&account);
    Err(ServiceUserError::Execute {
        user: account.name,
        error,
    })
}

/// Whether no user but root can change the configuration at `paths`.
pub(crate) fn is_root_controlled(paths: &[PathBuf], environment: &Environment) -> bool {
    if paths.iter().any(|path| is_pipe(path)) {
        return false;
    }
    let configuration = find_node_files(paths, environment).configuration;
    configuration.iter().all(|path| only_root_controls(path))
}

/// For a command that keeps its privileges: lets root load a configuration that names the
/// credentials of a stopped service.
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
pub(crate) fn require_owner(data_dir: &Path) -> Result<(), ServiceUserError> {
    let dir = data_dir.to_owned();
    match fs::metadata(data_dir) {
        Ok(metadata) if metadata.uid() == process::geteuid().as_raw() => Ok(()),
        Ok(metadata) => Err(ServiceUserError::CallerIsNotOwner {
            owner: Accounts::read().owner(metadata.uid(), metadata.gid()).name,
            dir,
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(ServiceUserError::MissingDataDir(dir))
        }
        Err(error) => Err(ServiceUserError::Read(dir, error)),
    }
}

/// How the node of a configuration is run.
struct Service {
    files: NodeFiles,
    /// The unit that runs this configuration, or whose credentials it names.
    unit: Option<Unit>,
    /// The unit's environment variables that the caller has not set.
    variables: Vec<(String, String)>,
    /// Whether no user but root can change the configuration, or a file with the unit's variables.
    is_trusted: bool,
    /// The secret files that the caller's own variables name.
    callers_files: Vec<PathBuf>,
    /// Whether `unit` runs this configuration.
    is_run_by_unit: bool,
}

impl Service {
    fn find(paths: &[PathBuf], environment: &Environment) -> Result<Self, ServiceUserError> {
        if let Some(pipe) = paths.iter().find(|path| is_pipe(path)) {
            return Err(ServiceUserError::PipedConfiguration(pipe.clone()));
        }
        let mut is_trusted = is_root_controlled(paths, environment);
        let mut files = find_node_files(paths, environment);
        let callers_files: Vec<PathBuf> = files
            .secrets
            .iter()
            .filter(|secret| !secret.is_in_configuration)
            .map(|secret| secret.path.clone())
            .collect();

        let read_unit = |name: &str| Unit::read(Path::new("/"), name);
        let mut secrets = files.secrets.iter();
        let name = secrets.find_map(|secret| unit::of_credential(&secret.path));
        let unit = match name.map(read_unit).transpose()?.flatten() {
            Some(unit) if is_trusted || unit.runs(paths) => Some(unit),
            // A user who can change the configuration must not escape its unit by naming another.
            named => read_unit(unit::PACKAGED)?
                .filter(|unit| unit.runs(paths))
                .or(named),
        };
        let is_run_by_unit = unit.as_ref().is_some_and(|unit| unit.runs(paths));

        // Only for the unit's own configuration: a variable could send its PIN to another HSM.
        let mut variables = Vec::new();
        if is_run_by_unit && let Some(unit) = &unit {
            variables = unit.variables(environment)?;
            let mut sources = unit.environment_files().into_iter();
            is_trusted &= sources.all(only_root_controls_or_can_create);
            files = find_node_files(paths, &environment.with_defaults(variables.clone()));
        }
        Ok(Self {
            files,
            unit,
            variables,
            is_trusted,
            callers_files,
            is_run_by_unit,
        })
    }

    fn credentials(&self) -> BTreeMap<PathBuf, PathBuf> {
        let credentials = self.unit.as_ref().map(Unit::credentials);
        let mut credentials = credentials.unwrap_or_default();
        // While the service runs, systemd's copy exists, even if its source does not.
        credentials.retain(|path, _| !path.exists());
        credentials
    }

    fn redirect_credentials(&self) {
        let credentials = self.credentials();
        if !credentials.is_empty() {
            files::redirect(credentials);
        }
    }

    /// The account to continue with, or `None` if this process already matches the server's.
    fn account(&self, accounts: &Accounts) -> Result<Option<Account>, ServiceUserError> {
        let Some(data_dir) = &self.files.data_dir else {
            // Nor must that user keep root's privileges by removing the storage stanza.
            return match &self.unit {
                Some(unit) if self.is_run_by_unit && !self.is_trusted => {
                    accounts.of_unit(unit).map(Some)
                }
                Some(_) | None => Ok(None),
            };
        };
        let owner = fs::metadata(data_dir).ok();
        let owner = owner.map(|metadata| accounts.owner(metadata.uid(), metadata.gid()));
        let Some(unit) = &self.unit else {
            return Ok(owner.filter(|owner| owner.uid != 0));
        };

        let account = accounts.of_unit(unit)?;
        match owner {
            Some(owner) if owner.uid == account.uid => Ok(Some(account)),
            Some(owner) => Err(ServiceUserError::ServiceIsNotOwner {
                owner: owner.name,
                user: account.name,
                dir: data_dir.clone(),
            }),
            None => Err(ServiceUserError::MissingServiceDataDir {
                user: account.name,
                group: accounts.group_name(account.gid),
                dir: data_dir.clone(),
            }),
        }
    }

    /// A file or directory of the configuration that `account` cannot read.
    fn unreadable_configuration(&self, account: &Account) -> Option<&PathBuf> {
        let find = || {
            set_thread_identity(account).ok()?;
            let mut paths = self.files.configuration.iter();
            paths.find(|path| File::open(path).is_err())
        };
        std::thread::scope(|scope| scope.spawn(find).join().ok().flatten())
    }

    /// Replaces this process. After an error, the thread may have lost some of its privileges.
    fn execute_as(&self, account: &Account) -> io::Result<!> {
        let mut handover = Handover::default();
        let mut sources = self.credentials();
        for secret in &self.files.secrets {
            let path = &secret.path;
            let is_callers = self.callers_files.contains(path);
            if !sources.contains_key(path)
                && (self.is_trusted || is_callers)
                && only_root_controls(path)
            {
                sources.insert(path.clone(), path.clone());
                if !is_callers {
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
    set_thread_identity(account)
}

/// Affects only the calling thread.
fn set_thread_identity(account: &Account) -> io::Result<()> {
    let groups: Vec<Gid> = account.groups.iter().copied().map(Gid::from_raw).collect();
    let uid = Uid::from_raw(account.uid);
    let gid = Gid::from_raw(account.gid);
    thread::set_no_new_privs(true)?;
    thread::set_thread_groups(&groups)?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    thread::set_thread_res_uid(uid, uid, uid)?;
    Ok(())
}

/// Whether reading `path` consumes it, as with `-config=<(…)`.
fn is_pipe(path: &Path) -> bool {
    path.exists() && !path.is_file() && !path.is_dir()
}

/// [`only_root_controls`], for a file that may be missing.
fn only_root_controls_or_can_create(path: &Path) -> bool {
    let mut steps = path.ancestors();
    let nearest = steps.find(|step| step.symlink_metadata().is_ok());
    nearest.is_some_and(only_root_controls)
}

/// Whether `path` exists, and no other user can change it or make it lead to another file. A sticky
/// directory does not suffice: others can add files to it, and links to root's files.
fn only_root_controls(path: &Path) -> bool {
    let is_controlled = |step: &Path| match step.symlink_metadata() {
        Ok(metadata) if metadata.uid() != 0 => false,
        Ok(metadata) if metadata.is_symlink() => fs::read_link(step)
            .is_ok_and(|target| only_root_controls(&step.with_file_name(".").join(target))),
        Ok(metadata) => metadata.mode() & 0o022 == 0,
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
        fs::set_permissions(&open, fs::Permissions::from_mode(0o1777)).unwrap();
        symlink("/etc/passwd", open.join("pin")).unwrap();
        symlink("open/pin", dir.path().join("indirect")).unwrap();
        symlink("loop", dir.path().join("loop")).unwrap();
        for name in ["open/pin", "indirect", "loop", "missing"] {
            assert!(!only_root_controls(&dir.path().join(name)), "{name}");
        }
        assert!(!only_root_controls_or_can_create(&open.join("missing")));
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
