//! Repairs a cluster whose etcd is from before a topic was deleted and created again.

use std::collections::BTreeMap;

use folio::Server;
use folio_broker::ledger::storage::{Change, Expected, MetadataStore};
use folio_broker::ledger::{LedgerFactory, RepairReport, ask, wait};
use folio_cluster::Cluster;
use folio_test_support::wait_until;
use folio_wire::protocol::command::ErrorCode;
use folio_wire::{Entry, Metadata, with_schema_version};

use super::Brokers;
use crate::client::{Client, change, http, send_entry};
use crate::compaction::{await_run, compacted, values};
use crate::schemas::{get_schema, record, register};

const NAMESPACE: &str = "namespaces/public/default";
const T: &str = "persistent/public/default/t";

/// Gives `topic` its first schema, and publishes a message of it whose payload is its `fields`.
fn publish(brokers: &Brokers, topic: &str, fields: &str) {
    assert_eq!(register(brokers.server(0), topic, fields), Ok(0));

    let mut metadata = Metadata::new("producer", 0, 1);
    metadata.partition_key = Some(fields.as_bytes());
    let entry = Entry::new(metadata, fields.as_bytes()).encode().unwrap();

    let mut producer = brokers.producer(topic);
    producer.write(&send_entry(0, &with_schema_version(&entry, Some(&[0; 8])).unwrap()));
    producer.receipt(0);
}

/// Returns a cluster whose topic `t` has a subscription, and a message of the schema `old`.
fn with_old_topic() -> Brokers {
    let brokers = Brokers::start_repairable(1);
    brokers.consumer("t", "billing");
    publish(&brokers, "t", "old");
    brokers
}

fn recreate(brokers: &Brokers, fields: &str) {
    change(brokers.server(0), "DELETE", &format!("{T}?force=true"), "");
    publish(brokers, "t", fields);
}

fn first_schema(server: &Server, topic: &str) -> Result<String, ErrorCode> {
    let response = get_schema(server, topic, Some(&[0; 8]));
    let code = response.error();
    response.schema.map(|schema| String::from_utf8(schema.data).unwrap()).ok_or(code)
}

fn compacted_values(server: &Server, topic: &str) -> Vec<String> {
    let mut reader = Client::connect(server.address());
    reader.succeed(&compacted(topic, |_| ()));
    values(&mut reader)
}

/// Starts a broker, and returns the messages of each held topic that has any.
///
/// A message is followed by `?` if its schema is missing. It must not have another schema than its own.
fn messages(brokers: &mut Brokers, report: &RepairReport) -> BTreeMap<String, String> {
    let index = brokers.add();
    let server = brokers.server(index);

    let mut messages = BTreeMap::new();
    for topic in report.held.iter().filter(|name| !name.starts_with("folio://")) {
        brokers.producer(topic);
        let mut texts = compacted_values(server, topic);
        for text in &mut texts {
            match first_schema(server, topic) {
                Ok(schema) => {
                    assert_eq!(schema, record(text), "{topic} decodes its message with another schema");
                }
                Err(_) => text.push('?'),
            }
        }

        if !texts.is_empty() {
            messages.insert(topic.clone(), texts.join(" "));
        }
    }
    messages
}

/// Asserts the [`messages`] of all topics. A `*` stands for the ID in the name of a `lost+found` topic.
#[track_caller]
fn assert_messages(brokers: &mut Brokers, report: &RepairReport, expected: &[&str]) {
    let describe = |(topic, texts): (String, String)| match topic.strip_prefix("lost+found-") {
        Some(rest) => {
            assert!(report.to_string().contains(&format!("\"lost+found-{}\"", &rest[..16])), "{report}");
            format!("lost+found-*{}: {texts}", &rest[16..])
        }
        None => format!("{topic}: {texts}"),
    };

    let mut found: Vec<_> = messages(brokers, report).into_iter().map(describe).collect();
    found.sort();
    assert_eq!(found, expected, "{report}");
}

#[test]
fn a_recreated_topic_does_not_get_the_schemas_of_the_deleted_one() {
    let mut brokers = with_old_topic();
    let saved = brokers.engines.save();
    recreate(&brokers, "new");

    brokers.restore_etcd(&saved);
    let report = brokers.repair();
    assert_messages(&mut brokers, &report, &["lost+found-*: old", "t: new?"]);
    assert!(report.to_string().contains(r#"versions 0 to 0 of "persistent://public/default/t""#), "{report}");

    let server = brokers.server(0);
    assert_eq!(register(server, "t", "new"), Ok(0));
    assert_eq!(first_schema(server, "t"), Ok(record("new")));
    assert_eq!(Client::consumer(server, "t", "billing").texts(1), "new");
}

#[test]
fn each_deleted_topic_is_separated_even_if_etcd_knew_none() {
    let mut brokers = Brokers::start_repairable(1);
    let saved = brokers.engines.save();
    publish(&brokers, "t", "first");
    recreate(&brokers, "second");
    recreate(&brokers, "third");

    brokers.restore_etcd(&saved);
    let report = brokers.repair();
    assert_messages(&mut brokers, &report, &["lost+found-*: first?", "lost+found-*: second?", "t: third?"]);
}

#[test]
fn partitions_on_two_brokers_are_separated_after_the_deletion_of_their_topic_or_namespace() {
    for deleted in [&format!("{T}/partitions"), NAMESPACE] {
        let mut brokers = Brokers::start_repairable(2);
        let mut partitions = [0, 1].map(|index| brokers.topic_on(index, "t-partition"));
        partitions.sort();
        let suffixes = partitions.each_ref().map(|name| &name[1..]);
        let indexes = partitions.iter().map(|name| name["t-partition-".len()..].parse::<u32>().unwrap());
        let count = (indexes.max().unwrap() + 1).to_string();

        let create = |fields| {
            change(brokers.server(0), "PUT", &format!("{T}/partitions"), &count);
            for partition in &partitions {
                publish(&brokers, partition, fields);
            }
        };
        create("old");
        let saved = brokers.engines.save();

        change(brokers.server(0), "DELETE", &format!("{deleted}?force=true"), "");
        if deleted == NAMESPACE {
            change(brokers.server(0), "PUT", NAMESPACE, "");
        }
        create("new");

        brokers.restore_etcd(&saved);
        let report = brokers.repair();
        let old = suffixes.map(|suffix| format!("lost+found-*{suffix}: old"));
        let new = suffixes.map(|suffix| format!("t{suffix}: new?"));
        assert_messages(&mut brokers, &report, &[&old[0], &old[1], &new[0], &new[1]]);
    }
}

#[test]
fn a_compacted_snapshot_stays_with_its_schemas() {
    let compact = |brokers: &Brokers| {
        change(brokers.server(0), "PUT", &format!("{T}/compaction"), "");
        assert_eq!(await_run(brokers.server(0), T)["status"], "SUCCESS");
    };

    for is_new_compacted in [false, true] {
        let mut brokers = with_old_topic();
        compact(&brokers);
        let saved = brokers.engines.save();
        recreate(&brokers, "new");
        if is_new_compacted {
            compact(&brokers);
        }

        brokers.restore_etcd(&saved);
        let report = brokers.repair();
        assert_messages(&mut brokers, &report, &["lost+found-*: old", "t: new?"]);
    }
}

#[test]
fn a_deletion_without_later_messages_is_undone_for_good() {
    let mut brokers = with_old_topic();
    let saved = brokers.engines.save();
    change(brokers.server(0), "DELETE", &format!("{T}?force=true"), "");

    brokers.restore_etcd(&saved);
    let report = brokers.repair();
    assert_messages(&mut brokers, &report, &["t: old"]);

    // The journal still has the purge, and this message has a later ledger.
    let saved = brokers.engines.save();
    publish(&brokers, "t", "old");
    brokers.restore_etcd(&saved);
    let report = brokers.repair();
    assert_messages(&mut brokers, &report, &["t: old old"]);
}

#[test]
fn a_deletion_that_etcd_knows_moves_nothing() {
    let mut brokers = with_old_topic();
    recreate(&brokers, "new");
    let saved = brokers.engines.save();
    publish(&brokers, "t", "new");

    brokers.restore_etcd(&saved);
    let report = brokers.repair();
    assert_messages(&mut brokers, &report, &["t: new new"]);
    assert_eq!(report.held, ["t"]);
}

fn write(cluster: &Cluster, key: &str, value: Option<Vec<u8>>) {
    let change = Change { key: key.to_owned(), expected: Expected::Any, value: value.map(Into::into) };
    wait(ask(|done| cluster.metadata().commit(vec![change], done))).unwrap();
}

#[test]
fn a_purge_that_was_interrupted_before_it_was_settled_gives_no_message_another_schema() {
    let mut brokers = with_old_topic();
    recreate(&brokers, "new");
    let cluster = brokers.engines.link().connect_without_packing().unwrap();
    write(&cluster, "schema/settled", None);
    wait(cluster.close()).unwrap();

    let saved = brokers.engines.save();
    publish(&brokers, "t", "new");
    brokers.restore_etcd(&saved);
    let report = brokers.repair();
    assert_messages(&mut brokers, &report, &["t: new? new?"]);

    // The repair has taken the new schemas for the purged ones, and has kept them.
    let kept =
        report.other_losses.iter().find_map(|loss| loss.split('"').find(|part| part.starts_with("lost+")));
    assert_eq!(first_schema(brokers.server(0), kept.unwrap()), Ok(record("new")));
}

#[test]
fn a_deletion_keeps_the_schemas_until_the_bucket_has_its_record() {
    let brokers = Brokers::start_repairable(1);
    let server = brokers.server(0);
    assert_eq!(register(server, "t", "old"), Ok(0));

    brokers.link(0).set_bucket_reachable(false);
    assert_eq!(http(server, "DELETE", &format!("{T}?force=true"), "").0, 503);
    assert_eq!(first_schema(server, "t"), Ok(record("old")));

    brokers.link(0).set_bucket_reachable(true);
    wait_until("the deletion succeeds", || http(server, "DELETE", &format!("{T}?force=true"), "").0 == 204);
    assert_eq!(register(server, "t", "new"), Ok(0));
}

#[test]
fn a_repetition_of_the_repair_has_the_same_result() {
    for is_settled in [false, true] {
        let mut brokers = with_old_topic();
        let saved = brokers.engines.save();
        recreate(&brokers, "new");
        brokers.restore_etcd(&saved);

        // The first attempt ends after it has moved the schemas and the ledgers.
        let interrupted = brokers.engines.link().repair_with(|cluster, report| {
            folio::repair_topics(cluster, report)?;
            if !is_settled {
                write(cluster, "schema/settled", None);
            }
            Err::<(), folio::Error>(folio_cluster::Error::Etcd("interrupted".to_owned()).into())
        });
        assert!(interrupted.unwrap_err().to_string().contains("interrupted"));

        let report = brokers.repair();
        assert_eq!(report.to_string().matches("which was created again").count(), 1, "{report}");
        assert_messages(&mut brokers, &report, &["lost+found-*: old", "t: new?"]);
    }
}

#[test]
fn a_copy_of_old_entries_does_not_count_as_new_for_its_high_id() {
    let mut brokers = with_old_topic();
    brokers.producer("t").publish(0, b"(lost)");
    publish(&brokers, "t", "old");
    let saved = brokers.engines.save();
    recreate(&brokers, "new");
    brokers.restore_etcd(&saved);
    brokers.engines.lose_objects_with(b"(lost)").unwrap();

    // The entry after the gap is copied. Had it been the last upload of a killed broker, it would be in its topic.
    let mut copy = 0;
    let report = brokers.engines.link().repair_with(|cluster, report| {
        copy = cluster.copied_ledgers()?.pop_first().unwrap();
        cluster.move_ledgers([(copy, "t".to_owned())].into(), Vec::new(), report)?;
        folio::repair_topics(cluster, report)
    });

    let messages = messages(&mut brokers, &report.unwrap());
    assert_eq!((&*messages["t"], &*messages[&format!("lost+found-{copy}")]), ("new?", "old?"));
}

#[test]
fn no_disputed_version_is_served_if_brokers_have_run_on_the_snapshot() {
    let mut brokers = with_old_topic();
    let saved = brokers.engines.save();
    recreate(&brokers, "new");

    brokers.restore_etcd(&saved);
    brokers.add();
    publish(&brokers, "t", "old");
    brokers.restore_etcd(&brokers.engines.save());

    let report = brokers.repair();
    assert!(report.has_diverged, "{report}");
    assert_messages(&mut brokers, &report, &["t: old? old? new?"]);
    assert_ne!(register(brokers.server(0), "t", "new"), Ok(0));
}

#[test]
fn a_number_that_only_a_compacted_value_names_is_reserved() {
    let mut brokers = Brokers::start_repairable(1);
    let saved = brokers.engines.save();
    publish(&brokers, "t", "a");
    change(brokers.server(0), "PUT", &format!("{T}/compaction"), "");
    await_run(brokers.server(0), T);

    change(brokers.server(0), "PUT", &format!("{T}/unload"), "");
    brokers.producer("t").publish(1, b"raw");
    brokers.restore_etcd(&saved);

    let report = brokers.engines.link().repair_with(|cluster, report| {
        let factory = LedgerFactory::builder().with_stores(cluster.log(), cluster.metadata()).unwrap();
        let first = wait(factory.find("t")).unwrap().unwrap().ledger_ids[0];
        wait(factory.close()).unwrap();

        // As after a trim, the log keeps only the later message, which has no schema.
        cluster.move_ledgers([(first, "trimmed".to_owned())].into(), Vec::new(), report)?;
        folio::repair_topics(cluster, report)
    });
    let report = report.unwrap().to_string();
    assert!(report.contains(r#"versions 0 to 0 of "persistent://public/default/t""#), "{report}");
}
