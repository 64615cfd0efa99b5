//! The earlier path of [`rfc3339`].

pub use strongroom_kit::time::rfc3339;
