//! The two PKCS#11 calls that cryptoki 0.12 has no safe form of. No other library of the workspace has `unsafe`.
//!
//! Invariants
//! - Like cryptoki, this trusts the library that the operator has named to keep to PKCS#11.
//! - Neither a PIN nor a key passes through.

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

/// C_Initialize with `parameters` as a C string in `pReserved`, where NSS looks for them (p11-kit's `x-init-reserved`).
///
/// # Errors
/// The module's: `ArgumentsBad` from one that takes none. `NulError` if they contain a NUL.
pub fn initialize_with(
    module: &Pkcs11,
    flags: CInitializeFlags,
    parameters: &str,
) -> Result<(), Error> {
    /// A module may keep the pointer, so no text is ever freed. There is one for each that was configured.
    static LEAKED_PARAMETERS: Mutex<BTreeSet<&[u8]>> = Mutex::new(BTreeSet::new());
    let text = CString::new(parameters)?.into_bytes_with_nul();
    let mut leaked = LEAKED_PARAMETERS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let text = leaked.get(&*text).copied().unwrap_or_else(|| text.leak());
    leaked.insert(text);
    drop(leaked);
    // SAFETY: the text ends with a NUL and lives as long as the process. That the module reads it as text is the operator's word.
    let args = unsafe { CInitializeArgs::new_with_reserved(flags, NonNull::from(text).cast()) };
    module.initialize(args)
}

/// C_GetTokenInfo of the initialized module at `lib`, without the token's clock. cryptoki drops the whole answer, PIN flags included,
/// if the clock does not parse, as that of opencryptoki 3.8 does not.
///
/// # Errors
/// The module's, or that `lib` is none.
pub fn token_info_without_clock(lib: &Path, slot: Slot) -> Result<TokenInfo, Error> {
    // SAFETY: as cryptoki's own loading. The library is loaded already, so this is one more reference to it.
    let library = unsafe { cryptoki_sys::Pkcs11::new(lib) }.map_err(Error::LibraryLoading)?;
    let get_list = library.C_GetFunctionList.as_ref();
    let get_list = get_list.map_err(|_| Error::MissingSymbol("C_GetFunctionList"))?;
    let mut list = ptr::null_mut();
    // SAFETY: it writes one pointer (PKCS#11 2.40, 5.4).
    Rv::from(unsafe { get_list(&raw mut list) }).into_result(Function::GetFunctionList)?;
    // SAFETY: the list is the library's, which `library` keeps loaded.
    let get_info = unsafe { list.as_ref() }.and_then(|list| list.C_GetTokenInfo);
    let get_info = get_info.ok_or(Error::NullFunctionPointer)?;
    let mut info = CK_TOKEN_INFO::default();
    // SAFETY: it writes one CK_TOKEN_INFO (5.5), for which any bytes are valid.
    Rv::from(unsafe { get_info(slot.into(), &raw mut info) })
        .into_result(Function::GetTokenInfo)?;
    info.flags &= !CKF_CLOCK_ON_TOKEN;
    info.try_into()
}
