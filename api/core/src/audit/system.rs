//! Records of the type `system`: a node's queue of [events](SystemEvent), and their format.
//!
//! Invariants
//! - Reporting an event never waits and never fails, so it cannot delay what it describes.
//! - An event that no device accepts is counted, and the count is recorded when one does again.

use std::collections::VecDeque;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use strongroom_kit::time::rfc3339;
use strongroom_responses::events::SystemEvent;
use tokio::sync::Notify;

use super::{ActiveAuditDevice, AuditBroker, AuditError, any_written};

/// Twice what one round of the expiry sweep reports.
const MAX_QUEUED_EVENTS: usize = 20_000;
/// The number of events that share the devices' queues with the records of requests.
const EVENTS_PER_WRITE: usize = 256;

/// The events of one node that are not recorded yet. It outlives the node's cores, and exists
/// before the first.
pub struct SystemEventQueue {
    node: String,
    now_ms: fn() -> u64,
    state: Mutex<QueuedEvents>,
    reported: Notify,
    /// Held while events are written, which keeps them in order.
    write_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct QueuedEvents {
    /// Each with the time at which it was reported.
    events: VecDeque<(u64, SystemEvent)>,
    lost: u64,
}

impl SystemEventQueue {
    /// `node` is the node ID, and `now_ms` reads the wall clock.
    #[must_use]
    pub fn new(node: &str, now_ms: fn() -> u64) -> Self {
        Self {
            node: node.to_owned(),
            now_ms,
            state: Mutex::default(),
            reported: Notify::new(),
            write_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Queues events that have just happened.
    pub fn report(&self, events: impl IntoIterator<Item = SystemEvent>) {
        let now_ms = (self.now_ms)();
        let mut state = self.state.lock();
        for event in events {
            if state.events.len() < MAX_QUEUED_EVENTS {
                state.events.push_back((now_ms, event));
            } else {
                state.lost += 1;
            }
            self.reported.notify_one();
        }
    }

    fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.events.is_empty() && state.lost == 0
    }

    /// Waits until there is something to record.
    pub async fn wait_for_events(&self) {
        while self.is_empty() {
            self.reported.notified().await;
        }
    }

    /// Forgets the queued events, because no device records them.
    pub(crate) fn discard(&self) {
        *self.state.lock() = QueuedEvents::default();
    }

    /// Writes all queued events to the devices of `broker`.
    ///
    /// # Errors
    /// No device has accepted one of them. It is not repeated, because a device that has timed out
    /// may still write it.
    pub(crate) async fn write_to(&self, broker: &AuditBroker) -> Result<(), AuditError> {
        let _guard = self.write_lock.lock().await;
        while !self.is_empty() {
            // Each attempt would add a record that the device writes once it continues.
            if broker.are_system_records_blocked() {
                return Err(AuditError);
            }
            let events = self.take_next();
            let written = broker.write_system_records(&self.node, &events).await;
            let failed = events
                .iter()
                .zip(written)
                .filter(|(_, is_written)| !is_written);
            let lost: u64 = failed.map(|((_, event), _)| events_in(event)).sum();
            if lost > 0 {
                self.state.lock().lost += lost;
                return Err(AuditError);
            }
        }
        Ok(())
    }

    fn take_next(&self) -> Vec<(u64, SystemEvent)> {
        let mut state = self.state.lock();
        // The count goes alone, so that the waiting events are not spent on failing devices.
        if let count @ 1.. = std::mem::take(&mut state.lost) {
            return vec![((self.now_ms)(), SystemEvent::RecordsLost { count })];
        }
        let count = state.events.len().min(EVENTS_PER_WRITE);
        state.events.drain(..count).collect()
    }
}

/// The number of events that are lost with the record of `event`.
fn events_in(event: &SystemEvent) -> u64 {
    if let SystemEvent::RecordsLost { count } = event {
        return *count;
    }
    1
}

impl AuditBroker {
    /// Whether a device that records this node's requests has the option.
    pub(crate) fn wants_system_records(&self) -> bool {
        let wants = |devices: &super::ActiveAuditDevices| {
            devices.all.iter().any(|it| it.has_system_records())
        };
        wants(&self.devices.load()) || self.any_recipient(wants)
    }

    /// Whether every device with the option is failing, and has not finished its earlier records.
    fn are_system_records_blocked(&self) -> bool {
        let devices = self.devices.load();
        let selected = devices.all.iter().filter(|it| it.has_system_records());
        let mut writers = selected.filter_map(|it| it.writer.as_ref()).peekable();
        writers.peek().is_some() && writers.all(|it| it.is_failing() && !it.is_idle())
    }

    /// Returns for each event whether a device has written its record. Filters do not apply,
    /// because they describe requests.
    async fn write_system_records(&self, node: &str, events: &[(u64, SystemEvent)]) -> Vec<bool> {
        let devices = self.devices.load_full();
        if devices.all.is_empty() {
            let mut written = Vec::new();
            for (time_ms, event) in events {
                let format =
                    |device: &ActiveAuditDevice| device.format_event(node, *time_ms, event);
                // After a failure, each further call could take as long as its timeout.
                written.push(written.last() != Some(&false) && self.relay_lines(format).await);
            }
            return written;
        }

        let mut tickets = Vec::new();
        for (time_ms, event) in events {
            let mut of_event = Vec::new();
            for device in &devices.all {
                if let Some(writer) = &device.writer
                    && let Some(record) = device.format_event(node, *time_ms, event)
                {
                    of_event.extend(writer.enqueue(record.as_bytes()).await);
                }
            }
            tickets.push(of_event);
        }
        join_all(tickets.iter().map(|of_event| any_written(of_event))).await
    }
}

#[derive(Serialize)]
struct SystemRecord<'a> {
    time: String,
    r#type: &'static str,
    system: SystemRecordBody<'a>,
}

#[derive(Serialize)]
struct SystemRecordBody<'a> {
    node: &'a str,
    /// Also makes the chains of a node's devices differ from their first record on.
    device: String,
    #[serde(flatten)]
    event: SystemEvent,
}

impl ActiveAuditDevice {
    pub(super) fn has_system_records(&self) -> bool {
        let settings = self.settings.as_ref();
        settings.is_some_and(|settings| settings.has_system_records)
    }

    /// The record of `event`, or `None` if the device takes no system records. It fits every
    /// target, because its texts are names and storage paths, which have at most 4 KiB.
    fn format_event(&self, node: &str, time_ms: u64, event: &SystemEvent) -> Option<String> {
        let settings = self.settings.as_ref().filter(|it| it.has_system_records)?;
        let format = &settings.format;
        let mut event = event.clone();
        if let Some(accessor) = event.accessor_mut()
            && format.hash_accessors
            && !format.log_raw
        {
            *accessor = self.hasher.hash(accessor.as_bytes());
        }
        let record = SystemRecord {
            time: rfc3339(time_ms),
            r#type: "system",
            system: SystemRecordBody {
                node,
                device: format!("{}/", self.path),
                event,
            },
        };
        Some(format.prefix.clone() + &serde_json::to_string(&record).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{Value, json};

    use super::*;

    fn broker(file: &std::path::Path) -> AuditBroker {
        let options = json!({"file_path": file, "system_records": "true", "filter": "path == a"});
        let device = json!({"type": "file", "description": "", "local": false, "salt": "s", "options": options});
        let table = json!({"devices": {"file": device}}).to_string();
        let broker = AuditBroker::default();
        broker.apply_table(1, &serde_json::from_str(&table).unwrap());
        broker
    }

    fn events(file: &std::path::Path) -> Vec<Value> {
        let text = fs::read_to_string(file).unwrap();
        let records = text.lines().map(serde_json::from_str::<Value>);
        records.map(|it| it.unwrap()["system"].clone()).collect()
    }

    #[tokio::test]
    async fn events_that_no_device_accepts_are_counted_and_later_ones_wait() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        fs::create_dir(&file).unwrap();
        let (broker, queue) = (broker(&file), SystemEventQueue::new("a", || 1));
        queue.report([SystemEvent::Sealed, SystemEvent::Sealed]);
        assert_eq!(queue.write_to(&broker).await, Err(AuditError));
        queue.report([SystemEvent::Stopped]);
        assert_eq!(queue.write_to(&broker).await, Err(AuditError));

        fs::remove_dir(&file).unwrap();
        queue.write_to(&broker).await.unwrap();
        let expected = [
            json!({"node": "a", "device": "file/", "event": "records-lost", "count": 2}),
            json!({"node": "a", "device": "file/", "event": "stopped"}),
        ];
        assert_eq!(events(&file), expected);
    }

    #[tokio::test]
    async fn a_full_queue_counts_events_and_a_file_with_only_system_records_is_continued() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let queue = SystemEventQueue::new("a", || 1);
        queue.report(vec![SystemEvent::Sealed; MAX_QUEUED_EVENTS + 3]);
        queue.write_to(&broker(&file)).await.unwrap();
        queue.report([SystemEvent::Stopped]);
        queue.write_to(&broker(&file)).await.unwrap();

        let events = events(&file);
        assert_eq!(events[0]["count"], 3);
        assert_eq!(events.len(), MAX_QUEUED_EVENTS + 2);
    }
}
