package folio.interop;

import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.PulsarClientException;
import org.junit.jupiter.api.Test;

class MaxDelayTest extends InteropCase {
    @Test
    void longerDelayIsRejectedAndTheProducerStaysOpen() throws Exception {
        var producer = producer().enableBatching(false).create();
        Server.update("POST", topic, "delayedDelivery",
                "{\"active\": true, \"tickTime\": 1000, \"maxDeliveryDelayInMillis\": 600000}");
        eventually("the policy is set",
                () -> Server.topicRequest("GET", topic, "delayedDelivery", "").body().contains("600000"));
        producer.newMessage().value("soon").deliverAfter(1, TimeUnit.MINUTES).send();
        assertThrows(PulsarClientException.NotAllowedException.class,
                () -> producer.newMessage().value("late").deliverAfter(1, TimeUnit.HOURS).send());
        producer.send("now");
    }
}
