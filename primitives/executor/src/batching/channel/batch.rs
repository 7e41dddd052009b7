//! The tasks that a receiver has taken together.

use std::collections::VecDeque;
use std::iter::FusedIterator;
use std::ops::{Deref, DerefMut};
use std::{fmt, mem, slice};

use folio_sync::{Arc, Mutex, arc_dyn};

use super::in_flight::{BatchId, Origin};

/// Tasks that were received together, in order.
///
/// A batch reads as a slice, and iterates over its tasks by value. It borrows nothing, so it can move to another
/// async task or thread, and several can be in flight.
///
/// A [flush](crate::Sender::flush) waits until the earlier batches have been dropped. Keep a batch until its work is
/// done, and use [`drain`](Self::drain) to take its tasks meanwhile.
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
    id: BatchId,
    origin: Arc<dyn Origin<T>>,
}

impl<T> Batch<T> {
    pub(super) fn new(tasks: Vec<T>, id: BatchId, origin: Arc<dyn Origin<T>>) -> Self {
        Self { tasks: tasks.into(), id, origin }
    }

    /// Takes the tasks out of the batch, in order. Any that the iterator does not reach are dropped with it.
    ///
    /// Unlike after `into_iter`, flushes keep waiting for the batch until it is dropped itself.
    pub fn drain(&mut self) -> impl ExactSizeIterator<Item = T> {
        self.tasks.drain(..)
    }

    /// Returns a batch of `tasks` that keeps this one alive, and so takes its place for flushes.
    pub(super) fn with_tasks<U>(self, tasks: Vec<U>) -> Batch<U>
    where
        T: Send + 'static,
    {
        Batch::new(tasks, self.id, arc_dyn!(Keep(Mutex::new(self)) => dyn Origin<U>))
    }
}

impl<T> Drop for Batch<T> {
    fn drop(&mut self) {
        /// Completes flushes after the tasks have been dropped, even if a destructor panics.
        struct GiveBack<'a, T>(&'a mut Batch<T>);

        impl<T> Drop for GiveBack<'_, T> {
            fn drop(&mut self) {
                let Batch { tasks, id, origin } = self.0;
                origin.give_back(*id, mem::take(tasks).into());
            }
        }

        GiveBack(self).0.tasks.clear();
    }
}

/// The origin of a batch that owns another one. The mutex only makes it `Sync`.
struct Keep<T>(#[expect(dead_code, reason = "the batch is only dropped")] Mutex<Batch<T>>);

impl<T: Send, U> Origin<U> for Keep<T> {
    fn give_back(&self, _id: BatchId, _buffer: Vec<U>) {}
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
