//! The tasks that a receiver has taken together.

use std::iter::FusedIterator;
use std::ops::{Deref, DerefMut, Range};
use std::{fmt, ptr, slice};

use super::buffer::Buffer;

/// Tasks that were received together, in order.
///
/// A batch reads as a slice, and iterates over its tasks by value. It borrows nothing, so it can move to another
/// async task or thread, and several can be in flight.
///
/// A [flush](crate::Sender::flush) waits until the earlier batches have been dropped. Keep a batch until its work is
/// done, and use [`drain`](Self::drain) to take its tasks meanwhile. If a panic drops it, those flushes fail,
/// unless its thread was already panicking when it received the batch, as in the destructor of a guard.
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
pub struct Batch<T>(pub(super) Buffer<T>);

impl<T> Batch<T> {
    /// Takes the tasks out of the batch, in order. Any that the iterator does not reach are dropped with it.
    ///
    /// Unlike after `into_iter`, flushes keep waiting for the batch until it is dropped itself.
    pub fn drain(&mut self) -> impl ExactSizeIterator<Item = T> {
        self.0.tasks_mut().drain(..)
    }
}

impl<T> Deref for Batch<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        self.0.tasks()
    }
}

impl<T> DerefMut for Batch<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [T] {
        self.0.tasks_mut()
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

    #[inline]
    fn into_iter(mut self) -> BatchIntoIter<T> {
        let tasks = self.0.tasks_mut();
        let left = 0..tasks.len();
        // SAFETY: the iterator takes over the tasks.
        unsafe { tasks.set_len(0) };
        BatchIntoIter { left, buffer: self.0 }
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
pub struct BatchIntoIter<T> {
    /// The indexes of the remaining tasks, which are in the spare capacity of `buffer`.
    left: Range<usize>,
    buffer: Buffer<T>,
}

impl<T> Iterator for BatchIntoIter<T> {
    type Item = T;

    #[inline]
    fn next(&mut self) -> Option<T> {
        let task = self.buffer.tasks().as_ptr().wrapping_add(self.left.next()?);
        // SAFETY: the task is initialized, and its index is no longer in `left`.
        Some(unsafe { task.read() })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.left.size_hint()
    }
}

impl<T> Drop for BatchIntoIter<T> {
    #[inline]
    fn drop(&mut self) {
        let first = self.buffer.tasks_mut().as_mut_ptr().wrapping_add(self.left.start);
        // SAFETY: the remaining tasks are initialized, and nothing else drops them.
        unsafe { ptr::slice_from_raw_parts_mut(first, self.left.len()).drop_in_place() };
    }
}

impl<T: fmt::Debug> fmt::Debug for BatchIntoIter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchIntoIter").field("len", &self.left.len()).finish_non_exhaustive()
    }
}

impl<T> ExactSizeIterator for BatchIntoIter<T> {}

impl<T> FusedIterator for BatchIntoIter<T> {}
