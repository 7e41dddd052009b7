//! A background thread that allocates and removes segment files, so that appends do not wait for either.
//!
//! # Protocol
//!
//! The writer thread requests one segment at a time and takes it when it is needed. The result is passed
//! through a mutex. If it is not ready, the writer registers itself under that mutex and parks until the
//! allocator unparks it.
//!
//! An allocation overtakes the queued removals, unless it needs their space.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use folio_sync::thread::{self, Builder, JoinHandle, Thread};
use folio_sync::unwind::{self, contained};
use folio_sync::{Arc, Mutex};

use super::Shared;
use super::segment::Segment;
use crate::storage::inbox::{Inbox, InboxLimits};
use crate::storage::layer::{Directory, capacity_error};

type AllocationResult<F> = io::Result<(Arc<Segment>, Arc<F>)>;

enum Task {
    Allocate { slot: u32, bytes: u32 },
    Remove(Arc<Segment>),
}

pub(super) struct SegmentAllocator<D: Directory> {
    tasks: Arc<Inbox<Task>>,
    handoff: Arc<Mutex<Handoff<D::File>>>,
    thread: Option<JoinHandle<()>>,
    /// The slot of the allocation that was requested and has not been taken yet.
    pending_slot: Option<u32>,
}

/// Passes the result of an allocation to the writer thread.
struct Handoff<F> {
    result: Option<AllocationResult<F>>,
    waiter: Option<Thread>,
}

impl<D: Directory> SegmentAllocator<D> {
    pub(super) fn start(shared: Arc<Shared<D>>) -> io::Result<Self> {
        let tasks = Arc::new(Inbox::new(InboxLimits { max_items: usize::MAX, max_weight: 0 }));
        let handoff = Arc::new(Mutex::new(Handoff { result: None, waiter: None }));
        let (inbox, sink) = (Arc::clone(&tasks), Arc::clone(&handoff));
        let run = move || serve(&shared, &inbox, &sink);
        let thread = Builder::new().name("folio-segments".to_owned()).spawn(run)?;
        Ok(Self { tasks, handoff, thread: Some(thread), pending_slot: None })
    }

    /// Returns `true` if an allocation was requested and has not been taken yet.
    pub(super) fn has_pending(&self) -> bool {
        self.pending_slot.is_some()
    }

    /// Queues the allocation of the file for `slot`. No other allocation may be pending.
    pub(super) fn request_allocation(&mut self, slot: u32, bytes: u32) {
        // The queue is unbounded and stays open until `self` is dropped.
        if self.tasks.try_push(Task::Allocate { slot, bytes }, 0).is_ok() {
            self.pending_slot = Some(slot);
        }
    }

    /// Queues the removal of a free segment.
    pub(super) fn request_removal(&self, segment: Arc<Segment>) {
        // The queue is unbounded and stays open until `self` is dropped.
        let _queued = self.tasks.try_push(Task::Remove(segment), 0);
    }

    /// Waits for the pending allocation and returns its slot and result, or `None` if none is pending.
    pub(super) fn wait_and_take(&mut self) -> Option<(u32, AllocationResult<D::File>)> {
        let slot = self.pending_slot.take()?;
        loop {
            let mut handoff = self.handoff.lock();
            if let Some(result) = handoff.result.take() {
                return Some((slot, result));
            }
            handoff.waiter = Some(thread::current());
            drop(handoff);
            thread::park();
        }
    }
}

/// Runs the tasks until the inbox is closed and empty.
fn serve<D: Directory>(shared: &Shared<D>, inbox: &Inbox<Task>, handoff: &Mutex<Handoff<D::File>>) {
    let mut tasks = Vec::new();
    let mut removals = VecDeque::new();
    let remove_all = |removals: &mut VecDeque<Arc<Segment>>| {
        removals.drain(..).for_each(|segment| contained(|| shared.files.remove(&segment)));
    };

    while inbox.wait((!removals.is_empty()).then_some(Duration::ZERO)) {
        inbox.try_recv_all(&mut tasks);
        for task in tasks.drain(..) {
            match task {
                Task::Remove(segment) => removals.push_back(segment),
                Task::Allocate { slot, bytes } => {
                    let mut result = allocate_segment(shared, slot, bytes);
                    let lacks_space = result.as_ref().is_err_and(|error| capacity_error(error).is_some());
                    if lacks_space && !removals.is_empty() {
                        remove_all(&mut removals);
                        result = allocate_segment(shared, slot, bytes);
                    }
                    complete_allocation(handoff, result);
                }
            }
        }

        if let Some(segment) = removals.pop_front() {
            contained(|| shared.files.remove_gradually(&segment));
        }
    }
    remove_all(&mut removals);
}

fn allocate_segment<D: Directory>(shared: &Shared<D>, slot: u32, bytes: u32) -> AllocationResult<D::File> {
    let result = unwind::catch(|| shared.files.allocate(slot, bytes));
    result.unwrap_or_else(|payload| {
        unwind::discard(payload);
        Err(io::Error::other("the allocation panicked"))
    })
}

fn complete_allocation<F>(handoff: &Mutex<Handoff<F>>, result: AllocationResult<F>) {
    let mut handoff = handoff.lock();
    handoff.result = Some(result);
    let waiter = handoff.waiter.take();
    drop(handoff);
    if let Some(waiter) = waiter {
        waiter.unpark();
    }
}

impl<D: Directory> Drop for SegmentAllocator<D> {
    fn drop(&mut self) {
        self.tasks.close();
        if let Some(Err(payload)) = self.thread.take().map(JoinHandle::join) {
            unwind::discard(payload);
        }
    }
}
