//! The registry's threads and their caches.
//!
//! Each topic belongs to one thread, which runs its requests in order. That makes a server's versions
//! consistent without locks, and keeps parsing and waiting for the store away from the threads that move
//! messages.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};

use folio_sync::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::Error;
use super::history::{History, MAX_HISTORY_BYTES};
use super::store::Store;

const THREADS: usize = 4;
/// The maximum total size of the schemas in waiting requests. Further requests must be retried.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The same with a small memory budget. The largest schemas must still fit.
const MIN_QUEUED_BYTES: usize = 8 << 20;
/// Enough for a definition of the maximum depth in an unoptimized build.
const STACK_BYTES: usize = 16 << 20;

type Job = Box<dyn FnOnce(&mut Cache) + Send>;

pub(super) struct Workers {
    /// Each thread is started on first use, and ends when its sender is dropped.
    queues: [Mutex<Option<mpsc::Sender<Job>>>; THREADS],
    hasher: RandomState,
    queued_bytes: Arc<Semaphore>,
    /// The size of each thread's cache.
    cache_bytes: usize,
}

impl Workers {
    /// Creates workers whose queue may take `share` bytes, as may their caches together.
    pub(super) fn new(share: usize) -> Self {
        Self {
            queues: std::array::from_fn(|_| Mutex::new(None)),
            hasher: RandomState::new(),
            queued_bytes: Arc::new(Semaphore::new(share.clamp(MIN_QUEUED_BYTES, MAX_QUEUED_BYTES))),
            cache_bytes: MAX_HISTORY_BYTES.min(share / THREADS),
        }
    }

    /// Runs `job`, which holds `bytes` of memory, on the thread of `topic`. Dropping the future does not stop
    /// it.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        topic: &str,
        bytes: usize,
        job: impl FnOnce(&mut Cache) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.run_after(topic, bytes, async { Ok(job) }).await
    }

    /// Like [`run`](Self::run), for a job that `prepare` returns. Its memory counts while that is pending.
    pub(super) async fn run_after<
        T: Send + 'static,
        J: FnOnce(&mut Cache) -> Result<T, Error> + Send + 'static,
    >(
        &self,
        topic: &str,
        bytes: usize,
        prepare: impl Future<Output = Result<J, Error>>,
    ) -> Result<T, Error> {
        let unavailable = |cause: &str| Error::Unavailable(cause.to_owned());
        let permit =
            Arc::clone(&self.queued_bytes).try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
        let permit = permit.map_err(|_| unavailable("too many requests are waiting"))?;
        let job = prepare.await?;
        let (sender, receiver) = oneshot::channel();
        self.send(
            topic,
            Box::new(move |cache| {
                let result = job(cache);
                drop(permit);
                let _abandoned = sender.send(result);
            }),
        )?;
        receiver.await.map_err(|_| unavailable("the request was interrupted"))?
    }

    fn send(&self, topic: &str, job: Job) -> Result<(), Error> {
        let index = usize::from(self.hasher.hash_one(topic).to_le_bytes()[0]) % THREADS;
        let mut queue = self.queues[index].lock();
        let sender = match &mut *queue {
            Some(sender) => sender,
            unstarted => {
                let started = start(self.cache_bytes).map_err(|error| Error::Unavailable(error.to_string()));
                unstarted.insert(started?)
            }
        };
        sender.send(job).map_err(|error| Error::Unavailable(error.to_string()))
    }
}

fn start(cache_bytes: usize) -> std::io::Result<mpsc::Sender<Job>> {
    let (sender, jobs) = mpsc::channel::<Job>();
    std::thread::Builder::new().name("folio-schemas".to_owned()).stack_size(STACK_BYTES).spawn(
        move || {
            let mut cache = Cache::new(cache_bytes);
            for job in jobs {
                // The history that a job uses is not in the cache meanwhile, so a panic leaves nothing stale.
                let _reported_to_the_caller = catch_unwind(AssertUnwindSafe(|| job(&mut cache)));
            }
        },
    )?;
    Ok(sender)
}

/// The most recently used histories of one thread. The last one is retained even if it exceeds `max_weight`.
pub(super) struct Cache {
    /// Each topic's history, and when it was last used.
    histories: HashMap<String, (History, u64)>,
    by_last_use: BTreeMap<u64, String>,
    uses: u64,
    weight: usize,
    max_weight: usize,
}

impl Cache {
    pub(super) fn new(max_weight: usize) -> Self {
        Self { histories: HashMap::new(), by_last_use: BTreeMap::new(), uses: 0, weight: 0, max_weight }
    }

    /// Calls `action` with the history that `store` holds.
    pub(super) fn with_history<T>(
        &mut self,
        store: &Store<'_>,
        action: impl FnOnce(&mut History) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut history = self.remove(store.topic).map_or_else(|| History::load(store), Ok)?;
        let result = action(&mut history);
        // After a failed append, only the store knows whether the version exists.
        if !matches!(result, Err(Error::Unavailable(_))) {
            self.insert(store.topic, history);
        }
        result
    }

    pub(super) fn remove(&mut self, topic: &str) -> Option<History> {
        let (history, last_use) = self.histories.remove(topic)?;
        self.by_last_use.remove(&last_use);
        self.weight -= history.weight();
        Some(history)
    }

    pub(super) fn insert(&mut self, topic: &str, history: History) {
        self.remove(topic);
        while self.weight + history.weight() > self.max_weight
            && let Some((_, oldest)) = self.by_last_use.pop_first()
        {
            self.remove(&oldest);
        }
        self.uses += 1;
        self.weight += history.weight();
        self.by_last_use.insert(self.uses, topic.to_owned());
        self.histories.insert(topic.to_owned(), (history, self.uses));
    }
}

#[cfg(test)]
mod tests {
    use folio_broker::ledger::{LedgerFactory, wait};

    use super::*;
    use crate::policy::Strategy;
    use crate::schema::Definition;
    use crate::schema::Origin;

    #[test]
    fn the_cache_evicts_the_least_recently_used_history_and_reloads_it() {
        let factory = LedgerFactory::in_memory().unwrap();
        let mut cache = Cache::new(MAX_HISTORY_BYTES);
        let definition = Definition { data: vec![7; 999_000], ..Definition::default() };
        for topic in (1..20).flat_map(|index| ["0".to_owned(), index.to_string()]) {
            let store = Store { factory: &factory, topic: &topic };
            let register = |history: &mut History| {
                history.register(&store, definition.clone(), Strategy::Full, Origin::Client)
            };
            assert_eq!(cache.with_history(&store, register), Ok(0));
        }
        assert_eq!(cache.histories.len(), 16);
        assert!(cache.histories.contains_key("0") && !cache.histories.contains_key("1"));
        let reloaded =
            cache.with_history(&Store { factory: &factory, topic: "1" }, |history| history.latest());
        assert!(reloaded.unwrap().unwrap().definition == definition);
    }

    #[test]
    fn a_thread_outlives_a_panic_and_a_full_queue_refuses_requests() {
        let workers = Workers::new(usize::MAX);
        let panicked = wait(workers.run::<()>("topic", MAX_QUEUED_BYTES, |_| panic!("expected")));
        assert!(matches!(panicked, Err(Error::Unavailable(_))));
        assert_eq!(wait(workers.run("topic", 0, |_| Ok(1))), Ok(1));
        assert_eq!(wait(workers.run("topic", MAX_QUEUED_BYTES, |_| Ok(2))), Ok(2));
        let refused = wait(workers.run("topic", MAX_QUEUED_BYTES + 1, |_| Ok(3)));
        assert!(matches!(refused, Err(Error::Unavailable(_))));
    }
}
