//! The envelope of requests and responses: a header and a batch of operations.

use serde::Serialize;
use zeroize::Zeroizing;

use crate::{
    error::{Refusal, optional, required, structure},
    spec::{operation, reason, status, tag},
    ttlv::{self, HEADER_LEN, Item, Value},
};

/// The largest request, with its first header.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// The largest response. It fits the result of a Locate that finds 300,000 objects.
pub const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// The most operations in one request.
pub const MAX_BATCH_ITEMS: usize = 1000;
/// The highest minor version of KMIP 1 that is served.
pub(crate) const LATEST_MINOR: i32 = 4;
/// The most object IDs that an audit record has for one operation.
const MAX_AUDITED_IDS: usize = 100;
const MAX_AUDITED_ID_CHARS: usize = 64;
/// The length of an encoded integer or enumeration.
const NUMBER_LEN: usize = 16;

/// An operation that the server implements.
pub(crate) struct Supported {
    pub(crate) code: u32,
    /// Its name in audit records, and after `operation_` in a role.
    pub(crate) name: &'static str,
    /// The minor version that has introduced it.
    pub(crate) since: i32,
    pub(crate) writes: bool,
}

const fn supported(code: u32, name: &'static str, since: i32, writes: bool) -> Supported {
    Supported {
        code,
        name,
        since,
        writes,
    }
}

pub(crate) const OPERATIONS: &[Supported] = &[
    supported(operation::CREATE, "create", 0, true),
    supported(operation::CREATE_KEY_PAIR, "create_key_pair", 0, true),
    supported(operation::REGISTER, "register", 0, true),
    supported(operation::REKEY, "rekey", 0, true),
    supported(operation::LOCATE, "locate", 0, false),
    supported(operation::GET, "get", 0, false),
    supported(operation::GET_ATTRIBUTES, "get_attributes", 0, false),
    supported(
        operation::GET_ATTRIBUTE_LIST,
        "get_attribute_list",
        0,
        false,
    ),
    supported(operation::ADD_ATTRIBUTE, "add_attribute", 0, true),
    supported(operation::MODIFY_ATTRIBUTE, "modify_attribute", 0, true),
    supported(operation::DELETE_ATTRIBUTE, "delete_attribute", 0, true),
    supported(operation::ACTIVATE, "activate", 0, true),
    supported(operation::REVOKE, "revoke", 0, true),
    supported(operation::DESTROY, "destroy", 0, true),
    supported(operation::QUERY, "query", 0, false),
    supported(operation::DISCOVER_VERSIONS, "discover_versions", 1, false),
    supported(operation::ENCRYPT, "encrypt", 2, false),
    supported(operation::DECRYPT, "decrypt", 2, false),
];

/// What happens to a batch when one of its operations fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnError {
    Continue,
    Stop,
    Undo,
}

/// One operation of a request.
pub(crate) struct BatchItem<'m> {
    pub(crate) operation: u32,
    id: Option<&'m [u8]>,
    pub(crate) payload: &'m Value,
    pub(crate) has_critical_extension: bool,
}

/// A request whose envelope is well formed.
pub(crate) struct Request<'m> {
    major: i32,
    pub(crate) minor: i32,
    pub(crate) max_response_bytes: usize,
    pub(crate) on_error: OnError,
    correlation: Option<&'m str>,
    pub(crate) items: Vec<BatchItem<'m>>,
}

/// The result of one operation.
#[derive(Clone)]
pub(crate) enum Outcome {
    /// The fields of the response payload.
    Success(Vec<Item>),
    Failed(Refusal),
    /// It had succeeded, but a later operation of the batch has failed.
    Undone,
}

/// An operation as audit devices record it.
#[derive(Serialize)]
pub(crate) struct AuditedOperation {
    operation: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique_identifier: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unique_identifiers: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<String>,
}

static NO_PAYLOAD: Value = Value::Structure(Vec::new());

impl<'m> BatchItem<'m> {
    fn parse(item: &'m Value) -> Result<Self, Refusal> {
        let is_critical = |extension: &Value| {
            extension.get(tag::CRITICALITY_INDICATOR) != Some(&Value::Boolean(false))
        };
        Ok(Self {
            operation: required(item, tag::OPERATION, Value::as_enumeration)?,
            id: optional(item, tag::UNIQUE_BATCH_ITEM_ID, Value::as_bytes)?,
            payload: optional(item, tag::REQUEST_PAYLOAD, structure)?.unwrap_or(&NO_PAYLOAD),
            has_critical_extension: item.all(tag::MESSAGE_EXTENSION).any(is_critical),
        })
    }

    pub(crate) fn supported(&self) -> Option<&'static Supported> {
        OPERATIONS.iter().find(|known| known.code == self.operation)
    }

    /// The length of the item's part of the response.
    pub(crate) fn response_len(&self, outcome: &Outcome) -> usize {
        let result_len = match outcome {
            Outcome::Success(fields) => fields.iter().map(Item::encoded_len).sum(),
            Outcome::Failed(refusal) => NUMBER_LEN + refusal.message.len().next_multiple_of(8),
            Outcome::Undone => 0,
        };
        let id_len = self
            .id
            .map_or(0, |id| HEADER_LEN + id.len().next_multiple_of(8));
        // Its own header and that of the payload or message, the operation and the status.
        2 * HEADER_LEN + 2 * NUMBER_LEN + id_len + result_len
    }

    /// Describes the request and, once there is one, its result.
    pub(crate) fn audited(&self, outcome: Option<&Outcome>) -> AuditedOperation {
        let requested = self
            .payload
            .get(tag::UNIQUE_IDENTIFIER)
            .and_then(Value::as_text);
        let fields = match outcome {
            Some(Outcome::Success(fields)) => fields.as_slice(),
            Some(Outcome::Failed(_) | Outcome::Undone) | None => &[],
        };
        let id_tags = [
            tag::UNIQUE_IDENTIFIER,
            tag::PRIVATE_KEY_UNIQUE_IDENTIFIER,
            tag::PUBLIC_KEY_UNIQUE_IDENTIFIER,
        ];
        let returned = fields.iter().filter(|field| id_tags.contains(&field.tag));
        let returned = returned.filter_map(|field| field.value.as_text());
        let shorten = |id: &str| id.chars().take(MAX_AUDITED_ID_CHARS).collect::<String>();
        let mut unique_identifiers: Vec<_> = returned.take(MAX_AUDITED_IDS).map(shorten).collect();
        if outcome.is_some() && unique_identifiers.is_empty() {
            unique_identifiers.extend(requested.map(shorten));
        }
        AuditedOperation {
            operation: match self.supported() {
                Some(known) => known.name.to_owned(),
                None => format!("{:#x}", self.operation),
            },
            unique_identifier: requested.map(shorten),
            unique_identifiers,
            result: outcome.map(|outcome| outcome.name().to_owned()),
        }
    }
}

impl Outcome {
    fn name(&self) -> &'static str {
        match self {
            Self::Success(_) => "success",
            Self::Undone => "undone",
            Self::Failed(refusal) => match refusal.reason {
                reason::ITEM_NOT_FOUND => "item_not_found",
                reason::RESPONSE_TOO_LARGE => "response_too_large",
                reason::INVALID_MESSAGE => "invalid_message",
                reason::OPERATION_NOT_SUPPORTED => "operation_not_supported",
                reason::MISSING_DATA => "missing_data",
                reason::INVALID_FIELD => "invalid_field",
                reason::FEATURE_NOT_SUPPORTED => "feature_not_supported",
                reason::CRYPTOGRAPHIC_FAILURE => "cryptographic_failure",
                reason::ILLEGAL_OPERATION => "illegal_operation",
                reason::PERMISSION_DENIED => "permission_denied",
                reason::KEY_FORMAT_TYPE_NOT_SUPPORTED => "key_format_type_not_supported",
                reason::KEY_COMPRESSION_TYPE_NOT_SUPPORTED => "key_compression_type_not_supported",
                reason::ENCODING_OPTION_ERROR => "encoding_option_error",
                reason::SENSITIVE => "sensitive",
                reason::NOT_EXTRACTABLE => "not_extractable",
                _ => "general_failure",
            },
        }
    }

    fn into_fields(self) -> Vec<Item> {
        let with_status = |code| Item::enumeration(tag::RESULT_STATUS, code);
        match self {
            Self::Success(fields) => vec![
                with_status(status::SUCCESS),
                Item::structure(tag::RESPONSE_PAYLOAD, fields),
            ],
            Self::Failed(refusal) => vec![
                with_status(status::OPERATION_FAILED),
                Item::enumeration(tag::RESULT_REASON, refusal.reason),
                Item::text(tag::RESULT_MESSAGE, &refusal.message),
            ],
            Self::Undone => vec![with_status(status::OPERATION_UNDONE)],
        }
    }
}

impl<'m> Request<'m> {
    /// Every refusal has the reason Invalid Message.
    pub(crate) fn parse(message: &'m Item) -> Result<Self, Refusal> {
        Self::parse_fields(message)
            .map_err(|refusal| Refusal::new(reason::INVALID_MESSAGE, refusal.message))
    }

    fn parse_fields(message: &'m Item) -> Result<Self, Refusal> {
        if message.tag != tag::REQUEST_MESSAGE {
            return Err(Refusal::invalid("this is not a KMIP request"));
        }
        let header = required(&message.value, tag::REQUEST_HEADER, structure)?;
        let version = required(header, tag::PROTOCOL_VERSION, structure)?;
        let count = message.value.all(tag::BATCH_ITEM).count();
        if !(1..=MAX_BATCH_ITEMS).contains(&count) {
            let message = format!("a request has 1 to {MAX_BATCH_ITEMS} batch items, not {count}");
            return Err(Refusal::invalid(message));
        }
        if usize::try_from(required(header, tag::BATCH_COUNT, Value::as_integer)?) != Ok(count) {
            return Err(Refusal::invalid(
                "Batch Count is not the number of batch items",
            ));
        }

        let option = optional(
            header,
            tag::BATCH_ERROR_CONTINUATION_OPTION,
            Value::as_enumeration,
        )?;
        let on_error = match option {
            Some(1) => OnError::Continue,
            Some(2) | None => OnError::Stop,
            Some(3) => OnError::Undo,
            Some(_) => return Err(Refusal::invalid("unknown Batch Error Continuation Option")),
        };
        let max_size = optional(header, tag::MAXIMUM_RESPONSE_SIZE, Value::as_integer)?;
        let max_size = max_size.and_then(|size| usize::try_from(size).ok());
        let items = message.value.all(tag::BATCH_ITEM).map(BatchItem::parse);
        Ok(Self {
            major: required(version, tag::PROTOCOL_VERSION_MAJOR, Value::as_integer)?,
            minor: required(version, tag::PROTOCOL_VERSION_MINOR, Value::as_integer)?,
            max_response_bytes: max_size
                .filter(|size| (1..MAX_RESPONSE_BYTES).contains(size))
                .unwrap_or(MAX_RESPONSE_BYTES),
            on_error,
            correlation: optional(header, tag::CLIENT_CORRELATION_VALUE, Value::as_text)?,
            items: items.collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn check_version(&self) -> Result<(), Refusal> {
        let Self { major, minor, .. } = *self;
        if major == 1 && (0..=LATEST_MINOR).contains(&minor) {
            return Ok(());
        }
        let message = format!("KMIP {major}.{minor} is not supported; use 1.0 to 1.{LATEST_MINOR}");
        Err(Refusal::new(reason::INVALID_MESSAGE, message))
    }

    /// The length of a response without items.
    pub(crate) fn envelope_len(&self) -> usize {
        self.response(Vec::new(), 0).len()
    }

    /// The response with these results for the first items.
    pub(crate) fn response(&self, outcomes: Vec<Outcome>, now: i64) -> Zeroizing<Vec<u8>> {
        let items = self.items.iter().zip(outcomes).map(|(item, outcome)| {
            let mut fields = vec![Item::enumeration(tag::OPERATION, item.operation)];
            fields.extend(item.id.map(|id| Item::bytes(tag::UNIQUE_BATCH_ITEM_ID, id)));
            fields.extend(outcome.into_fields());
            fields
        });
        let minor = self.check_version().map_or(LATEST_MINOR, |()| self.minor);
        encode_response(minor, self.correlation, items.collect(), now)
    }

    /// Fails every item with `refusal`, because none has taken effect.
    pub(crate) fn refused(&self, refusal: Refusal) -> Vec<Outcome> {
        vec![Outcome::Failed(refusal); self.items.len()]
    }
}

/// The Protocol Version of KMIP 1.`minor`.
#[must_use]
pub fn protocol_version(minor: i32) -> Item {
    let fields = [
        Item::integer(tag::PROTOCOL_VERSION_MAJOR, 1),
        Item::integer(tag::PROTOCOL_VERSION_MINOR, minor),
    ];
    Item::structure(tag::PROTOCOL_VERSION, fields)
}

/// The response to a request whose operations are unknown, in the version that every client reads.
pub(crate) fn unreadable_request(explanation: &str, now: i64) -> Zeroizing<Vec<u8>> {
    let outcome = Outcome::Failed(Refusal::new(reason::INVALID_MESSAGE, explanation));
    encode_response(0, None, vec![outcome.into_fields()], now)
}

fn encode_response(
    minor: i32,
    correlation: Option<&str>,
    items: Vec<Vec<Item>>,
    now: i64,
) -> Zeroizing<Vec<u8>> {
    let mut header = vec![
        protocol_version(minor),
        Item::new(tag::TIME_STAMP, Value::DateTime(now)),
    ];
    header.extend(correlation.map(|text| Item::text(tag::CLIENT_CORRELATION_VALUE, text)));
    let count = i32::try_from(items.len()).unwrap_or(i32::MAX);
    header.push(Item::integer(tag::BATCH_COUNT, count));

    let mut parts = vec![Item::structure(tag::RESPONSE_HEADER, header)];
    parts.extend(
        items
            .into_iter()
            .map(|fields| Item::structure(tag::BATCH_ITEM, fields)),
    );
    ttlv::encode(&Item::structure(tag::RESPONSE_MESSAGE, parts))
}
