//! Imported tokens, cubbyholes and leases.

use serde::{Deserialize, Serialize};
use strongroom_kit::Failure;

use crate::{
    state::mounts::MountTable,
    storage::{Batch, Storage},
};

/// A token, or something that belongs to one.
#[derive(Debug, Serialize, Deserialize)]
pub enum Credential {}

impl Credential {
    /// Adds the writes that store it to `batch`, without conditions. It reads nothing: items may come in any order.
    pub(crate) fn write(
        self,
        _storage: &Storage,
        _mounts: &MountTable,
        _batch: &mut Batch,
    ) -> Result<(), Failure> {
        match self {}
    }
}
