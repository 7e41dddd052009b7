//! A lane's 64-bit state word.
//!
//! ```text
//! 63               34 33                 9 8      7              0
//! +------------------+--------------------+------+----------------+
//! | published items  | credit: weight     | IDLE | credit: tasks  |
//! +------------------+--------------------+------+----------------+
//! ```

use std::ops::AddAssign;

use crate::queue::word::low;

/// No visit is due, and the credit is void.
pub(super) const IDLE: u64 = 1 << 8;

const WEIGHT_SHIFT: u32 = 9;
const PUBLISHED_SHIFT: u32 = 34;
/// The increment for one item. The count is in the top bits, so it wraps without affecting other fields.
const ITEM: u64 = 1 << PUBLISHED_SHIFT;
/// Both fields of the credit.
pub(super) const CREDIT: u64 = (ITEM - 1) & !IDLE;

/// Capacity that has been acquired for tasks that do not exist yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Credit {
    pub(crate) tasks: u32,
    pub(crate) weight: u64,
    /// The credit's part of the executor's limit on all credit. It is stored beside the word.
    pub(crate) grant: u16,
}

impl Credit {
    pub(crate) const NONE: Self = Self { tasks: 0, weight: 0, grant: 0 };
    /// The most that one lane can hold, which is also the mask of each field.
    pub(crate) const MAX: Self =
        Self { tasks: 0xff, weight: (1 << (PUBLISHED_SHIFT - WEIGHT_SHIFT)) - 1, grant: u16::MAX };
}

impl AddAssign for Credit {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        self.tasks += other.tasks;
        self.weight += other.weight;
        self.grant += other.grant;
    }
}

/// A snapshot of the state word.
#[derive(Clone, Copy)]
pub(super) struct Word(pub(super) u64);

impl Word {
    #[inline]
    pub(super) fn is_idle(self) -> bool {
        self.0 & IDLE != 0
    }

    #[inline]
    pub(super) fn credit(self) -> Credit {
        Credit {
            tasks: low(self.0) & Credit::MAX.tasks,
            weight: self.0 >> WEIGHT_SHIFT & Credit::MAX.weight,
            grant: 0,
        }
    }

    /// Returns the wrapping number of published items.
    pub(super) fn published(self) -> u32 {
        low(self.0 >> PUBLISHED_SHIFT)
    }

    /// Returns the number of items that were published after the first `count`.
    pub(super) fn published_since(self, count: u32) -> u32 {
        Self(self.0.wrapping_sub(u64::from(count) << PUBLISHED_SHIFT)).published()
    }

    /// Returns the word with one more item, for which the credit pays one task and `charge` of its weight.
    #[inline]
    pub(super) fn spending(self, charge: u64) -> Self {
        Self(self.0.wrapping_add(ITEM - 1 - (charge << WEIGHT_SHIFT)))
    }

    /// Returns the word with one more item and a new `credit`.
    pub(super) fn renewing(self, credit: Credit) -> Self {
        assert!(
            credit.tasks <= Credit::MAX.tasks && credit.weight <= Credit::MAX.weight,
            "{credit:?} is too large"
        );
        Self(self.only_count().wrapping_add(ITEM) | credit.weight << WEIGHT_SHIFT | u64::from(credit.tasks))
    }

    /// Returns the word with `IDLE` and no credit.
    pub(super) fn idle(self) -> Self {
        Self(self.only_count() | IDLE)
    }

    fn only_count(self) -> u64 {
        self.0 & !(ITEM - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::{Credit, Word};

    #[test]
    fn count_wraps_without_changing_the_credit() {
        let last = Word(u64::MAX).idle();
        let wrapped = last.renewing(Credit::MAX).spending(7);

        assert_eq!((wrapped.published(), wrapped.is_idle()), (1, false));
        assert_eq!(wrapped.credit(), Credit { tasks: 254, weight: Credit::MAX.weight - 7, grant: 0 });

        // The reader counts in 32 bits.
        for visited in [last.published(), u32::MAX] {
            assert_eq!(wrapped.published_since(visited), 2);
        }
    }
}
