//! Replicates a topic under seeded faults, and checks the guarantees of the `replicate` module.

use std::time::Duration;

use folio_broker::{Message, Producer, RemoteError, RemoteOptions, RemoteState, RemoteStatus, Topic};
use folio_ledger::storage::StoreError;
use folio_ledger::{Policy, Position};
use folio_test_support::Random;
use folio_wire::Entry;

use crate::helpers::{SECOND, change, counted, live_payloads, log, run, status, to_eu};
use crate::network::Network;
use crate::support::node::{TestNode, producer, retain_all, send};
use crate::support::seeds::{Counts, run_seeds};

const STEPS: usize = 1_500;

#[expect(clippy::struct_excessive_bools, reason = "each tracks a separate invariant")]
struct World {
    random: Random,
    options: RemoteOptions,
    network: Network,
    topic: Topic,
    producer: Producer,
    us: TestNode,
    eu: TestNode,
    published: u64,
    is_paused: bool,
    /// Reads that earlier replicators left in flight.
    orphaned_reads: usize,
    /// Whether the last read has failed.
    must_back_off: bool,
    /// Whether a response, a timer or a new connection may have allowed a retry since the last read began.
    may_retry: bool,
    /// Whether a read has failed since the last send.
    has_read_failed: bool,
    counts: Counts,
}

impl World {
    fn new(seed: u64) -> Self {
        let (mut random, mut topic_options, mut options) = (Random::new(seed), retain_all(), to_eu());
        let mut pick = |values: &[usize]| values[random.index(values).unwrap()];
        let ledger = &mut topic_options.ledger;
        (ledger.max_entries_per_ledger, ledger.min_roll_age) = (pick(&[20, 10_000]) as u64, Duration::ZERO);
        ledger.completion = [Policy::Inline, Policy::Affine][pick(&[0, 1])];
        (options.max_pending, options.read_batch) = (pick(&[1, 4, 50]), pick(&[1, 3, 500]));
        options.step_budget = pick(&[1, 2, 64]).try_into().unwrap();
        let cache_bytes = pick(&[0, 0, 1 << 20]) as u64;
        let us = TestNode::with_cache(topic_options.clone(), cache_bytes);
        let (eu, network) = (TestNode::new(topic_options), Network::default());
        us.broker.register_cluster("eu", network.clone());
        let (topic, producer) = us.topic_with(0);
        assert_eq!(change(&us, topic.add_remote(options.clone())), Ok(()));
        if cache_bytes == 0 {
            us.storage.map_payloads(counted);
        }
        us.storage.hold_reads(true);
        Self {
            random,
            options,
            network,
            topic,
            producer,
            us,
            eu,
            published: 0,
            is_paused: false,
            orphaned_reads: 0,
            must_back_off: false,
            may_retry: false,
            has_read_failed: false,
            counts: Counts::new(),
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn links(&self) -> usize {
        self.network.0.lock().links.len()
    }

    fn sends(&self) -> u64 {
        self.network.0.lock().sends
    }

    /// Picks the newest link, or sometimes an older one.
    fn link(&mut self) -> Option<usize> {
        let age = [0, 0, 0, 0, 1, 2][self.random.below(6_usize)];
        self.links().checked_sub(1 + age)
    }

    fn step(&mut self) {
        match self.random.below(1_000) {
            0..80 => self.publish(),
            80..330 => self.run_replicator(),
            330..430 => drop(self.us.worker.run_next()),
            430..520 => self.answer_reads(false),
            520..640 => drop(self.link().map(|link| self.network.forward(link, &self.eu.broker.connector()))),
            640..720 => drop(self.eu.worker.run_next() | self.eu.dispatcher.run_next()),
            720..780 => run(&[&self.eu]),
            780..900 => self.respond(),
            900..950 => {
                let time = [SECOND / 10, SECOND, 5 * SECOND][self.random.below(3_usize)];
                self.may_retry = true;
                self.us.timers.advance(time);
                self.eu.timers.advance(time);
            }
            _ => self.inject_fault(),
        }
        self.check();
    }

    fn publish(&mut self) {
        for _ in 0..=self.random.below(4) {
            let clusters: &[&str] = if self.random.below(5) == 0 { &["asia"] } else { &[] };
            send(&mut self.producer, self.published, |metadata| metadata.set_replicate_to(clusters));
            self.published += 1;
        }
    }

    /// Runs one job of the replicator. Sometimes a response arrives in the middle of a send.
    fn run_replicator(&mut self) {
        if let (0, Some(link)) = (self.random.below(4), self.link()) {
            let (network, storage) = (self.network.clone(), self.us.storage.clone());
            self.network.0.lock().during_send = Some(Box::new(move || {
                let reads = storage.held_reads();
                network.respond(link);
                if storage.held_reads() != reads {
                    network.0.lock().violations.push("a read started during a send");
                }
            }));
            self.may_retry = true;
        }
        let (sends, reads, links) = (self.sends(), self.us.storage.held_reads(), self.links());
        self.us.dispatcher.run_next();
        self.network.0.lock().during_send = None;
        let sent = self.sends() - sends;
        assert!(sent <= self.options.step_budget.div_ceil(2).into(), "a turn exceeded its budget");
        assert!(sent == 0 || !self.is_paused, "a paused remote was sent entries");
        self.has_read_failed &= sent == 0;
        self.may_retry |= self.links() > links;
        if self.us.storage.held_reads() > reads {
            assert!(!self.is_paused, "a paused remote started a read");
            assert!(!self.must_back_off || self.may_retry, "a failed read was retried at once");
            self.must_back_off = false;
            // An acknowledgement that arrived during a send has not been applied yet.
            self.may_retry &= sent > 0;
        }
    }

    fn answer_reads(&mut self, fails: bool) {
        let (held, sends) = (self.us.storage.held_reads(), self.sends());
        if fails && held > 0 {
            self.count("read errors");
            // A read that already has entries of an earlier ledger succeeds with those.
            let is_single_ledger = self.topic.options().ledger.max_entries_per_ledger > 1_000;
            self.must_back_off = self.orphaned_reads == 0 && is_single_ledger;
            self.has_read_failed = true;
        }
        self.us.storage.fail_reads(fails);
        self.us.storage.answer_reads();
        self.us.storage.fail_reads(false);
        // If the read of a gap fails, the cache reads the whole range from storage, which may succeed.
        self.must_back_off &= self.us.cache.options().budget == 0 || self.us.storage.held_reads() == 0;
        self.orphaned_reads = 0;
        assert_eq!(self.sends(), sends, "entries were sent from the read's callback");
    }

    fn respond(&mut self) {
        let Some(link) = self.link() else { return };
        let before = (status(&self.topic).backlog, self.us.storage.held_reads(), self.sends());
        self.may_retry |= self.network.respond(link);
        let after = (status(&self.topic).backlog, self.us.storage.held_reads(), self.sends());
        assert_eq!(after, before, "the remote's callback used the cursor");
    }

    fn inject_fault(&mut self) {
        match self.random.below(22) {
            0..6 => self.answer_reads(true),
            6..8 if self.us.storage.held_reads() > 0
                && self.topic.options().ledger.completion == Policy::Affine =>
            {
                self.count("rejected completions");
                self.us.worker.refuse_next(1);
                self.answer_reads(false);
                self.us.worker.refuse_next(0);
                self.has_read_failed = true;
            }
            8 => {
                self.count("refused hand-overs");
                [&self.us, &self.eu][usize::from(self.random.below(2) == 0)].dispatcher.refuse_next(1);
            }
            9 => {
                self.count("failed appends");
                self.eu.storage.fail_appends(self.random.below(2), [StoreError::Full]);
            }
            10 => {
                self.count("failed sends");
                self.network.0.lock().panics_on_send = true;
            }
            11..13 => {
                self.count("disconnects");
                self.link().into_iter().for_each(|link| self.network.cut(link));
            }
            13..15 => self.report_on_closed_link(),
            15..17 => self.network.0.lock().is_congested = self.random.below(3) == 0,
            17 => self.set_paused(true),
            18 if self.random.below(2) == 0 => self.crash_destination(),
            19 if self.random.below(2) == 0 => self.crash_source(),
            _ if self.is_paused => self.set_paused(false),
            _ => {}
        }
    }

    /// Reports an ack and an error on a closed link. Any effect would lose entries or stop replication.
    fn report_on_closed_link(&mut self) {
        let state = self.network.0.lock();
        let closed = state.links.iter().rfind(|link| !link.is_open && !link.sent.is_empty());
        let Some(source) = closed.map(|link| link.source.clone()) else { return };
        drop(state);
        self.count("late events");
        source.acknowledged(Position::LATEST);
        source.failed(RemoteError::permanent("late"));
    }

    fn set_paused(&mut self, is_paused: bool) {
        self.count("pauses and resumes");
        let change_state = if is_paused { Topic::pause_remote } else { Topic::resume_remote };
        assert_eq!(change(&self.us, change_state(&self.topic, "eu")), Ok(()));
        (self.is_paused, self.may_retry) = (is_paused, true);
        if is_paused {
            self.assert_terminated();
        }
    }

    fn assert_terminated(&mut self) {
        assert!(self.network.0.lock().links.iter().all(|link| !link.is_open), "a producer is open");
        assert!(!self.topic.ledger().cursors()[0].is_open, "the cursor is open");
        self.orphaned_reads = self.us.storage.held_reads();
    }

    fn crash_destination(&mut self) {
        self.count("destination crashes");
        let next = self.eu.successor();
        (0..self.links()).for_each(|link| self.network.cut(link));
        drop(std::mem::replace(&mut self.eu, next));
    }

    fn crash_source(&mut self) {
        self.count("source crashes");
        // The old replicator then terminates without running, which closes its connection.
        self.us.dispatcher.close();
        let next = self.us.successor();
        self.us.storage.hold_reads(false);
        drop(std::mem::replace(&mut self.us, next));
        self.us.broker.register_cluster("eu", self.network.clone());
        self.topic = self.us.topic();
        self.us.storage.hold_reads(true);
        self.producer = producer(&self.topic, "one").1;
        self.may_retry = true;
        self.orphaned_reads = 0;
    }

    fn check(&mut self) {
        assert_eq!(self.network.0.lock().violations, [""; 0]);
        let status = status(&self.topic);
        if status.state == RemoteState::Stopped {
            self.assert_terminated();
        }
        assert!(self.us.dispatcher.queued() <= 1, "more than one turn is queued");
        // With a cache, one read has a storage read for each gap in it.
        let is_cached = self.us.cache.options().budget > 0;
        assert!(
            is_cached || self.us.storage.held_reads() <= 1 + self.orphaned_reads,
            "two reads are in flight"
        );
        assert!(status.in_flight <= self.options.max_pending as u64, "the window is exceeded");
        if self.us.dispatcher.queued() + self.us.worker.queued() + self.us.storage.held_reads() == 0 {
            assert_eq!(live_payloads(), 0, "an entry was not released");
            self.check_idle(&status);
        }
    }

    fn check_idle(&self, status: &RemoteStatus) {
        let state = self.network.0.lock();
        let open: Vec<_> = state.links.iter().filter(|link| link.is_open).collect();
        assert_eq!(
            open.len(),
            usize::from(status.state == RemoteState::Connected),
            "wrong number of open links: {status:?}"
        );
        let Some(link) = open.first() else { return };
        assert!(!link.has_failed, "a failed connection is still in use");
        let in_flight = link.sent.iter().filter(|sent| Some(**sent) > link.acknowledged).count();
        assert_eq!(status.in_flight, in_flight as u64, "an entry was not counted once");
        // Otherwise an acknowledgement or the retry timer wakes the replicator.
        if in_flight == 0 && !self.has_read_failed {
            assert_eq!(status.backlog, 0, "the replicator is idle with a backlog");
        }
    }

    /// Ends the faults and lets only time pass. Nothing else may be needed to drain the backlog.
    fn drain(&mut self) {
        if self.is_paused {
            self.set_paused(false);
        }
        self.eu.storage.fail_appends(0, []);
        for _ in 0..10_000 {
            self.us.storage.answer_reads();
            run(&[&self.us, &self.eu]);
            let mut has_moved = self.us.storage.held_reads() > 0;
            for link in 0..self.links() {
                has_moved |=
                    self.network.forward(link, &self.eu.broker.connector()) | self.network.respond(link);
            }
            if !has_moved && status(&self.topic).backlog == 0 {
                return;
            } else if !has_moved {
                self.us.timers.advance(10 * SECOND);
                self.eu.timers.advance(10 * SECOND);
            }
        }
        panic!("the backlog does not drain: {:?}", status(&self.topic));
    }

    fn verify(mut self) -> Counts {
        self.us.storage.hold_reads(false);
        let metadata = |entry: &Message| {
            let metadata = Entry::parse(&entry.payload).unwrap().metadata;
            (metadata.sequence_id, metadata.replicate_to().next().is_none())
        };
        let mut expected = log(&self.us, &self.topic);
        expected.retain(|entry| metadata(entry).1);
        let positions: Vec<_> = expected.iter().map(|entry| entry.position).collect();
        for link in self.network.0.lock().links.iter().filter(|link| !link.sent.is_empty()) {
            let first = positions.binary_search(&link.sent[0]).expect("a filtered entry was sent");
            assert!(positions[first..].starts_with(&link.sent), "sent out of order: {:?}", link.sent);
            assert!(
                positions[..first].last().copied() <= link.acknowledged_before,
                "a new connection did not rewind"
            );
        }
        let destination = self.eu.topic();
        let stored = log(&self.eu, &destination);
        assert!(
            stored.iter().map(metadata).eq(expected.iter().map(metadata)),
            "not stored once and in order"
        );
        *self.counts.entry("duplicates").or_default() += destination.statistics().duplicates;
        *self.counts.entry("replicated").or_default() += stored.len() as u64;

        self.us.broker.unload_topic("orders").on_complete(drop);
        run(&[&self.us]);
        self.assert_terminated();
        // The links and the destination refer to each other.
        (0..self.links()).for_each(|link| self.network.cut(link));
        self.counts
    }
}

fn simulate(seed: u64) -> Counts {
    let mut world = World::new(seed);
    for _ in 0..STEPS {
        world.step();
    }
    world.drain();
    world.verify()
}

#[test]
fn entries_are_stored_once_and_in_order_through_faults() {
    let kinds = [
        "read errors",
        "rejected completions",
        "refused hand-overs",
        "failed appends",
        "failed sends",
        "disconnects",
        "late events",
        "pauses and resumes",
        "destination crashes",
        "source crashes",
        "duplicates",
        "replicated",
    ];
    run_seeds(160, &kinds, simulate);
}
