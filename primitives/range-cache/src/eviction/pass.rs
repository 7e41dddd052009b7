//! One pass of the evictor over the queue.

use std::collections::VecDeque;

use folio_sync::atomic::Ordering;
use folio_sync::time::Instant;
use folio_sync::{Arc, step};

use super::inbox::Key;
use super::{EvictError, Evicted, Shared};
use crate::core::Core;
use crate::entry::Entry;
use crate::index::{Counted, Linked};
use crate::page::{Fate, Reclaimed};
use crate::size::PAGE_SLOTS;

/// An adopted page key, with the range of slots that eviction by weight examines next.
#[derive(Clone, Copy, Debug)]
struct Queued {
    key: Key,
    /// The first slot to examine. Non-zero if a pass reached its target in the middle of the page.
    from: u32,
    /// One past the last slot to examine. If a page is walked in two parts, the later walk ends where the
    /// earlier one began.
    until: u32,
}

impl Queued {
    /// Creates an item that covers all slots of the page.
    fn whole(key: Key) -> Self {
        Self { key, from: 0, until: PAGE_SLOTS }
    }
}

/// The adopted keys, in eviction order.
#[derive(Debug, Default)]
pub(super) struct Fifo(VecDeque<Queued>);

/// The target of an eviction pass.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    /// Evict entries older than this time.
    Before(Instant),
    /// Evict until at least this much weight is freed.
    Weight(u64),
}

/// The evictor's decision for one page.
enum Verdict {
    /// The page has entries, but none is old enough. The pass stops here.
    NotYet,
    /// The slots in `remove` are to be evicted, and `requeued` is `true` if any entry was requeued. `resume`
    /// is the slot to continue from if the weight target was reached within the page.
    Walked { remove: u64, requeued: bool, resume: Option<u32> },
}

impl<V> Shared<V> {
    /// Runs one pass and returns what it evicted. Fails if another pass holds the lock.
    pub(super) fn pass(&self, goal: Goal, now: Instant) -> Result<Evicted, EvictError> {
        let mut fifo = self.fifo.try_lock().ok_or(EvictError::Busy)?;
        self.adopt(&mut fifo);
        self.sweep(&mut fifo);
        let mut evicted = Evicted::default();
        // The evicted weight, and the charged overhead that has gone with it.
        let mut freed = 0_u64;
        let has_overhead = matches!(goal, Goal::Weight(_)) && self.budget.charged_overhead() > 0;
        let overhead = || if has_overhead { self.budget.charged_overhead() } else { 0 };
        // The keys at the front of the queue that this pass has not visited yet.
        let mut unvisited = fifo.0.len();
        for _round in 0..=self.budget.max_requeues() {
            let mut idle = true;
            let mut keys = fifo.0.len();
            while keys > 0 {
                keys -= 1;
                if matches!(goal, Goal::Weight(weight) if freed >= weight) {
                    return Ok(evicted);
                }
                let Some(mut queued) = fifo.0.pop_front() else { break };
                let is_inherited = unvisited > 0;
                unvisited = unvisited.saturating_sub(1);
                let Some(core) = self.core(queued.key.cache) else {
                    self.forget();
                    continue;
                };
                let Some(page) = find(&core, queued.key) else {
                    self.forget();
                    continue;
                };
                // `left` receives values reclaimed when the evictor unpins the page, and `out` those from its
                // removal. Both are dropped outside the lock.
                let mut left = Reclaimed::new();
                let mut out = Reclaimed::new();
                let verdict = self.judge(&core, &page, queued, goal, freed, now, &mut left);
                let Verdict::Walked { remove, requeued, resume } = verdict else {
                    fifo.0.push_front(queued);
                    drop(fifo);
                    return Ok(evicted);
                };
                let overhead_before = overhead();
                let removed = core.remove(&page, remove, &mut out);
                let freed_overhead = overhead_before.saturating_sub(overhead());
                freed = freed.saturating_add(removed.weight).saturating_add(freed_overhead);
                evicted.entries += removed.entries;
                evicted.weight = evicted.weight.saturating_add(removed.weight);
                idle &= removed.entries == 0 && !requeued;
                if is_inherited && queued.until < PAGE_SLOTS {
                    // An earlier pass walked the slots after `until`, and they may have been filled since.
                    // Treating the whole page as the unwalked first part queues it for this round.
                    queued.from = PAGE_SLOTS;
                }
                if self.queue_again(&mut fifo, &core, &page, queued, goal, resume) {
                    // A key that went to the back is reached only if the round covers the whole queue.
                    keys = if is_inherited && resume.is_none() { fifo.0.len() } else { keys + 1 };
                }
                if !(left.is_empty() && out.is_empty()) {
                    // Run destructors outside the lock, because they may evict or block indefinitely.
                    drop(fifo);
                    left.clear();
                    out.clear();
                    let Some(again) = self.fifo.try_lock() else { return Ok(evicted) };
                    fifo = again;
                }
            }
            if idle {
                break;
            }
        }
        Ok(evicted)
    }

    /// Selects the entries of `page` to evict, and marks the other due entries as requeued.
    ///
    /// `evicted` is the weight that the pass has freed so far. Reclaimed values are moved into `left`.
    #[expect(
        clippy::too_many_arguments,
        reason = "the decision needs the state of both the page and the pass"
    )]
    fn judge(
        &self,
        core: &Core<V>,
        page: &Linked<Entry<V>>,
        Queued { from, until, .. }: Queued,
        goal: Goal,
        evicted: u64,
        now: Instant,
        left: &mut Reclaimed<Entry<V>>,
    ) -> Verdict {
        let (max_requeues, extend) = (self.budget.max_requeues(), self.budget.extends_accessed());
        let (mut seen, mut due, mut remove) = (0_u64, 0_u64, 0_u64);
        let (mut freed, mut kept) = (evicted, 0_u64);
        let mut resume = None;
        let decide = |slot: u32, entry: &Entry<V>| {
            seen |= 1 << slot;
            let is_due = match goal {
                Goal::Before(before) => entry.time() < before,
                Goal::Weight(_) if !(from..until).contains(&slot) => false,
                Goal::Weight(weight) if freed >= weight => {
                    resume = resume.or(Some(slot));
                    false
                }
                Goal::Weight(_) => true,
            };
            if !is_due {
                return;
            }
            due |= 1 << slot;
            if entry.requeue(max_requeues, extend, now) {
                kept = kept.saturating_add(entry.weight);
            } else {
                remove |= 1 << slot;
                freed = freed.saturating_add(entry.weight);
            }
        };
        step!("eviction.judge", core.read_and_keep(page, decide, left));
        self.budget.retain(kept);
        if matches!(goal, Goal::Before(_)) && seen != 0 && due == 0 {
            return Verdict::NotYet;
        }
        Verdict::Walked { remove, requeued: due != remove, resume }
    }

    /// Returns a page's key to the queue, or drops it if the page is sealed.
    ///
    /// Returns `true` if part of the page must still be walked in this round.
    fn queue_again(
        &self,
        fifo: &mut Fifo,
        core: &Core<V>,
        page: &Linked<Entry<V>>,
        Queued { key, from, until }: Queued,
        goal: Goal,
        resume: Option<u32>,
    ) -> bool {
        if page.page.is_sealed() {
            // Unlink the page instead of waiting for the thread that sealed it.
            core.settle(page, Fate::Sealed);
            self.forget();
            return false;
        }
        // A walk that started mid-page must still cover the lower slots, which may have been filled since.
        let first_part = matches!(goal, Goal::Weight(_)) && from > 0;
        match resume {
            Some(from) => fifo.0.push_front(Queued { key, from, until }),
            None if first_part => fifo.0.push_back(Queued { key, from: 0, until: from }),
            None => fifo.0.push_back(Queued::whole(key)),
        }
        // If another thread removed the selected entries first, the target may not be reached, and the walk
        // must continue at `resume`.
        first_part || resume.is_some()
    }

    /// Moves the keys from the inbox to the back of the queue, dropping stale keys and duplicates.
    fn adopt(&self, fifo: &mut Fifo) {
        let before = fifo.0.len();
        self.inbox.take_all(|key| {
            let is_new =
                self.core(key.cache).is_some_and(|core| find(&core, key).is_some_and(|page| adopt(&page)));
            if is_new {
                fifo.0.push_back(Queued::whole(key));
            } else {
                self.forget();
            }
        });
        // The inbox yields the newest key first, so reverse the added keys.
        let added = fifo.0.len() - before;
        for at in 0..added / 2 {
            fifo.0.swap(before + at, before + added - 1 - at);
        }
    }

    /// Drops all stale keys if they outnumber the live pages.
    fn sweep(&self, fifo: &mut Fifo) {
        let live = usize::try_from(self.budget.pages()).unwrap_or(usize::MAX);
        if fifo.0.len() <= live.saturating_mul(2) {
            return;
        }
        fifo.0.retain(|queued| {
            let is_live = self.core(queued.key.cache).is_some_and(|core| find(&core, queued.key).is_some());
            if !is_live {
                self.forget();
            }
            is_live
        });
        if fifo.0.capacity() / 4 > fifo.0.len() {
            fifo.0.shrink_to_fit();
        }
    }
}

/// Returns the page that `key` identifies, or `None` if it has been sealed, unlinked or replaced.
fn find<V>(core: &Arc<Core<V>>, key: Key) -> Option<Counted<'_, Entry<V>>> {
    let page = core.index.find(key.page).filter(|page| page.birth == key.birth)?;
    if page.page.is_sealed() {
        // Unlink the page instead of waiting for the thread that sealed it.
        core.settle(&page, Fate::Sealed);
        return None;
    }
    Some(page)
}

/// Marks `page` as adopted. Returns `false` if it already was, which means that the key is a duplicate.
fn adopt<V>(page: &Linked<Entry<V>>) -> bool {
    // Relaxed: only the evictor accesses the flag, under the queue's lock.
    let first = !page.adopted.load(Ordering::Relaxed);
    page.adopted.store(true, Ordering::Relaxed);
    first
}
