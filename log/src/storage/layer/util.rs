//! Helpers that the writers of both engines share.

use std::hash::{BuildHasher, RandomState};
use std::io;

use super::is_too_many_files;
use crate::storage::StoreError;

/// Returns the retryable error for a lack of disk space or file descriptors, or `None` for other I/O errors.
pub fn capacity_error(error: &io::Error) -> Option<StoreError> {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Some(StoreError::Full),
        _ if is_too_many_files(error) => Some(StoreError::TooManyFiles),
        _ => None,
    }
}

/// Returns an unpredictable number other than 0.
pub fn random_id() -> u64 {
    // `RandomState` is seeded by the operating system, and each one has other keys.
    RandomState::new().hash_one(0_u64).max(1)
}
