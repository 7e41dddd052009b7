//! A durable log in one file, made of the three building blocks.
//!
//! - The **executor** passes appends from many threads to one [`Writer`], which syncs once per batch.
//! - The **range cache** holds the newest entries, so a [`Reader`] that keeps up takes no lock.
//! - The **completer** runs a read's callback inline, unless callbacks are nested too deeply.
//!
//! Entries have a fixed size, so the file needs no index. They have no checksum either, so a power loss can
//! leave garbage after the last confirmed entry. `folio-ledger` composes the same three blocks into a
//! complete log.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use folio_completer::InlineCompleter;
use folio_executor::{BatchingExecutor, Handler};
use folio_range_cache::{LogWriter, RangeCache};

pub(crate) const ENTRY_BYTES: usize = 64;
const ENTRIES_PER_READ: usize = 50;

/// The ID of this log in the cache, which could hold many.
const LOG_ID: u8 = 0;

/// A stored entry. Reads clone it out of the cache, so it is reference-counted.
pub(crate) type Entry = Arc<[u8]>;

/// A request to append an entry.
pub(crate) struct Append {
    pub(crate) entry: [u8; ENTRY_BYTES],
    /// Receives the result once the entry is synced.
    pub(crate) receipt: mpsc::Sender<Result<(), io::ErrorKind>>,
}

/// Opens or creates the log in `directory`, and returns its writing and reading halves.
pub(crate) fn open(directory: &Path) -> io::Result<(BatchingExecutor<Append>, Arc<Reader>)> {
    let path = directory.join("log");
    let mut file = File::options().create(true).write(true).truncate(false).open(&path)?;

    // A crash can leave part of an entry, which the next append overwrites.
    let entries = file.metadata()?.len() / ENTRY_BYTES as u64;
    file.seek(SeekFrom::Start(entries * ENTRY_BYTES as u64))?;

    // It can also leave unsynced entries. A new file is durable only once its directory is synced.
    file.sync_data()?;
    #[cfg(unix)]
    File::open(directory)?.sync_all()?;

    let reader = Arc::new(Reader {
        file: Mutex::new(File::open(&path)?),
        confirmed: AtomicU64::new(entries),
        cache: RangeCache::with_budget(1 << 20),
        // A server would pass the job to its thread pool or async runtime instead.
        completer: InlineCompleter::builder_with_spawner(|job| thread::spawn(|| job.run())).build(),
        statistics: Statistics::default(),
    });

    let tail = reader.cache.writer(LOG_ID.into());
    let writer = Writer { file, tail, batch: Vec::new(), status: Ok(()), reader: Arc::clone(&reader) };

    // The bound makes producers wait when the disk is slower than they are.
    let executor = BatchingExecutor::handled_by(writer).max_queued(512).spawn()?;
    Ok((executor, reader))
}

/// The writing half. The executor never calls it concurrently, so it needs no lock.
struct Writer {
    file: File,
    tail: LogWriter<Entry>,
    batch: Vec<Append>,
    status: Result<(), io::ErrorKind>,
    reader: Arc<Reader>,
}

impl Handler<Append> for Writer {
    fn run(&mut self, append: Append) {
        self.batch.push(append);
    }

    fn batch_ended(&mut self) {
        // After a failed write, the end of the file is unknown, so all later appends fail too.
        if self.status.is_ok() {
            self.status = self.commit().map_err(|error| error.kind());
        }

        for append in self.batch.drain(..) {
            // The producer may have stopped waiting.
            let _ = append.receipt.send(self.status);
        }
    }
}

impl Writer {
    /// Syncs the batch before making it readable, so that no reader sees an entry that a crash could lose.
    fn commit(&mut self) -> io::Result<()> {
        let bytes: Vec<u8> = self.batch.iter().flat_map(|append| append.entry).collect();
        self.file.write_all(&bytes)?;
        self.file.sync_data()?;
        self.reader.statistics.syncs.fetch_add(1, Ordering::Relaxed);

        // Release: publishes the written entries; pairs with the Acquire in `read_file`.
        let first = self.reader.confirmed.fetch_add(self.batch.len() as u64, Ordering::Release);

        // An entry that the cache rejects or evicts is read from the file.
        let _ = self.tail.append(first, self.batch.iter().map(|append| Entry::from(append.entry)));
        Ok(())
    }
}

/// The reading half, which any number of threads can share.
pub(crate) struct Reader {
    file: Mutex<File>,
    /// The number of synced entries.
    confirmed: AtomicU64,
    cache: RangeCache<Entry>,
    pub(crate) completer: InlineCompleter,
    pub(crate) statistics: Statistics,
}

impl Reader {
    /// Passes consecutive entries from the ID `first` to `callback`, or no entries at the end of the log.
    ///
    /// The callback usually runs before this returns, and may start the next read.
    pub(crate) fn read(&self, first: u64, callback: impl FnOnce(io::Result<Vec<Entry>>) + Send + 'static) {
        let cached = self.cache.contiguous((LOG_ID.into(), first.cast_signed()), ENTRIES_PER_READ);
        self.statistics.reads.fetch_add(1, Ordering::Relaxed);
        self.statistics.cache_hits.fetch_add(cached.len(), Ordering::Relaxed);

        let result = if cached.is_empty() { self.read_file(first) } else { Ok(cached) };

        // Calling `callback` directly would overflow the stack in a long chain of reads.
        self.completer.complete(move || callback(result)).expect("a spawner never rejects a job");
    }

    fn read_file(&self, first: u64) -> io::Result<Vec<Entry>> {
        // Acquire: pairs with the Release in `commit`, so the file has every counted entry.
        let confirmed = self.confirmed.load(Ordering::Acquire);
        let count = (first..confirmed).take(ENTRIES_PER_READ).count();

        let mut bytes = vec![0; count * ENTRY_BYTES];
        let mut file = self.file.lock().expect("nothing panics under this lock");
        file.seek(SeekFrom::Start(first * ENTRY_BYTES as u64))?;
        file.read_exact(&mut bytes)?;

        Ok(bytes.chunks(ENTRY_BYTES).map(Entry::from).collect())
    }
}

/// Counters for the example's report. They order nothing, so all accesses are `Relaxed`.
#[derive(Default)]
pub(crate) struct Statistics {
    pub(crate) syncs: AtomicU64,
    pub(crate) reads: AtomicU64,
    /// The number of entries that were read from the cache.
    pub(crate) cache_hits: AtomicUsize,
}
