//! Checks Pulsar's fields against `verdicts.txt`, the manual and Folio's own definition of the protocol.

use std::collections::BTreeSet;
use std::process::Command;

/// `ProducerSuccess.last_source_position`, which only Folio's servers exchange.
const EXTENSION: &str = "17.1000";

/// A field in one place of the protocol, such as `4.9.1` or `subscribe.start_message_id.ledger_id`.
#[derive(Clone, Copy)]
pub(super) struct Field {
    pub(super) numbers: &'static str,
    pub(super) name: &'static str,
}

/// A paragraph of `verdicts.txt`.
pub(super) struct Verdict {
    is_refused: bool,
    pub(super) test: &'static str,
    pub(super) fields: Vec<&'static str>,
}

pub(super) fn pulsar_fields() -> Vec<Field> {
    let pairs = include_str!("pulsar-fields.txt").lines().map(|line| line.split_once(' ').unwrap());
    pairs.map(|(numbers, name)| Field { numbers, name }).collect()
}

pub(super) fn verdicts() -> Vec<Verdict> {
    let parse = |paragraph: &'static str| {
        let mut words = paragraph.split_whitespace();
        let is_refused = match words.next().unwrap() {
            "honoured" => false,
            "refused" => true,
            other => panic!("unknown verdict `{other}`"),
        };
        Verdict { is_refused, test: words.next().unwrap(), fields: words.collect() }
    };

    let paragraphs = include_str!("verdicts.txt").split("\n\n");
    paragraphs.filter(|paragraph| !paragraph.starts_with('#')).map(parse).collect()
}

/// Returns the fields of the verdict for the test whose name ends with `test`.
pub(super) fn fields_of(test: &str) -> Vec<Field> {
    let verdict = verdicts().into_iter().find(|verdict| verdict.test.ends_with(test)).unwrap();
    pulsar_fields().into_iter().filter(|field| verdict.fields.contains(&field.name)).collect()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Returns `true` if `field` is `parent`, or is nested in it.
fn is_within(field: &str, parent: &str) -> bool {
    field.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Returns the fields in the first column of a table of the manual. Each must exist, and have a reason.
fn listed_under(heading: &str) -> Vec<String> {
    let manual = read("docs/server/protocol.md");
    let section = manual.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let fields = pulsar_fields();

    let mut listed = Vec::new();
    for row in section.lines().filter(|line| line.starts_with("| `")) {
        let (names, reason) = row.split_once(" | ").unwrap();
        assert!(reason.ends_with(". |"), "{names} needs a reason");

        for name in names.split('`').skip(1).step_by(2) {
            assert!(
                fields.iter().any(|field| field.name == name),
                "the manual lists the unknown field {name}"
            );
            listed.push(name.to_owned());
        }
    }
    listed
}

/// Adds the numbers of the fields of `message` in `proto`, and of the fields nested in them, after `prefix`.
fn collect_numbers(proto: &str, message: &str, prefix: &str, numbers: &mut BTreeSet<String>) {
    let Some((_, definition)) = proto.split_once(&format!("\nmessage {message} {{\n")) else { return };
    let lines = definition.lines().take_while(|line| *line != "}");

    for line in lines.filter(|line| !line.trim().starts_with("//")) {
        let Some((declaration, rest)) = line.split_once(" = ") else { continue };
        let kind = declaration.split_whitespace().nth_back(1).unwrap();
        let path = format!("{prefix}{}", rest.split([' ', ';']).next().unwrap());

        collect_numbers(proto, kind, &format!("{path}."), numbers);
        numbers.insert(path);
    }
}

/// Returns the numbers of the fields that Folio can encode and decode.
fn folio_numbers() -> BTreeSet<String> {
    let proto = read("wire/proto/commands.proto");
    let messages = proto.lines().filter_map(|line| line.strip_prefix("message ")?.split(' ').next());

    let mut numbers = BTreeSet::new();
    for envelope in messages.filter(|name| name.ends_with("Envelope")) {
        collect_numbers(&proto, envelope, "", &mut numbers);
    }
    numbers
}

#[test]
fn every_field_is_either_tested_or_listed_as_having_no_effect() {
    let fields = pulsar_fields();
    let verdicts = verdicts();
    let without_effect = listed_under("Fields without effect");

    let mut faults = Vec::new();
    for Field { name, .. } in &fields {
        // A message is judged by its fields.
        if fields.iter().any(|other| other.name != *name && is_within(other.name, name)) {
            continue;
        }

        // Refusing a message refuses all its fields, but honouring it says nothing about them.
        let is_tested = verdicts.iter().any(|verdict| {
            verdict
                .fields
                .iter()
                .any(|tested| tested == name || verdict.is_refused && is_within(name, tested))
        });
        match (is_tested, without_effect.iter().any(|listed| is_within(name, listed))) {
            (false, false) => faults.push(format!("{name} has no verdict")),
            (true, true) => faults.push(format!("{name} is tested, but listed as having no effect")),
            _ => {}
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");

    for name in listed_under("Fields with a limited effect") {
        let mut tested = verdicts.iter().flat_map(|verdict| &verdict.fields);
        assert!(tested.any(|tested| is_within(tested, &name)), "no test shows an effect of {name}");
    }
}

#[test]
fn every_verdict_names_known_fields_and_a_test_that_runs() {
    let list = |flags: &[&str]| {
        let output = Command::new(std::env::current_exe().unwrap()).args(flags).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let all = list(&["--list"]);
    let ignored = list(&["--list", "--ignored"]);
    let known = pulsar_fields();

    for Verdict { test, fields, .. } in verdicts() {
        let is_in = |listing: &str| listing.lines().any(|line| line.strip_suffix(": test") == Some(test));
        assert!(is_in(&all) && !is_in(&ignored), "the test {test} is missing or ignored");

        for name in fields {
            assert!(known.iter().any(|field| field.name == name), "{test} names the unknown field {name}");
        }
    }
}

#[test]
fn every_field_that_folio_defines_is_among_those_with_a_verdict() {
    let mut unknown = folio_numbers();
    assert!(unknown.contains(EXTENSION));

    for field in pulsar_fields() {
        unknown.remove(field.numbers);
    }
    unknown.retain(|numbers| !is_within(numbers, EXTENSION));
    assert_eq!(unknown, BTreeSet::new());
}

#[test]
fn the_manual_lists_exactly_the_fields_of_responses_that_folio_lacks() {
    let defined = folio_numbers();
    let responses = fields_of("commands_that_only_brokers_send_are_refused");
    let omitted = listed_under("Fields that responses omit");

    let mut faults = Vec::new();
    for Field { numbers, name } in pulsar_fields() {
        let is_listed = omitted.iter().any(|listed| is_within(name, listed));
        if responses.iter().any(|response| is_within(name, response.name))
            && is_listed == defined.contains(numbers)
        {
            faults.push(name);
        }
    }
    assert!(faults.is_empty(), "these fields must be either defined or listed: {faults:#?}");
}
