//! A buffer for moving values into or out of a page.

use std::mem::MaybeUninit;
use std::ops::Range;

use folio_sync::unwind;

use super::{Incoming, SLOTS};
use crate::bits::{Runs, between};

/// An inline buffer of up to one page of values, indexed by slot.
///
/// Dropping the buffer drops each value in turn. If a destructor panics, the panic is caught and discarded,
/// and the remaining values are still dropped.
pub(crate) struct Values<T> {
    /// The mask of initialized slots.
    mask: u64,
    values: [MaybeUninit<T>; SLOTS],
}

impl<T> Values<T> {
    /// Creates an empty buffer.
    #[inline]
    pub(crate) fn new() -> Self {
        Self { mask: 0, values: [const { MaybeUninit::uninit() }; SLOTS] }
    }

    /// Returns a mask in which bit `n` is set if slot `n` holds a value.
    #[inline]
    pub(crate) fn mask(&self) -> u64 {
        self.mask
    }

    /// Stores `value` in an empty slot.
    ///
    /// # Panics
    /// Panics if the slot is occupied, or if `slot` is not less than [`SLOTS`].
    #[inline]
    pub(crate) fn put(&mut self, slot: u32, value: T) {
        assert!(self.mask >> slot & 1 == 0, "slot is already occupied");
        self.values[slot as usize].write(value);
        self.mask |= 1 << slot;
    }

    /// Stores the result of `produce` in each slot of `mask`. These slots must be empty.
    #[inline]
    pub(super) fn put_each(&mut self, mask: u64, mut produce: impl FnMut(u32) -> T) {
        assert!(self.mask & mask == 0, "slot is already occupied");
        for slots in Runs(mask) {
            for slot in slots {
                self.values[slot as usize].write(produce(slot));
            }
        }
        self.mask |= mask;
    }

    /// Stores the result of `next` for each slot from `first` on, until it returns `None` or the slots end.
    ///
    /// The buffer must be empty. Returns the slot after the last one that it has filled.
    #[inline]
    pub(crate) fn put_run(&mut self, first: u32, mut next: impl FnMut(u32) -> Option<T>) -> u32 {
        /// Adds the filled slots to the mask once, even if `next` panics.
        struct Run<'a> {
            mask: &'a mut u64,
            slots: Range<u32>,
        }

        impl Drop for Run<'_> {
            #[inline]
            fn drop(&mut self) {
                if !self.slots.is_empty() {
                    *self.mask = between(self.slots.start, self.slots.end - 1);
                }
            }
        }

        assert!(self.mask == 0, "the buffer must be empty");
        let mut run = Run { mask: &mut self.mask, slots: first..first };
        for place in &mut self.values[first as usize..] {
            let Some(value) = next(run.slots.end) else { break };
            place.write(value);
            run.slots.end += 1;
        }
        run.slots.end
    }

    /// Returns an iterator over the values in slot order.
    #[inline]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        let values = Runs(self.mask).flat_map(|slots| &self.values[slots.start as usize..slots.end as usize]);
        // SAFETY: the slot's bit is set, so it is initialized.
        values.map(|value| unsafe { value.assume_init_ref() })
    }

    /// Drops all values, catching and discarding any panics from their destructors.
    #[inline(never)]
    pub(crate) fn clear(&mut self) {
        while self.mask != 0 {
            let dropped = unwind::catch(|| {
                for slots in Runs(self.mask) {
                    for value in &mut self.values[slots.start as usize..slots.end as usize] {
                        self.mask &= self.mask - 1;
                        // SAFETY: the slot's bit was set, so it is initialized. Clearing the bit prevents a second
                        // drop.
                        unsafe { value.assume_init_drop() };
                    }
                }
            });
            if let Err(payload) = dropped {
                unwind::discard(payload);
            }
        }
    }
}

impl<T> Incoming<T> for &mut Values<T> {
    #[inline]
    fn mask(&self) -> u64 {
        self.mask
    }

    #[inline]
    fn get(&self, slot: u32) -> Option<&T> {
        // SAFETY: the slot's bit is set, so it is initialized.
        (self.mask >> slot & 1 != 0).then(|| unsafe { self.values[slot as usize].assume_init_ref() })
    }

    #[inline]
    fn take_each(&mut self, mask: u64, mut receive: impl FnMut(u32, T)) {
        let taken = self.mask & mask;
        self.mask &= !mask;
        for slots in Runs(taken) {
            for slot in slots {
                // SAFETY: the slot's bit was set, so it is initialized. Clearing the bit prevents a second read.
                receive(slot, unsafe { self.values[slot as usize].assume_init_read() });
            }
        }
    }
}

impl<T> Drop for Values<T> {
    #[inline]
    fn drop(&mut self) {
        if self.mask != 0 {
            self.clear();
        }
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::{Incoming, Values};

    #[test]
    fn each_value_is_taken_once_and_the_others_stay() {
        let mut values = Values::new();
        values.put(0, 'a');
        values.put(63, 'b');

        let mut taken = Vec::new();
        for mask in [0b10, 1 << 63, 1 << 63] {
            (&mut values).take_each(mask, |slot, value| taken.push((slot, value)));
        }
        assert_eq!((taken, values.mask()), (vec![(63, 'b')], 1));
    }
}
