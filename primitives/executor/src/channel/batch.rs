//! The tasks that a receiver has taken together.

use std::collections::VecDeque;
use std::iter::FusedIterator;
use std::ops::{Deref, DerefMut, Range};
use std::{fmt, mem, slice};

use folio_sync::{Arc, thread};

use crate::failure::{FinishError, Part};
use crate::progress::consumer::Consumer;

/// The positions of received tasks, which count as finished when this is dropped.
pub(super) struct Receipt {
    consumer: Arc<Consumer>,
    positions: Range<u64>,
}

impl Receipt {
    /// # Safety
    /// `positions` must be those of a turn of the consumer's queue, and nothing else may finish them.
    #[inline]
    pub(super) unsafe fn new(consumer: &Arc<Consumer>, positions: Range<u64>) -> Self {
        Self { consumer: Arc::clone(consumer), positions }
    }

    #[cold]
    fn record_panic(&self) {
        let message = "a batch was dropped by a panic".to_owned();
        self.consumer
            .progress
            .record_failure(self.positions.start, &FinishError::Panicked { part: Part::Task, message });
    }
}

impl Drop for Receipt {
    #[inline]
    fn drop(&mut self) {
        if thread::panicking() {
            self.record_panic();
        }
        self.consumer.finish(self.positions.clone());
    }
}

/// Tasks that were received together, in order.
///
/// A batch reads as a slice, and iterates over its tasks by value. It borrows nothing, so it can move to another
/// async task or thread, and several can be in flight.
///
/// A [flush](crate::Sender::flush) waits until the earlier batches have been dropped. Keep a batch until its work is
/// done, and use [`drain`](Self::drain) to take its tasks meanwhile. If a panic drops it, those flushes fail.
///
/// ```
/// let (lines, mut batches) = folio_executor::channel().open()?;
/// lines.submit_all(&mut vec![String::from("one"), String::from("two")])?;
/// let flush = lines.flush();
///
/// let mut batch = batches.try_recv()?;
/// assert_eq!(batch.join(" "), "one two");
/// let owned: Vec<String> = batch.drain().collect();
///
/// assert!(!flush.is_done());
/// drop(batch);
/// assert!(flush.is_done());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Batch<T> {
    /// Converted from a `Vec` and only shortened at the front, so it is always one slice.
    tasks: VecDeque<T>,
    /// The size of the largest buffer that the batch leaves to the next one.
    max_spare_bytes: usize,
    /// After the tasks, so that a flush waits for their destructors, even if one panics.
    receipt: Option<Receipt>,
}

impl<T> Batch<T> {
    #[inline]
    pub(super) fn new(tasks: Vec<T>, max_spare_bytes: usize, receipt: Option<Receipt>) -> Self {
        Self { tasks: tasks.into(), max_spare_bytes, receipt }
    }

    /// Takes the tasks out of the batch, in order. Any that the iterator does not reach are dropped with it.
    ///
    /// Unlike after `into_iter`, flushes keep waiting for the batch until it is dropped itself.
    pub fn drain(&mut self) -> impl ExactSizeIterator<Item = T> {
        self.tasks.drain(..)
    }

    /// Returns a batch of `tasks` that takes the place of this one for flushes.
    pub(super) fn with_tasks<U>(mut self, tasks: Vec<U>) -> Batch<U> {
        self.leave_buffer();
        Batch::new(tasks, 0, self.receipt.take())
    }

    /// Drops the tasks, and offers their buffer to the next batch.
    #[inline]
    fn leave_buffer(&mut self) {
        self.tasks.clear();
        if let Some(Receipt { consumer, positions }) = &self.receipt
            && self.tasks.capacity() * size_of::<T>() <= self.max_spare_bytes
        {
            // SAFETY: the receipt has not been dropped.
            unsafe { consumer.retain_buffer(positions.start, mem::take(&mut self.tasks).into()) };
        }
    }
}

impl<T> Drop for Batch<T> {
    #[inline]
    fn drop(&mut self) {
        self.leave_buffer();
    }
}

impl<T> Deref for Batch<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        self.tasks.as_slices().0
    }
}

impl<T> DerefMut for Batch<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [T] {
        self.tasks.as_mut_slices().0
    }
}

impl<T> AsRef<[T]> for Batch<T> {
    fn as_ref(&self) -> &[T] {
        self
    }
}

impl<T> IntoIterator for Batch<T> {
    type Item = T;
    type IntoIter = BatchIntoIter<T>;

    fn into_iter(self) -> BatchIntoIter<T> {
        BatchIntoIter(self)
    }
}

impl<'a, T> IntoIterator for &'a Batch<T> {
    type Item = &'a T;
    type IntoIter = slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, T> IntoIterator for &'a mut Batch<T> {
    type Item = &'a mut T;
    type IntoIter = slice::IterMut<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<T: fmt::Debug> fmt::Debug for Batch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

/// An iterator that moves the tasks out of a [`Batch`]. The batch is dropped with it.
#[derive(Debug)]
pub struct BatchIntoIter<T>(Batch<T>);

impl<T> Iterator for BatchIntoIter<T> {
    type Item = T;

    #[inline]
    fn next(&mut self) -> Option<T> {
        self.0.tasks.pop_front()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.0.len(), Some(self.0.len()))
    }
}

impl<T> ExactSizeIterator for BatchIntoIter<T> {}

impl<T> FusedIterator for BatchIntoIter<T> {}
