//! The entries returned by a read.

use std::fmt;

use folio_sync::Arc;

use crate::Position;
use crate::permits::Permit;

/// An entry returned by a read.
///
/// All entries of a read share its permit for bytes in flight. The permit is released once all of these
/// entries and their [`InFlight`] guards are gone.
pub struct ReadEntry<V> {
    /// The position of the entry.
    pub position: Position,
    /// The payload, from the cache or from storage.
    pub value: V,
    /// The permit shared by the entries of the read, if it acquired one.
    pub(super) permit: Option<Arc<Permit>>,
}

impl<V> ReadEntry<V> {
    /// Returns the value, dropping this entry's reference to the read permit.
    pub fn into_value(self) -> V {
        self.value
    }
}

impl<V> ReadEntry<V> {
    /// Returns the position, the value, and a guard that keeps the entry counted as in flight.
    pub fn into_parts(self) -> (Position, V, InFlight) {
        (self.position, self.value, InFlight(self.permit))
    }
}

/// A guard that counts an entry against the budget of bytes in flight until it is dropped.
#[derive(Clone, Default)]
pub struct InFlight(Option<Arc<Permit>>);

impl InFlight {
    /// Returns `true` if this shares a permit, and so counts against the budget of bytes in flight.
    pub fn has_permit(&self) -> bool {
        self.0.is_some()
    }
}

impl fmt::Debug for InFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InFlight")
    }
}

impl<V: Clone> Clone for ReadEntry<V> {
    fn clone(&self) -> Self {
        Self { position: self.position, value: self.value.clone(), permit: self.permit.clone() }
    }
}

impl<V: fmt::Debug> fmt::Debug for ReadEntry<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadEntry")
            .field("position", &self.position)
            .field("value", &self.value)
            .finish_non_exhaustive()
    }
}
