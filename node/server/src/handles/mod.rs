//! Handles to the parts of a node. Each task and function takes only the handles that it uses.

mod cluster;
mod host;
mod key_store;
mod members;
mod serving;

pub(crate) use self::{
    cluster::NodeClusterHandle,
    host::HostHandle,
    key_store::KeyStore,
    serving::{ActiveCore, ServingHandle},
};
