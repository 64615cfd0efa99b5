//! The PKCS#11 calls for which cryptoki 0.12 has no safe wrapper. Apart from the allocator
//! (`node/allocator`), no other library in the workspace uses `unsafe`.
//!
//! Invariants
//! - Like cryptoki, this crate trusts the library that the operator configured to conform to
//!   PKCS#11.
//! - No PIN passes through this crate, and every buffer that may hold plaintext is wiped.

mod single_part;

use std::{
    collections::BTreeSet,
    ffi::CString,
    path::Path,
    ptr::{self, NonNull},
    sync::{Mutex, PoisonError},
};

use cryptoki::{
    context::{CInitializeArgs, CInitializeFlags, Function, Pkcs11},
    error::{Error, Rv},
    slot::{Slot, TokenInfo},
};
use cryptoki_sys::{CK_TOKEN_INFO, CKF_CLOCK_ON_TOKEN};

pub use self::single_part::SinglePartFunctions;

/// Calls C_Initialize with `parameters` as a C string in `pReserved`, where NSS expects them
/// (p11-kit's `x-init-reserved`).
///
/// # Errors
/// The module's error, which is `ArgumentsBad` if it takes no parameters. `NulError` if
/// `parameters` contains a NUL.
pub fn initialize_with(
    module: &Pkcs11,
    flags: CInitializeFlags,
    parameters: &str,
) -> Result<(), Error> {
    /// A module may retain the pointer, so the strings are never freed. Each distinct configured
    /// string is leaked once.
    static LEAKED_PARAMETERS: Mutex<BTreeSet<&[u8]>> = Mutex::new(BTreeSet::new());
    let text = CString::new(parameters)?.into_bytes_with_nul();
    let mut leaked = LEAKED_PARAMETERS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let text = leaked.get(&*text).copied().unwrap_or_else(|| text.leak());
    leaked.insert(text);
    drop(leaked);

    // SAFETY: the text ends with a NUL and lives as long as the process. By configuring it, the
    // operator asserts that the module reads `pReserved` as a string.
    let args = unsafe { CInitializeArgs::new_with_reserved(flags, NonNull::from(text).cast()) };
    module.initialize(args)
}

/// Calls C_GetTokenInfo on the initialized module at `lib`, and ignores the token's clock. cryptoki
/// discards the whole result, including the PIN flags, if it cannot parse the clock, as happens
/// with opencryptoki 3.8.
///
/// # Errors
/// The module's error, or a loading error if `lib` is not a PKCS#11 module.
pub fn token_info_without_clock(lib: &Path, slot: Slot) -> Result<TokenInfo, Error> {
    // SAFETY: cryptoki loads the library in the same way. It is already loaded, so this only adds a
    // reference to it.
    let library = unsafe { cryptoki_sys::Pkcs11::new(lib) }.map_err(Error::LibraryLoading)?;
    let get_list = library.C_GetFunctionList.as_ref();
    let get_list = get_list.map_err(|_| Error::MissingSymbol("C_GetFunctionList"))?;

    let mut list = ptr::null_mut();
    // SAFETY: C_GetFunctionList writes one pointer (PKCS#11 2.40, 5.4).
    Rv::from(unsafe { get_list(&raw mut list) }).into_result(Function::GetFunctionList)?;
    // SAFETY: the list belongs to the library, which `library` keeps loaded.
    let get_info = unsafe { list.as_ref() }.and_then(|list| list.C_GetTokenInfo);
    let get_info = get_info.ok_or(Error::NullFunctionPointer)?;

    let mut info = CK_TOKEN_INFO::default();
    // SAFETY: C_GetTokenInfo writes one CK_TOKEN_INFO (5.5), for which any bytes are valid.
    Rv::from(unsafe { get_info(slot.into(), &raw mut info) })
        .into_result(Function::GetTokenInfo)?;
    info.flags &= !CKF_CLOCK_ON_TOKEN;
    info.try_into()
}
