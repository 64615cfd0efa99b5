//! Activate, Revoke and Destroy.

use super::session::Session;
use crate::{
    error::{Error, Refusal, optional, required, structure},
    objects::{object::Object, rules::name},
    spec::{state, tag},
    ttlv::{Item, Value},
};

/// The Revocation Reason Codes for a compromised key or CA.
const COMPROMISE_CODES: [u32; 2] = [2, 3];
const LAST_STANDARD_CODE: u32 = 7;
const FIRST_EXTENSION_CODE: u32 = 0x8000_0000;

fn save(session: &mut Session<'_>, object: Object) -> Vec<Item> {
    let fields = vec![object.id_item()];
    session.objects.update(object);
    fields
}

pub(super) async fn activate(
    session: &mut Session<'_>,
    payload: &Value,
) -> Result<Vec<Item>, Error> {
    let mut object = session.target(payload).await?;
    if object.state() != state::PRE_ACTIVE {
        return Err(
            Refusal::denied("only an object in the Pre-Active state can be activated").into(),
        );
    }
    object.set(name::ACTIVATION_DATE, Value::DateTime(session.now()));
    Ok(save(session, object))
}

/// Succeeds in every state, because clients revoke an object before they destroy it without asking
/// for its state. A later revocation never hides a compromise.
pub(super) async fn revoke(session: &mut Session<'_>, payload: &Value) -> Result<Vec<Item>, Error> {
    let mut object = session.target(payload).await?;
    let revocation = required(payload, tag::REVOCATION_REASON, structure)?;
    let code = required(
        revocation,
        tag::REVOCATION_REASON_CODE,
        Value::as_enumeration,
    )?;
    if !matches!(code, 1..=LAST_STANDARD_CODE | FIRST_EXTENSION_CODE..) {
        return Err(Refusal::invalid("unknown Revocation Reason Code").into());
    }
    let occurred = optional(
        payload,
        tag::COMPROMISE_OCCURRENCE_DATE,
        Value::as_date_time,
    )?;
    let now = Value::DateTime(session.now());

    match (object.state(), COMPROMISE_CODES.contains(&code)) {
        (state::PRE_ACTIVE | state::ACTIVE, false) => {
            object.set_state(state::DEACTIVATED);
            object.set(name::DEACTIVATION_DATE, now);
        }
        (state::COMPROMISED | state::DESTROYED_COMPROMISED, _) | (_, false) => {
            return Ok(vec![object.id_item()]);
        }
        (previous, true) => {
            let is_destroyed = previous == state::DESTROYED;
            object.set_state(if is_destroyed {
                state::DESTROYED_COMPROMISED
            } else {
                state::COMPROMISED
            });
            // Without a date, nothing that the key has protected can be trusted.
            let occurred = occurred
                .or(object.date(name::INITIAL_DATE))
                .unwrap_or_default();
            object.set(name::COMPROMISE_OCCURRENCE_DATE, Value::DateTime(occurred));
            object.set(name::COMPROMISE_DATE, now);
        }
    }
    object.set(name::REVOCATION_REASON, revocation.clone());
    object.check_size()?;
    Ok(save(session, object))
}

pub(super) async fn destroy(
    session: &mut Session<'_>,
    payload: &Value,
) -> Result<Vec<Item>, Error> {
    let mut object = session.target(payload).await?;
    object.set_state(match object.state() {
        state::PRE_ACTIVE | state::DEACTIVATED => state::DESTROYED,
        state::COMPROMISED => state::DESTROYED_COMPROMISED,
        state::ACTIVE => {
            return Err(Refusal::denied("the object is active; revoke it first").into());
        }
        _ => return Err(Refusal::denied("the object is already destroyed").into()),
    });
    object.set(name::DESTROY_DATE, Value::DateTime(session.now()));
    Ok(save(session, object))
}
