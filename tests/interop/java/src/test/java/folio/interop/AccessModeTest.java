package folio.interop;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.PulsarClientException.ProducerBusyException;
import org.apache.pulsar.client.api.PulsarClientException.ProducerFencedException;
import org.junit.jupiter.api.Test;

class AccessModeTest extends InteropCase {
    @Test
    void producerNameIsUniqueWhileConnected() throws Exception {
        var first = producer().producerName("writer").create();
        assertThrows(ProducerBusyException.class, () -> producer().producerName("writer").create());
        first.close();
        assertEquals("writer", producer().producerName("writer").create().getProducerName());
    }

    @Test
    void exclusiveProducerRefusesOthers() throws Exception {
        var consumer = consumer().subscribe();
        var owner = withMode(ProducerAccessMode.Exclusive).create();
        assertThrows(ProducerFencedException.class, () -> withMode(ProducerAccessMode.Exclusive).create());
        assertThrows(ProducerBusyException.class, () -> withMode(ProducerAccessMode.Shared).create());
        owner.send("first");
        owner.close();
        withMode(ProducerAccessMode.Exclusive).create().send("second");
        expect(consumer, List.of("first", "second"));
    }

    @Test
    void exclusiveProducerIsRefusedBesideASharedOne() throws Exception {
        withMode(ProducerAccessMode.Shared).create();
        assertThrows(ProducerFencedException.class, () -> withMode(ProducerAccessMode.Exclusive).create());
    }

    @Test
    void waitingProducerOutlastsTheOperationTimeoutAndTakesOver() throws Exception {
        var consumer = consumer().subscribe();
        var owner = withMode(ProducerAccessMode.Exclusive).create();
        try (var impatient =
                PulsarClient.builder().serviceUrl(Server.serviceUrl()).operationTimeout(2, SECONDS).build()) {
            // The client suspends its timeout only if the server reports that the producer is queued.
            var waiting = impatient.newProducer(Schema.STRING)
                    .topic(topic)
                    .accessMode(ProducerAccessMode.WaitForExclusive)
                    .createAsync();
            assertThrows(TimeoutException.class, () -> waiting.get(4500, MILLISECONDS));
            owner.send("owner");
            owner.close();
            await(waiting).send("successor");
        }
        expect(consumer, List.of("owner", "successor"));
    }

    @Test
    void fencingProducerEvictsTheOwner() throws Exception {
        var consumer = consumer().subscribe();
        var owner = withMode(ProducerAccessMode.Exclusive).create();
        owner.send("before");
        var successor = withMode(ProducerAccessMode.ExclusiveWithFencing).create();
        assertThrows(ProducerFencedException.class, () -> owner.send("fenced"));
        successor.send("after");
        expect(consumer, List.of("before", "after"));
    }

    @Test
    void fencingProducerFailsAWaitingProducer() throws Exception {
        withMode(ProducerAccessMode.Exclusive).create();
        var waiting = withMode(ProducerAccessMode.WaitForExclusive).createAsync();
        assertThrows(TimeoutException.class, () -> waiting.get(1, SECONDS));

        withMode(ProducerAccessMode.ExclusiveWithFencing).create();
        var error = assertThrows(ExecutionException.class, () -> await(waiting));
        assertEquals(ProducerFencedException.class, error.getCause().getClass());
    }

    /** Uses a new client, because a refused send can close the connection that producers share. */
    private ProducerBuilder<String> withMode(ProducerAccessMode mode) throws Exception {
        return newClient().newProducer(Schema.STRING).topic(topic).accessMode(mode);
    }
}
