// RangeCache is package-private, so this class declares its package.
package org.apache.bookkeeper.mledger.impl.cache;

import static folio.benches.Harness.check;

import folio.benches.Cost;
import folio.benches.Mark;
import folio.benches.Workload;
import io.netty.buffer.ByteBuf;
import io.netty.buffer.Unpooled;
import java.util.function.Consumer;
import org.apache.bookkeeper.mledger.Position;
import org.apache.bookkeeper.mledger.PositionFactory;
import org.apache.bookkeeper.mledger.ReferenceCountedEntry;
import org.apache.bookkeeper.mledger.impl.EntryImpl;

/**
 * The single-threaded workloads of {@code groups/cache}, on Pulsar's {@code RangeCache} and its removal queue.
 *
 * <p>The entries of a cache share one reference-counted buffer. The eviction settings are those of the Rust workloads.
 */
public final class Caches {
    private static final long ENTRIES_PER_LEDGER = 50_000;

    private Caches() {}

    /** Returns the workload of {@code tail.rs}, which trims to {@code cached} entries after {@code every} inserts. */
    public static Workload tail(int cached, int every) {
        return new Tail(cached, every);
    }

    /** Returns the workload of {@code evict_cycle.rs}. An entry that expects a read is requeued once. */
    public static Workload evict(int batch, int expectedReads) {
        return new EvictCycle(batch, expectedReads);
    }

    /** Returns the owned reads of {@code read.rs}, which retain the entries of a range and then release them. */
    public static Workload range(int hits) {
        return new Ranges(hits, false);
    }

    /** Returns the visiting reads of {@code read.rs}. */
    public static Workload visit(int hits) {
        return new Ranges(hits, true);
    }

    /** Returns the random lookups of {@code get.rs}. */
    public static Workload get(int cached) {
        return new Lookups(cached);
    }

    private static Position numbered(long number) {
        return PositionFactory.create(number / ENTRIES_PER_LEDGER, number % ENTRIES_PER_LEDGER);
    }

    /** A cache, and a step of one or more operations that a trial repeats. */
    private abstract static class Steps implements Workload {
        final RangeCacheRemovalQueue queue = new RangeCacheRemovalQueue(1, false);
        final RangeCache cache = new RangeCache(queue);
        final ByteBuf data = Unpooled.buffer(1);
        private final RangeCache.Inserter inserter = cache.newInserter();
        private final int operationsPerStep;

        Steps(int operationsPerStep) {
            this.operationsPerStep = operationsPerStep;
        }

        abstract void step();

        /** Checks the state of the cache after the timed steps. */
        void verify() {}

        final void insert(Position position) {
            check(inserter.put(position, EntryImpl.create(position, data, 0), 0), "the position should be vacant");
        }

        @Override
        public final Cost run(long operations) {
            long steps = Math.ceilDiv(operations, operationsPerStep);
            Mark start = Mark.now();
            for (long step = 0; step < steps; step++) {
                step();
            }
            Cost cost = Cost.between(start, Mark.now(), steps * operationsPerStep);
            verify();
            return cost;
        }
    }

    private static final class Tail extends Steps {
        private static final Position BEFORE_FIRST_LEDGER = PositionFactory.create(-1, 0);

        private final int cached;
        private final int every;
        /** A timestamp before all entries, with which an eviction only drains the removed ones. */
        private final long opened = System.nanoTime() - 1;
        private long total;

        Tail(int cached, int every) {
            super(every);
            this.cached = cached;
            this.every = every;
            while (total < cached) {
                insert(numbered(total++));
            }
        }

        @Override
        void step() {
            for (int index = 0; index < every; index++) {
                insert(numbered(total++));
            }
            long end = total - cached;
            if (every == 1) {
                Position previous = numbered(end - 1);
                cache.removeRange(previous, previous, true);
            } else {
                cache.removeRange(BEFORE_FIRST_LEDGER, numbered(end), false);
            }
            queue.evictLEntriesBeforeTimestamp(opened);
        }

        @Override
        void verify() {
            check(data.refCnt() == cached + 1, "only the trimmed entries should be released");
            check(cache.exists(numbered(total - cached)), "the newest entries should be cached");
        }
    }

    private static final class EvictCycle extends Steps {
        private final EntryImpl[] entries;

        EvictCycle(int batch, int expectedReads) {
            super(batch);
            data.writeByte(7);
            entries = new EntryImpl[batch];
            for (int id = 0; id < batch; id++) {
                entries[id] = EntryImpl.create(numbered(id), data, expectedReads);
            }
        }

        @Override
        void step() {
            RangeCache.Inserter inserter = cache.newInserter();
            for (EntryImpl entry : entries) {
                entry.retain();
                check(inserter.put(entry.getPosition(), entry, 1), "the position should be vacant");
            }
            int evicted = queue.evictLeastAccessedEntries(entries.length).getLeft();
            check(evicted == entries.length && queue.isEmpty(), "every entry should be evicted");
        }
    }

    private static final class Ranges extends Steps implements Consumer<ReferenceCountedEntry> {
        private static final int LEDGERS = 16;
        private static final int LENGTH = 100;

        private final int hits;
        private final boolean visiting;
        private final Position[] firsts = new Position[LEDGERS];
        private final Position[] lasts = new Position[LEDGERS];
        private int ledger;
        private int found;

        Ranges(int hits, boolean visiting) {
            super(1);
            this.hits = hits;
            this.visiting = visiting;
            for (int index = 0; index < LEDGERS; index++) {
                firsts[index] = PositionFactory.create(index, 0);
                lasts[index] = PositionFactory.create(index, LENGTH - 1);
                for (int id = 0; id < hits; id++) {
                    insert(PositionFactory.create(index, id));
                }
            }
        }

        @Override
        void step() {
            found = 0;
            if (visiting) {
                cache.forEachInRange(firsts[ledger], lasts[ledger], this);
            } else {
                for (ReferenceCountedEntry entry : cache.getRange(firsts[ledger], lasts[ledger])) {
                    entry.release();
                    found++;
                }
            }
            check(found == hits, "every entry should be found once");
            ledger = (ledger + 1) % LEDGERS;
        }

        @Override
        public void accept(ReferenceCountedEntry entry) {
            found++;
        }
    }

    private static final class Lookups extends Steps {
        private final int cached;
        /** The state of the xorshift generator in {@code entry.rs}, with the seed of {@code get.rs}. */
        private long random = 4 * 0x9E37_79B9_7F4A_7C15L | 1;

        Lookups(int cached) {
            super(1);
            this.cached = cached;
            for (int number = 0; number < cached; number++) {
                insert(numbered(number));
            }
        }

        @Override
        void step() {
            random ^= random << 13;
            random ^= random >>> 7;
            random ^= random << 17;
            ReferenceCountedEntry entry = cache.get(numbered((random >>> 32) * cached >>> 32));
            check(entry != null, "the entry should be cached");
            entry.release();
        }
    }
}
