//! The primary's side of a connection: authenticates the secondary, and carries what [`send`]
//! produces.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::StreamExt as _;
use strongroom_base::clock;
use strongroom_core::ports::ClusterError;
use strongroom_raft::PeerStream;
use strongroom_seal::{constant_time_eq, keyring::RootKey};
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    credentials::{fingerprint, known},
    dial::own_addresses,
    history, measure,
    operations::Operation,
    position::{self, Position, Relation},
    protection,
    send::{self, Sender},
    state::Replication,
    state_change::{change, served},
    takeover,
    wire::{self, Ack, Down, DownMessage, HEARTBEAT, Hello, Purpose, Stop, Welcome},
};
use crate::keys::core_parameters::error_text;

/// For each step before the data flows.
const STEP: Duration = Duration::from_secs(10);
/// A secondary may take this long for one message: its HSM may be slow.
const SILENCE: Duration = Duration::from_secs(120);
/// How long a secondary that keeps acknowledging is given for the messages in the socket buffers,
/// which may be megabytes. Closing earlier would reset the connection, and lose the end of a full
/// copy.
const LINGER: Duration = Duration::from_secs(3600);
/// Messages that wait for the connection.
const QUEUE: usize = 2;

type Connection = wire::Connection<PeerStream>;

/// Serves one connection to its end.
pub(super) async fn serve(dr: Arc<Replication>, stream: PeerStream) {
    let presented = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    let Some(certificate) = presented.map(fingerprint) else {
        return;
    };
    let mut connection = wire::framed(stream);
    let Ok(hello) = wire::receive::<Hello>(&mut connection, STEP).await else {
        return;
    };
    // Any node takes the report of a promotion: the address that the promoted cluster has may not
    // be the leader's. A probe must get its response during an election too.
    let for_any_node = [Purpose::Promoted, Purpose::Probe].map(i32::from);
    let last = if dr.cluster.raft.role().is_ready_leader || for_any_node.contains(&hello.purpose) {
        match Box::pin(respond(&dr, &certificate, &hello, &mut connection)).await {
            Ok(Some(welcome)) => Down::Welcome(welcome),
            Ok(None) => return,
            Err(stop) => {
                tracing::debug!(why = stop.why(), "a secondary's request failed");
                stop.into()
            }
        }
    } else {
        Down::NotLeader(true)
    };
    // The secondary reports the failure.
    let _ = wire::send(&mut connection, DownMessage::from(last), STEP).await;
}

/// `None`: the session is over.
async fn respond(
    dr: &Arc<Replication>,
    certificate: &str,
    hello: &Hello,
    connection: &mut Connection,
) -> Result<Option<Welcome>, Stop> {
    let served = served(&dr.serving)?;
    let current = served.core.storage().linearize(Instant::now() + STEP).await;
    current.map_err(error_text)?;
    served.keys.catch_up().await.map_err(error_text)?;
    let state = served.keys.replication();
    let (id, known) = known(&state, certificate)?;
    let purpose = Purpose::try_from(hello.purpose)
        .map_err(|_| "the request is unknown; upgrade the primary")?;
    let secret = fingerprint(&hello.secret);
    let is_new = purpose == Purpose::Activate && !known.is_active();
    if !is_new && !constant_time_eq(known.secret.as_bytes(), secret.as_bytes()) {
        tracing::warn!(
            secondary = id,
            "rejected an activation token that was already used"
        );
        return Err(Stop::Refused(USED.to_owned()));
    }
    let seal = protection::reported(hello);
    dr.links.secondary(certificate, |link| link.seal = seal);
    if matches!(purpose, Purpose::Activate | Purpose::Replicate) && !known.allow_without_hsm {
        let config = &dr.key_store.bundle.load().config;
        protection::check(seal, protection::of(config), purpose, config.level()).map_err(
            |why| {
                Stop::Refused(format!(
                    "{why}; use an activation token with allow_without_hsm=true"
                ))
            },
        )?;
    }
    let deadline = Instant::now() + STEP;
    match purpose {
        Purpose::Activate if is_new => activate(dr, (id, certificate), hello, deadline)
            .await
            .map_err(stopped)?,
        // The response to its first attempt was lost.
        Purpose::Activate => {}
        // Never a refusal: the promoted cluster must keep reporting that this one serves clients.
        Purpose::Promoted => {
            // This cluster's own epoch is recorded only for a promotion that has not happened yet.
            let is_rival = hello.epoch == state.epoch && hello.position.is_none();
            let epoch = hello.epoch.saturating_add(is_rival.into());
            takeover::report(dr, epoch, deadline).await?;
        }
        Purpose::Resume => {
            let operation = Operation::begin(dr, deadline).await.map_err(stopped)?;
            operation.resume(hello.epoch).await.map_err(stopped)?;
        }
        Purpose::Probe => {
            let demotion = match position::demotion(&dr.cluster.raft, &state).await? {
                None if hello.position.is_none() => {
                    let operation = Operation::begin(dr, deadline).await.map_err(error_text)?;
                    Some(operation.end_for_old_secondary(certificate).await?)
                }
                demotion => demotion.map(|position| position.point),
            };
            return Ok(Some(Welcome {
                demotion,
                ..Welcome::default()
            }));
        }
        Purpose::Replicate => {
            replicate(dr, (id, certificate), hello, connection).await?;
            return Ok(None);
        }
    }
    Ok(Some(Welcome::default()))
}

const USED: &str = "the activation token has already been used";

fn stopped(error: ClusterError) -> Stop {
    match error {
        ClusterError::Refused(why) => Stop::Refused(why),
        error @ (ClusterError::NotLeader
        | ClusterError::Unavailable(_)
        | ClusterError::Failed(_)) => Stop::Failed(error.to_string()),
    }
}

/// Binds the certificate to the secret of the first cluster that presents it.
async fn activate(
    dr: &Replication,
    (id, certificate): (&str, &str),
    hello: &Hello,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let secret = fingerprint(&hello.secret);
    change(dr, deadline, |state, _| {
        let known = state
            .authority
            .as_mut()
            .and_then(|it| it.secondaries.get_mut(id));
        let known = known.filter(|known| known.certificate == certificate);
        let known = known.ok_or("the activation token was revoked")?;
        if known.is_active() && known.secret != secret {
            return Err(USED.into());
        } else if clock::now_ms() >= known.expires_ms {
            return Err("the activation token has expired".into());
        }
        known.secret.clone_from(&secret);
        drop(
            state
                .former
                .take_if(|former| former.upstream.primary_id == hello.cluster_id),
        );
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
) -> Result<(), Stop> {
    let served = served(&dr.serving)?;
    let timeline = dr.cluster.raft.state().timeline();
    let fork = Position::load(&dr.cluster.raft).await?;
    let head = send::head(timeline, dr.cluster.raft.state().applied());
    let mut relation = position::relate(hello.position.as_ref(), &head, fork.as_ref());
    if let Some(theirs) = &hello.position
        && theirs.timeline == head.timeline
        && (theirs.index > head.index
            || history::has_diverged(&dr.cluster.raft, theirs)
                .await
                .map_err(error_text)?)
    {
        tracing::warn!(
            secondary = id,
            "a DR secondary has changes that this cluster has lost; its storage may have been reverted to an earlier copy"
        );
        relation = Relation::Diverged;
    }
    let after = match relation {
        Relation::At(index) => Some(index).filter(|_| !hello.wants_full_copy),
        Relation::Behind | Relation::Diverged => None,
    };
    let welcome = Down::Welcome(Welcome {
        node: Some(own_addresses(&dr.host)),
        is_full_copy: after.is_none(),
        has_diverged: relation == Relation::Diverged,
        ..Welcome::default()
    });
    wire::send(connection, DownMessage::from(welcome), STEP).await?;
    // It disconnects instead if it has to save its data first.
    let ack = wire::receive::<Ack>(connection, STEP).await?;

    let session = CancellationToken::new();
    let _ends = session.clone().drop_guard();
    dr.links.secondary(certificate, |link| {
        link.enter(timeline);
        link.node = hello.node.clone().unwrap_or_default();
        link.acknowledge(ack);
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
    let sender = Sender::new(dr, served, (certificate, timeline), key, queue)?;
    if after.is_none() {
        measure::full_copy();
    }
    let carried = carry(
        dr,
        certificate,
        connection,
        Box::pin(sender.run(after)),
        queued,
    );
    if let Some(why) = session.run_until_cancelled(carried).await {
        tracing::info!(secondary = id, "a DR secondary has disconnected: {why}");
    }
    Ok(())
}

fn transit_key(connection: &Connection) -> Result<RootKey, String> {
    match connection.get_ref() {
        tokio_rustls::TlsStream::Server(stream) => wire::transit_key(stream.get_ref().1),
        tokio_rustls::TlsStream::Client(stream) => wire::transit_key(stream.get_ref().1),
    }
}

/// Writes what `produce` queues and reads the acknowledgments, until either fails. Returns why.
async fn carry(
    dr: &Replication,
    certificate: &str,
    connection: &mut Connection,
    produce: impl Future<Output = ()>,
    mut queued: mpsc::Receiver<Down>,
) -> String {
    let (mut sink, mut acks) = connection.split();
    let write = async move {
        loop {
            let message = match timeout(HEARTBEAT, queued.recv()).await {
                Ok(Some(message)) => message,
                Ok(None) => break tokio::time::sleep(LINGER).await,
                Err(_) => Down::Busy(true),
            };
            wire::send(&mut sink, DownMessage::from(message), SILENCE).await?;
        }
        Ok::<_, String>("the session is over".to_owned())
    };
    let read = async {
        loop {
            match wire::receive::<Ack>(&mut acks, SILENCE).await {
                Ok(ack) => dr
                    .links
                    .secondary(certificate, |link| link.acknowledge(ack)),
                Err(why) => return why,
            }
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
