//! Reads of consecutive slots into a vector.

use super::{Owner, Page, Reclaimed, Values};

impl<T> Page<T> {
    /// Maps up to `max` consecutive values of the list through `collect`, starting at `first`, into `out`.
    ///
    /// Stops before the first value that `fits` refuses. The values are a snapshot, as in
    /// [`list_read`](Self::list_read).
    #[inline]
    pub(crate) fn list_collect_run<R>(
        &self,
        first: u32,
        max: usize,
        mut fits: impl FnMut(&T) -> bool,
        mut collect: impl FnMut(&T) -> R,
        out: &mut Vec<R>,
        owner: &impl Owner<T>,
    ) {
        let mut removed = Values::new();
        let inside = self.enter(owner, &mut removed);
        let seen = self.readable(u64::MAX);
        if self.has_overflow() {
            drop(inside);
            self.collect_overflow_run(first, max, fits, collect, out, owner);
            return;
        }

        let count = (seen >> first).trailing_ones().min(u32::try_from(max).unwrap_or(u32::MAX));
        // SAFETY: `inside` pinned the page before these slots were seen present.
        let is_refused = |slot: &u32| unsafe { !self.visit(*slot, &mut |_, value| fits(value)) };
        let end = (first..first + count).find(is_refused).unwrap_or(first + count);
        out.reserve((end - first) as usize);

        // SAFETY: `inside` pinned the page before the slots from `first` to `end` were seen present.
        let mut get = |slot| unsafe { self.visit(slot, &mut |_, value| collect(value)) };
        let mut slot = first;

        // Copying a value that a call has just written stalls the processor. Four values share one stall.
        while end - slot >= 4 {
            out.extend([get(slot), get(slot + 1), get(slot + 2), get(slot + 3)]);
            slot += 4;
        }
        for slot in slot..end {
            out.push(get(slot));
        }
        drop(inside);
    }

    #[cold]
    #[inline(never)]
    fn collect_overflow_run<R>(
        &self,
        first: u32,
        max: usize,
        mut fits: impl FnMut(&T) -> bool,
        mut collect: impl FnMut(&T) -> R,
        out: &mut Vec<R>,
        owner: &impl Owner<T>,
    ) {
        let mut next = first;
        let visit = |slot, value: &T| {
            if slot == next && ((slot - first) as usize) < max && fits(value) {
                out.push(collect(value));
                next += 1;
            }
        };
        self.list_read(u64::MAX << first, visit, owner, &mut Reclaimed::new());
    }
}
