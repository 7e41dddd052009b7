//! Turns a writer's appends into objects, and uploads several at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::Log;
use super::budget::PutBudget;
use super::names::{ObjectName, SPAN_OBJECTS, carrier_of, first_object_of};
use super::outage::BACKOFF;
use super::scratch::Scratch;
use super::table::{ObjectBuilder, START_BYTES, Section, Table};
use super::writer::{Pending, Writer};

/// The maximum number of a writer's objects that are not committed.
pub(super) const MAX_UPLOADS: usize = 16;

/// The size at which a span ends. It bounds the memory that packing needs.
const SPAN_BYTES: usize = 128 << 20;

/// The number of slices at which a span ends. It bounds the size of its index.
const SPAN_SLICES: usize = 1 << 16;

/// An object that is being uploaded.
pub(super) struct Upload {
    /// The head that commits the object.
    pub(super) head: u64,
    pub(super) appends: Vec<Pending>,
    /// Returns `true` once the object is stored, or `false` if the writer has stopped.
    pub(super) stored: JoinHandle<bool>,
    _slot: OwnedSemaphorePermit,
}

/// The span that is being written.
#[derive(Default)]
struct Span {
    number: u64,
    data_objects: u64,
    bytes: usize,
    slices: usize,
    sections: BTreeMap<u64, Section>,
    /// The latest data objects, while they are small. Their carrier gets copies, which saves a takeover GETs.
    preceding: Vec<Bytes>,
    /// When the span ends although it is not full, so that its objects can be collected.
    ends_at: Option<Instant>,
}

impl Span {
    const fn is_full(&self) -> bool {
        self.data_objects == SPAN_OBJECTS - 1 || self.bytes >= SPAN_BYTES || self.slices >= SPAN_SLICES
    }

    /// Copies the writer's oldest appends into the span's next data object.
    fn flush(&mut self, writer: &Writer, scratch: &mut Scratch) -> (u64, Bytes, Table, Vec<Pending>) {
        let number = first_object_of(self.number) + self.data_objects;
        let mut appends = writer.flush(number);
        // The sort is stable, so each ledger's appends stay in order.
        appends.sort_by_key(|append| append.tag);
        let mut builder =
            ObjectBuilder::new(scratch).committed(writer.head()).registration(writer.registration);
        for ledger in appends.chunk_by_mut(|a, b| a.tag == b.tag) {
            builder.section(ledger[0].tag, ledger[ledger.len() - 1].extent, ledger[0].origin.take());
            for append in ledger {
                for (id, payload) in (append.first..).zip(std::mem::take(&mut append.entries)) {
                    builder.entry(id, &payload);
                }
            }
        }
        let is_carrier = carrier_of(number) == number;
        let (contents, table) =
            builder.finish(ObjectName::Data(number), 0, if is_carrier { &self.preceding } else { &[] });
        if is_carrier || contents.len() >= START_BYTES {
            self.preceding.clear();
        } else {
            self.preceding.push(contents.clone());
        }
        for section in &table.sections {
            self.sections.entry(section.tag).or_default().extend(section);
            self.slices += section.slices.len();
        }
        self.data_objects += 1;
        self.bytes += contents.len();
        (number, contents, table, appends)
    }

    /// Returns the span's index, and begins the next span.
    fn end(&mut self, writer: &Writer) -> (ObjectName, Bytes, Table) {
        let Self { number, data_objects, mut sections, .. } = std::mem::take(self);
        self.number = number + 1;
        // Recovery and the search for an entry rely on every index to name every open ledger.
        for (tag, extent) in writer.flushed() {
            sections.entry(tag).or_insert(Section { tag, extent, ..Section::default() });
        }
        let name = ObjectName::Index(number);
        let table = Table {
            sections: sections.into_values().collect(),
            data_objects,
            committed: writer.head(),
            registration: writer.registration,
            ..Table::default()
        };
        let (contents, table) = table.into_head(name);
        (name, contents.into(), table)
    }
}

enum Step {
    Flush,
    EndSpan,
    Stop,
}

/// Starts the uploads of `writer` in order, until the log is closing and everything has been flushed.
pub(super) async fn run(log: &Arc<Log>, writer: &Arc<Writer>, uploads: mpsc::UnboundedSender<Upload>) {
    let slots = Arc::new(Semaphore::new(MAX_UPLOADS));
    let mut span = Span::default();
    let mut scratch = Scratch::default();
    let mut budget = PutBudget::new(log.options.flush_interval);

    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        // While an object is in flight, further appends are gathered, so that a burst takes few PUTs.
        let early_at = || (slots.available_permits() == MAX_UPLOADS - 1).then(|| budget.available_at());
        let (head, name, contents, table, appends) = match next_step(log, writer, &span, early_at).await {
            Step::Flush => {
                budget.spend();
                span.ends_at.get_or_insert_with(|| Instant::now() + log.options.collect_interval);
                let (number, contents, table, appends) = span.flush(writer, &mut scratch);
                (number + 1, ObjectName::Data(number), contents, table, appends)
            }
            Step::EndSpan => {
                // A writer with so little to do has no use for the buffers of an earlier burst.
                if !span.is_full() {
                    scratch = Scratch::default();
                }
                let (name, contents, table) = span.end(writer);
                (first_object_of(span.number), name, contents, table, Vec::new())
            }
            Step::Stop => return,
        };
        log.reader.remember(writer.id, name, table, &contents);
        let stored = tokio::spawn(put(Arc::clone(log), Arc::clone(writer), name, contents));
        if uploads.send(Upload { head, appends, stored, _slot: slot }).is_err() {
            return;
        }
        // Copying an object takes a while, and the commits share this task.
        tokio::task::yield_now().await;
    }
}

/// Waits until a step is due. `early_at` returns the time from which appends need not wait for the flush interval.
async fn next_step(log: &Log, writer: &Writer, span: &Span, early_at: impl Fn() -> Option<Instant>) -> Step {
    loop {
        let now = Instant::now();
        let flush_at = writer.flush_at(early_at());
        let is_closing = log.is_closing();

        if span.is_full() || span.ends_at.is_some_and(|ends_at| ends_at <= now) {
            return Step::EndSpan;
        }
        if flush_at.is_some_and(|flush_at| is_closing || flush_at <= now) {
            return Step::Flush;
        }
        if is_closing {
            return if span.data_objects > 0 { Step::EndSpan } else { Step::Stop };
        }
        let wake_at = flush_at.into_iter().chain(span.ends_at).min();
        tokio::select! {
            () = writer.wake.notified() => {}
            () = log.closing() => {}
            () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
        }
    }
}

/// Uploads an object until that succeeds. Skipping one would leave a gap in the ledgers.
async fn put(log: Arc<Log>, writer: Arc<Writer>, name: ObjectName, contents: Bytes) -> bool {
    let name = writer.id.object(name);
    let mut backoff = BACKOFF;
    while !writer.is_stopped() {
        match log.window.run(contents.len(), log.objects.put(&name, contents.clone())).await {
            Ok(()) => {
                log.uploading.succeeded();
                return true;
            }
            Err(error) => log.uploading.failed(&error),
        }
        sleep(backoff.next_delay()).await;
    }
    // The next writer may upload nothing for a long time.
    log.uploading.forget();
    false
}
