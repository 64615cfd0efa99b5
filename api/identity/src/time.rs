//! Re-exports [`rfc3339`], which earlier releases defined here.

pub use strongroom_kit::time::rfc3339;
