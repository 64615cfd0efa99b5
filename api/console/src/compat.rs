//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path, and `root` by the crate.

use crate::ApiResponse;

pub(crate) mod root {
    strongroom_kit::deprecated_aliases! {
        pub use crate::ConsoleApi as Api; "use `ConsoleApi`"
        pub type Asked<'a> = crate::ApiCall<'a>; "use `ApiCall`"
        pub use crate::ApiMethod as Method; "use `ApiMethod`"
        pub type Said = crate::ApiResponse; "use `ApiResponse`"
        pub use crate::disabled_page as turned_off; "use `disabled_page`"
    }
}

impl ApiResponse {
    strongroom_kit::deprecated_aliases! { #[must_use] pub fn refused(status: u16, message: &str) -> Self { Self::error(status, message) } "use `error`" }
}
