//! The client of the Kubernetes auth method and the Kubernetes secrets engine.

mod api;
pub mod pod;
mod selector;
pub mod yaml;

pub use self::{
    api::{
        KubernetesApi, KubernetesApiError, KubernetesObject, KubernetesObjectMeta, KubernetesStatus,
    },
    selector::LabelSelector,
};
