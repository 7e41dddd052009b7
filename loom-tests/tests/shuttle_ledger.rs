//! Shuttle tests of the managed ledger: appends racing with waiting readers, new cursors, trimming and
//! shutdown.
#![cfg(shuttle)]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]
#![allow(clippy::disallowed_types, reason = "std types hide test bookkeeping from shuttle")]

use std::sync::Mutex as StdMutex;
use std::time::Duration;

use bytes::Bytes;
use folio_executor::OrderedExecutor;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
use folio_ledger::{
    AppendError, AppendSink, CacheManager, CacheOptions, Entry, FactoryParts, Handover, LedgerFactory,
    LedgerOptions, ManagedCursor, ManagedLedger, Policy, Position, ReadError, Wait, Workers,
};
use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::test_util::{
    ManualClock, ManualExecutor, ManualTimers, Tracked, shuttle_check, spurious_every,
};
use folio_sync::time::Instant;
use folio_sync::{Arc, Executor, Mutex, arc_dyn, thread};

const APPENDERS: i64 = 2;
const PER_APPENDER: i64 = 4;
const TOTAL: i64 = APPENDERS * PER_APPENDER;
const SCHEDULES: usize = 300;
/// The number of entries per ledger in the tests that roll over.
const SMALL_LEDGER: i64 = 3;

/// Returns the number of entries before `position`.
fn offset(position: Position) -> i64 {
    position.ledger * SMALL_LEDGER + position.entry
}

/// The token and offset of each completed append, in completion order. A failed append has no offset.
#[derive(Clone, Default)]
struct Completions(Arc<StdMutex<Vec<(i64, Option<i64>)>>>);

/// Identifies an append by its appender and its index within that appender.
struct Token(Tracked<i64>);

impl AppendSink<Token> for Completions {
    fn appended(&self, token: Token, result: Result<Position, AppendError>, _at: Instant) {
        let entry = match result {
            Ok(position) => Some(offset(position)),
            Err(error) => {
                assert_eq!(error, AppendError::Closed);
                None
            }
        };
        self.0.lock().unwrap().push((*token.0.get(), entry));
    }
}

impl Completions {
    /// Asserts that each append completed once and in position order. Returns the tokens of the successful
    /// ones.
    fn verify(&self) -> Vec<i64> {
        let completions = self.0.lock().unwrap();
        let mut tokens: Vec<_> = completions.iter().map(|(token, _)| *token).collect();
        tokens.sort_unstable();
        assert_eq!(tokens, (0..TOTAL).collect::<Vec<_>>(), "each append completes once");
        let appended: Vec<_> = completions.iter().filter(|(_, entry)| entry.is_some()).collect();
        let entries: Vec<_> = appended.iter().filter_map(|(_, entry)| *entry).collect();
        assert_eq!(
            entries,
            (0..i64::try_from(entries.len()).unwrap()).collect::<Vec<_>>(),
            "in order, without gaps"
        );
        let tokens: Vec<_> = appended.iter().map(|(token, _)| *token).collect();
        for appender in 0..APPENDERS {
            let own: Vec<_> = tokens.iter().filter(|token| **token / PER_APPENDER == appender).collect();
            assert!(own.is_sorted(), "appender {appender}: {own:?}");
        }
        tokens
    }
}

/// Creates a cache manager whose eviction passes never run.
fn cache() -> CacheManager<Bytes> {
    let clock = ManualClock::new();
    let timers = ManualTimers::new(&clock);
    CacheManager::new(CacheOptions::default(), ManualExecutor::new(), timers, clock).unwrap()
}

struct Fixture {
    pool: OrderedExecutor,
    completions: Completions,
    ledger: Arc<ManagedLedger<Token>>,
}

impl Fixture {
    /// Opens a managed ledger that never rolls over.
    fn new(completion: Policy) -> Self {
        Self::with_ledger_size(completion, TOTAL + 1)
    }

    fn with_ledger_size(completion: Policy, entries: i64) -> Self {
        let pool = OrderedExecutor::builder().threads(1).build().unwrap();
        let completions = Completions::default();
        let worker = pool.workers()[0].clone();
        let overflow = worker.clone();
        let options = LedgerOptions {
            completion,
            overflow: Some(arc_dyn!(overflow => dyn Executor)),
            handover: Handover::Batched { items: 3, bytes: 0 },
            max_entries_per_ledger: entries.cast_unsigned(),
            min_roll_age: Duration::ZERO,
            retention_bytes: Some(0),
            ..LedgerOptions::default()
        };
        let timers = ManualTimers::new(&ManualClock::new());
        let (log, metadata) = (MemoryStorage::new(), MemoryMetadata::new());
        let parts = FactoryParts::new(log, metadata, &cache(), timers, Workers::one(worker));
        let factory = LedgerFactory::new(options, parts).unwrap();
        let (opened, opener) = (Arc::new(Mutex::new(None)), thread::current());
        let filled = Arc::clone(&opened);
        let done = move |ledger| {
            *filled.lock() = Some(ledger);
            opener.unpark();
        };
        factory.open("ledger", completions.clone()).on_complete(done);
        let ledger = loop {
            if let Some(ledger) = opened.lock().take() {
                break ledger.unwrap();
            }
            thread::park();
        };
        Self { pool, completions, ledger: Arc::new(ledger) }
    }

    fn appenders(&self) -> Vec<thread::JoinHandle<()>> {
        let appender = |appender| {
            let ledger = Arc::clone(&self.ledger);
            thread::spawn(move || {
                for n in appender * PER_APPENDER..(appender + 1) * PER_APPENDER {
                    ledger.append(Bytes::from(vec![u8::try_from(n).unwrap()]), Token(Tracked::new(n)));
                }
            })
        };
        (0..APPENDERS).map(appender).collect()
    }

    /// Spawns a thread that reads to the end, and returns the tokens of the entries.
    fn follower(&self) -> thread::JoinHandle<Vec<i64>> {
        let ledger = Arc::clone(&self.ledger);
        thread::spawn(move || follow(&Reader::open(&ledger)))
    }

    /// Joins all threads, asserts that each follower read every entry, and returns the appended tokens.
    fn join_and_check(self, followers: Vec<thread::JoinHandle<Vec<i64>>>) -> Vec<i64> {
        let read: Vec<_> = followers.into_iter().map(|follower| follower.join().unwrap()).collect();
        drop(self.ledger);
        assert!(self.pool.join().unwrap().is_empty());
        let appended = self.completions.verify();
        for read in read {
            assert_eq!(read, appended, "each entry is read once");
        }
        appended
    }
}

/// A cursor whose listener wakes the thread that opened it.
struct Reader {
    cursor: ManagedCursor,
    notified: Arc<AtomicUsize>,
}

impl Reader {
    fn open(ledger: &ManagedLedger<Token>) -> Self {
        let (notified, listener) = Self::listener();
        Self { cursor: ledger.cursor(Position::EARLIEST, listener), notified }
    }

    fn open_at_tail(ledger: &ManagedLedger<Token>) -> Self {
        let (notified, listener) = Self::listener();
        Self { cursor: ledger.cursor(Position::LATEST, listener), notified }
    }

    fn listener() -> (Arc<AtomicUsize>, impl Fn() + Send + Sync + 'static) {
        let (notified, reader) = (Arc::new(AtomicUsize::new(0)), thread::current());
        let counter = Arc::clone(&notified);
        let listener = move || {
            counter.fetch_add(1, Ordering::Release);
            reader.unpark();
        };
        (notified, listener)
    }
}

/// Reads up to two entries, and blocks until the read completes.
fn read(cursor: &ManagedCursor) -> Vec<Entry> {
    try_read(cursor).unwrap()
}

fn try_read(cursor: &ManagedCursor) -> Result<Vec<Entry>, ReadError> {
    let (slot, reader) = (Arc::new(Mutex::new(None)), thread::current());
    let filled = Arc::clone(&slot);
    cursor.read(2, Vec::new(), move |result| {
        assert!(filled.lock().replace(result).is_none(), "the read completed twice");
        reader.unpark();
    });
    loop {
        if let Some(result) = slot.lock().take() {
            return result;
        }
        thread::park();
    }
}

/// Reads to the end and deletes each entry. Returns the tokens.
fn follow(reader: &Reader) -> Vec<i64> {
    let (tokens, closed) = follow_until_closed(reader);
    assert!(!closed, "the ledger is open until all is read");
    tokens
}

/// Like `follow`, but also stops if the ledger is closed, and returns whether it was.
///
/// A lost wakeup parks the thread forever, which shuttle reports as a deadlock.
fn follow_until_closed(reader: &Reader) -> (Vec<i64>, bool) {
    let (mut tokens, mut waits, start) = (Vec::new(), 0, offset(reader.cursor.position()));
    loop {
        match reader.cursor.wait() {
            Wait::More => {
                let entries = match try_read(&reader.cursor) {
                    Err(ReadError::Closed) => return (tokens, true),
                    entries => entries.unwrap(),
                };
                assert!(!entries.is_empty(), "`Wait::More` promised an entry");
                let positions: Vec<_> = entries.iter().map(|entry| entry.position).collect();
                for (entry, next) in entries.iter().zip(start + i64::try_from(tokens.len()).unwrap()..) {
                    assert_eq!(offset(entry.position), next);
                }
                tokens.extend(entries.iter().map(|entry| i64::from(entry.payload[0])));
                assert_eq!(reader.cursor.delete(&positions), Ok(positions.len() as u64));
            }
            Wait::Waiting => {
                waits += 1;
                while reader.notified.load(Ordering::Acquire) < waits {
                    thread::park();
                }
            }
            Wait::Closed => {
                assert_eq!(reader.notified.load(Ordering::Acquire), waits, "one notification per wait");
                return (tokens, false);
            }
        }
    }
}

#[test]
fn waiting_readers_receive_every_append_once_and_in_order() {
    for (completion, entries) in [
        (Policy::Inline, TOTAL + 1),
        (Policy::Affine, TOTAL + 1),
        (Policy::Inline, SMALL_LEDGER),
        (Policy::Affine, SMALL_LEDGER),
    ] {
        shuttle_check("append, waiting readers", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let fixture = Fixture::with_ledger_size(completion, entries);
            // This cursor retains the entries until the followers have opened theirs.
            let retainer = fixture.ledger.cursor(Position::EARLIEST, || ());
            let followers = vec![fixture.follower(), fixture.follower()];
            for appender in fixture.appenders() {
                appender.join().unwrap();
            }
            fixture.ledger.finish();
            assert_eq!(fixture.join_and_check(followers).len(), usize::try_from(TOTAL).unwrap());
            drop(retainer);
        });
    }
}

#[test]
fn cursor_opened_at_the_tail_reads_exactly_the_later_appends() {
    shuttle_check("append, open at the tail", 4 * SCHEDULES, || {
        let fixture = Fixture::new(Policy::Inline);
        let retainer = fixture.ledger.cursor(Position::EARLIEST, || ());
        let appenders = fixture.appenders();
        let open = || {
            let before = offset(fixture.ledger.last_confirmed()) + 1;
            let reader = Reader::open_at_tail(&fixture.ledger);
            let start = offset(reader.cursor.position());
            assert!(before <= start && start <= offset(fixture.ledger.last_confirmed()) + 1);
            (start, reader)
        };
        let opened: Vec<_> = (0..6).map(|_| open()).collect();
        for appender in appenders {
            appender.join().unwrap();
        }
        fixture.ledger.finish();
        let read: Vec<_> = opened.into_iter().map(|(start, reader)| (start, follow(&reader))).collect();
        let appended = fixture.join_and_check(Vec::new());
        for (start, read) in read {
            assert_eq!(read, appended[usize::try_from(start).unwrap()..]);
        }
        drop(retainer);
    });
}

/// The readers receive exactly the appends that succeeded.
#[test]
fn finish_racing_appends_and_readers_completes_each_append_once() {
    for drops in [false, true] {
        shuttle_check("close, everything", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let mut fixture = Fixture::new(Policy::Inline);
            let retainer = fixture.ledger.cursor(Position::EARLIEST, || ());
            let mut followers = vec![fixture.follower()];
            let appenders = fixture.appenders();
            let ledger = Arc::clone(&fixture.ledger);
            let closer = thread::spawn(move || ledger.finish());
            fixture.ledger.finish();
            followers.push(fixture.follower());
            closer.join().unwrap();
            for appender in appenders {
                appender.join().unwrap();
            }
            if drops {
                // Readers hold the ledger until they have opened their cursors.
                let placeholder = Fixture::new(Policy::Inline);
                drop(std::mem::replace(&mut fixture.ledger, placeholder.ledger));
                assert!(placeholder.pool.join().is_ok());
            }
            fixture.join_and_check(followers);
            drop(retainer);
        });
    }
}

/// The reader receives every successful append, or a prefix of them and then `Closed`.
#[test]
fn drop_racing_the_worker_completes_each_append_once() {
    shuttle_check("drop, worker", SCHEDULES, || {
        let _spurious = spurious_every(5);
        let Fixture { pool, completions, ledger } = Fixture::new(Policy::Inline);
        let reader = Reader::open(&ledger);
        for n in 0..TOTAL {
            ledger.append(Bytes::from(vec![u8::try_from(n).unwrap()]), Token(Tracked::new(n)));
        }
        let dropper = thread::spawn(move || drop(ledger));
        // Its listener wakes the thread that opened it, which is this one.
        let (read, closed) = follow_until_closed(&reader);
        dropper.join().unwrap();
        drop(reader);
        assert!(pool.join().unwrap().is_empty());
        let appended = completions.verify();
        assert!(appended.starts_with(&read) && (closed || read == appended), "{read:?} of {appended:?}");
    });
}

#[test]
fn cursor_opened_during_a_trim_starts_at_a_readable_entry() {
    shuttle_check("trim, open", SCHEDULES, || {
        // Use small ledgers, so that they are trimmed during the test.
        let fixture = Fixture::with_ledger_size(Policy::Inline, SMALL_LEDGER);
        let at = |offset: i64| Position { ledger: offset / SMALL_LEDGER, entry: offset % SMALL_LEDGER };
        let deleter = fixture.ledger.cursor(Position::EARLIEST, || ());
        for appender in fixture.appenders() {
            appender.join().unwrap();
        }
        let ledger = Arc::clone(&fixture.ledger);
        let trims = thread::spawn(move || {
            // Entries are trimmed as the cursors advance or are dropped.
            for end in [SMALL_LEDGER, 2 * SMALL_LEDGER, TOTAL] {
                // An append is confirmed asynchronously, so retry until it is.
                while deleter.mark_delete(at(end)).is_err() {
                    thread::yield_now();
                }
                drop(ledger.cursor(at(end), || ()));
            }
            drop(deleter);
        });
        for _ in 0..2 {
            let cursor = fixture.ledger.cursor(Position::EARLIEST, || ());
            let start = offset(cursor.position());
            let end = start + i64::try_from(cursor.unread()).unwrap();
            if start < end {
                let entries = read(&cursor);
                let expected = start..(start + 2).min(end);
                assert_eq!(
                    entries.iter().map(|entry| offset(entry.position)).collect::<Vec<_>>(),
                    expected.collect::<Vec<_>>()
                );
            }
        }
        trims.join().unwrap();
        fixture.join_and_check(Vec::new());
    });
}
