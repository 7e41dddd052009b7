//! The memory of a batch, which the receiver lends to one batch after another.
//!
//! A batch is one pointer to its buffer. The receiver keeps one buffer, and *lends* it whenever the count of
//! [finished tasks](crate::progress) shows that its last batch has ended. The update of that count is therefore the
//! only atomic operation of such a batch. While the receiver's buffer is lent, each batch owns a new one.
//!
//! If the receiver is dropped while its buffer is lent, the buffer is freed when the count passes that batch.

use std::mem::{self, ManuallyDrop};
use std::ops::Range;
use std::ptr::NonNull;

use folio_sync::cell::UnsafeCell;
use folio_sync::{Arc, thread};

use crate::failure::{FinishError, Part};
use crate::progress::consumer::Consumer;

/// The largest buffer that an idle channel retains.
const SMALL_BYTES: usize = 32 << 10;
/// The largest buffer that is retained between two large batches. Its capacity can be twice their size.
const LARGE_BYTES: usize = 512 << 10;

/// What becomes of a buffer when its batch ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Returned,
    ReturnedWithoutMemory,
    Freed,
}

struct Contents<T> {
    tasks: Vec<T>,
    /// The positions that count as finished when the batch ends.
    positions: Range<u64>,
    fate: Fate,
    /// The thread that has received the batch, if it was already panicking.
    unwinding: Option<thread::ThreadId>,
    consumer: Arc<Consumer>,
}

/// The exclusive right to a buffer. Dropping it drops the tasks, and counts their positions as finished.
pub(super) struct Buffer<T>(NonNull<UnsafeCell<Contents<T>>>);

// SAFETY: a buffer acts as a `Box` of its contents. The count of finished tasks passes a lent one between threads.
unsafe impl<T: Send> Send for Buffer<T> {}

// SAFETY: a shared buffer gives only shared access to its tasks.
unsafe impl<T: Sync> Sync for Buffer<T> {}

impl<T> Buffer<T> {
    /// Returns a buffer that a batch owns.
    fn new(tasks: Vec<T>, positions: Range<u64>, consumer: &Arc<Consumer>) -> Self {
        let contents =
            Contents { tasks, positions, fate: Fate::Freed, unwinding: None, consumer: Arc::clone(consumer) };
        Self(NonNull::from(Box::leak(Box::new(UnsafeCell::new(contents)))))
    }

    #[inline]
    fn contents(&mut self) -> &mut Contents<T> {
        // SAFETY: the buffer is allocated until its positions have finished.
        let cell = unsafe { self.0.as_ref() };
        // SAFETY: `self` is the only right to it.
        cell.with_mut(|contents| unsafe { &mut *contents })
    }

    #[inline]
    pub(super) fn tasks(&self) -> &Vec<T> {
        // SAFETY: as in `contents`.
        let cell = unsafe { self.0.as_ref() };
        // SAFETY: as in `contents`.
        cell.with(|contents| unsafe { &(*contents).tasks })
    }

    #[inline]
    pub(super) fn tasks_mut(&mut self) -> &mut Vec<T> {
        &mut self.contents().tasks
    }

    /// Returns a buffer of `tasks` that finishes the positions in place of this one.
    pub(super) fn replace_with<U>(mut self, tasks: Vec<U>) -> Buffer<U> {
        let Contents { positions, unwinding, consumer, .. } = self.contents();
        let mut replacement = Buffer::new(tasks, mem::take(positions), consumer);
        replacement.contents().unwinding = *unwinding;

        // A lent buffer returns when the replacement ends.
        drop(self);
        replacement
    }

    /// Gives the buffer up, and counts its positions as finished. It must have no tasks.
    ///
    /// # Safety
    /// The buffer must not be used afterwards.
    #[inline]
    unsafe fn end(&mut self) {
        let contents = self.contents();
        if contents.fate == Fate::Returned && !thread::panicking() {
            let positions = contents.positions.clone();
            // The receiver may reuse or free the buffer, and the consumer, as soon as this succeeds.
            let count = NonNull::from(&contents.consumer.progress.word);
            // SAFETY: the buffer keeps the consumer allocated until then.
            if positions.is_empty() || unsafe { count.as_ref() }.try_finish(&positions) {
                return;
            }
        }
        // SAFETY: guaranteed by the caller.
        unsafe { self.end_slowly() };
    }

    /// # Safety
    /// As for [`end`](Self::end).
    #[inline(never)]
    unsafe fn end_slowly(&mut self) {
        let contents = self.contents();
        let consumer = Arc::clone(&contents.consumer);
        let positions = contents.positions.clone();
        let is_dropped_by_panic = unwinding_thread().is_some_and(|thread| contents.unwinding != Some(thread));

        match contents.fate {
            Fate::Returned => {}
            Fate::ReturnedWithoutMemory => contents.tasks = Vec::new(),
            // SAFETY: the batch owns the buffer.
            Fate::Freed => unsafe { free::<T>(self.0.cast()) },
        }

        if is_dropped_by_panic && !positions.is_empty() {
            let message = "a batch was dropped by a panic".to_owned();
            consumer
                .progress
                .record_failure(positions.start, &FinishError::Panicked { part: Part::Task, message });
        }
        consumer.finish(positions);
    }
}

impl<T> Drop for Buffer<T> {
    #[inline]
    fn drop(&mut self) {
        /// Ends the batch after its tasks have been dropped, even if a destructor panics.
        struct End<'a, T>(&'a mut Buffer<T>);

        impl<T> Drop for End<'_, T> {
            #[inline]
            fn drop(&mut self) {
                // SAFETY: the buffer is being dropped.
                unsafe { self.0.end() };
            }
        }

        End(self).0.tasks_mut().clear();
    }
}

/// Returns the ID of the current thread if it is panicking.
#[inline]
fn unwinding_thread() -> Option<thread::ThreadId> {
    thread::panicking().then(|| thread::current().id())
}

/// # Safety
/// `buffer` must come from [`Buffer::<T>::new`], and must not be used afterwards.
unsafe fn free<T>(buffer: NonNull<()>) {
    // SAFETY: guaranteed by the caller.
    let cell = unsafe { Box::from_raw(buffer.cast::<UnsafeCell<Contents<T>>>().as_ptr()) };
    // This lets loom check that the last batch's accesses happened before.
    cell.with_mut(|_| ());
}

/// The receiver's own buffer, which has no tasks unless it is lent.
pub(super) struct Lender<T> {
    buffer: NonNull<UnsafeCell<Contents<T>>>,
    /// The count of finished tasks at which the buffer is back.
    returns_at: u64,
    /// Set if the buffer's last batch needed more than a small one.
    was_large: bool,
    consumer: Arc<Consumer>,
}

// SAFETY: the lender accesses the buffer only through `&mut self`, and only while it has no tasks.
unsafe impl<T: Send> Send for Lender<T> {}

// SAFETY: as above.
unsafe impl<T> Sync for Lender<T> {}

impl<T> Lender<T> {
    pub(super) fn new(consumer: &Arc<Consumer>) -> Self {
        let buffer = ManuallyDrop::new(Buffer::new(Vec::new(), 0..0, consumer)).0;
        Self { buffer, returns_at: 0, was_large: false, consumer: Arc::clone(consumer) }
    }

    #[inline]
    fn is_back(&self) -> bool {
        self.consumer.progress.count() >= self.returns_at
    }

    /// Returns a buffer to which `fill` has added tasks.
    ///
    /// # Safety
    /// `fill` must return positions that are unfinished and not empty, and that nothing else finishes.
    #[inline]
    pub(super) unsafe fn lend(&mut self, fill: impl FnOnce(&mut Vec<T>) -> Range<u64>) -> Buffer<T> {
        let is_lent = self.is_back();
        let buffer =
            if is_lent { Buffer(self.buffer) } else { Buffer::new(Vec::new(), 0..0, &self.consumer) };
        // It has no positions yet, so it must not be dropped if `fill` panics.
        let mut buffer = ManuallyDrop::new(buffer);

        let contents = buffer.contents();
        contents.positions = fill(&mut contents.tasks);
        contents.unwinding = unwinding_thread();
        if is_lent {
            // The memory of a single burst is not worth retaining.
            let bytes = contents.tasks.capacity() * size_of::<T>();
            let is_retained = bytes <= SMALL_BYTES || self.was_large && bytes <= LARGE_BYTES;
            contents.fate = if is_retained { Fate::Returned } else { Fate::ReturnedWithoutMemory };
            self.was_large = bytes > SMALL_BYTES;
            self.returns_at = contents.positions.end;
        }
        ManuallyDrop::into_inner(buffer)
    }

    /// Frees the memory of a large buffer, if it is back.
    #[inline]
    pub(super) fn shrink(&mut self) {
        if self.was_large && self.is_back() {
            self.was_large = false;
            *ManuallyDrop::new(Buffer(self.buffer)).tasks_mut() = Vec::new();
        }
    }
}

impl<T> Drop for Lender<T> {
    fn drop(&mut self) {
        /// The duty to free a buffer, without the type of its tasks, which need not be `'static`.
        struct Orphan(NonNull<()>, unsafe fn(NonNull<()>));

        // SAFETY: it is freed when it has no tasks.
        unsafe impl Send for Orphan {}

        impl Orphan {
            fn free(self) {
                // SAFETY: the lender is gone, and the buffer's last batch has ended.
                unsafe { self.1(self.0) };
            }
        }

        let orphan = Orphan(self.buffer.cast(), free::<T>);
        self.consumer.call_at(self.returns_at, move || orphan.free());
    }
}
