package folio.benches.client;

import java.util.BitSet;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.HdrHistogram.Recorder;

/** Checks that each subscription receives each message once and intact. Shared subscriptions may reorder. */
final class Deliveries {
    final Recorder latencyMicros = new Recorder(3);

    private final Payloads payloads;
    /** The numbers of the messages that each subscription has received. */
    private final BitSet[] received;
    private final AtomicLong count = new AtomicLong();
    private volatile String fault;

    Deliveries(Payloads payloads, int subscriptions) {
        this.payloads = payloads;
        received = Stream.generate(BitSet::new).limit(subscriptions).toArray(BitSet[]::new);
    }

    void record(int subscription, byte[] payload) {
        if (!payloads.isIntact(payload)) {
            fault = "subscription " + subscription + " received a damaged message";
            return;
        }

        int number = Payloads.number(payload);
        synchronized (received[subscription]) {
            if (received[subscription].get(number)) {
                fault = "subscription " + subscription + " received message " + number + " twice";
            }
            received[subscription].set(number);
        }
        latencyMicros.recordValue((System.nanoTime() - Payloads.sentAt(payload)) / 1_000);
        count.incrementAndGet();
    }

    /** Returns the number of deliveries so far, or throws if one was wrong. */
    long count() {
        if (fault != null) {
            throw new IllegalStateException(fault);
        }
        return count.get();
    }

    /** Throws unless each subscription has received exactly the first {@code messages}. */
    void verify(int messages) {
        for (BitSet numbers : received) {
            synchronized (numbers) {
                if (numbers.nextClearBit(0) != messages || numbers.length() != messages) {
                    throw new IllegalStateException("message " + numbers.nextClearBit(0) + " was not delivered");
                }
            }
        }
    }
}
