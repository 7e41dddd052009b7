//! Request IDs, requests about topics and schemas, and the commands that are refused.

use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, TopicFilter};

use super::encoding::{bytes, number, raw_frame};
use super::verdicts::fields_of;
use super::{TOPIC, TOPIC_PATH, attempt, error, post, producer_with, property, subscribe_with};
use crate::client::{Client, assert_not_allowed, change, server};
use crate::schemas::{avro, consume, get_or_create, get_schema, produce};

/// Sends each command that `verdicts.txt` lists for `test`, and asserts that it is refused for one of `causes`.
fn assert_commands_are_refused(test: &str, causes: &[&str]) {
    let server = server();
    let mut client = Client::connect(server.address());

    for command in fields_of(test) {
        client.write(&raw_frame(command.numbers.parse().unwrap(), &[]));
        let (code, message) = match client.response() {
            Command::Error(error) => (error.error(), error.message),
            Command::ScalableSubscribeResponse(response) => (response.error(), response.message.unwrap()),
            Command::ScalableTopicsUpdate(update) => (update.error(), update.message.unwrap()),
            other => panic!("{}: {other:?}", command.name),
        };
        assert_eq!(code, ErrorCode::NotAllowed, "{}", command.name);
        assert!(causes.iter().any(|cause| message.contains(cause)), "{}: {message}", command.name);
    }
}

#[test]
fn commands_that_only_brokers_send_are_refused() {
    assert_commands_are_refused("commands_that_only_brokers_send_are_refused", &["only brokers send"]);
}

#[test]
fn commands_of_missing_features_are_refused() {
    let causes = ["unsupported command", "scalable topics"];
    assert_commands_are_refused("commands_of_missing_features_are_refused", &causes);
}

#[test]
fn each_response_repeats_the_id_of_its_request() {
    let server = server();
    let mut client = Client::connect(server.address());

    for field in fields_of("each_response_repeats_the_id_of_its_request") {
        let (kind, id_field) = field.numbers.split_once('.').unwrap();
        client.write(&raw_frame(kind.parse().unwrap(), &number(id_field.parse().unwrap(), 4_711)));

        let response = format!("{:?}", client.response()).replace("Some(", "");
        assert!(response.contains("request_id: 4711"), "{}: {response}", field.name);
    }
}

#[test]
fn unknown_values_of_enums_are_refused() {
    let server = server();
    let listing = message!(command::GetTopics { namespace: "public/default".to_owned(), filter: Some(9) });

    for (request, cause) in [
        (subscribe_with(|request| request.subscription_type = 9), "subscription type 9"),
        (subscribe_with(|request| request.initial_position = Some(9)), "initial position 9"),
        (producer_with(|request| request.access_mode = Some(9)), "access mode 9"),
        (Command::GetTopics(listing), "listing mode 9"),
    ] {
        assert_not_allowed(&attempt(&server, &request).1, cause);
    }
}

#[test]
fn a_request_can_ask_not_to_create_its_topic() {
    let server = server();
    let mut client = Client::connect(server.address());
    let subscribe = subscribe_with(|request| request.force_topic_creation = Some(false));
    assert_eq!(error(&client.request(&subscribe)), Some(ErrorCode::TopicNotFound));

    let request =
        message!(command::PartitionedMetadata { topic: TOPIC.to_owned(), auto_creation: Some(false) });
    let mut partitions = || match client.request(&Command::PartitionedMetadata(request.clone())) {
        Command::PartitionedMetadataResponse(response) => response.partitions.ok_or(response.error()),
        other => panic!("{other:?}"),
    };
    assert_eq!(partitions(), Err(ErrorCode::TopicNotFound));
    change(&server, "PUT", &format!("{TOPIC_PATH}/partitions"), "3");
    assert_eq!(partitions(), Ok(3));
}

#[test]
fn listings_and_watchers_select_their_topics() {
    let server = server();
    let names =
        ["persistent://a/b/one", "persistent://a/b/two", "non-persistent://a/b/one", "persistent://a/c/one"];
    let _producers = names.map(|name| Client::producer(&server, name));
    let mut client = Client::connect(server.address());

    for (filter, expected) in
        [(TopicFilter::Persistent, &names[..2]), (TopicFilter::NonPersistent, &names[2..3])]
    {
        let request =
            message!(command::GetTopics { namespace: "a/b".to_owned(), filter: Some(filter.into()) });
        let response = client.request(&Command::GetTopics(request));
        assert!(
            matches!(&response, Command::GetTopicsResponse(found) if found.topics == expected),
            "{response:?}"
        );
    }

    for watcher_id in [1, 2] {
        let pattern = "persistent://a/b/o.*".to_owned();
        let request = message!(command::WatchTopics { watcher_id, namespace: "a/b".to_owned(), pattern });
        let response = client.request(&Command::WatchTopics(request));
        assert!(matches!(response, Command::WatchTopicsSuccess(found) if found.topics == names[..1]));
    }
    client.succeed(&Command::CloseWatcher(message!(command::CloseWatcher { watcher_id: 1 })));
    for name in ["other", "oboe"] {
        change(&server, "PUT", &format!("persistent/a/b/{name}"), "");
        assert!(matches!(client.response(), Command::WatchTopicsUpdate(update) if update.watcher_id == 2));
    }
}

#[test]
fn only_open_sessions_follow_a_layout() {
    let server = server();
    let mut client = Client::connect(server.address());
    for session_id in [1, 2] {
        client.request(&Command::WatchLayout(message!(command::WatchLayout {
            session_id,
            topic: TOPIC.to_owned()
        })));
    }
    post(&mut client, &Command::CloseLayout(message!(command::Session { session_id: 1 })));
    client.assert_open();

    change(&server, "PUT", &format!("{TOPIC_PATH}/partitions"), "2");
    assert!(matches!(client.response(), Command::LayoutUpdate(update) if update.session_id == 2));
}

#[test]
fn each_command_registers_the_whole_schema() {
    let server = server();
    let mut schema = avro("a");
    schema.properties = property("team", "shop");

    produce(&server, "produced", Some(schema.clone())).unwrap();
    consume(&server, "consumed", schema.clone()).unwrap();
    produce(&server, "requested", None).unwrap();
    get_or_create(&server, "requested", schema.clone()).unwrap();

    for topic in ["produced", "consumed", "requested"] {
        let mut stored = get_schema(&server, topic, None).schema.unwrap();
        stored.name.clear();
        assert_eq!(stored, schema, "{topic}");
    }
}

#[test]
fn an_acknowledgement_of_an_unknown_type_is_malformed() {
    let server = server();
    let mut client = Client::connect(server.address());
    let ack = |ack_type| raw_frame(10, &[number(1, 1), number(2, ack_type)].concat());

    client.write(&ack(1));
    client.assert_open();
    client.write(&ack(2));
    client.assert_closed();
}

#[test]
fn a_subscription_with_an_unknown_key_shared_mode_is_malformed() {
    let server = server();
    let mut client = Client::connect(server.address());
    let subscribe = |mode: u64| {
        let range = [number(1, 0), number(2, 100)].concat();
        let policy = [number(1, mode), bytes(3, &range)].concat();
        let name = bytes(2, mode.to_string().as_bytes());
        let key_shared = number(3, 3);
        let consumer_id = number(4, mode);
        raw_frame(
            4,
            &[bytes(1, TOPIC.as_bytes()), name, key_shared, consumer_id, bytes(17, &policy)].concat(),
        )
    };

    for mode in [0, 1] {
        client.write(&subscribe(mode));
        assert!(matches!(client.response(), Command::Success(_)));
    }
    client.write(&subscribe(2));
    client.assert_closed();
}
