//! The primary's side of a connection: authenticates the secondary, and transmits what `send`
//! produces.
//!
//! A *probe* asks whether this cluster is demoted; a *report* says that the caller has been
//! promoted. The *transit key* is exported from the TLS session and encrypts the keyring that is
//! sent; it is unrelated to the transit engine.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::StreamExt as _;
use strongroom_backup::timeline::TimelineId;
use strongroom_base::{clock, errors::format_chain};
use strongroom_dr::{Event, HistoryRelation, Report, TakeoverStage};
use strongroom_raft::{LogIndex, PeerStream};
use strongroom_seal::{constant_time_eq, keyring::RootKey};
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{divergence, send::Sender};
use crate::{
    handles::ActiveCore,
    keys::replication::{KnownSecondary, ReplicationState},
    replication::{
        protocol::{
            credentials::{fingerprint, known},
            error::{ProtocolError, Refusal, ReplicationError, internal},
            history, position, seal_strength,
            wire::{
                self, Ack, HEARTBEAT, Hello, PrimaryEnvelope, PrimaryMessage, Purpose, Welcome,
            },
        },
        shared::{
            dial::own_addresses,
            fence,
            links::Moment,
            measure,
            operations::Operation,
            state::Replication,
            takeover,
            transition::{active_core, change},
        },
    },
};

/// Timeout for each step of a connection before the data flows.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A secondary may take this long for one message: its HSM may be slow.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a secondary that keeps acknowledging is given to read the last messages from the socket
/// buffers, which may be megabytes. Closing earlier would reset the connection, and lose the end of
/// a full copy.
const LINGER: Duration = Duration::from_secs(3600);
/// How many messages may wait to be written to the connection.
const QUEUE: usize = 2;

type Connection = wire::Connection<PeerStream>;

/// Serves one connection to its end.
pub(crate) async fn serve(dr: Arc<Replication>, stream: PeerStream) {
    let presented = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    let Some(certificate) = presented.map(fingerprint) else {
        return;
    };
    let mut connection = wire::framed(stream);
    let Ok(hello) = wire::receive::<Hello>(&mut connection, STEP_TIMEOUT).await else {
        return;
    };

    // Any node handles the report of a promotion, because the promoted cluster may not know the
    // leader's address. A probe must get its response during an election too.
    let for_any_node = [Purpose::Promoted, Purpose::Probe].map(i32::from);
    let last = if dr.cluster.raft.role().is_ready_leader || for_any_node.contains(&hello.purpose) {
        match Box::pin(respond(&dr, &certificate, &hello, &mut connection)).await {
            Ok(Some(welcome)) => PrimaryEnvelope::from(PrimaryMessage::Welcome(welcome)),
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(error = %format_chain(&error), "a secondary's request failed");
                error.into()
            }
        }
    } else {
        PrimaryMessage::NotLeader(true).into()
    };
    // If this send fails, the secondary reports that.
    let _ = wire::send(&mut connection, last, STEP_TIMEOUT).await;
}

/// Handles the caller's `hello`, and returns the `Welcome` to send. `None`: a replication session
/// has run and ended.
async fn respond(
    dr: &Arc<Replication>,
    certificate: &str,
    hello: &Hello,
    connection: &mut Connection,
) -> Result<Option<Welcome>, ReplicationError> {
    let active = active_core(&dr.serving)?;
    let purpose = Purpose::try_from(hello.purpose).map_err(|_| ProtocolError::UnknownRequest)?;
    let is_report = purpose == Purpose::Promoted && hello.position.is_none();
    let report = Report {
        epoch: hello.epoch,
        is_primary: hello.is_primary,
    };
    let received_at = Instant::now();
    let refreshed = refresh(&active).await;
    let state = active.keys.replication();
    let authenticated = authenticate(&state, certificate, purpose, hello);
    if authenticated.is_ok() {
        let claim = if is_report || hello.is_primary {
            report.claim(state.role())
        } else {
            None
        };
        dr.links.secondary(certificate, |link| {
            link.claim = claim.zip(Some(received_at))
        });
    }
    if let Err(error) = refreshed {
        // Without a quorum or a seal, the demotion cannot be stored. Fence the cluster, so that it
        // does not serve clients once it has recovered.
        if is_report && authenticated.is_ok() {
            let epoch = state
                .role()
                .superseding_epoch(hello.epoch, TakeoverStage::Completed);
            takeover::fence_if_demoted_by(dr, state.role(), Event::Superseded { epoch }).await;
        }
        return Err(error);
    }
    // A revoked secondary learns this too, because it would otherwise keep serving. Its certificate
    // is from this cluster's CA.
    if is_report && state.role().outdates(hello.epoch) {
        return Err(ReplicationError::LaterEpoch(state.epoch));
    }
    let (id, known) = authenticated?;

    let seal = seal_strength::reported(hello);
    dr.links.secondary(certificate, |link| link.seal = seal);
    if matches!(purpose, Purpose::Activate | Purpose::Replicate) && !known.allow_without_hsm {
        let config = &dr.key_store.bundle.load().config;
        seal_strength::check(seal, seal_strength::of(config), purpose, config.level())
            .map_err(Refusal::WeakerSeal)?;
    }
    let role = state.role();
    let deadline = Instant::now() + STEP_TIMEOUT;
    match purpose {
        // A retry: the secondary is already activated, but the response was lost.
        Purpose::Activate if known.is_active() => {}
        Purpose::Activate => activate(dr, (id, certificate), hello, deadline).await?,
        // `internal` keeps an error from becoming a refusal, which a caller of version 0.2.0 would
        // treat as a confirmation that this cluster is demoted.
        Purpose::Promoted if is_report => takeover::handle_report(dr, &state, report, deadline)
            .await
            .map_err(internal)?,
        Purpose::Promoted => {
            let epoch = role.superseding_epoch(hello.epoch, TakeoverStage::Requested);
            let stepped_aside = takeover::supersede_on_leader(dr, epoch, deadline).await;
            stepped_aside.map_err(internal)?;
        }
        Purpose::Resume => {
            let operation = Operation::begin(dr, deadline).await?;
            operation.resume_after_failed_promotion(hello.epoch).await?;
        }
        Purpose::Probe => {
            if hello.is_primary {
                // An error is ignored: the response shows whether this cluster is demoted.
                let _ = takeover::handle_report(dr, &state, report, deadline).await;
            }
            return probe(dr, &active, certificate, hello).await.map(Some);
        }
        Purpose::Replicate => {
            replicate(dr, (id, certificate), hello, connection).await?;
            return Ok(None);
        }
    }
    Ok(Some(Welcome::default()))
}

/// Waits until this node uses the cluster's newest replication state.
async fn refresh(active: &ActiveCore) -> Result<(), ReplicationError> {
    let linearized = active
        .core
        .storage()
        .linearize(Instant::now() + STEP_TIMEOUT)
        .await;
    linearized.map_err(internal)?;
    Ok(active.keys.catch_up().await?)
}

/// The ID and the record of the caller.
fn authenticate<'s>(
    state: &'s ReplicationState,
    certificate: &str,
    purpose: Purpose,
    hello: &Hello,
) -> Result<(&'s str, &'s KnownSecondary), Refusal> {
    let (id, known) = known(state, certificate)?;
    let secret = fingerprint(&hello.secret);
    let is_new = purpose == Purpose::Activate && !known.is_active();
    if !is_new && !constant_time_eq(known.secret.as_bytes(), secret.as_bytes()) {
        tracing::warn!(
            secondary = id,
            "rejected an activation token that was already used"
        );
        return Err(Refusal::TokenUsed);
    }
    Ok((id, known))
}

async fn probe(
    dr: &Arc<Replication>,
    active: &ActiveCore,
    certificate: &str,
    hello: &Hello,
) -> Result<Welcome, ReplicationError> {
    let state = active.keys.replication();
    let mut demotion = match position::demotion(&dr.cluster.raft, &state).await? {
        None if hello.position.is_none() => {
            let operation = Operation::begin(dr, Instant::now() + STEP_TIMEOUT).await?;
            Some(
                operation
                    .demotion_point_for_old_secondary(certificate)
                    .await?,
            )
        }
        demotion => demotion.map(|position| position.point),
    };
    if let Some(end) = &mut demotion {
        history::add_hash(&dr.cluster.raft, end)
            .await
            .map_err(internal)?;
    }
    Ok(Welcome {
        demotion,
        superseded_by: Some(state.superseded_by),
        ..Welcome::default()
    })
}

/// Binds the certificate to the secret of the first cluster that presents it.
async fn activate(
    dr: &Replication,
    (id, certificate): (&str, &str),
    hello: &Hello,
    deadline: Instant,
) -> Result<(), ReplicationError> {
    let secret = fingerprint(&hello.secret);
    change(dr, deadline, |state, _| {
        let known = state
            .authority
            .as_mut()
            .and_then(|it| it.secondaries.get_mut(id));
        let known = known.filter(|known| known.certificate == certificate);
        let known = known.ok_or(Refusal::TokenRevoked)?;
        if known.is_active() && known.secret != secret {
            return Err(Refusal::TokenUsed.into());
        } else if clock::now() >= known.expires_ms {
            return Err(Refusal::TokenExpired.into());
        }
        known.secret.clone_from(&secret);
        let mut former = state.former.iter();
        if former.any(|former| former.upstream.primary_id == hello.cluster_id) {
            state.set_role(state.role().apply(Event::FormerPrimaryActivated)?.role);
        }
        Ok(Vec::new())
    })
    .await?;
    tracing::warn!(secondary = id, cluster_id = ?hello.cluster_id, "a DR secondary was activated and will receive all data");
    Ok(())
}

async fn replicate(
    dr: &Replication,
    (id, certificate): (&str, &str),
    hello: &Hello,
    connection: &mut Connection,
) -> Result<(), ReplicationError> {
    let active = active_core(&dr.serving)?;
    let timeline = TimelineId::of(&dr.cluster.raft.state());
    let relation = match &hello.position {
        Some(position) => {
            Box::pin(divergence::check(
                dr,
                &active,
                (id, certificate),
                &timeline,
                position,
            ))
            .await?
        }
        None => HistoryRelation::Diverged,
    };
    // After an absence, only the acknowledgment below shows that the caller is still a secondary.
    let is_request_fresh = !fence::was_interrupted(dr);
    let requested_at = Some(Instant::now());
    if is_request_fresh {
        dr.links
            .secondary(certificate, |link| link.last_request_at = requested_at);
        fence::check(dr).await;
    }
    let after = match relation {
        HistoryRelation::At(index) if !hello.wants_full_copy => Some(LogIndex(index)),
        HistoryRelation::At(_) | HistoryRelation::Behind | HistoryRelation::Diverged => None,
    };
    let welcome = PrimaryMessage::Welcome(Welcome {
        node: Some(own_addresses(&dr.host)),
        is_full_copy: after.is_none(),
        has_diverged: relation == HistoryRelation::Diverged,
        ..Welcome::default()
    });
    wire::send(connection, PrimaryEnvelope::from(welcome), STEP_TIMEOUT).await?;
    // The secondary disconnects instead if it must first save a snapshot of its data.
    let ack = wire::receive::<Ack>(connection, STEP_TIMEOUT).await?;

    let session = CancellationToken::new();
    let _ends = session.clone().drop_guard();
    dr.links.secondary(certificate, |link| {
        link.last_request_at = requested_at;
        link.set_timeline(&timeline);
        link.node = hello.node.clone().unwrap_or_default();
        link.acknowledge(ack, Moment::now());
        link.confirmed = after.unwrap_or_default();
        link.session
            .replace(session.clone())
            .inspect(CancellationToken::cancel);
    });
    tracing::info!(
        secondary = id,
        full_copy = after.is_none(),
        "a DR secondary has connected"
    );
    let (queue, queued) = mpsc::channel(QUEUE);
    let key = transit_key(connection)?;
    let sender = Sender::new(dr, active, certificate, timeline, key, queue)?;
    if after.is_none() {
        measure::full_copy();
    }
    let transferred = transfer(
        dr,
        certificate,
        connection,
        Box::pin(sender.run(after)),
        queued,
    );
    if let Some(error) = session.run_until_cancelled(transferred).await {
        let why = format_chain(&error);
        tracing::info!(secondary = id, "a DR secondary has disconnected: {why}");
    }
    Ok(())
}

fn transit_key(connection: &Connection) -> Result<RootKey, ReplicationError> {
    match connection.get_ref() {
        tokio_rustls::TlsStream::Server(stream) => wire::transit_key(stream.get_ref().1),
        tokio_rustls::TlsStream::Client(stream) => wire::transit_key(stream.get_ref().1),
    }
}

/// Writes what `produce` queues and reads the acknowledgments, until either fails. Returns why.
async fn transfer(
    dr: &Replication,
    certificate: &str,
    connection: &mut Connection,
    produce: impl Future<Output = ()>,
    mut queued: mpsc::Receiver<PrimaryMessage>,
) -> ReplicationError {
    let (mut sink, mut acks) = connection.split();
    let write = async move {
        loop {
            let message = match timeout(HEARTBEAT, queued.recv()).await {
                Ok(Some(message)) => message,
                Ok(None) => break tokio::time::sleep(LINGER).await,
                Err(_) => PrimaryMessage::Busy(true),
            };
            let envelope = PrimaryEnvelope {
                is_fenced: fence::cause(dr).is_some(),
                ..PrimaryEnvelope::from(message)
            };
            wire::send(&mut sink, envelope, IDLE_TIMEOUT).await?;
        }
        Ok::<_, ReplicationError>(ReplicationError::SessionOver)
    };

    let read = async {
        loop {
            match wire::receive::<Ack>(&mut acks, IDLE_TIMEOUT).await {
                Ok(ack) => dr
                    .links
                    .secondary(certificate, |link| link.acknowledge(ack, Moment::now())),
                Err(why) => return why,
            }
            dr.links.acknowledged.notify_one();
        }
    };
    let produce = async {
        produce.await;
        std::future::pending().await
    };

    tokio::select! {
        written = write => written.unwrap_or_else(|why| why),
        why = read => why,
        why = produce => why,
    }
}
