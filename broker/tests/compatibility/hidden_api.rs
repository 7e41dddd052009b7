//! The signatures of the released functions that are hidden from the docs, because only a Pulsar server needs them.
//!
//! Earlier programs may call them, so this module fails to compile if one is removed or changed.

use folio_broker::{ConsumerHandle, Position, Producer};

const _: fn(&mut Producer, u64) = Producer::rewind_sequence;
const _: fn(&mut Producer) = Producer::expect_no_resends;

const _: fn(&ConsumerHandle, Option<Position>) = ConsumerHandle::keep_batch_indexes;
const _: fn(&ConsumerHandle, Position) -> Option<u32> = ConsumerHandle::compacted_batch_size;
const _: fn(&ConsumerHandle, Position, &[u64], u32) = ConsumerHandle::report_running_ack_set;
const _: fn(&ConsumerHandle, Position) -> bool = ConsumerHandle::may_end_running_ack_sets;
