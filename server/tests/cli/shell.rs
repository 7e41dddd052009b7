//! Tests `folio produce`, `folio consume` and `folio admin` against a server in the test process.

mod admin;
mod formats;
mod schemas;
mod support;
mod text;

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use folio::{Limits, Server};
use serde_json::json;

use self::support::{Shell, finish};

#[test]
fn lines_of_any_bytes_come_back_unchanged() {
    let shell = Shell::new();
    let input = b"first\n\n\xff\x00\r\nunterminated";
    assert_eq!(shell.run("produce t", input), (0, Vec::new(), String::new()));
    assert_eq!(shell.consume("-n 4"), [&input[..], b"\n"].concat());
}

#[test]
fn input_beyond_the_window_arrives_in_order() {
    let shell = Shell::new();
    let input = (0..30_000).flat_map(|number| format!("{number}\n").into_bytes()).collect::<Vec<_>>();
    assert_eq!(shell.run("produce t", &input).0, 0);
    assert!(shell.consume("-n 30000 --type key-shared") == input);
}

#[test]
fn json_has_the_key_the_properties_and_the_payload() {
    let shell = Shell::new();
    assert_eq!(shell.run("produce t -k k1 -p a=b=c -p empty= -m text -m -1", b"").0, 0);
    assert_eq!(shell.run("produce t", b"\xff").0, 0);
    let records = shell.consume_json("-n 3");
    assert_eq!(records[0]["topic"], "persistent://public/default/t");
    assert_eq!(
        (&records[0]["key"], &records[0]["properties"]),
        (&json!("k1"), &json!({"a": "b=c", "empty": ""}))
    );
    assert_eq!([&records[0]["payload"], &records[1]["payload"]], ["text", "-1"]);
    assert_eq!((records[2].get("payload"), records[2].get("key")), (None, None));
    assert_eq!(records[2]["payload_base64"], "/w==");
}

#[test]
fn a_property_that_is_given_twice_is_refused() {
    let shell = Shell::new();
    let (code, _, error) = shell.run("produce t -p a=1 -p b=1 -p a=2 -m refused", b"");
    assert!(code == 2 && error.contains(r#"the property "a" is given twice"#), "{error}");

    assert_eq!(shell.run("produce t -p a=1 -p A=2 -m stored", b"").0, 0);
    assert_eq!(shell.consume("-n 1"), b"stored\n");
}

#[test]
fn named_subscription_continues_after_the_last_printed_message() {
    let shell = Shell::new();
    assert_eq!(shell.run("produce t", b"a\nb\nc\n").0, 0);
    assert_eq!(shell.consume("-s s -n 1"), b"a\n");
    assert_eq!(shell.consume("-s s -n 2"), b"b\nc\n");
    assert_eq!(shell.subscriptions(), ["keep", "s"]);
}

#[test]
fn default_subscription_starts_at_the_end_and_leaves_nothing_behind() {
    let shell = Shell::new();
    assert_eq!(shell.run("produce t -m old", b"").0, 0);
    assert_eq!(shell.run("consume t --idle-timeout 0.2", b""), (0, Vec::new(), String::new()));
    let (code, _, error) = shell.run("consume t --idle-timeout 0.2 -n 1", b"");
    assert_eq!((code, error.as_str()), (1, "folio: timed out after 0 of 1 messages\n"));
    assert_eq!(shell.subscriptions(), ["keep"]);
}

#[test]
fn closed_output_ends_quietly_and_acknowledges_nothing() {
    let shell = Shell::new();
    assert_eq!(shell.run("produce t -m precious", b"").0, 0);
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let consumer = shell.command("consume t -s keep").stdout(writer).spawn().unwrap();
    assert_eq!(finish(consumer), (0, Vec::new(), String::new()));
    assert_eq!(shell.consume("-s keep -n 1"), b"precious\n");
}

#[test]
#[cfg(unix)]
fn lines_are_published_as_they_come_and_an_interrupt_keeps_the_acknowledgements() {
    use rustix::process::{Pid, Signal, kill_process};
    let shell = Shell::new();
    let mut consumer = shell.command("consume t -s keep").spawn().unwrap();
    let mut producer = shell.command("produce t").stdin(Stdio::piped()).spawn().unwrap();
    producer.stdin.as_mut().unwrap().write_all(b"first\nsec").unwrap();
    let mut line = String::new();
    BufReader::new(consumer.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "first\n");
    kill_process(Pid::from_child(&consumer), Signal::INT).unwrap();
    assert_eq!(finish(consumer), (0, Vec::new(), String::new()));
    producer.stdin.as_mut().unwrap().write_all(b"ond\n").unwrap();
    assert_eq!(finish(producer).0, 0);
    assert_eq!(shell.consume("-s keep -n 1"), b"second\n");
}

#[test]
#[cfg(unix)]
fn interrupt_ends_a_blocked_write_without_acknowledging_it() {
    use rustix::process::{Pid, Signal, kill_process};
    let shell = Shell::new();
    let line = [vec![b'x'; 2 << 20], vec![b'\n']].concat();
    assert_eq!(shell.run("produce t", &line).0, 0);
    let mut consumer = shell.command("consume t -s keep").spawn().unwrap();
    let mut output = consumer.stdout.take().unwrap();
    output.read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&consumer), Signal::INT).unwrap();
    assert_eq!(finish(consumer).0, 0);
    assert!(shell.consume("-s keep -n 1") == line);
}

#[test]
fn both_commands_fail_when_the_server_stops() {
    let shell = Shell::new();
    let mut consumer = shell.command("consume t -s keep").spawn().unwrap();
    let mut producer = shell.command("produce t").stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"x\n").unwrap();
    consumer.stdout.as_mut().unwrap().read_exact(&mut [0; 2]).unwrap();
    shell.server.shutdown().unwrap();
    for (code, _, error) in [finish(consumer), finish(producer)] {
        assert!(
            code == 1 && error.contains("closed by the server") | error.contains("lost the"),
            "{code}: {error}"
        );
    }
}

#[test]
fn oversize_message_is_refused_after_the_earlier_ones_are_stored() {
    let mut limits = Limits::default();
    limits.max_message_bytes = 100_000;
    let shell = Shell::with(Server::builder().limits(limits));
    let (code, _, error) =
        shell.run("produce t", &[&b"small\n"[..], &vec![b'x'; 300_000], b"\nlater\n"].concat());
    let expected = "folio: message 2 is too large: the server accepts at most 100000 bytes, including \
                    metadata; messages sent: 1, acknowledged: 1\n";
    assert_eq!((code, error.as_str()), (1, expected));
    assert_eq!(shell.run("produce t -m end", b"").0, 0);
    assert_eq!(shell.consume("-n 2"), b"small\nend\n");
}

#[test]
fn keys_select_a_partition_and_other_messages_use_all() {
    let shell = Shell::new();
    shell.create_partitions("p", 3);
    assert_eq!(shell.run("consume p -s s -n 0", b"").0, 0);
    assert_eq!(shell.run("produce p -k hello", b"keyed\nkeyed\n").0, 0);
    assert_eq!(shell.run("produce p", b"any\nany\nany\n").0, 0);
    let (code, output, error) = shell.run("consume p -s s -n 5 --json", b"");
    assert_eq!(code, 0, "{error}");
    let place = |record: serde_json::Value| {
        let partition = record["topic"].as_str().unwrap().rsplit('-').next().unwrap();
        format!("{} {partition}", record["payload"].as_str().unwrap())
    };
    let mut places: Vec<_> = support::records(&output).into_iter().map(place).collect();
    places.sort();
    // Java's `"hello".hashCode()` is 99162322, which leaves 1 when divided by 3.
    assert_eq!(places, ["any 0", "any 1", "any 2", "keyed 1", "keyed 1"]);
}

#[test]
fn bad_arguments_and_refusals_name_the_cause() {
    let shell = Shell::new();
    let _busy = shell.runtime.block_on(shell.client().consumer("t", "keep").subscribe()).unwrap();
    for (arguments, cause) in [
        ("produce t -p novalue", "expected NAME=VALUE"),
        ("produce a/b -m x", "InvalidTopicName"),
        ("consume t --idle-timeout 0", "greater than 0"),
        ("consume t --type broadcast", "possible values"),
        ("consume t -s keep", "cannot subscribe to persistent://public/default/t: "),
    ] {
        let (code, _, error) = shell.run(arguments, b"");
        assert!(code == 2 && error.contains(cause), "{arguments}: {code}: {error}");
    }
}
