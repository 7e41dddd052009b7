package folio.interop;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.UUID;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.PulsarClientException;
import org.junit.jupiter.api.Test;

/** The refusals that the Python client retries until its timeout, and so cannot tell apart. */
class AdmissionTest extends InteropCase {
    @Test
    void subscriptionIsNotCreatedIfThatIsDisabled() throws Exception {
        producer().create();
        setPolicy("autoSubscriptionCreation", "{\"allowAutoSubscriptionCreation\":false}");
        assertThrows(PulsarClientException.SubscriptionNotFoundException.class, () -> consumer().subscribe());
        reader().startMessageId(MessageId.earliest).create();
        Server.update("PUT", topic, "subscription/sub", "");
        consumer().subscribe();
    }

    @Test
    void messageAboveTheTopicsSizeIsRejected() throws Exception {
        var consumer = consumer().subscribe();
        var producer = producer().create();
        setPolicy("maxMessageSize", "200");
        assertThrows(PulsarClientException.NotAllowedException.class, () -> producer.send("x".repeat(300)));
        producer.send("small");
        expectOnly(consumer, List.of("small"));
    }

    @Test
    void producerWithoutAKeyIsRefusedIfEncryptionIsRequired() throws Exception {
        String namespace = "public/java-" + UUID.randomUUID();
        assertEquals(204, Server.request("PUT", "namespaces/" + namespace, "{}").statusCode());
        String policy = "namespaces/" + namespace + "/encryptionRequired";
        assertEquals(204, Server.request("POST", policy, "true").statusCode());
        var impatient =
                PulsarClient.builder().serviceUrl(Server.serviceUrl()).operationTimeout(2, SECONDS).build();
        try {
            var builder = impatient.newProducer().topic(namespace + "/t");
            var error = assertThrows(PulsarClientException.class, builder::create);
            assertTrue(error.toString().toLowerCase().contains("encrypt"), error::toString);
        } finally {
            impatient.closeAsync();
        }
    }

    private void setPolicy(String name, String value) throws Exception {
        Server.update("POST", topic, name, value);
        eventually(name + " is set", () -> value.equals(Server.topicRequest("GET", topic, name, "").body()));
    }
}
