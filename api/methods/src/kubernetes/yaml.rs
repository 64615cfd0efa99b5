//! Reads the YAML of a label selector into JSON values.
//!
//! Every scalar but null is a string, as label values are. Aliases are refused and the depth is limited, so the result is no larger
//! than the text; `YamlLoader` has neither bound.

use std::str::Chars;

use serde_json::{Map, Value};
use yaml_rust2::{
    parser::{Event, Parser},
    scanner::TScalarStyle,
};

const MAX_DEPTH: usize = 8;

/// `None`: `text` is not exactly one document, or repeats a key.
pub(super) fn parse(text: &str) -> Option<Value> {
    let text = text.trim_start_matches('\u{feff}');
    let mut events = Events(Parser::new_from_str(text));
    events.expect(&Event::StreamStart)?;
    events.expect(&Event::DocumentStart)?;
    let first = events.next()?;
    let value = events.value(first, MAX_DEPTH)?;
    events.expect(&Event::DocumentEnd)?;
    events.expect(&Event::StreamEnd)?;
    Some(value)
}

struct Events<'a>(Parser<Chars<'a>>);

impl Events<'_> {
    fn next(&mut self) -> Option<Event> {
        self.0.next_token().ok().map(|(event, _)| event)
    }

    fn expect(&mut self, event: &Event) -> Option<()> {
        (self.next()? == *event).then_some(())
    }

    /// The value that begins with the event `first`.
    fn value(&mut self, first: Event, depth: usize) -> Option<Value> {
        let depth = depth.checked_sub(1)?;
        if let Event::Scalar(text, style, ..) = first {
            let is_null =
                style == TScalarStyle::Plain && matches!(text.as_str(), "" | "~" | "null");
            Some(if is_null { Value::Null } else { text.into() })
        } else if let Event::SequenceStart(..) = first {
            self.sequence(depth)
        } else if let Event::MappingStart(..) = first {
            self.mapping(depth)
        } else {
            None
        }
    }

    fn sequence(&mut self, depth: usize) -> Option<Value> {
        let mut items = Vec::new();
        loop {
            let first = self.next()?;
            if first == Event::SequenceEnd {
                return Some(items.into());
            }
            items.push(self.value(first, depth)?);
        }
    }

    fn mapping(&mut self, depth: usize) -> Option<Value> {
        let mut fields = Map::new();
        loop {
            let first = self.next()?;
            let Event::Scalar(key, ..) = first else {
                return (first == Event::MappingEnd).then(|| fields.into());
            };
            let first = self.next()?;
            if fields.insert(key, self.value(first, depth)?).is_some() {
                return None;
            }
        }
    }
}
