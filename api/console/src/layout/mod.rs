//! HTML and text that pages are built from. Nothing here calls the API.

pub(crate) mod assets;
pub(crate) mod page;
pub(crate) mod text;
