//! Sends [calls](member_call) to the other members.

use std::{borrow::Borrow, time::Instant};

use futures_util::{FutureExt as _, future::join_all};
use serde::{Serialize, de::DeserializeOwned};
use strongroom_raft::{RaftId, RaftMemberStatus};

use super::cluster::NodeClusterHandle;
use crate::net::member_call::{self, MemberCall, MemberCallError};

/// A member, and its response to a call.
type MemberResponse<Resp> = (RaftMemberStatus, Result<Resp, MemberCallError>);

impl NodeClusterHandle {
    /// Calls `members` in parallel, and returns their responses in the same order. `local` responds
    /// for this node.
    pub(crate) async fn ask_members<
        Req: Serialize,
        Resp: DeserializeOwned,
        F: Future<Output = Resp>,
    >(
        &self,
        members: Vec<RaftMemberStatus>,
        call: &MemberCall<Req, Resp>,
        request: &Req,
        deadline: Instant,
        local: impl Fn() -> F,
    ) -> Vec<MemberResponse<Resp>> {
        let local = &local;
        let ask = |member: RaftMemberStatus| async move {
            let id = RaftId(member.raft_id);
            let response = if id == self.raft_id {
                Ok(local().await)
            } else {
                member_call::send(&self.forwarder, id, call, request, deadline).await
            };
            (member, response)
        };
        join_all(members.into_iter().map(ask)).await
    }

    /// Returns a call for each of `members` but this node, so that the caller can use each response
    /// as it arrives.
    pub(crate) fn ask_others<
        Req: Borrow<Body>,
        Resp: DeserializeOwned,
        Body: Serialize + ?Sized,
    >(
        &self,
        members: Vec<RaftMemberStatus>,
        call: &MemberCall<Req, Resp>,
        request: &Body,
        deadline: Instant,
    ) -> Vec<impl Future<Output = MemberResponse<Resp>>> {
        let mut calls = Vec::new();
        for member in members {
            let id = RaftId(member.raft_id);
            if id != self.raft_id {
                let response = member_call::send(&self.forwarder, id, call, request, deadline);
                calls.push(response.map(|response| (member, response)));
            }
        }
        calls
    }
}
