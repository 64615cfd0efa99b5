//! Lets `strongroom operator import` store a configuration on a machine outside the cluster.

use strongroom_external::import::parse_fields;
use strongroom_kit::{Cx, Failure, RequestFields};

use super::origin::ImportedKubernetesOrigin;

/// Stores the fields of `config`, without looking for a pod's files or variables.
pub fn config(cx: Cx<'_>, fields: &RequestFields) -> Result<(), Failure> {
    cx.store.put("", &ImportedKubernetesOrigin::default())?;
    super::config::store(cx, parse_fields(fields)?)
}
