//! A YAML or JSON value tree with source locations.

use std::fmt;
use std::sync::Arc;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use serde::{Serialize, Serializer};

use super::ScenarioError;

/// Maximum nesting depth of mappings and lists.
const MOST_DEPTH: usize = 32;
/// Maximum number of keys in a mapping. Keys are searched linearly.
const MAX_KEYS: usize = 1_000;

/// The source location of a value: a file and line, a command-line option or an environment variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    source: Arc<str>,
    /// The one-based line number, or 0 if there is none.
    pub(super) line: usize,
}

impl Origin {
    /// Creates a location in a file.
    pub(crate) fn new(source: &Arc<str>, line: usize) -> Self {
        Self { source: Arc::clone(source), line }
    }

    /// Creates a location without a line number, such as a command-line option.
    pub(crate) fn of(source: &str) -> Self {
        Self { source: source.into(), line: 0 }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)?;
        if self.line > 0 { write!(f, ":{}", self.line) } else { Ok(()) }
    }
}

/// A YAML value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Null,
    Flag(bool),
    Whole(i64),
    Number(f64),
    Text(String),
    List(Vec<Node>),
    /// A mapping with unique keys, in source order.
    Section(Vec<(String, Node)>),
}

impl Value {
    /// Returns the name of the value's type, for error messages.
    pub(crate) fn is_a(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Flag(_) => "true or false",
            Self::Whole(_) => "an integer",
            Self::Number(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::Section(_) => "a mapping",
        }
    }

    /// Parses an unquoted scalar, inferring its type.
    pub(super) fn plain(text: &str) -> Self {
        match text {
            "" | "~" | "null" | "Null" | "NULL" => return Self::Null,
            "true" | "True" | "TRUE" => return Self::Flag(true),
            "false" | "False" | "FALSE" => return Self::Flag(false),
            _ => {}
        }
        if text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
            let digits = text.replace('_', "");
            if let Ok(whole) = digits.parse() {
                return Self::Whole(whole);
            }
            if let Some(number) = digits.parse::<f64>().ok().filter(|number| number.is_finite()) {
                return Self::Number(number);
            }
        }
        Self::Text(text.to_owned())
    }
}

/// A value with its source location.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    pub(crate) value: Value,
    pub(crate) origin: Origin,
    /// The source text of a scalar.
    pub(crate) typed: Option<String>,
}

impl Node {
    /// Creates a node without source text.
    pub(super) fn new(value: Value, origin: Origin) -> Self {
        Self { value, origin, typed: None }
    }

    /// Returns `true` if the value was omitted, as opposed to an explicit `null`.
    pub(super) fn is_blank(&self) -> bool {
        self.value == Value::Null && self.typed.as_deref().is_none_or(str::is_empty)
    }

    /// Recursively removes keys with blank values, which [`Self::merge`] would treat as `null`.
    pub(super) fn remove_blanks(&mut self) {
        let Value::Section(entries) = &mut self.value else { return };
        entries.retain_mut(|(_, node)| {
            node.remove_blanks();
            !node.is_blank()
        });
    }

    /// Parses a single YAML or JSON document. `source` names it in errors.
    pub(crate) fn parse(source: &Arc<str>, text: &str) -> Result<Self, ScenarioError> {
        let mut events = Events { parser: Parser::new_from_str(text), source };
        let node = loop {
            match events.next()? {
                (Event::StreamStart | Event::DocumentStart(_), _) => {}
                (Event::StreamEnd, origin) => return Ok(Self::new(Value::Null, origin)),
                (event, origin) => break events.node(event, origin, 0)?,
            }
        };
        loop {
            match events.next()? {
                (Event::DocumentEnd, _) => {}
                (Event::StreamEnd, _) => return Ok(node),
                (_, origin) => return Err(origin.wrong("multiple YAML documents are not supported")),
            }
        }
    }

    /// Creates a node with a placeholder location.
    pub(crate) fn made(value: Value) -> Self {
        Self::new(value, Origin::of("<generated>"))
    }

    /// Returns the entries of a mapping, or an empty slice for any other type.
    pub(crate) fn section(&self) -> &[(String, Self)] {
        if let Value::Section(all) = &self.value { all } else { &[] }
    }

    /// Returns the node at a dot-separated path, if any.
    pub(crate) fn get(&self, path: &str) -> Option<&Self> {
        path.split('.').try_fold(self, |node, name| {
            node.section().iter().find(|(other, _)| other == name).map(|(_, node)| node)
        })
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut Self> {
        let Value::Section(all) = &mut self.value else { return None };
        all.iter_mut().find(|(other, _)| other == name).map(|(_, node)| node)
    }

    /// Removes `name` from a mapping and returns its node, if any.
    pub(crate) fn take(&mut self, name: &str) -> Option<Self> {
        let Value::Section(all) = &mut self.value else { return None };
        let at = all.iter().position(|(other, _)| other == name)?;
        Some(all.remove(at).1)
    }

    /// Merges `over` into `self`. Mappings merge recursively, null removes a key, and other values replace.
    pub(crate) fn merge(&mut self, over: Self) {
        let Self { value: Value::Section(above), origin, .. } = over else {
            *self = over;
            return;
        };
        if !matches!(self.value, Value::Section(_)) {
            *self = Self::new(Value::Section(Vec::new()), origin);
        }
        let Value::Section(below) = &mut self.value else { return };
        for (name, node) in above {
            let found = below.iter().position(|(other, _)| *other == name);
            match found {
                Some(at) if node.value == Value::Null => drop(below.remove(at)),
                Some(at) => below[at].1.merge(node),
                None if node.value == Value::Null => {}
                None => {
                    // Merge into an empty node to strip nested nulls.
                    let mut new = Self::new(Value::Null, node.origin.clone());
                    new.merge(node);
                    below.push((name, new));
                }
            }
        }
    }

    /// Returns this mapping as a YAML document.
    pub(crate) fn to_yaml(&self) -> String {
        let mut text = String::new();
        self.write_yaml(&mut text, 0);
        text
    }

    fn write_yaml(&self, text: &mut String, depth: usize) {
        for (name, node) in self.section() {
            text.extend(std::iter::repeat_n("  ", depth));
            text.push_str(name);
            text.push(':');
            if node.section().is_empty() {
                text.push(' ');
                match &node.value {
                    Value::Text(plain) if is_plain(plain) => text.push_str(plain),
                    _ => text.push_str(&node.to_json()),
                }
                text.push('\n');
            } else {
                text.push('\n');
                node.write_yaml(text, depth + 1);
            }
        }
    }

    /// Returns this value as JSON, which [`Self::parse`] can read back.
    ///
    /// NaN and infinite numbers are written as `null`.
    pub(crate) fn to_json(&self) -> String {
        let json = serde_json::to_string(self).expect("a tree with string keys is always serializable");

        // JSON allows these characters unescaped, but YAML does not.
        let escape = |character| match character {
            '\u{7f}'..='\u{9f}' | '\u{fffe}' | '\u{ffff}' => format!("\\u{:04x}", u32::from(character)),
            _ => character.to_string(),
        };
        json.chars().map(escape).collect()
    }
}

/// Serializes the value without its location, preserving key order.
impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.value {
            Value::Null => serializer.serialize_unit(),
            Value::Flag(flag) => serializer.serialize_bool(*flag),
            Value::Whole(whole) => serializer.serialize_i64(*whole),
            Value::Number(number) => serializer.serialize_f64(*number),
            Value::Text(text) => serializer.serialize_str(text),
            Value::List(items) => serializer.collect_seq(items),
            Value::Section(entries) => serializer.collect_map(entries.iter().map(|(key, node)| (key, node))),
        }
    }
}

/// Returns `true` if `text` is safe to write as an unquoted YAML string.
fn is_plain(text: &str) -> bool {
    let is_tame = |one: char| one.is_alphanumeric() || " ._-/,()".contains(one);
    text.starts_with(char::is_alphabetic)
        && text.chars().all(is_tame)
        && !text.ends_with(' ')
        && matches!(Value::plain(text), Value::Text(_))
}

struct Events<'a> {
    parser: Parser<'a, StrInput<'a>>,
    source: &'a Arc<str>,
}

impl<'a> Events<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Origin), ScenarioError> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => Ok((event, Origin::new(self.source, span.start.line()))),
            Some(Err(error)) => Err(Origin::new(self.source, error.marker().line()).wrong(error.info())),
            None => Err(Origin::new(self.source, 0).wrong("unexpected end of file")),
        }
    }

    fn node(&mut self, event: Event<'a>, origin: Origin, depth: usize) -> Result<Node, ScenarioError> {
        if depth > MOST_DEPTH {
            return Err(origin.wrong(format!("nesting exceeds {MOST_DEPTH} levels")));
        }
        let typed = if let Event::Scalar(text, ..) = &event { Some(text.to_string()) } else { None };
        let value = match event {
            Event::Scalar(.., Some(_))
            | Event::SequenceStart(_, Some(_))
            | Event::MappingStart(_, Some(_)) => {
                return Err(origin.wrong("YAML tags are not supported"));
            }
            Event::Scalar(text, ScalarStyle::Plain, ..) => Value::plain(&text),
            Event::Scalar(text, ..) => Value::Text(text.into_owned()),
            Event::SequenceStart(..) => {
                let mut all = Vec::new();
                loop {
                    match self.next()? {
                        (Event::SequenceEnd, _) => break Value::List(all),
                        (event, origin) => all.push(self.node(event, origin, depth + 1)?),
                    }
                }
            }
            Event::MappingStart(..) => Value::Section(self.section(depth)?),
            Event::Alias(_) => {
                return Err(origin.wrong("YAML aliases are not supported; use `extends` instead"));
            }
            _ => return Err(origin.wrong("expected a value")),
        };
        Ok(Node { value, origin, typed })
    }

    fn section(&mut self, depth: usize) -> Result<Vec<(String, Node)>, ScenarioError> {
        let mut all: Vec<(String, Node)> = Vec::new();
        loop {
            let (event, origin) = self.next()?;
            let name = match event {
                Event::MappingEnd => return Ok(all),
                Event::Scalar(name, ..) => name.into_owned(),
                _ => return Err(origin.wrong("expected a scalar key")),
            };
            if all.len() == MAX_KEYS {
                return Err(origin.wrong(format!("a mapping must have at most {MAX_KEYS} keys")));
            }
            if let Some((_, first)) = all.iter().find(|(other, _)| *other == name) {
                return Err(
                    origin.wrong(format!("duplicate key `{name}`, first defined at {}", first.origin))
                );
            }
            let (event, at) = self.next()?;
            let mut node = self.node(event, at, depth + 1)?;
            // Errors point at the key's line, even if the value starts on a later one.
            node.origin = origin;
            all.push((name, node));
        }
    }
}
