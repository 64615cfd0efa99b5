//! C_Encrypt and C_Decrypt with a buffer that is sized in advance. cryptoki first asks for the
//! length of the output, which is a third call, and on some modules a round trip to the device.

use std::{mem, path::Path, ptr};

use cryptoki::{
    context::Function,
    error::{Error, Rv},
    mechanism::Mechanism,
    object::ObjectHandle,
    session::Session,
};
use cryptoki_sys::{
    CK_C_Encrypt, CK_C_EncryptInit, CK_FUNCTION_LIST, CK_MECHANISM, CK_ULONG, CKR_BUFFER_TOO_SMALL,
    CKR_OK,
};
use zeroize::Zeroizing;

/// The room beyond the input's length: for a tag or padding, and an IV that the HSM appends.
const HEADROOM_BYTES: usize = 64;
/// The room in the second attempt, for a module that wants more than it writes. The length that it
/// reports is not used, because some modules report too little.
const RETRY_HEADROOM_BYTES: usize = 64 * 1024;

/// A loaded library's functions for single-part encryption and decryption.
#[derive(Clone, Copy, Debug)]
pub struct SinglePartFunctions {
    encrypt: Operation,
    decrypt: Operation,
}

/// The two calls of one operation. Decryption has the same signatures as encryption.
#[derive(Clone, Copy, Debug)]
struct Operation {
    init: (CK_C_EncryptInit, Function),
    run: (CK_C_Encrypt, Function),
}

impl SinglePartFunctions {
    /// Finds the functions of the module at `lib`, which cryptoki has loaded. The library then
    /// stays loaded until the process exits.
    ///
    /// Returns `None` if they may not be the functions that cryptoki calls: p11-kit creates another
    /// instance of itself, with its own sessions, for each request for its function list.
    #[must_use]
    pub fn find(lib: &Path) -> Option<Self> {
        // SAFETY: cryptoki loads the library in the same way. It is already loaded, so this only
        // adds a reference to it.
        let library = unsafe { cryptoki_sys::Pkcs11::new(lib) }.ok()?;
        let lists = function_list(&library).zip(function_list(&library));
        mem::forget(library);

        let (list, again) = lists?;
        ptr::fn_addr_eq(list.C_Encrypt?, again.C_Encrypt?).then_some(Self {
            encrypt: Operation {
                init: (list.C_EncryptInit, Function::EncryptInit),
                run: (list.C_Encrypt, Function::Encrypt),
            },
            decrypt: Operation {
                init: (list.C_DecryptInit, Function::DecryptInit),
                run: (list.C_Decrypt, Function::Decrypt),
            },
        })
    }

    /// Like [`Session::encrypt`]. `session` must belong to this library.
    ///
    /// # Errors
    /// The module's error, or `InvalidValue` if it claims more output than the buffer holds.
    pub fn encrypt(
        &self,
        session: &Session,
        mechanism: &Mechanism<'_>,
        key: ObjectHandle,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, Error> {
        // Copied, because a module that encrypts in place may leave plaintext behind the output.
        Ok(self
            .encrypt
            .call(session, mechanism, key, plaintext)?
            .to_vec())
    }

    /// Like [`Session::decrypt`]. `session` must belong to this library.
    ///
    /// # Errors
    /// As [`SinglePartFunctions::encrypt`].
    pub fn decrypt(
        &self,
        session: &Session,
        mechanism: &Mechanism<'_>,
        key: ObjectHandle,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.decrypt.call(session, mechanism, key, ciphertext)
    }
}

impl Operation {
    /// Every buffer is wiped, because a module may write plaintext before it checks the tag.
    fn call(
        self,
        session: &Session,
        mechanism: &Mechanism<'_>,
        key: ObjectHandle,
        input: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let (init, run) = self
            .init
            .0
            .zip(self.run.0)
            .ok_or(Error::NullFunctionPointer)?;
        let input_len = CK_ULONG::try_from(input.len())?;
        let mut raw_mechanism = CK_MECHANISM::from(mechanism);
        // SAFETY: the library is never unloaded, and the parameters that `raw_mechanism` points to
        // are borrowed until the operation ends (PKCS#11 2.40, 5.8 and 5.9).
        Rv::from(unsafe { init(session.handle(), &raw mut raw_mechanism, key.handle()) })
            .into_result(self.init.1)?;

        // The operation stays active after CKR_BUFFER_TOO_SMALL (5.2).
        let mut code = CKR_BUFFER_TOO_SMALL;
        for headroom in [HEADROOM_BYTES, RETRY_HEADROOM_BYTES] {
            let mut output = Zeroizing::new(vec![0; input.len() + headroom]);
            let mut len = CK_ULONG::try_from(output.len())?;
            let (from, to) = (input.as_ptr().cast_mut(), output.as_mut_ptr());
            // SAFETY: the module only reads `input_len` bytes of the input, and writes at most
            // `len` bytes of output (5.2).
            code = unsafe { run(session.handle(), from, input_len, to, &raw mut len) };
            match code {
                CKR_OK if usize::try_from(len)? > output.len() => return Err(Error::InvalidValue),
                CKR_OK => {
                    output.truncate(usize::try_from(len)?);
                    return Ok(output);
                }
                CKR_BUFFER_TOO_SMALL => {}
                _ => break,
            }
        }
        Rv::from(code).into_result(self.run.1)?;
        Err(Error::InvalidValue)
    }
}

/// Selects the function list as cryptoki does: that of the default interface if its version is at
/// least 3, and otherwise that of C_GetFunctionList. Later versions only append to the list.
fn function_list(library: &cryptoki_sys::Pkcs11) -> Option<CK_FUNCTION_LIST> {
    if let Ok(get_interface) = library.C_GetInterface {
        let mut interface = ptr::null_mut();
        // SAFETY: without a name and a version, C_GetInterface writes one pointer (PKCS#11 3.0,
        // 5.4.6).
        if unsafe { get_interface(ptr::null_mut(), ptr::null_mut(), &raw mut interface, 0) }
            != CKR_OK
        {
            return None;
        }
        // SAFETY: the interface belongs to the library, which `library` keeps loaded.
        let list = unsafe { interface.as_ref() }.and_then(|interface| {
            // SAFETY: so does its list, which begins like a CK_FUNCTION_LIST.
            unsafe { interface.pFunctionList.cast::<CK_FUNCTION_LIST>().as_ref() }
        });
        if let Some(list) = list.filter(|list| list.version.major >= 3) {
            return Some(*list);
        }
    }

    let get_list = library.C_GetFunctionList.as_ref().ok()?;
    let mut list = ptr::null_mut();
    // SAFETY: C_GetFunctionList writes one pointer (PKCS#11 2.40, 5.4).
    if unsafe { get_list(&raw mut list) } != CKR_OK {
        return None;
    }
    // SAFETY: the list belongs to the library, which `library` keeps loaded.
    unsafe { list.as_ref() }.copied()
}
