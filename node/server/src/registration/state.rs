//! The state that a registry shows. It comes from `sys/health`, so that the two always agree.

use std::{net::Ipv4Addr, time::Duration};

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use serde::Deserialize;
use strongroom_core::{ApiConnection, Service, ports::ConditionKind};

use crate::shared::SharedNodeState;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Default, PartialEq, Deserialize)]
pub(super) struct PublishedState {
    pub(super) initialized: bool,
    pub(super) sealed: bool,
    standby: bool,
    pub(super) version: String,
    #[serde(default)]
    pub(super) cluster_id: String,
    /// Why clients must not be sent to this node.
    #[serde(skip)]
    pub(super) problem: Option<String>,
}

impl PublishedState {
    pub(super) async fn read(shared: &SharedNodeState, api: &Service) -> Self {
        let state = tokio::time::timeout(HEALTH_TIMEOUT, Self::try_read(shared, api)).await;
        state.ok().flatten().unwrap_or_else(|| Self {
            sealed: shared.unsealed().is_none(),
            initialized: !shared.may_be_uninitialized(),
            problem: Some("the node's health is unknown".to_owned()),
            ..Self::default()
        })
    }

    async fn try_read(shared: &SharedNodeState, api: &Service) -> Option<Self> {
        let request = Request::get("/v1/sys/health?standbyok=true").body(Full::new(Bytes::new()));
        let connection = ApiConnection::new(Ipv4Addr::LOCALHOST.into(), None);
        let (head, body) = api.handle(request.ok()?, &connection).await.into_parts();
        let mut state: Self =
            serde_json::from_slice(&body.collect().await.ok()?.to_bytes()).ok()?;
        state.problem = if shared.conditions().has(ConditionKind::Stopping) {
            Some("the node is stopping".to_owned())
        } else if !head.status.is_success() {
            Some(format!("sys/health returns {}", head.status.as_u16()))
        } else if shared.unsealed()?.core()?.is_unactivated().await.ok()? {
            Some("an import or a paused restore is not activated".to_owned())
        } else {
            None
        };
        Some(state)
    }

    pub(super) fn is_active(&self) -> bool {
        !self.standby && self.problem.is_none()
    }
}
