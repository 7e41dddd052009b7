package folio.interop;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.nio.ByteBuffer;
import org.apache.pulsar.client.api.EncodeData;
import org.apache.pulsar.client.api.PulsarClientException.IncompatibleSchemaException;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.common.schema.SchemaInfo;
import org.apache.pulsar.common.schema.SchemaType;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Schemas of the type EXTERNAL, whose messages have an ID from another registry. */
class ExternalSchemaTest extends InteropCase {
    /** Decodes a message to its schema ID and its text. */
    static class External implements Schema<String> {
        @Override
        public byte[] encode(String text) {
            return text.getBytes(UTF_8);
        }

        @Override
        public EncodeData encode(String topic, String text) {
            return new EncodeData(encode(text), "id-7".getBytes(UTF_8));
        }

        @Override
        public String decode(String topic, ByteBuffer data, byte[] schemaId) {
            return new String(schemaId, UTF_8) + " " + UTF_8.decode(data);
        }

        @Override
        public SchemaInfo getSchemaInfo() {
            return SchemaInfo.builder().name("").type(SchemaType.EXTERNAL).schema(new byte[0]).build();
        }

        @Override
        public Schema<String> clone() {
            return this;
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void messagesKeepTheirSchemaIdAndOtherTypesAreRefused(boolean batching) throws Exception {
        var consumer = client.newConsumer(new External()).topic(topic).subscriptionName("s").subscribe();
        client.newProducer(new External()).topic(topic).enableBatching(batching).create().send("tea");
        assertEquals("id-7 tea", receive(consumer).getValue());
        assertThrows(IncompatibleSchemaException.class, () -> client.newProducer(Schema.STRING).topic(topic).create());
    }
}
