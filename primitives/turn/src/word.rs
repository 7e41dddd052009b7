//! The atomic state word that tracks a turn's ownership and pending demand.
//!
//! ```text
//!  63            32 31                       17 16                        2 1   0
//! +----------------+---------------------------+---------------------------+-----+
//! |   generation   |      urgent demand        |        soft demand        |phase|
//! +----------------+---------------------------+---------------------------+-----+
//! ```
//!
//! Any thread may set demand bits. Only the owner clears them or moves the phase out of `RUNNING`. Every
//! transition to `RUNNING` increments the generation and creates a [`Held`] token, and every transition from
//! `RUNNING` consumes that token.

use std::fmt;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::step;

use crate::demand::Demand;
use crate::outcome::Recorded;

const PHASE: u64 = 0b11;
/// The state has no owner, and any demand makes the turn runnable.
const IDLE: u64 = 0b00;
/// A thread owns the state.
const RUNNING: u64 = 0b01;
/// A queued job owns the state.
const QUEUED: u64 = 0b10;
/// The state has no owner, and only urgent demand makes the turn runnable.
const WAITING: u64 = 0b11;

const DEMAND_SHIFT: u32 = 2;
const DEMAND: u64 = (Demand::ALL.bits() as u64) << DEMAND_SHIFT;
const GENERATION: u64 = 1 << (DEMAND_SHIFT + Demand::BITS);

/// A token that proves ownership of the state.
///
/// It is neither `Copy` nor `Clone`. Exactly one exists while the phase is `RUNNING`, and none otherwise.
#[derive(Debug)]
#[must_use = "dropping the token leaves the turn owned forever"]
pub(crate) struct Held {
    generation: u64,
}

impl Held {
    fn into_generation(self) -> u64 {
        self.generation
    }
}

/// The generation in which a job was queued, used to detect stale rejections.
#[derive(Clone, Copy)]
pub(crate) struct QueuedBy {
    generation: u64,
}

/// The reason ownership could not be acquired.
pub(crate) enum NotOwned {
    /// A thread or queued job already owns the state and is responsible for the demand.
    Elsewhere,
    /// There is no demand, or the turn is waiting and has only soft demand.
    Nothing,
}

/// The phase to enter when releasing ownership.
#[derive(Clone, Copy)]
pub(crate) enum Leave {
    Idle,
    Waiting,
}

pub(crate) struct Word(AtomicU64);

fn demand(word: u64) -> Demand {
    Demand::from_bits(u32::try_from((word & DEMAND) >> DEMAND_SHIFT).expect("demand should fit in 32 bits"))
}

fn bits(demand: Demand) -> u64 {
    u64::from(demand.bits()) << DEMAND_SHIFT
}

/// Returns the generation bits of `word`, without shifting them.
fn generation(word: u64) -> u64 {
    word & !(GENERATION - 1)
}

/// Returns `word` with its phase replaced.
fn with_phase(word: u64, phase: u64) -> u64 {
    (word & !PHASE) | phase
}

/// Returns `word` with the phase set to `RUNNING` and the generation incremented.
fn entered(word: u64) -> u64 {
    with_phase(word.wrapping_add(GENERATION), RUNNING)
}

/// Returns `Ok` if the turn is runnable: idle with any demand, or waiting with urgent demand.
fn ownable(word: u64) -> Result<(), NotOwned> {
    match word & PHASE {
        IDLE if !demand(word).is_empty() => Ok(()),
        WAITING if demand(word).is_urgent() => Ok(()),
        IDLE | WAITING => Err(NotOwned::Nothing),
        _ => Err(NotOwned::Elsewhere),
    }
}

impl Word {
    pub(crate) fn new() -> Self {
        Self(AtomicU64::new(IDLE))
    }

    /// Adds demand and returns whether the caller must run the turn.
    pub(crate) fn record(&self, demand: Demand) -> Recorded {
        // Release: publishes the caller's mailbox writes; pairs with the Acquire in `take`.
        let before = step!("turn.record", self.0.fetch_or(bits(demand), Ordering::Release));

        // Consider only this call's demand. If urgent demand is already pending, the thread that recorded it
        // is responsible for running the turn.
        match ownable(with_phase(bits(demand), before & PHASE)) {
            Ok(()) => Recorded::MustRun,
            Err(NotOwned::Elsewhere) => Recorded::Seen,
            Err(NotOwned::Nothing) => Recorded::Waits,
        }
    }

    /// Acquires ownership of an unowned turn that has demand to run, and returns the ownership token.
    pub(crate) fn own(&self) -> Result<Held, NotOwned> {
        // Relaxed: the CAS validates this value. It is at least as recent as the caller's `record`, so any
        // owner observed here will see that demand.
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            ownable(word)?;

            // Acquire: makes the previous owner's writes visible; pairs with the Release in `leave`,
            // `recover` and `give_up`. Relaxed on failure: the value is only used to retry.
            match step!(
                "turn.own",
                self.0.compare_exchange_weak(word, entered(word), Ordering::Acquire, Ordering::Relaxed)
            ) {
                Ok(_) => return Ok(Held { generation: generation(entered(word)) }),
                Err(found) => word = found,
            }
        }
    }

    /// Assigns ownership of a runnable turn to a job about to be submitted (idle or waiting to queued).
    pub(crate) fn own_for_job(&self) -> Result<QueuedBy, NotOwned> {
        // Relaxed: as in `own`.
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            ownable(word)?;

            // Relaxed: this thread does not access the state. The read-modify-write continues the previous
            // owner's release sequence, so `claim` and `take_back` synchronize with that owner. Relaxed on
            // failure: the value is only used to retry.
            match step!(
                "turn.schedule",
                self.0.compare_exchange_weak(
                    word,
                    with_phase(word, QUEUED),
                    Ordering::Relaxed,
                    Ordering::Relaxed
                )
            ) {
                Ok(_) => return Ok(QueuedBy { generation: generation(word) }),
                Err(found) => word = found,
            }
        }
    }

    /// Transfers ownership to a job about to be submitted (running to queued).
    pub(crate) fn hand_on(&self, held: Held) -> QueuedBy {
        // Release: publishes the state to the thread that runs the job; pairs with the Acquire in `claim`.
        let before = step!("turn.yield", self.0.fetch_xor(RUNNING ^ QUEUED, Ordering::Release));
        debug_assert_eq!(
            (before & PHASE, generation(before)),
            (RUNNING, held.generation),
            "only the current owner may transfer ownership"
        );

        QueuedBy { generation: held.into_generation() }
    }

    /// Acquires ownership for a job that is being run or dropped (queued to running).
    ///
    /// Returns `None` if ownership was already taken, which happens if the executor reported a rejection but
    /// kept the job.
    pub(crate) fn claim(&self) -> Option<Held> {
        // Relaxed: the CAS validates this value.
        let mut word = self.0.load(Ordering::Relaxed);
        let mut is_latest = false;

        loop {
            if word & PHASE != QUEUED {
                if is_latest {
                    return None;
                }

                // Relaxed: a read-modify-write always reads the latest value, so the claim succeeds even if
                // the executor passes jobs between threads without synchronization.
                word = self.0.fetch_or(0, Ordering::Relaxed);
                is_latest = true;
                continue;
            }

            // Acquire: makes the previous owner's writes visible; pairs with the Release in `hand_on`,
            // `leave`, `recover` and `give_up`. Relaxed on failure: the value is only used to retry.
            match step!(
                "turn.claim",
                self.0.compare_exchange_weak(word, entered(word), Ordering::Acquire, Ordering::Relaxed)
            ) {
                Ok(_) => return Some(Held { generation: generation(entered(word)) }),
                Err(found) => word = found,
            }
        }
    }

    /// Reclaims ownership from a rejected job (queued to running).
    ///
    /// Returns `None` if the rejection is stale because the job has already claimed ownership.
    pub(crate) fn take_back(&self, by: QueuedBy) -> Option<Held> {
        // Relaxed: the CAS validates this value.
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            if word & PHASE != QUEUED || generation(word) != by.generation {
                return None;
            }

            // Acquire: makes the previous owner's writes visible; pairs with the Release in `leave`,
            // `recover` and `give_up`. Relaxed on failure: the value is only used to retry.
            match step!(
                "turn.take_back",
                self.0.compare_exchange_weak(word, entered(word), Ordering::Acquire, Ordering::Relaxed)
            ) {
                Ok(_) => return Some(Held { generation: generation(entered(word)) }),
                Err(found) => word = found,
            }
        }
    }

    /// Clears and returns the pending demand. Only the owner may call this.
    pub(crate) fn take(&self) -> Demand {
        // Relaxed: if this load misses demand, a later `take` or the CAS in `leave` observes it.
        if demand(self.0.load(Ordering::Relaxed)).is_empty() {
            return Demand::NONE;
        }

        // Acquire: makes the recording threads' mailbox writes visible; pairs with the Release in `record`.
        demand(step!("turn.take", self.0.fetch_and(!DEMAND, Ordering::Acquire)))
    }

    /// Releases ownership (running to idle or waiting).
    ///
    /// Returns the token in `Err` if pending demand would make the turn runnable in the new phase.
    pub(crate) fn leave(&self, held: Held, how: Leave) -> Result<(), Held> {
        let phase = match how {
            Leave::Idle => IDLE,
            Leave::Waiting => WAITING,
        };

        // Relaxed: the CAS validates this value.
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            let left = with_phase(word, phase);
            if ownable(left).is_ok() {
                return Err(held);
            }

            // Release: publishes the state to the next owner; pairs with the Acquire in `own`, `claim` and
            // `take_back`. Relaxed on failure: the value is only used to retry.
            match step!(
                "turn.leave",
                self.0.compare_exchange_weak(word, left, Ordering::Release, Ordering::Relaxed)
            ) {
                Ok(_) => return Ok(()),
                Err(found) => word = found,
            }
        }
    }

    /// Atomically records the demand `left` and releases ownership after a panic (running to idle).
    ///
    /// If other demand is pending, records `left` but keeps ownership and returns the token in `Err`.
    pub(crate) fn recover(&self, held: Held, left: Demand) -> Result<(), Held> {
        // Relaxed: the CAS validates this value.
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            let has_new_demand = !demand(word).is_empty();
            let next = with_phase(word, if has_new_demand { RUNNING } else { IDLE }) | bits(left);

            // Release: publishes the state together with the recovery demand; pairs with the Acquire in
            // `own`, `claim` and `take_back`. Relaxed on failure: the value is only used to retry.
            match step!(
                "turn.recover",
                self.0.compare_exchange_weak(word, next, Ordering::Release, Ordering::Relaxed)
            ) {
                Ok(_) if has_new_demand => return Err(held),
                Ok(_) => return Ok(()),
                Err(found) => word = found,
            }
        }
    }

    /// Releases ownership unconditionally, leaving any demand pending (running to idle).
    pub(crate) fn give_up(&self, held: Held) {
        // Release: publishes the state to the next owner; pairs with the Acquire in `own`, `claim` and
        // `take_back`.
        let before = step!("turn.give_up", self.0.fetch_xor(RUNNING ^ IDLE, Ordering::Release));
        let generation_of_owner = held.into_generation();
        debug_assert_eq!(
            (before & PHASE, generation(before)),
            (RUNNING, generation_of_owner),
            "only the current owner may release ownership"
        );
    }
}

impl fmt::Debug for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Relaxed: the value is only used for diagnostics.
        let word = self.0.load(Ordering::Relaxed);
        let phase = match word & PHASE {
            IDLE => "idle",
            RUNNING => "running",
            QUEUED => "queued",
            _ => "waiting",
        };

        f.debug_struct("Word")
            .field("phase", &phase)
            .field("demand", &demand(word))
            .field("generation", &(generation(word) / GENERATION))
            .finish()
    }
}
