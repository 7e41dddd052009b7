//! The values of one insert, which are not in their page yet.

use std::ops::Range;

use crate::bits::Runs;

/// Values with the slots of a page that they are meant for.
///
/// A batch is a buffer of [`Values`](super::Values). A [`Single`] value needs no buffer, and can stay in registers.
pub(crate) trait Incoming<T> {
    /// Returns the slots that have a value.
    fn mask(&self) -> u64;

    /// Returns the value for `slot`, if there is one.
    fn get(&self, slot: u32) -> Option<&T>;

    /// Removes the values in `mask`, and passes each to `receive`. If that panics, the rest of them are leaked.
    fn take_each(&mut self, mask: u64, receive: impl FnMut(u32, T));

    /// Returns the slots that have a value, if there are any and they have no gap.
    #[inline]
    fn consecutive_slots(&self) -> Option<Range<u32>> {
        let mut runs = Runs(self.mask());
        runs.next().filter(|_| runs.next().is_none())
    }
}

/// One value for one slot.
pub(crate) struct Single<T> {
    slot: u32,
    value: Option<T>,
}

impl<T> Single<T> {
    #[inline]
    pub(crate) fn new(slot: u32, value: T) -> Self {
        Self { slot, value: Some(value) }
    }
}

impl<T> Incoming<T> for Single<T> {
    #[inline]
    fn mask(&self) -> u64 {
        u64::from(self.value.is_some()) << self.slot
    }

    #[inline]
    fn get(&self, slot: u32) -> Option<&T> {
        self.value.as_ref().filter(|_| slot == self.slot)
    }

    #[inline]
    fn take_each(&mut self, mask: u64, mut receive: impl FnMut(u32, T)) {
        if mask & 1 << self.slot != 0
            && let Some(value) = self.value.take()
        {
            receive(self.slot, value);
        }
    }

    #[inline]
    fn consecutive_slots(&self) -> Option<Range<u32>> {
        self.value.is_some().then(|| self.slot..self.slot + 1)
    }
}
