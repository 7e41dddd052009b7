//! Flags that request work from a turn.

use std::fmt;
use std::ops::{BitOr, BitOrAssign, Sub};

/// The number of soft flags, and also the number of urgent flags.
const KINDS: u8 = 15;

/// A set of flags that request work from a turn.
///
/// Flags carry no data, and a flag recorded twice between steps is delivered once. *Soft* demand does not
/// wake a turn that is [waiting](crate::Next::Wait) for an in-flight operation. *Urgent* demand, such as a
/// completion, cancellation or shutdown, does.
///
/// ```
/// use folio_turn::Demand;
///
/// const READ: Demand = Demand::soft(0);
/// const RESULT: Demand = Demand::urgent(0);
///
/// let both = READ | RESULT;
/// assert!(both.contains(READ) && both.is_urgent());
/// assert_eq!(both - RESULT, READ);
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Demand(u32);

impl Demand {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// All flags.
    pub(crate) const ALL: Self = Self((1 << (2 * KINDS)) - 1);

    /// All urgent flags.
    const URGENT: Self = Self(Self::ALL.0 & !((1 << KINDS) - 1));

    /// The number of bits needed to store a set.
    pub(crate) const BITS: u32 = 2 * KINDS as u32;

    /// Returns the soft flag with index `kind`, which does not wake a waiting turn.
    ///
    /// # Panics
    /// Panics if `kind` is 15 or greater.
    pub const fn soft(kind: u8) -> Self {
        assert!(kind < KINDS, "soft demand `kind` must be less than 15");
        Self(1 << kind)
    }

    /// Returns the urgent flag with index `kind`, which wakes a waiting turn.
    ///
    /// # Panics
    /// Panics if `kind` is 15 or greater.
    pub const fn urgent(kind: u8) -> Self {
        assert!(kind < KINDS, "urgent demand `kind` must be less than 15");
        Self(1 << (kind + KINDS))
    }

    /// Returns the union of both sets. Equivalent to `|`, but usable in constants.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns `true` if this set contains every flag in `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns `true` if no flags are set.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns `true` if any urgent flag is set.
    pub const fn is_urgent(self) -> bool {
        self.0 & Self::URGENT.0 != 0
    }

    /// Returns the raw bits, with the soft flags in the low bits.
    pub(crate) const fn bits(self) -> u32 {
        self.0
    }

    /// Creates a set from raw bits, ignoring any outside `ALL`.
    pub(crate) const fn from_bits(bits: u32) -> Self {
        Self(bits & Self::ALL.0)
    }
}

impl BitOr for Demand {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        self.with(other)
    }
}

impl BitOrAssign for Demand {
    fn bitor_assign(&mut self, other: Self) {
        *self = self.with(other);
    }
}

impl Sub for Demand {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl fmt::Debug for Demand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut set = f.debug_set();
        for kind in 0..KINDS {
            if self.contains(Self::soft(kind)) {
                set.entry(&format_args!("soft {kind}"));
            }
        }

        for kind in 0..KINDS {
            if self.contains(Self::urgent(kind)) {
                set.entry(&format_args!("urgent {kind}"));
            }
        }

        set.finish()
    }
}
