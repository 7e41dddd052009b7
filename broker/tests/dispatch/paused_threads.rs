//! Pauses one thread just before or after an atomic step of dispatch, and checks that others make progress.

use std::thread;

use folio_broker::{AckError, CloseReason, SubscriptionType};
use folio_ledger::{Policy, Position};
use folio_sync::Arc;
use folio_sync::test_util::pause::{Stop, When};

use crate::support::node::{ConsumerEvent, TestNode, join, retain_all, watch};
use crate::support::{Inbox, TestSubscription, TopicFixture};

/// The number of permits that are granted, one at a time, while the thread is paused.
const ROUNDS: i64 = 10_000;

/// The number of messages that are delivered during setup.
const BEFORE: i64 = 10;

/// The additional permits that the paused thread grants or takes, and the messages that use them.
const MORE: i64 = 5;

const END: i64 = BEFORE + ROUNDS + MORE;

/// The executors that the other threads may run. The paused thread is inside any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Runs {
    Both,
    Worker,
    Dispatcher,
}

/// A subscription whose only consumer has received all messages and used all its permits.
struct Setup {
    fixture: TopicFixture,
    inbox: Arc<Inbox>,
    subscription: TestSubscription,
}

impl Setup {
    fn new(completion: Policy) -> Self {
        let fixture = TopicFixture::with(|options| options.completion = completion);
        let (inbox, subscription) = fixture.exclusive();
        fixture.publish(0..BEFORE, 1);
        subscription.flow(0, u32::try_from(BEFORE).unwrap());
        fixture.run();
        let setup = Self { fixture, inbox, subscription };
        setup.assert_delivered(BEFORE);
        setup
    }

    #[track_caller]
    fn assert_delivered(&self, end: i64) {
        assert!(self.inbox.entries().into_iter().eq(0..end), "{} of {end}", self.inbox.count());
    }

    fn flow(&self, permits: i64) {
        self.subscription.flow(0, u32::try_from(permits).unwrap());
    }
}

/// Runs `operation` until it pauses at the step `at`. One thread then publishes up to `END` while another
/// grants `ROUNDS` permits. Finally `meanwhile` runs, and the operation resumes.
#[track_caller]
fn stalled(
    at: &'static str,
    when: When,
    runs: Runs,
    setup: &Setup,
    operation: impl FnOnce(&Setup) + Send,
    meanwhile: impl FnOnce(&Setup),
) {
    let stop = Stop::new(at, when);
    thread::scope(|scope| {
        let thread = scope.spawn(|| stop.run(|| operation(setup)));
        let stopped = stop.stopped();
        thread::scope(|scope| {
            scope.spawn(|| publish(setup, runs));
            scope.spawn(|| give_permits(setup, runs));
        });
        meanwhile(setup);
        assert!(!thread.is_finished(), "the thread should be paused {when:?} {at}");
        drop(stopped);
        thread.join().unwrap();
    });
    setup.fixture.run();
}

fn publish(setup: &Setup, runs: Runs) {
    for n in BEFORE..END {
        setup.fixture.enqueue(n..n + 1, 1);
        if runs != Runs::Dispatcher && n % 8 == 0 {
            setup.fixture.worker.run_all();
        }
    }
}

fn give_permits(setup: &Setup, runs: Runs) {
    for n in 0..ROUNDS {
        setup.flow(1);
        if runs != Runs::Worker && n % 8 == 0 {
            setup.fixture.dispatcher.run_all();
        }
        // Acknowledgements and statistics do not block either.
        let done = Position { ledger: 0, entry: n % BEFORE };
        let acknowledged = setup.subscription.acknowledge([done]);
        assert!([Ok(u64::from(n < BEFORE)), Err(AckError::Closed)].contains(&acknowledged));
        assert!(setup.subscription.unread() <= END.unsigned_abs() && setup.subscription.held() == 0);
    }
}

/// Permits take effect once they are added, even before the granting thread notifies the dispatcher.
#[test]
fn consumer_paused_while_granting_permits_blocks_no_delivery() {
    for (when, given) in [(When::Before, 0), (When::After, MORE)] {
        let setup = Setup::new(Policy::Inline);
        stalled(
            "dispatch.grant",
            when,
            Runs::Both,
            &setup,
            |setup| setup.flow(MORE),
            |setup| {
                setup.fixture.run();
                setup.assert_delivered(BEFORE + ROUNDS + given);
            },
        );
        setup.assert_delivered(END);
    }
}

/// When it resumes, the dispatcher uses exactly the permits that were granted meanwhile.
#[test]
fn dispatcher_paused_while_taking_permits_blocks_no_client() {
    for when in [When::Before, When::After] {
        let setup = Setup::new(Policy::Inline);
        setup.flow(MORE);
        let dispatch = |setup: &Setup| assert!(setup.fixture.dispatcher.run_all() > 0);
        stalled("dispatch.take", when, Runs::Worker, &setup, dispatch, |setup| {
            setup.assert_delivered(BEFORE);
        });
        setup.assert_delivered(END);
        setup.fixture.publish(END..END + 1, 1);
        setup.assert_delivered(END);
    }
}

/// The dispatcher waits for the result and its notification, and starts no second read.
#[test]
fn worker_paused_while_posting_a_read_result_preserves_order() {
    for when in [When::Before, When::After] {
        let setup = Setup::new(Policy::Affine);
        setup.fixture.publish(BEFORE..BEFORE + 1, 1);
        setup.flow(MORE);
        setup.fixture.dispatcher.run_all();
        assert_eq!(setup.fixture.worker.queued(), 1, "the read is in flight");
        let work = |setup: &Setup| assert!(setup.fixture.worker.run_all() > 0);
        stalled("dispatch.post", when, Runs::Dispatcher, &setup, work, |setup| {
            setup.assert_delivered(BEFORE);
        });
        setup.inbox.entries().windows(2).for_each(|pair| assert_eq!(pair[0] + 1, pair[1]));
        // One extra message was published before the pause, but the permits cover only `END` messages.
        assert_eq!(setup.inbox.count(), usize::try_from(END).unwrap());
    }
}

#[test]
fn dispatcher_paused_while_taking_a_read_result_blocks_no_client() {
    for when in [When::Before, When::After] {
        let setup = Setup::new(Policy::Inline);
        setup.fixture.worker.run_all();
        setup.flow(MORE);
        setup.fixture.enqueue(BEFORE..BEFORE + 1, 1);
        setup.fixture.worker.run_all();
        let dispatch = |setup: &Setup| assert!(setup.fixture.dispatcher.run_all() > 0);
        stalled("dispatch.fetch", when, Runs::Worker, &setup, dispatch, |setup| {
            setup.assert_delivered(BEFORE);
        });
        setup.assert_delivered(END);
    }
}

/// Delivery stops as soon as the closed flag is set, even before the dispatcher is notified.
#[test]
fn thread_paused_while_closing_stops_delivery_once_the_flag_is_set() {
    for (when, delivered) in [(When::Before, ROUNDS), (When::After, 0)] {
        let setup = Setup::new(Policy::Inline);
        stalled(
            "dispatch.close",
            when,
            Runs::Both,
            &setup,
            |setup| setup.subscription.close(),
            |setup| {
                setup.fixture.run();
                setup.assert_delivered(BEFORE + delivered);
            },
        );
        setup.flow(MORE);
        setup.fixture.run();
        setup.assert_delivered(BEFORE + delivered);
    }
}

/// Otherwise a late acknowledgement could delete a message that the seek must redeliver.
#[test]
fn seek_waits_for_an_acknowledgement_in_flight() {
    for (when, acknowledged) in [(When::Before, Err(AckError::Closed)), (When::After, Ok(10))] {
        let node = TestNode::new(retain_all());
        let (topic, _one) = node.topic_with(10);
        let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
        let (recorder, handle) = join(&subscription, "one", 100);
        node.run();
        let (positions, stop) = (recorder.positions(), Stop::new("dispatch.acknowledge", when));
        let seek = thread::scope(|scope| {
            let thread = scope.spawn(|| stop.run(|| handle.acknowledge(positions)));
            let stopped = stop.stopped();
            let seek = watch(subscription.seek(Position::EARLIEST));
            node.run();
            assert_eq!(recorder.take().pop(), Some(ConsumerEvent::Closed(CloseReason::Moved)));
            assert!(seek.is_pending(), "the seek waits for the acknowledgement");
            drop(stopped);
            assert_eq!(thread.join().unwrap(), acknowledged);
            seek
        });
        node.run();
        seek.result().unwrap();
        assert_eq!(subscription.statistics().backlog, 10);
    }
}
