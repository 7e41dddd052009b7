//! Tests of a `FileStorage`'s archive that need a repair, metadata or a `MemoryStorage`.

mod damage;
mod fixture;
mod metadata;
mod model;

use self::fixture::{Store, messages, with_segments};
use crate::support::files;
