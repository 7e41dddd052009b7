//! How a topic's remotes follow the settings of its namespace.

use folio_broker::{RemoteOptions, wait};
use folio_test_support::{TempDir, wait_until};
use folio_wire::protocol::Command;

use super::forwarder::Forwarder;
use super::{
    NAMESPACE, builder, cluster_data, pair, publish, receive, remotes, replicate, set_clusters, start, text,
    wait_for_error, wait_until_replicated,
};
use crate::client::{Client, ID, change, http, producer};

#[test]
fn exactly_the_messages_after_the_change_are_copied() {
    let (us, eu) = (start("us"), start("eu"));
    let mut connected = Client::producer(&us, "open");
    connected.publish(0, b"old");
    publish(&us, "closed", "old");
    wait(us.broker().unload_topic("closed")).unwrap();
    replicate(&us, "us", &[("eu", eu.address())]);
    connected.publish(1, b"new");
    for topic in ["closed", "created", "other/namespace/topic"] {
        publish(&us, topic, "new");
    }
    for topic in ["open", "closed", "created"] {
        wait_until_replicated(&us, topic);
        assert_eq!(text(&eu, topic), "new", "{topic}");
    }
    assert_eq!(remotes(&us, "other/namespace/topic"), []);
}

#[test]
fn removing_a_cluster_drops_its_backlog_but_not_the_remotes_of_the_program() {
    let (us, eu, own) = (start("us"), start("eu"), start("own"));
    let forwarder = Forwarder::new(None);
    replicate(&us, "us", &[("eu", forwarder.address)]);
    publish(&us, "orders", "old");
    us.broker().register_cluster("own", own.broker().connector());
    let topic = wait(us.broker().existing_topic("orders")).unwrap();
    wait(topic.add_remote(RemoteOptions::geo("us", "own"))).unwrap();
    let names = || topic.remotes().into_iter().map(|remote| remote.name).collect::<Vec<_>>();
    assert_eq!(names(), ["eu", "own"]);

    set_clusters(&us, r#"["us"]"#);
    assert_eq!(names(), ["own"]);
    forwarder.state().target = Some(eu.address());
    set_clusters(&us, r#"["us","eu"]"#);
    publish(&us, "orders", "new");
    wait_until_replicated(&us, "orders");
    assert_eq!([text(&eu, "orders"), text(&own, "orders")], ["new", "oldnew"]);
}

#[test]
fn a_backlog_is_sent_after_a_restart_and_an_unload_without_a_client() {
    let (directory, eu, forwarder) = (TempDir::new("replication-restart"), start("eu"), Forwarder::new(None));
    let us = builder("us").open(directory.path()).unwrap();
    replicate(&us, "us", &[("eu", forwarder.address)]);
    publish(&us, "orders", "abc");
    us.shutdown().unwrap();
    forwarder.state().target = Some(eu.address());
    let us = builder("us").open(directory.path()).unwrap();
    assert_eq!(receive(&eu, "orders", 3), "abc");

    let unreachable = Forwarder::new(None);
    assert_eq!(http(&us, "POST", "clusters/eu", &cluster_data(unreachable.address)).0, 200);
    wait_for_error(&us, "orders", "cannot connect");
    publish(&us, "orders", "de");
    wait(us.broker().unload_topic("orders")).unwrap();
    unreachable.state().target = Some(eu.address());
    assert_eq!(receive(&eu, "orders", 5), "abcde");
}

#[test]
fn a_topic_of_the_embedding_program_is_copied_from_its_start() {
    let (us, eu) = pair();
    let producer = wait(us.broker().producer("orders")).unwrap();
    wait(producer.send("a").unwrap()).unwrap();
    assert_eq!(receive(&eu, "orders", 1), "a");
}

#[test]
fn a_deleted_topic_is_not_created_again() {
    let (us, eu) = pair();
    publish(&us, "deleted", "a");
    publish(&us, "unloaded", "a");
    wait_until_replicated(&us, "deleted");
    wait(us.broker().force_delete_topic("deleted")).unwrap();
    wait(us.broker().unload_topic("unloaded")).unwrap();
    wait_until("the unloaded topic is open", || us.broker().open_topics().contains(&"unloaded".to_owned()));
    assert_eq!(us.broker().open_topics(), ["unloaded"]);
    assert_eq!(text(&eu, "deleted"), "a");
}

#[test]
fn the_dispatch_rate_applies_to_existing_remotes() {
    let ((us, _eu), path) = (pair(), format!("{NAMESPACE}/replicatorDispatchRate"));
    publish(&us, "orders", "a");
    let rate = || remotes(&us, "orders").remove(0).options.rate;
    change(&us, "POST", &path, r#"{"dispatchThrottlingRateInMsg":10,"dispatchThrottlingRateInByte":-1}"#);
    assert_eq!((rate().messages, rate().bytes), (10, 0));
    assert!(http(&us, "GET", &path, "").1.contains(r#""dispatchThrottlingRateInMsg":10"#));
    assert_eq!(http(&us, "POST", &path, r#"{"ratePeriodInSecond":2}"#).0, 412);
    change(&us, "DELETE", &path, "");
    assert_eq!((rate().messages, http(&us, "GET", &path, "")), (0, (200, String::new())));
}

#[test]
fn a_topic_that_is_created_again_during_the_deletion_of_its_namespace_is_not_replicated() {
    let (us, _eu) = pair();
    // Topics are deleted in the order of their names, so the producer reconnects while these remain.
    for index in 0..50 {
        change(&us, "PUT", &format!("persistent/public/default/later-{index}"), "");
    }
    let mut client = Client::producer(&us, "first");
    std::thread::scope(|scope| {
        scope.spawn(|| change(&us, "DELETE", &format!("{NAMESPACE}?force=true"), ""));
        assert!(matches!(client.response(), Command::CloseProducer(_)));
        wait_until("the producer has reconnected", || {
            matches!(client.request(&producer("first", ID)), Command::ProducerSuccess(_))
        });
    });
    client.publish(0, b"local");
    assert_eq!(remotes(&us, "first"), []);
}

#[test]
fn nothing_is_sent_to_a_deleted_cluster() {
    let (us, eu) = (start("us"), start("eu"));
    assert_eq!(http(&us, "PUT", "clusters/eu", &cluster_data(eu.address())).0, 200);
    let topic = wait(us.broker().create_topic("orders")).unwrap();
    wait(topic.add_remote(RemoteOptions::geo("us", "eu"))).unwrap();
    publish(&us, "orders", "a");
    wait_until_replicated(&us, "orders");
    change(&us, "DELETE", "clusters/eu", "");
    publish(&us, "orders", "b");
    wait_for_error(&us, "orders", "has been deleted");
    assert_eq!(text(&eu, "orders"), "a");
}

#[test]
fn a_start_with_the_wrong_cluster_name_neither_loses_nor_repeats_messages() {
    let (directory, eu, unreachable) = (TempDir::new("replication-name"), start("eu"), Forwarder::new(None));
    let us = builder("us").open(directory.path()).unwrap();
    publish(&us, "orders", "old");
    replicate(&us, "us", &[("eu", eu.address())]);
    publish(&us, "orders", "ab");
    wait_until_replicated(&us, "orders");
    assert_eq!(http(&us, "POST", "clusters/eu", &cluster_data(unreachable.address)).0, 200);
    wait_for_error(&us, "orders", "cannot connect");
    publish(&us, "orders", "cd");
    us.shutdown().unwrap();

    let error = builder("eu").open(directory.path()).unwrap_err();
    assert!(matches!(&error, folio::Error::Config(cause) if cause.contains("`clusterName`")), "{error}");
    let misnamed = builder("other").open(directory.path()).unwrap();
    publish(&misnamed, "orders", "e");
    misnamed.shutdown().unwrap();

    unreachable.state().target = Some(eu.address());
    let us = builder("us").open(directory.path()).unwrap();
    publish(&us, "orders", "f");
    wait_until_replicated(&us, "orders");
    assert_eq!(text(&eu, "orders"), "abcdef");
}
