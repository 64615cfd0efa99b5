//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path, and `root` by the crate.

use crate::ApiResponse;

/// Marks each item as deprecated, with the note that follows it, and hides it from the
/// documentation.
macro_rules! deprecated {
    ($($item:item $note:literal)*) => {$(
        #[deprecated(since = "0.3.0", note = $note)]
        #[doc(hidden)]
        $item
    )*};
}

pub(crate) mod root {
    deprecated! {
        pub use crate::ConsoleApi as Api; "use `ConsoleApi`"
        pub type Asked<'a> = crate::ApiCall<'a>; "use `ApiCall`"
        pub use crate::ApiMethod as Method; "use `ApiMethod`"
        pub type Said = crate::ApiResponse; "use `ApiResponse`"
        pub use crate::disabled_page as turned_off; "use `disabled_page`"
    }
}

impl ApiResponse {
    deprecated! { #[must_use] pub fn refused(status: u16, message: &str) -> Self { Self::error(status, message) } "use `error`" }
}
