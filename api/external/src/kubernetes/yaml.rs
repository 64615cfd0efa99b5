//! Reads the YAML of a label selector or of RBAC rules into JSON values.
//!
//! Every scalar except null becomes a string, as these have no other scalars. Aliases are rejected and
//! the depth is limited, so the result is no larger than the text; `YamlLoader` has neither bound.

use std::str::Chars;

use serde_json::{Map, Value};
use yaml_rust2::{
    parser::{Event, Parser},
    scanner::TScalarStyle,
};

const MAX_DEPTH: usize = 8;

/// Returns `None` if `text` is not exactly one document, or repeats a key.
pub fn parse(text: &str) -> Option<Value> {
    let text = text.trim_start_matches('\u{feff}');
    let mut events = YamlEventReader(Parser::new_from_str(text));
    events.expect(&Event::StreamStart)?;
    events.expect(&Event::DocumentStart)?;
    let first_event = events.next()?;
    let value = events.read_value(first_event, MAX_DEPTH)?;
    events.expect(&Event::DocumentEnd)?;
    events.expect(&Event::StreamEnd)?;
    Some(value)
}

struct YamlEventReader<'a>(Parser<Chars<'a>>);

impl YamlEventReader<'_> {
    fn next(&mut self) -> Option<Event> {
        self.0.next_token().ok().map(|(event, _)| event)
    }

    fn expect(&mut self, event: &Event) -> Option<()> {
        (self.next()? == *event).then_some(())
    }

    /// Reads the value that starts with `first_event`.
    fn read_value(&mut self, first_event: Event, depth_left: usize) -> Option<Value> {
        let depth_left = depth_left.checked_sub(1)?;
        if let Event::Scalar(text, style, ..) = first_event {
            let is_null =
                style == TScalarStyle::Plain && matches!(text.as_str(), "" | "~" | "null");
            Some(if is_null { Value::Null } else { text.into() })
        } else if let Event::SequenceStart(..) = first_event {
            self.read_sequence(depth_left)
        } else if let Event::MappingStart(..) = first_event {
            self.read_mapping(depth_left)
        } else {
            None
        }
    }

    fn read_sequence(&mut self, depth_left: usize) -> Option<Value> {
        let mut items = Vec::new();
        loop {
            let first_event = self.next()?;
            if first_event == Event::SequenceEnd {
                return Some(items.into());
            }
            items.push(self.read_value(first_event, depth_left)?);
        }
    }

    fn read_mapping(&mut self, depth_left: usize) -> Option<Value> {
        let mut fields = Map::new();
        loop {
            let first_event = self.next()?;
            let Event::Scalar(key, ..) = first_event else {
                return (first_event == Event::MappingEnd).then(|| fields.into());
            };
            let first_event = self.next()?;
            if fields
                .insert(key, self.read_value(first_event, depth_left)?)
                .is_some()
            {
                return None;
            }
        }
    }
}
