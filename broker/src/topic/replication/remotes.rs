//! Holds the replicators of a topic, and runs the operations on its remotes one at a time.
//!
//! A remote is a durable cursor whose properties hold its settings.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use folio_ledger::{CursorError, Done, ManagedLedger};
use folio_sync::{Arc, Executor, Mutex};

use super::change::{Change, Target};
use super::unchecked;
use crate::backlog::CursorKind;
use crate::error::{CloseReason, ReplicationError};
use crate::options::{PayloadFormat, RemoteOptions};
use crate::publish::PendingPublish;
use crate::replicate::{Progress, RemoteState, RemoteStatus, Replicator, ReplicatorContext, StoredRemote};
use crate::util::StdArc;
use crate::util::retry::schedule;

/// The delay before a replicator that failed to start or to continue is started again.
const RESTART_DELAY: Duration = Duration::from_secs(5);

pub(super) type Reply = Done<(), ReplicationError>;

pub(super) enum Operation {
    Add(RemoteOptions),
    /// Like `Add`, but takes over an unreadable cursor that has the remote's name.
    Repair(RemoteOptions),
    Pause,
    Resume,
    Remove,
    /// Starts a new replicator with the stored settings.
    Restart,
    /// Restarts a replicator only if it is still stopped.
    RestartIfStopped,
}

struct Slot {
    progress: Arc<Mutex<Progress>>,
    replicator: Option<Replicator>,
}

#[derive(Default)]
struct State {
    /// A slot stays after its remote is removed, because it records how far the stream has got.
    slots: BTreeMap<String, Slot>,
    queue: VecDeque<(String, Operation, Reply)>,
    /// Whether an operation is in progress.
    is_busy: bool,
    close_reason: Option<CloseReason>,
}

/// The remotes of one open topic.
pub(in crate::topic) struct Remotes {
    pub(super) ledger: ManagedLedger<PendingPublish>,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) context: Arc<ReplicatorContext>,
    pub(super) format: PayloadFormat,
    /// Held only briefly.
    state: Mutex<State>,
}

impl Remotes {
    pub(super) fn new(
        ledger: ManagedLedger<PendingPublish>,
        executor: Arc<dyn Executor>,
        context: ReplicatorContext,
        format: PayloadFormat,
    ) -> Self {
        Self { ledger, executor, context: Arc::new(context), format, state: Mutex::default() }
    }

    /// Returns the cursor name and the settings of each remote.
    fn stored(&self) -> impl Iterator<Item = (String, StoredRemote)> {
        let cursors = CursorKind::Remote.cursors(&self.ledger).into_iter();
        cursors.map(|cursor| (cursor.name, StoredRemote::decode(&cursor.properties)))
    }

    /// Returns the name of the unreadable cursor of the remote `name`, which must have no readable one.
    fn unreadable_cursor(&self, name: &str) -> Option<String> {
        let expected = format!("folio.remote.{name}");
        let cursor = self.ledger.cursors().into_iter().find(|cursor| cursor.name == expected)?;
        (cursor.properties.is_empty() && CursorKind::Remote.may_be(&cursor)).then_some(expected)
    }

    /// Returns `true` if the remote whose cursor is `name` is paused, and not only because a setting is damaged.
    fn is_paused_on_request(&self, name: &str) -> bool {
        let cursor = self.ledger.cursors().into_iter().find(|cursor| cursor.name == name);
        cursor.is_some_and(|cursor| StoredRemote::decode_intact(&cursor.properties).0.is_paused)
    }

    /// Returns the progress of the remote `name`, creating its slot if necessary.
    pub(super) fn progress(&self, name: &str) -> Arc<Mutex<Progress>> {
        let max_sent = unchecked::max_sent(&self.ledger, name);
        let new_slot = || Slot { progress: Arc::new(Mutex::new(Progress::new(max_sent))), replicator: None };
        Arc::clone(&self.state.lock().slots.entry(name.to_owned()).or_insert_with(new_slot).progress)
    }

    pub(in crate::topic) fn statuses(&self) -> Vec<RemoteStatus> {
        let (now, mut statuses) = (self.context.clock.now(), Vec::new());
        for cursor in CursorKind::Remote.cursors(&self.ledger) {
            let name = StoredRemote::decode(&cursor.properties).options.name();
            let progress = self.state.lock().slots.get(&name).map(|slot| Arc::clone(&slot.progress));
            let bytes = self.ledger.bytes_from(cursor.mark_deleted);
            let Some(progress) = progress else { continue };
            let mut status = progress.lock().status(&cursor, bytes, now);
            if status.state == RemoteState::Connected && status.backlog > 0 {
                let stall = progress.lock().stall(now);
                status.stall =
                    stall.or_else(|| self.context.delivery_limits.transaction_stall(cursor.mark_deleted));
            }
            statuses.push(status);
        }
        if self.state.lock().close_reason.is_some() {
            for status in &mut statuses {
                status.state = RemoteState::Stopped;
            }
        }
        statuses.sort_by(|one, other| one.name.cmp(&other.name));
        statuses
    }

    pub(super) fn take_replicator(&self, name: &str) -> Option<Replicator> {
        self.state.lock().slots.get_mut(name)?.replicator.take()
    }

    /// Stores the replicator of the remote `name`, or terminates it if the topic has closed meanwhile.
    pub(super) fn set_replicator(&self, name: &str, replicator: Replicator) {
        let mut state = self.state.lock();
        let is_open = state.close_reason.is_none();
        let unused = match state.slots.get_mut(name) {
            Some(slot) if is_open => slot.replicator.replace(replicator),
            _ => Some(replicator),
        };
        drop(state);
        drop(unused);
    }

    /// Notifies the replicators that more entries may be read.
    pub(in crate::topic) fn wake(&self) {
        let mailbox = |slot: &Slot| slot.replicator.as_ref().map(Replicator::mailbox);
        let mailboxes: Vec<_> = self.state.lock().slots.values().filter_map(mailbox).collect();
        for mailbox in mailboxes {
            mailbox.wake();
        }
    }

    /// Terminates the replicators, and fails later operations with `reason`.
    pub(in crate::topic) fn close(&self, reason: CloseReason) {
        let mut state = self.state.lock();
        state.close_reason.get_or_insert(reason);
        let replicators: Vec<_> =
            state.slots.values_mut().filter_map(|slot| slot.replicator.take()).collect();
        drop(state);
        drop(replicators);
    }

    /// Restarts the remotes in `cluster`, or all of them.
    pub(super) fn restart_all(this: &StdArc<Self>, cluster: Option<&str>) {
        for (_, StoredRemote { options, .. }) in this.stored() {
            if cluster.is_none_or(|cluster| cluster == options.cluster) {
                // Create the slot now, so that the remote is listed while it waits in the queue.
                this.progress(&options.name());
                Self::submit(this, &options.name(), Operation::Restart, Done::new(drop));
            }
        }
    }

    /// Runs `operation` on the remote `name` after all earlier operations.
    pub(super) fn submit(this: &StdArc<Self>, name: &str, operation: Operation, done: Reply) {
        let mut state = this.state.lock();
        state.queue.push_back((name.to_owned(), operation, done));
        let is_busy = std::mem::replace(&mut state.is_busy, true);
        drop(state);
        if !is_busy {
            Self::run_next(this);
        }
    }

    /// Starts the next operation. The previous one must have finished.
    pub(super) fn run_next(this: &StdArc<Self>) {
        loop {
            let mut state = this.state.lock();
            let next = state.queue.pop_front();
            state.is_busy = next.is_some();
            let close_reason = state.close_reason;
            drop(state);
            let Some((name, operation, done)) = next else { return };
            let plan = close_reason
                .map_or_else(|| this.plan(&name, operation), |reason| Err(ReplicationError::Closed(reason)));
            match plan {
                Ok(Some((cursor, target))) => return Change::begin(this, name, cursor, target, done),
                Ok(None) => done.complete(Ok(())),
                Err(error) => done.complete(Err(error)),
            }
        }
    }

    /// Returns the name of the remote's cursor and what `operation` does to it, unless it changes nothing.
    fn plan(&self, name: &str, operation: Operation) -> Result<Option<(String, Target)>, ReplicationError> {
        let Some((cursor, stored)) = self.stored().find(|(_, stored)| stored.options.name() == name) else {
            let options = match (operation, self.unreadable_cursor(name)) {
                (Operation::Repair(options), Some(cursor)) => {
                    tracing::warn!(
                        topic = self.context.topic,
                        remote = name,
                        "repairing an unreadable remote"
                    );
                    return Ok(Some((cursor, Target::Update(StoredRemote { options, is_paused: false }))));
                }
                (Operation::Add(options) | Operation::Repair(options), _) => options,
                _ => return Err(ReplicationError::NotFound(name.to_owned())),
            };
            let cursor =
                CursorKind::Remote.unused_name(&self.ledger, name).map_err(ReplicationError::stored)?;
            return Ok(Some((cursor, Target::Create(StoredRemote { options, is_paused: false }))));
        };
        let state = self.progress(name).lock().state;
        let target = match operation {
            Operation::Add(options) => StoredRemote { options, ..stored.clone() },
            Operation::Repair(options) => {
                StoredRemote { options, is_paused: self.is_paused_on_request(&cursor) }
            }
            Operation::Pause => StoredRemote { is_paused: true, ..stored.clone() },
            Operation::Resume => StoredRemote { is_paused: false, ..stored.clone() },
            Operation::Remove => return Ok(Some((cursor, Target::Remove))),
            Operation::RestartIfStopped if state != RemoteState::Stopped => return Ok(None),
            Operation::Restart | Operation::RestartIfStopped => {
                return Ok(Some((cursor, Target::Update(stored))));
            }
        };
        let is_unchanged = state == RemoteState::Connected && target == stored;
        Ok((!is_unchanged).then_some((cursor, Target::Update(target))))
    }

    /// Records why the remote `name` has no replicator, and arranges a restart if that can help.
    pub(super) fn on_failure(
        this: &StdArc<Self>,
        name: &str,
        progress: &Mutex<Progress>,
        error: ReplicationError,
    ) {
        tracing::warn!(topic = this.context.topic, remote = name, %error, "replication stopped");
        let delay = match error {
            ReplicationError::Diverged => Some(Duration::ZERO),
            ReplicationError::Interrupted(_)
            | ReplicationError::Cursor(CursorError::Ledger(_) | CursorError::Resetting) => {
                Some(RESTART_DELAY)
            }
            _ => None,
        };
        {
            let mut progress = progress.lock();
            (progress.state, progress.last_error) = (RemoteState::Stopped, Some(error));
        }
        let (remotes, name) = (StdArc::downgrade(this), name.to_owned());
        let restart = move || {
            if let Some(remotes) = remotes.upgrade() {
                Self::submit(&remotes, &name, Operation::RestartIfStopped, Done::new(drop));
            }
        };
        // Without a timer, the remote stays stopped until it is resumed.
        let _timer = delay.and_then(|delay| schedule(&*this.context.timers, delay, restart));
    }
}
