//! Loads and initializes the PKCS#11 library.
//!
//! Invariant: the library is loaded once and never unloaded, because dropping its last handle would
//! unload code that may still be running.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use cryptoki::{
    context::{CInitializeArgs, CInitializeFlags, Pkcs11},
    error::{Error as Pkcs11Error, RvError},
};

use crate::error::{HsmError, describe_pkcs11_error, misconfigured, unavailable};

/// Which side synchronizes calls from several threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModuleLocking {
    ByModule,
    ByCaller,
}

/// Loads the PKCS#11 library at a [`checked_path`].
pub(crate) fn load(path: &Path) -> Result<Pkcs11, HsmError> {
    let display_path = path.display();
    Pkcs11::new(path).map_err(|error| {
        misconfigured(if let Pkcs11Error::MissingSymbol(_) = &error {
            format!(
                "{display_path} is a library, but not a PKCS#11 module (it has no \
                     C_GetFunctionList)"
            )
        } else if let Pkcs11Error::LibraryLoading(source) = &error {
            format!("{display_path} cannot be loaded as a PKCS#11 module: {source}")
        } else {
            format!(
                "{display_path} does not start as a PKCS#11 module: {}",
                describe_pkcs11_error(&error)
            )
        })
    })
}

/// Resolves the module's path. A library runs with this process's privileges, so it must be a
/// regular file that is not world-writable.
pub(crate) fn checked_path(lib: &Path) -> Result<PathBuf, HsmError> {
    if !lib.as_os_str().as_encoded_bytes().contains(&b'/') {
        return Err(misconfigured(format!(
            "the module path `{}` has no `/`; specify the full path",
            lib.display()
        )));
    }
    let path = fs::canonicalize(lib)
        .map_err(|error| misconfigured(format!("the PKCS#11 module {}: {error}", lib.display())))?;
    let metadata = fs::metadata(&path).map_err(|error| {
        misconfigured(format!("the PKCS#11 module {}: {error}", path.display()))
    })?;
    if !metadata.is_file() {
        return Err(misconfigured(format!("{} is not a file", path.display())));
    }
    if metadata.permissions().mode() & 0o002 != 0 {
        return Err(misconfigured(format!(
            "the PKCS#11 module {} is world-writable; remove that permission with `chmod o-w`",
            path.display()
        )));
    }
    Ok(path)
}

/// Calls C_Initialize with OS locking, or without it if the module cannot lock.
pub(crate) fn initialize(
    pkcs11: &Pkcs11,
    parameters: Option<&str>,
) -> Result<ModuleLocking, HsmError> {
    let init = |flags| match parameters {
        Some(parameters) => strongroom_seal_ffi::initialize_with(pkcs11, flags, parameters),
        None => pkcs11.initialize(CInitializeArgs::new(flags)),
    };
    match init(CInitializeFlags::OS_LOCKING_OK) {
        Ok(()) => Ok(ModuleLocking::ByModule),
        Err(Pkcs11Error::Pkcs11(RvError::CantLock, _)) => init(CInitializeFlags::empty())
            .map(|()| ModuleLocking::ByCaller)
            .map_err(|error| initialization_error(&error)),
        Err(error) => Err(initialization_error(&error)),
    }
}

/// Adds advice to the uninformative codes of C_Initialize. These cases were observed on NSS and
/// opencryptoki.
fn initialization_error(error: &Pkcs11Error) -> HsmError {
    let code = describe_pkcs11_error(error);
    if matches!(error, Pkcs11Error::Pkcs11(RvError::ArgumentsBad, _)) {
        return misconfigured(format!(
            "the module needs other parameters to start ({code}); NSS requires module_parameters, \
             and most other modules reject them"
        ));
    }
    unavailable(format!(
        "the module does not start ({code}); check that it finds its configuration, that its \
         daemon or device is running, and that this user can access it (group membership; \
         PrivateIPC and PrivateDevices of the systemd unit)"
    ))
}
