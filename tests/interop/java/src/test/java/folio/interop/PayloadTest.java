package folio.interop;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.nio.charset.StandardCharsets;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.PulsarClientException.InvalidMessageException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Batched, compressed, chunked and encrypted payloads. */
class PayloadTest extends InteropCase {
    private static final int MAX_MESSAGE_BYTES = 5 * 1024 * 1024;

    @ParameterizedTest
    @EnumSource(CompressionType.class)
    void compressedBatchIsStoredAsOneEntry(CompressionType compression) throws Exception {
        var consumer = consumer().subscribe();
        // The client does not compress payloads below 4 KiB.
        var values = numbered(0, 20).stream().map(value -> value.repeat(500)).toList();
        var ids = send(batchingProducer().compressionType(compression).create(), values);

        var messages = expect(consumer, values);
        var first = (MessageIdAdv) ids.get(0);
        for (int i = 0; i < values.size(); i++) {
            String expected = first.getLedgerId() + ":" + first.getEntryId() + ":" + i;
            assertEquals(expected, position(messages.get(i).getMessageId()));
        }
    }

    @Test
    void batchLargerThanTheReceiveQueueIsDelivered() throws Exception {
        var consumer = consumer(SubscriptionType.Shared).receiverQueueSize(4).subscribe();
        var producer = batchingProducer().create();
        send(producer, numbered(0, 50));
        send(producer, numbered(50, 100));
        expect(consumer, numbered(0, 100));
    }

    @Test
    void messageAboveTheAnnouncedLimitIsRefused() throws Exception {
        var producer = client.newProducer().topic(topic).enableBatching(false).create();
        assertThrows(InvalidMessageException.class, () -> producer.send(new byte[MAX_MESSAGE_BYTES + 1]));
    }

    @Test
    void messageAboveTheLimitIsDeliveredInLargeChunks() throws Exception {
        byte[] payload = new byte[2 * MAX_MESSAGE_BYTES + 1000];
        new Random(1).nextBytes(payload);
        var consumer = client.newConsumer().topic(topic).subscriptionName("sub").subscribe();
        client.newProducer()
                .topic(topic)
                .enableBatching(false)
                .enableChunking(true)
                .create()
                .send(payload);
        assertArrayEquals(payload, receive(consumer).getData());
    }

    @ParameterizedTest
    @EnumSource(SubscriptionType.class)
    void acknowledgingAChunkedMessageAcknowledgesEveryChunk(SubscriptionType type) throws Exception {
        var consumer = consumer(type).isAckReceiptEnabled(true).subscribe();
        var values = List.of("a".repeat(5000), "b".repeat(5000));
        send(chunkingProducer(), values);
        consumer.acknowledge(expect(consumer, values).get(0));
        consumer.close();
        expectOnly(consumer(type).subscribe(), values.subList(1, 2));
    }

    @Test
    void chunksOfAMessageGoToOneSharedConsumer() throws Exception {
        var received = new ConcurrentLinkedQueue<String>();
        for (int i = 0; i < 3; i++) {
            consumer(SubscriptionType.Shared)
                    .messageListener((consumer, message) -> received.add(message.getValue()))
                    .subscribe();
        }
        var values = numbered(0, 10).stream().map(value -> value.repeat(2500)).toList();
        send(chunkingProducer(), values);
        eventually("every message is reassembled", () -> received.size() >= values.size());
        assertEquals(values, sorted(List.copyOf(received)));
    }

    @Test
    void seekToAChunkedMessageStartsAtItsFirstChunk() throws Exception {
        var consumer = consumer().startMessageIdInclusive().subscribe();
        var values = List.of("a".repeat(5000), "b".repeat(5000), "c".repeat(5000));
        send(chunkingProducer(), values);
        consumer.seek(expect(consumer, values).get(1).getMessageId());
        expect(consumer, values.subList(1, 3));
    }

    @ParameterizedTest(name = "batching={0}")
    @ValueSource(booleans = {false, true})
    void encryptedPayloadIsReadableOnlyWithTheKey(boolean batching) throws Exception {
        var keys = new RsaKeys();
        var withKey = consumer().cryptoKeyReader(keys).subscribe();
        var withoutKey = consumer()
                .subscriptionName("no-key")
                .cryptoFailureAction(ConsumerCryptoFailureAction.CONSUME)
                .subscribe();
        var producer = (batching ? batchingProducer() : producer())
                .addEncryptionKey("test-key")
                .cryptoKeyReader(keys)
                .create();
        var values = List.of("first secret", "second secret");
        send(producer, values);

        expect(withKey, values);
        var encrypted = receive(withoutKey);
        assertEquals(Set.of("test-key"), encrypted.getEncryptionCtx().orElseThrow().getKeys().keySet());
        assertFalse(new String(encrypted.getData(), StandardCharsets.ISO_8859_1).contains("secret"));
    }

    @Test
    void discardingAnUndecryptableMessageAcknowledgesIt() throws Exception {
        var consumer = consumer().cryptoFailureAction(ConsumerCryptoFailureAction.DISCARD).subscribe();
        producer().addEncryptionKey("test-key").cryptoKeyReader(new RsaKeys()).create().send("secret");
        producer().create().send("plain");
        expect(consumer, List.of("plain"));
        consumer.close();

        var next = consumer().cryptoFailureAction(ConsumerCryptoFailureAction.CONSUME).subscribe();
        expectOnly(next, List.of("plain"));
    }

    private Producer<String> chunkingProducer() throws Exception {
        return producer().enableChunking(true).chunkMaxMessageSize(1000).create();
    }

    /** Serves one freshly generated key pair under every key name. */
    @SuppressWarnings("serial")
    private static final class RsaKeys implements CryptoKeyReader {
        private final KeyPair pair;

        RsaKeys() throws Exception {
            var generator = KeyPairGenerator.getInstance("RSA");
            generator.initialize(2048);
            pair = generator.generateKeyPair();
        }

        @Override
        public EncryptionKeyInfo getPublicKey(String name, Map<String, String> metadata) {
            return pem("PUBLIC KEY", pair.getPublic().getEncoded());
        }

        @Override
        public EncryptionKeyInfo getPrivateKey(String name, Map<String, String> metadata) {
            // The client reads PKCS #1, which follows a 26-byte header in the PKCS #8 form of a 2048-bit key.
            byte[] pkcs8 = pair.getPrivate().getEncoded();
            return pem("RSA PRIVATE KEY", Arrays.copyOfRange(pkcs8, 26, pkcs8.length));
        }

        private static EncryptionKeyInfo pem(String label, byte[] der) {
            String text = "-----BEGIN %s-----\n%s\n-----END %s-----\n"
                    .formatted(label, Base64.getMimeEncoder().encodeToString(der), label);
            return new EncryptionKeyInfo(text.getBytes(StandardCharsets.US_ASCII), Map.of());
        }
    }
}
