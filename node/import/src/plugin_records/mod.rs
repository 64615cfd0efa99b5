//! Converts what belongs to external plugins: the catalog, and the data of their mounts.

mod catalog;
mod data;

pub(crate) use self::{
    catalog::convert as convert_catalog,
    data::{convert_lease, convert_login, copy_records},
};
