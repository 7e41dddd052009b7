//! Tests of the archive: the part of a `FileStorage` that is indexed on disk.

mod costs;
mod damage;
mod eviction;
mod fixture;
mod large_entries;
mod power_loss;
mod space;
mod threads;
mod year;

use self::fixture::{MESSAGE_BYTES, Store, messages, with_segments};
use crate::support::{files, read};

impl Store {
    #[track_caller]
    fn assert_messages(&self, ledger: i64, entries: i64) {
        assert_eq!(read(&self.log, ledger, 0), Ok(messages(ledger, 0..entries).entries));
    }
}
