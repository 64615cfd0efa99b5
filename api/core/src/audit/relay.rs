//! Audits the requests of a node without any device, in a cluster that is audited.
//!
//! The node formats each record for the devices of another node, the *recipient*, which writes it.
//! Unlike forwarding the request, that also covers streams, refusals, requests about the node
//! itself, and a leader without a device.
//!
//! Invariants
//! - A request goes unrecorded only if no member that responds has a device without a filter. A
//!   recipient whose devices fail makes the request fail.
//! - The recipient writes a line only to a device with the options and salt that it was formatted
//!   for.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use async_trait::async_trait;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Secret, StoredRecord, cpu_pool::offload_if_heavy};
use strongroom_responses::phrases::AUDIT_REQUIRED;

use super::{
    ActiveAuditDevice, ActiveAuditDevices, AuditBroker, AuditControlGroup, AuditDeviceRecord,
    AuditError, AuditKeyHolder, AuditRecord, AuditResponse, METRICS, WRITE_TIMEOUT, any_written,
    is_large, settings::AuditDeviceSettings,
};

/// How long a member may take to list its devices.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The replicated fact that a cluster is audited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterAuditing {
    /// A node has had an `audit` stanza, and no operator has ended auditing since.
    pub(crate) audited: bool,
    /// Requests are refused while no node has a device.
    pub(crate) required: bool,
}

impl StoredRecord for ClusterAuditing {
    const FOLDER: &str = "auditing";
}

/// Where the records of a node's requests go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuditCoverage {
    /// The cluster is not audited.
    Disabled,
    /// To the node's own devices.
    Local,
    /// To the devices of another node.
    Relayed {
        /// Whether requests are refused once no node has a device.
        is_required: bool,
    },
    /// No node has a device, and requests are served without records.
    Unaudited,
    /// No node has a device, and requests are refused.
    Refusing,
}

impl AuditCoverage {
    /// Whether the cluster is audited, but no node has a device.
    #[must_use]
    pub fn is_missing(self) -> bool {
        matches!(self, Self::Unaudited | Self::Refusing)
    }

    /// What the operator must correct, if anything.
    #[must_use]
    pub fn warning(self) -> Option<String> {
        let problem = match self {
            Self::Disabled | Self::Local => return None,
            Self::Relayed { is_required: false } => {
                "this node has no audit device, so another node records its requests"
            }
            Self::Relayed { is_required: true } => &format!(
                "this node has no audit device, so another node records its requests; \
                 {AUDIT_REQUIRED} they are refused once no node has one"
            ),
            Self::Unaudited => "no reachable node has an audit device, so requests are not audited",
            Self::Refusing => &format!(
                "no reachable node has an audit device, and {AUDIT_REQUIRED} requests are refused"
            ),
        };
        Some(format!(
            "{problem}; add an audit stanza and send SIGHUP. If all stanzas were removed on \
             purpose, run `strongroom delete sys/config/auditing/cluster`"
        ))
    }
}

/// The other members of the cluster.
#[async_trait]
pub trait AuditPeers: Send + Sync {
    /// Their Raft IDs.
    fn members(&self) -> Vec<u64>;
    /// Calls [`AuditBroker::accept_relayed`] on `member`. `None` if it does not respond.
    async fn call(
        &self,
        member: u64,
        record: &RelayedAuditRecord,
        timeout: Duration,
    ) -> Option<AuditRelayReply>;
}

/// One record, formatted for each device that it matches. An empty one only asks for the devices.
#[derive(Default, Serialize, Deserialize)]
pub struct RelayedAuditRecord {
    lines: Vec<RelayedLine>,
}

#[derive(Serialize, Deserialize)]
struct RelayedLine {
    device: AuditDeviceRecord,
    text: Secret,
}

/// The response to a [`RelayedAuditRecord`].
#[derive(Serialize, Deserialize)]
pub struct AuditRelayReply {
    is_written: bool,
    is_failing: bool,
    /// Each with its path.
    devices: Vec<(String, AuditDeviceRecord)>,
}

struct AuditRecipient {
    member: u64,
    is_failing: bool,
    /// They have no writers.
    devices: ActiveAuditDevices,
}

impl AuditRecipient {
    /// Whether it takes every record, and whether it works. The first matters more, because a
    /// filter drops records in silence.
    fn rank(&self) -> (bool, bool) {
        let is_complete = self.devices.all.iter().any(|it| !it.is_filtered());
        (is_complete, !self.is_failing)
    }

    fn new(member: u64, reply: AuditRelayReply) -> Self {
        let all = reply.devices.iter().map(|(path, device)| {
            let settings = AuditDeviceSettings::parse(&device.kind, &device.options).ok();
            Arc::new(ActiveAuditDevice::new(path, device, settings, None))
        });
        Self {
            member,
            is_failing: reply.is_failing,
            devices: ActiveAuditDevices {
                all: all.collect(),
                ..ActiveAuditDevices::default()
            },
        }
    }
}

/// The result of one search for a recipient.
struct RecipientSearch {
    recipient: Option<AuditRecipient>,
}

#[derive(Default)]
pub(super) struct AuditRelay {
    /// With the log index of its write.
    auditing: ArcSwap<(u64, ClusterAuditing)>,
    peers: OnceLock<Box<dyn AuditPeers>>,
    last_search: ArcSwapOption<RecipientSearch>,
    search_lock: tokio::sync::Mutex<()>,
}

impl AuditRelay {
    /// Returns a result that is newer than `outdated`. Concurrent callers share one search.
    async fn search(&self, outdated: Option<&Arc<RecipientSearch>>) -> Arc<RecipientSearch> {
        let newer = || {
            let last = self.last_search.load_full();
            last.filter(|last| outdated.is_none_or(|outdated| !Arc::ptr_eq(last, outdated)))
        };
        if let Some(search) = newer() {
            return search;
        }
        let _guard = self.search_lock.lock().await;
        if let Some(search) = newer() {
            return search;
        }
        let recipient = self.find_recipient().await;
        let search = Arc::new(RecipientSearch { recipient });
        self.last_search.store(Some(Arc::clone(&search)));
        search
    }

    /// The member with the best [rank](AuditRecipient::rank) among those that respond.
    async fn find_recipient(&self) -> Option<AuditRecipient> {
        let peers = self.peers.get()?;
        let query = &RelayedAuditRecord::default();
        let mut replies = FuturesUnordered::new();
        for member in peers.members() {
            replies.push(async move { (member, peers.call(member, query, SEARCH_TIMEOUT).await) });
        }
        let mut candidates = Vec::new();
        while let Some((member, reply)) = replies.next().await {
            if let Some(reply) = reply.filter(|reply| !reply.devices.is_empty()) {
                let recipient = AuditRecipient::new(member, reply);
                if recipient.rank() == (true, true) {
                    return Some(recipient);
                }
                candidates.push(recipient);
            }
        }
        candidates
            .into_iter()
            .max_by_key(|it| (it.rank(), it.member))
    }
}

/// Whether the request is served although auditing is required and impossible, because it can end
/// that state: it enables a device, changes the requirement, or lets a node with a device join.
fn can_restore_auditing(record: &AuditRecord<'_>) -> bool {
    let prefixes = ["sys/audit/", "sys/storage/raft/bootstrap/"];
    ["sys/audit", "sys/config/auditing/cluster"].contains(&record.path)
        || prefixes.iter().any(|it| record.path.starts_with(it))
}

impl AuditBroker {
    /// Lets this node use the devices of `peers` while it has none. Only the first call counts.
    pub fn set_peers(&self, peers: Box<dyn AuditPeers>) {
        let _ = self.relay.peers.set(peers);
    }

    /// Applies the stored fact, whose log index is `version`. Older versions are ignored.
    pub(crate) fn apply_auditing(&self, version: u64, auditing: ClusterAuditing) {
        let is_newer = || version > self.relay.auditing.load().0;
        // Checked before taking the lock, because every request calls this.
        if is_newer() {
            let _guard = self.inputs();
            if is_newer() {
                self.relay.auditing.store(Arc::new((version, auditing)));
            }
        }
    }

    /// Whether the cluster is audited, and this node has no device.
    pub(crate) fn lacks_devices(&self) -> bool {
        self.relay.auditing.load().1.audited && self.devices.load().all.is_empty()
    }

    /// Where the records of this node's requests go.
    #[must_use]
    pub fn coverage(&self) -> AuditCoverage {
        let (_, auditing) = **self.relay.auditing.load();
        let search = self.relay.last_search.load_full();
        if !self.devices.load().all.is_empty() {
            AuditCoverage::Local
        } else if !auditing.audited {
            AuditCoverage::Disabled
        } else if search.is_none_or(|search| search.recipient.is_some()) {
            AuditCoverage::Relayed {
                is_required: auditing.required,
            }
        } else if auditing.required {
            AuditCoverage::Refusing
        } else {
            AuditCoverage::Unaudited
        }
    }

    /// The devices of the node that records this node's requests, with their paths.
    pub(crate) fn recipient_devices(&self) -> Vec<(String, AuditDeviceRecord)> {
        let search = self.relay.last_search.load_full();
        let recipient = search.iter().flat_map(|search| &search.recipient);
        let devices = recipient.flat_map(|recipient| &recipient.devices.all);
        devices
            .map(|it| (it.path.clone(), it.stored.clone()))
            .collect()
    }

    /// Whether the other nodes would refuse their requests if this one stopped.
    pub(crate) async fn is_only_recipient(&self) -> bool {
        let has_stored_devices = !self.inputs().sources.stored.devices.is_empty();
        self.relay.auditing.load().1.required
            && self.has_declared_devices()
            && !has_stored_devices
            && self.relay.find_recipient().await.is_none()
    }

    /// Whether a node without devices must refuse its requests.
    pub(super) fn is_relay_failing(&self) -> bool {
        let search = self.relay.last_search.load_full();
        search.is_some_and(|search| match &search.recipient {
            Some(recipient) => recipient.is_failing,
            None => self.relay.auditing.load().1.required,
        })
    }

    /// Searches again for a node with a device, if this node needs one.
    pub(crate) async fn refresh_recipient(&self) {
        if self.lacks_devices() {
            let last = self.relay.last_search.load_full();
            self.relay.search(last.as_ref()).await;
        } else {
            self.relay.last_search.store(None);
        }
    }

    /// Whether this node, or another that responds, has an `audit` stanza.
    pub(crate) async fn has_any_node_declared_devices(&self) -> bool {
        self.has_declared_devices() || self.relay.find_recipient().await.is_some()
    }

    /// Has another node write the record.
    pub(super) async fn relay_record(
        &self,
        record: &AuditRecord<'_>,
        response: Option<&AuditResponse<'_>>,
        control_group: Option<&AuditControlGroup>,
        key_holders: &[AuditKeyHolder],
    ) -> Result<(), AuditError> {
        // A search that was already running can return the recipient that has just failed.
        const MAX_ATTEMPTS: usize = 3;
        let mut failed = None;
        for _ in 0..MAX_ATTEMPTS {
            let search = self.relay.search(failed.as_ref()).await;
            let Some(recipient) = &search.recipient else {
                if self.relay.auditing.load().1.required && !can_restore_auditing(record) {
                    break;
                }
                if response.is_none() {
                    METRICS.unaudited_requests.increment(1);
                }
                return Ok(());
            };
            if self
                .send_record(recipient, record, response, control_group, key_holders)
                .await
            {
                return Ok(());
            } else if recipient.is_failing {
                break;
            }
            failed = Some(search);
        }
        Err(AuditError)
    }

    /// Returns whether one of the matching devices has written the record, or none matches.
    async fn send_record(
        &self,
        recipient: &AuditRecipient,
        record: &AuditRecord<'_>,
        response: Option<&AuditResponse<'_>>,
        control_group: Option<&AuditControlGroup>,
        key_holders: &[AuditKeyHolder],
    ) -> bool {
        if recipient.devices.matching(record).next().is_none() {
            return true;
        }
        let local = self.devices.load_full();
        let lines = offload_if_heavy(is_large(record, response), || {
            let lines = recipient
                .devices
                .matching(record)
                .filter_map(|(_, device)| {
                    let formatter = device.formatter(&local.headers, control_group)?;
                    let formatter = formatter.with_key_holders(key_holders);
                    let formatted = formatter.format_record(record, response, None);
                    Some(RelayedLine {
                        device: device.stored.clone(),
                        text: String::from_utf8_lossy(&formatted.bytes)
                            .into_owned()
                            .into(),
                    })
                });
            lines.collect()
        });
        self.send_lines(recipient, lines).await
    }

    /// Whether this node has a recipient, and its devices pass `test`.
    pub(super) fn any_recipient(&self, test: impl Fn(&ActiveAuditDevices) -> bool) -> bool {
        let search = self.relay.last_search.load();
        let mut recipient = search.iter().flat_map(|search| &search.recipient);
        recipient.any(|recipient| test(&recipient.devices))
    }

    /// Has the known recipient write what `format` returns for each of its devices. Returns whether
    /// one has.
    pub(super) async fn relay_lines(
        &self,
        format: impl Fn(&ActiveAuditDevice) -> Option<String>,
    ) -> bool {
        let search = self.relay.last_search.load_full();
        let Some(recipient) = search.as_ref().and_then(|it| it.recipient.as_ref()) else {
            return false;
        };
        let lines = recipient.devices.all.iter().filter_map(|device| {
            Some(RelayedLine {
                text: format(device)?.into(),
                device: device.stored.clone(),
            })
        });
        let lines = lines.collect();
        self.send_lines(recipient, lines).await
    }

    async fn send_lines(&self, recipient: &AuditRecipient, lines: Vec<RelayedLine>) -> bool {
        let Some(peers) = self.relay.peers.get() else {
            return false;
        };
        let relayed = RelayedAuditRecord { lines };
        let reply = peers.call(recipient.member, &relayed, WRITE_TIMEOUT + SEARCH_TIMEOUT);
        reply.await.is_some_and(|reply| reply.is_written)
    }

    /// Writes the record of another node's request, and reports this node's devices if it has an
    /// `audit` stanza.
    pub async fn accept_relayed(&self, record: RelayedAuditRecord) -> AuditRelayReply {
        let devices = self.devices.load_full();
        let mut tickets = Vec::new();
        for line in &record.lines {
            let device = devices.all.iter().find(|it| it.stored == line.device);
            if let Some(writer) = device.and_then(|device| device.writer.as_ref()) {
                tickets.extend(writer.enqueue(line.text.reveal().as_bytes()).await);
            }
        }
        let is_written = any_written(&tickets).await;
        let offered = if devices.has_declared {
            &devices.all[..]
        } else {
            &[]
        };
        AuditRelayReply {
            is_written,
            is_failing: self.are_devices_failing(),
            devices: offered
                .iter()
                .map(|it| (it.path.clone(), it.stored.clone()))
                .collect(),
        }
    }
}
