//! The commands of `topics` that read messages.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use chrono::DateTime;
use folio_service::policy::command::Opt;
use folio_service::policy::command::kinds::{INTEGER, Kind};
use folio_wire::Batch;
use hyper::StatusCode;
use serde_json::Value;

use super::call::{Call, Failure};
use super::http::Response;
use super::namespaces::SUBSCRIPTION;
use super::print;
use super::spec::Target::Topic;
use super::spec::{Show, Spec};

const DATETIME: Kind = Kind::new("DATETIME", |text| {
    Ok(unix_millis(text.trim())
        .ok_or("expected a time such as 2026-01-31T12:00:00Z or 2026-01-31T14:00:00+02:00")?
        .into())
});
const COUNT: Kind = Kind::new("NUMBER", |text| match text.trim().parse::<u32>() {
    Ok(count @ 1..) => Ok(count.into()),
    _ => Err(format!("expected a whole number from 1 to {}", u32::MAX)),
});

pub(super) fn commands() -> Vec<Spec> {
    vec![
        Topic
            .command("peek-messages", "Print the oldest messages of a backlog")
            .options(&[SUBSCRIPTION, Opt::new("--count -n", COUNT, "The number of messages").or("1")])
            .handler(peek),
        Topic
            .command("examine-messages", "Print a retained entry")
            .options(&[
                Opt::new("--initialPosition -i", Kind::choice(&["earliest", "latest"]), "Where to count from").or("latest"),
                Opt::new("--messagePosition -m", INTEGER, "The entry's number").or("1"),
            ])
            .handler(|call| {
                let template = "GET {T}/examinemessage?initialPosition={initialPosition}&messagePosition={messagePosition}";
                print_messages(messages(&call.send(template, &Value::Null)?)?, &mut 0, 1)
            }),
        Topic
            .command("get-message-by-id", "Print the entry with an ID")
            .options(&[
                Opt::new("--ledgerId -l", INTEGER, "The ledger").required(),
                Opt::new("--entryId -e", INTEGER, "The entry").required(),
            ])
            .handler(print_by_id),
        Topic
            .command("get-message-id", "Print the ID of the first entry published at or after a time")
            .options(&[Opt::new("--datetime -d", DATETIME, "Such as 2026-01-31T12:00:00Z").required()])
            .show("GET {T}/messageid/{datetime}", Show::Json),
        Topic.command("last-message-id", "Print the ID of the last message").show("GET {T}/lastMessageId", Show::Json),
    ]
}

/// Parses an RFC 3339 time, which may have an offset.
pub(super) fn unix_millis(text: &str) -> Option<i64> {
    Some(DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis())
}

/// Returns the header `X-Pulsar-{name}`, which is in Latin-1.
fn header(response: &Response, name: &str) -> Option<String> {
    let value = response.headers.get(format!("x-pulsar-{name}"))?;
    Some(value.as_bytes().iter().copied().map(char::from).collect())
}

/// Returns the text of each message in an entry. A marker has none.
fn messages(response: &Response) -> Result<Vec<String>, String> {
    let header = |name: &str| header(response, name);
    let is = |name, value| header(name).is_some_and(|actual| actual == value);
    if header("marker-type").is_some() {
        return Ok(Vec::new());
    }
    let id = header("message-id").ok_or("the response has no message ID")?;
    let id = id.split(':').take(2).collect::<Vec<_>>().join(":");
    let mut properties: BTreeMap<String, String> = match header("property") {
        Some(json) => serde_json::from_str(&json)
            .map_err(|error| format!("message {id} has invalid properties: {error}"))?,
        None => BTreeMap::new(),
    };
    for name in ["txn-aborted", "txn-uncommitted", "txn-consumable", "batch-size", "num-batch-message"] {
        properties.extend(header(name).map(|value| (format!("X-Pulsar-{name}"), value)));
    }
    let times = ["publish-time", "event-time", "deliver-at-time"];
    let times = times.map(|name| header(name).and_then(|time| unix_millis(&time)).unwrap_or(0));
    let count = header("num-batch-message").and_then(|count| count.parse().ok());
    let Some(count) = count.filter(|_| !is("is-encrypted", "true")) else {
        let title = format!("Message ID: {id}");
        return Ok(vec![Message { title, times, properties, payload: &response.body }.to_string()]);
    };
    let each = Batch::new(count, &response.body).enumerate().map(|(index, message)| {
        let message = message.map_err(|error| format!("message {id} is corrupt: {error}"))?;
        let (mut properties, text) =
            (properties.clone(), |bytes| String::from_utf8_lossy(bytes).into_owned());
        properties.extend(message.properties.iter().map(|(key, value)| (text(key), text(value))));
        let title = format!("Batch Message ID: {id}:{index}");
        Ok(Message { title, times, properties, payload: message.payload }.to_string())
    });
    each.collect()
}

struct Message<'a> {
    title: String,
    /// The publish, event and delivery times, or 0.
    times: [i64; 3],
    properties: BTreeMap<String, String>,
    payload: &'a [u8],
}

impl fmt::Display for Message<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [published, event, delivery] = self.times;
        writeln!(f, "{}\nPublish time: {published}\nEvent time: {event}", self.title)?;
        if delivery != 0 {
            writeln!(f, "Deliver at time: {delivery}")?;
        }
        if !self.properties.is_empty() {
            writeln!(f, "Properties:")?;
        }
        self.properties.iter().try_for_each(|(key, value)| writeln!(f, "{key}    {value}"))?;
        if self.payload.is_empty() {
            return Ok(());
        }
        let rule = format!("+{:-<8}+{:-<49}+{:-<16}+", "", "", "");
        write!(f, "{:9}+{:-<49}+\n{:9}|", "", "", "")?;
        (0..16).try_for_each(|column| write!(f, "{column:3x}"))?;
        writeln!(f, " |\n{rule}")?;
        for (row, bytes) in self.payload.chunks(16).enumerate() {
            let (mut hex, mut text) = (String::new(), String::new());
            for byte in bytes {
                write!(hex, " {byte:02x}")?;
                text.push(if matches!(byte, b' '..=b'~') { char::from(*byte) } else { '.' });
            }
            writeln!(f, "|{:08x}|{hex:49}|{text:16}|", row * 16)?;
        }
        f.write_str(&rule)
    }
}

/// Prints `messages` until `printed` has reached `limit`.
fn print_messages(messages: Vec<String>, printed: &mut usize, limit: usize) -> Result<(), Failure> {
    for message in messages.into_iter().take(limit - *printed) {
        if *printed > 0 {
            print::line(format_args!("{:-<73}\n", ""))?;
        }
        print::line(message)?;
        *printed += 1;
    }
    Ok(())
}

fn print_by_id(call: &Call) -> Result<(), Failure> {
    let mut messages = messages(&call.send("GET {T}/ledger/{ledgerId}/entry/{entryId}", &Value::Null)?)?;
    // This command has one more line after the ID and the two times.
    for message in &mut messages {
        let at = message.split_inclusive('\n').take(3).map(str::len).sum();
        message.insert_str(at, "Redelivery count: 0\n");
    }
    print_messages(messages, &mut 0, usize::MAX)
}

/// Returns `true` if a transaction keeps consumers from receiving the entry.
fn is_withheld(response: &Response) -> bool {
    let is = |name, value| header(response, name).is_some_and(|actual| actual == value);
    is("txn-consumable", "false") || is("txn-aborted", "true")
}

fn has_subscription(call: &Call) -> Result<bool, Failure> {
    let names = call.fetch("GET {T}/subscriptions")?;
    Ok(names.as_array().is_some_and(|names| names.contains(call.arguments.get(SUBSCRIPTION.id()))))
}

fn peek(call: &Call) -> Result<(), Failure> {
    let limit = call.arguments.get("count").as_u64().and_then(|count| count.try_into().ok()).unwrap_or(1);
    let (mut printed, mut position) = (0, 0_u64);
    while printed < limit {
        position += 1;
        match call.send(&format!("GET {{S}}/position/{position}?createIfMissing=false"), &Value::Null) {
            // The end of the backlog has the same status as a missing topic or subscription.
            Err(refused @ Failure::Refused(StatusCode::NOT_FOUND, _)) => {
                return if position > 1 || has_subscription(call)? { Ok(()) } else { Err(refused) };
            }
            Ok(response) if is_withheld(&response) => {}
            response => print_messages(messages(&response?)?, &mut printed, limit)?,
        }
    }
    Ok(())
}
