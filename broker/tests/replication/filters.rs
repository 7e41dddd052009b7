//! Which entries a remote receives, and how the copies differ from them.

use std::time::Duration;

use folio_broker::{Publish, RemoteOptions, Topic};
use folio_wire::{Entry, Properties};

use crate::helpers::{change, link, log, open, run, sequences, status, to_eu};
use crate::support::node::{TestNode, batch, entry_at, producer, publish, retain_all, send};

/// Returns the origin and sequence ID of each entry.
fn origins(node: &TestNode, topic: &Topic) -> Vec<(Option<String>, u64)> {
    let origin =
        |entry: Entry<'_>| (entry.metadata.replicated_from.map(str::to_owned), entry.metadata.sequence_id);
    log(node, topic).iter().map(|entry| origin(Entry::parse(&entry.payload).unwrap())).collect()
}

#[test]
fn clusters_that_replicate_to_each_other_store_each_entry_once() {
    for count in [2, 3] {
        let names = &["us", "eu", "asia"][..count];
        let nodes: Vec<_> = names.iter().map(|_| TestNode::new(retain_all())).collect();
        let all: Vec<_> = nodes.iter().collect();
        for (from, to) in
            (0..count).flat_map(|from| (0..count).map(move |to| (from, to))).filter(|(from, to)| from != to)
        {
            link(&nodes[from], &nodes[to], RemoteOptions::geo(names[from], names[to]));
        }
        let producers: Vec<_> = nodes.iter().map(|node| node.topic_with(20)).collect();
        run(&all);
        for (local, (node, (topic, _))) in names.iter().zip(nodes.iter().zip(&producers)) {
            let stored = origins(node, topic);
            assert_eq!(stored.len(), 20 * count);
            for name in names {
                let origin = (name != local).then(|| (*name).to_owned());
                assert!(
                    stored
                        .iter()
                        .filter(|(from, _)| *from == origin)
                        .map(|(_, sequence)| *sequence)
                        .eq(0..20)
                );
            }
            for remote in topic.remotes() {
                assert_eq!(
                    (remote.backlog, remote.replicated, remote.skipped),
                    (0, 20, 20 * (count as u64 - 1))
                );
            }
        }
    }
}

#[test]
fn replicate_to_selects_the_clusters() {
    let [us, eu, asia] = [(); 3].map(|()| TestNode::new(retain_all()));
    let topic = link(&us, &eu, to_eu());
    link(&us, &asia, RemoteOptions::geo("us", "asia"));
    let (_, mut producer) = us.topic_with(0);
    let lists: [&[&str]; 5] = [&[], &["eu"], &["asia"], &["us", "asia", "eu"], &["__local__"]];
    for (sequence, clusters) in (0..).zip(lists) {
        send(&mut producer, sequence, |metadata| metadata.set_replicate_to(clusters));
    }
    run(&[&us, &eu, &asia]);
    assert_eq!(
        (sequences(&eu, &eu.topic()), sequences(&asia, &asia.topic())),
        (vec![0, 1, 3], vec![0, 2, 3])
    );
    assert_eq!((status(&topic).backlog, status(&topic).skipped), (0, 2));
}

#[test]
fn copy_keeps_its_metadata_but_not_its_transaction() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    link(&us, &eu, to_eu());
    let (_, mut producer) = us.topic_with(0);
    send(&mut producer, 7, |metadata| {
        (metadata.properties, metadata.partition_key) =
            (Properties::from(&[("trace", "7")]), Some(&b"key"[..]));
        (metadata.txn_least_bits, metadata.txn_most_bits) = (Some(1), Some(2));
    });
    let _ = producer.publish(batch("one", 8, 3));
    run(&[&us, &eu]);
    let copies = log(&eu, &eu.topic());
    let Entry { metadata, payload, .. } = Entry::parse(&copies[0].payload).unwrap();
    assert_eq!((payload, metadata.producer_name, metadata.sequence_id), (&b"message"[..], "producer", 7));
    assert_eq!(
        (metadata.properties.get("trace"), metadata.partition_key),
        (Some(&b"7"[..]), Some(&b"key"[..]))
    );
    assert_eq!(
        (metadata.replicated_from, metadata.txn_least_bits, metadata.txn_most_bits),
        (Some("us"), None, None)
    );
    assert_eq!((copies.len(), eu.topic().statistics().messages), (2, 4));
}

#[test]
fn expired_and_malformed_entries_are_skipped() {
    let mut options = retain_all();
    options.message_ttl = Some(Duration::from_secs(600));
    let (us, eu) = (TestNode::new(options), TestNode::new(retain_all()));
    us.advance(Duration::from_secs(3_600));
    let topic = link(&us, &eu, to_eu());
    let ((_, mut producer), now_ms) = (us.topic_with(0), us.clock_minutes() * 60_000);
    let payloads =
        [entry_at("one", 0, now_ms - 660_000), "not an entry".into(), entry_at("one", 2, now_ms - 500_000)];
    for (sequence, payload) in (0..).zip(payloads) {
        let _ = producer.publish(Publish::new(sequence, payload));
    }
    run(&[&us, &eu]);
    assert_eq!(
        (sequences(&eu, &eu.topic()), status(&topic).skipped, status(&topic).backlog),
        (vec![2], 2, 0)
    );
}

#[test]
fn shadow_is_an_unfiltered_copy_with_its_own_positions() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    link(&eu, &us, RemoteOptions::geo("eu", "us"));
    let topic = link(&us, &us, RemoteOptions::shadow("us", "us", "audit"));
    let audit = open(&us, "audit");
    assert_eq!(change(&us, audit.add_remote(RemoteOptions::shadow("us", "us", "archive"))), Ok(()));
    let (_, _remote_producer) = eu.topic_with(1);
    run(&[&us, &eu]);
    send(&mut producer(&topic, "local").1, 5, |metadata| metadata.set_replicate_to(&["__local__"]));
    run(&[&us, &eu]);
    for copy in [&audit, &open(&us, "archive")] {
        assert_eq!(origins(&us, copy), [0, 5].map(|sequence| (Some("us".to_owned()), sequence)));
        assert_ne!(log(&us, copy)[0].position, log(&us, &topic)[0].position);
    }
}

#[test]
fn cycle_of_shadows_ends() {
    // With a consistent name for `us`, no entry returns. Otherwise it returns once.
    for (name_of_us, copies) in [("us", 1), ("usa", 2)] {
        let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
        let topic = link(&us, &eu, RemoteOptions::shadow("us", "eu", "orders"));
        link(&eu, &us, RemoteOptions::shadow("eu", name_of_us, "orders"));
        publish(&mut producer(&topic, "one").1, [0]);
        for _ in 0..10 {
            us.run();
            eu.run();
        }
        assert_eq!((log(&us, &topic).len(), log(&eu, &eu.topic()).len()), (copies, 1));
    }
}

#[test]
fn shadow_does_not_return_geo_replicated_entries_to_their_origin() {
    let (us, eu) = (TestNode::new(retain_all()), TestNode::new(retain_all()));
    let topic = link(&us, &eu, to_eu());
    link(&eu, &us, RemoteOptions::shadow("eu", "us", "orders"));
    link(&eu, &us, RemoteOptions::shadow("eu", "us", "audit"));
    publish(&mut producer(&topic, "one").1, [0]);
    run(&[&us, &eu]);
    assert_eq!((sequences(&us, &topic), sequences(&us, &open(&us, "audit"))), (vec![0], vec![0]));
}
