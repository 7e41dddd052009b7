package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.impl.PulsarClientImpl;
import org.apache.pulsar.common.naming.TopicName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Lookups that name a listener. {@code ci/interop} advertises the server as {@code external}. */
@EnabledIfEnvironmentVariable(named = "EXTERNAL_LISTENER_URL", matches = ".+")
class ListenerTest extends InteropCase {
    private static ClientBuilder naming(String listener, String url) {
        return PulsarClient.builder().serviceUrl(System.getenv(url)).listenerName(listener).ioThreads(1);
    }

    @ParameterizedTest
    @ValueSource(strings = {"PULSAR_URL", "PULSAR_HTTP_URL"})
    void lookupReturnsTheNamedListener(String url) throws Exception {
        try (var external = naming("external", url).build()) {
            var found = await(((PulsarClientImpl) external).getLookup().getBroker(TopicName.get(topic)));
            var address = found.getLogicalAddress();
            assertEquals(URI.create(System.getenv("EXTERNAL_LISTENER_URL")).getAuthority(),
                    address.getHostString() + ":" + address.getPort());
            var consumer = consumer().subscribe();
            external.newProducer(Schema.STRING).topic(topic).create().send("hello");
            expect(consumer, List.of("hello"));
        }
    }

    @Test
    void unknownListenerIsNamedInTheError() throws Exception {
        try (var lost = naming("missing", "PULSAR_URL").operationTimeout(3, TimeUnit.SECONDS).build()) {
            var failure = assertThrows(PulsarClientException.class, () -> lost.newProducer().topic(topic).create());
            assertTrue(failure.getMessage().contains("missing"), failure.getMessage());
        }
    }
}
