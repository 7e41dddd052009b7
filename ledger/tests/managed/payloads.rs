//! The buffers that appended payloads keep alive.

use bytes::Bytes;
use folio_ledger::{ManagedLedger, Position};

use crate::harness::{Harness, retain_all};

const BUFFER_BYTES: usize = 64 << 10;

fn large_buffer() -> Vec<u8> {
    (0..=u8::MAX).cycle().take(BUFFER_BYTES).collect()
}

/// Passes `payload` through a managed ledger, and returns it once the ledger and its stores are gone.
fn pass_through(payload: Bytes, append: impl FnOnce(&mut ManagedLedger<i64>, Bytes)) -> Bytes {
    let harness = Harness::new();
    let mut ledger = harness.open(retain_all());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    append(&mut ledger, payload);
    harness.worker.run_all();

    let entry = harness.read(&cursor, 1).unwrap().remove(0);
    drop(cursor);
    harness.ask(ledger.delete()).result().unwrap();
    entry.payload
}

/// Returns the size of the buffer that `payload` owns alone.
#[track_caller]
fn buffer_bytes(payload: Bytes) -> usize {
    assert!(payload.is_unique(), "the buffer is shared");
    Vec::from(payload).capacity()
}

#[test]
fn small_payload_does_not_keep_a_large_buffer_alive() {
    let shared = Bytes::from(large_buffer());
    for is_batch in [false, true] {
        let mut truncated = large_buffer();
        truncated.truncate(100);
        let suffix = Bytes::from(large_buffer()).slice(BUFFER_BYTES - 100..);

        for payload in [truncated.into(), suffix, shared.slice(7..107)] {
            let expected = payload.to_vec();
            let read = pass_through(payload, |ledger, payload| {
                if is_batch {
                    ledger.append_all([(payload, 0)]);
                } else {
                    ledger.append(payload, 0);
                }
            });
            assert_eq!(read, expected);
            assert_eq!(buffer_bytes(read), 100);
        }
    }
}

#[test]
fn payload_that_fills_its_buffer_is_not_copied() {
    for length in [BUFFER_BYTES, BUFFER_BYTES - 100] {
        let mut buffer = large_buffer();
        buffer.truncate(length);
        let address = buffer.as_ptr();
        assert_eq!(
            pass_through(buffer.into(), |ledger, payload| ledger.append(payload, 0)).as_ptr(),
            address
        );
    }
}

#[test]
fn sharing_payloads_exempts_only_shared_buffers_from_the_copy() {
    let append = |ledger: &mut ManagedLedger<i64>, payload| {
        ledger.share_payloads();
        ledger.append(payload, 0);
    };

    let shared = Bytes::from(large_buffer());
    assert_eq!(pass_through(shared.slice(..100), append).as_ptr(), shared.as_ptr());

    let mut truncated = large_buffer();
    truncated.truncate(100);
    assert_eq!(buffer_bytes(pass_through(truncated.into(), append)), 100);
}
