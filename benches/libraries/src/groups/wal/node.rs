//! The work of one Raft node: eight steps that one thread runs in order on one new store.
//!
//! | Step | Operations | One operation |
//! |---|---|---|
//! | one append | 2,000 | appends 128 bytes |
//! | append with hard state | 2,000 | appends 128 bytes, and replaces a value of 8 bytes |
//! | 16 of 1 KiB, with trimming | 3,000 | appends a batch; every 100th also trims the log to 20,000 entries |
//! | 64 of 16 KiB | 100 | appends a batch |
//! | reopen | 1 | opens the store after an untimed close, with a warm page cache |
//! | catch-up reads | 300 | reads the next 64 entries of 1 KiB |
//! | random reads | 5,000 | reads one entry of 1 KiB |
//! | tail reads | 20,000 | reads 8 entries of the last append, an untimed batch of 1,000 of 256 bytes |
//!
//! Every write is synced, and its time includes building its payloads. Both stores have their default options,
//! except that raft-engine does not compress, because the payloads would shrink to almost nothing. Targets divide
//! the wall time of `Log` by that of raft-engine, so lower is better.
//!
//! # Runs
//!
//! Each step is a block, but it depends on the files and caches that the earlier steps leave. The cases of a store
//! therefore share their runs: the nth trial of each case reports its step of the nth run.
//!
//! # Verification
//!
//! Reading between the steps would fill caches and give background work time to finish. A timed run therefore
//! verifies the retained entries and the hard state only after its last step. Each store first has one untimed run,
//! which also verifies them after every write step, and compares the payloads of every read.

mod blocks;
mod ours;
mod plain_file;
mod raft_engine;
mod runs;
mod sequence;
mod store;

pub(super) use self::blocks::{blocks, targets};
