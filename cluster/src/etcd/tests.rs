//! Tests of the failover rules on simulated members, with paused time.

use std::future::pending;
use std::time::Duration;

use folio_sync::Mutex;
use tokio::time::{Instant, sleep};

use super::failover::{Attempt, DEADLINE, Failover, Failure, Hedge};
use crate::kv::KvError;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone)]
enum Behavior {
    /// Answers after the delay.
    Answer(Duration),
    Fail(Failure),
    Hang,
}

const HEALTHY: Behavior = Behavior::Answer(Duration::ZERO);

fn down() -> Behavior {
    Behavior::Fail(Failure::NotApplied("refused".to_owned()))
}

struct Members {
    failover: Failover,
    behaviors: Mutex<[Behavior; 3]>,
    term: Mutex<u64>,
    /// The member of each attempt, by kind of request.
    reads: Mutex<Vec<usize>>,
    writes: Mutex<Vec<usize>>,
}

impl Members {
    fn new(behaviors: [Behavior; 3]) -> Self {
        Self {
            failover: Failover::new(["a", "b", "c"].map(str::to_owned).into()),
            behaviors: Mutex::new(behaviors),
            term: Mutex::new(1),
            reads: Mutex::default(),
            writes: Mutex::default(),
        }
    }

    /// Returns members of which the first has just answered, and then changed to `behaviors`.
    async fn verified(behaviors: [Behavior; 3]) -> Self {
        let members = Self::new([HEALTHY; 3]);
        assert_eq!(members.hedged(Hedge::READ).await, Ok(0));
        members.reads.lock().clear();
        *members.behaviors.lock() = behaviors;
        members
    }

    /// Returns attempts that reply with the index of their member.
    fn attempt<'a>(&'a self, log: &'a Mutex<Vec<usize>>) -> Box<Attempt<'a, usize>> {
        Box::new(move |member| {
            log.lock().push(member);
            let behavior = self.behaviors.lock()[member].clone();
            Box::pin(async move {
                match behavior {
                    Behavior::Answer(delay) => sleep(delay).await,
                    Behavior::Fail(failure) => return Err(failure),
                    Behavior::Hang => pending().await,
                }
                Ok((member, *self.term.lock()))
            })
        })
    }

    async fn hedged(&self, hedge: Hedge) -> Result<usize, KvError> {
        self.failover.hedged(hedge, &*self.attempt(&self.reads)).await
    }

    async fn write(&self) -> Result<usize, KvError> {
        self.failover.write(&*self.attempt(&self.writes), &*self.attempt(&self.reads)).await
    }

    async fn elect(&self, delay: Duration, behaviors: [Behavior; 3]) {
        sleep(delay).await;
        *self.term.lock() += 1;
        *self.behaviors.lock() = behaviors;
    }
}

#[tokio::test(start_paused = true)]
async fn read_skips_failed_and_hung_members_and_stays_with_the_one_that_answers() {
    let (members, start) = (Members::new([down(), Behavior::Hang, HEALTHY]), Instant::now());
    assert_eq!(members.hedged(Hedge::READ).await, Ok(2));
    assert_eq!(members.hedged(Hedge::READ).await, Ok(2));
    assert_eq!(*members.reads.lock(), [0, 1, 2, 2]);
    assert_eq!(start.elapsed(), SECOND);
}

#[tokio::test(start_paused = true)]
async fn slow_read_is_not_abandoned_or_repeated_at_one_member() {
    let members = Members::new([const { Behavior::Answer(Duration::from_secs(6)) }; 3]);
    assert_eq!(members.hedged(Hedge::READ).await, Ok(0));
    assert_eq!(*members.reads.lock(), [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn renewal_reaches_the_successor_of_a_hung_leader_within_a_second() {
    for millis in (1_000..2_500).step_by(100) {
        let (members, start) = (Members::new([const { Behavior::Hang }; 3]), Instant::now());
        let election = Duration::from_millis(millis);
        let elect = members.elect(election, [Behavior::Hang, HEALTHY, HEALTHY]);
        let (renewed, ()) = tokio::join!(members.hedged(Hedge::LEASE), elect);
        assert!(matches!(renewed, Ok(1 | 2)));
        assert!(start.elapsed() <= election + SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn outage_fails_all_requests_at_the_deadline_and_names_each_cause() {
    let (members, start) = (Members::new([down(), Behavior::Hang, down()]), Instant::now());
    let results = tokio::join!(members.hedged(Hedge::READ), members.write(), members.write());
    for result in <[_; 3]>::from(results) {
        assert_eq!(result, Err(KvError::Unavailable("a: refused; b: no response; c: refused".to_owned())));
    }
    assert_eq!(start.elapsed(), DEADLINE);
    assert_eq!(*members.writes.lock(), [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn write_that_was_not_applied_waits_for_an_election() {
    let members = Members::verified([down(), down(), down()]).await;
    let (written, ()) = tokio::join!(members.write(), members.elect(SECOND * 3, [down(), HEALTHY, down()]));
    assert_eq!(written, Ok(1));
    assert_eq!(*members.writes.lock(), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn uncertain_write_is_not_repeated_and_the_next_one_moves() {
    for behavior in [Behavior::Hang, Behavior::Fail(Failure::Uncertain("reset".to_owned()))] {
        let (members, start) = (Members::verified([behavior, HEALTHY, HEALTHY]).await, Instant::now());
        assert!(matches!(members.write().await, Err(KvError::Unknown(_))));
        assert_eq!(members.write().await, Ok(1));
        assert_eq!(*members.writes.lock(), [0, 1]);
        assert!(start.elapsed() <= SECOND * 3);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_write_is_abandoned_early_only_after_an_election() {
    for (terms, expected) in [(1, SECOND * 2), (0, DEADLINE)] {
        let (members, start) = (Members::verified([Behavior::Hang, HEALTHY, HEALTHY]).await, Instant::now());
        let recover = async {
            sleep(SECOND / 2).await;
            *members.term.lock() += terms;
            *members.behaviors.lock() = [HEALTHY; 3];
        };
        assert!(matches!(tokio::join!(members.write(), recover).0, Err(KvError::Unknown(_))));
        assert_eq!(start.elapsed(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn writes_after_an_idle_time_share_a_probe_and_avoid_a_hung_member() {
    let members = Members::verified([Behavior::Hang, HEALTHY, HEALTHY]).await;
    sleep(SECOND * 5).await;
    assert_eq!(tokio::join!(members.write(), members.write()), (Ok(1), Ok(1)));
    assert_eq!(*members.reads.lock(), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn refusal_is_returned_without_trying_other_members() {
    let members =
        Members::verified([Behavior::Fail(Failure::Refused(KvError::NoLease)), HEALTHY, HEALTHY]).await;
    assert_eq!(members.write().await, Err(KvError::NoLease));
    assert_eq!(members.hedged(Hedge::LEASE).await, Err(KvError::NoLease));
}
