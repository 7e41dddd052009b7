package folio.interop;

import static folio.interop.TransactionCase.assertFails;
import static folio.interop.TransactionCase.begin;
import static folio.interop.TransactionCase.coordinator;
import static folio.interop.TransactionCase.expectNothing;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.time.Instant;
import java.util.Base64;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.transaction.TransactionCoordinatorClientException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** TLS, tokens and permissions, against the secured server that {@code ci/interop} starts. */
@EnabledIfEnvironmentVariable(named = "SECURE_URL", matches = ".+")
class SecurityTest extends InteropCase {
    private static Path file(String name) {
        return Path.of(System.getenv("SECURE_DIR"), name);
    }

    private static String encode(byte[] bytes) {
        return Base64.getUrlEncoder().withoutPadding().encodeToString(bytes);
    }

    private static String token(String role, long secondsLeft) {
        String claims = "{\"sub\":\"%s\",\"exp\":%d}".formatted(role, Instant.now().getEpochSecond() + secondsLeft);
        String text = encode("{\"alg\":\"HS256\"}".getBytes(UTF_8)) + "." + encode(claims.getBytes(UTF_8));
        try {
            Mac mac = Mac.getInstance("HmacSHA256");
            mac.init(new SecretKeySpec(Files.readAllBytes(file("secret.key")), "HmacSHA256"));
            return text + "." + encode(mac.doFinal(text.getBytes(UTF_8)));
        } catch (GeneralSecurityException | IOException error) {
            throw new IllegalStateException(error);
        }
    }

    private static PulsarClient connect(String url, Supplier<String> token) throws Exception {
        return builder(url, token).build();
    }

    private static PulsarClient connectWithTransactions(String role) throws Exception {
        return builder("SECURE_URL", () -> token(role, 600)).enableTransaction(true).build();
    }

    private static ClientBuilder builder(String url, Supplier<String> token) {
        return PulsarClient.builder()
                .serviceUrl(System.getenv(url))
                .authentication(AuthenticationFactory.token(token))
                .tlsTrustCertsFilePath(file("cert.pem").toString())
                .enableTlsHostnameVerification(true)
                .ioThreads(1);
    }

    @ParameterizedTest
    @ValueSource(strings = {"SECURE_URL", "SECURE_HTTP_URL"})
    void rolesCanDoOnlyWhatTheyWereGranted(String url) throws Exception {
        try (var writer = connect(url, () -> token("writer", 600));
                var reader = connect(url, () -> token("reader", 600))) {
            var consumer = reader.newConsumer(Schema.STRING).topic(topic).subscriptionName("sub").subscribe();
            writer.newProducer(Schema.STRING).topic(topic).create().send("hello");
            assertEquals("hello", receive(consumer).getValue());
            assertThrows(PulsarClientException.AuthorizationException.class,
                    () -> writer.newConsumer().topic(topic).subscriptionName("other").subscribe());
            assertThrows(PulsarClientException.AuthorizationException.class,
                    () -> reader.newProducer().topic(topic).create());
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"writer", "root"})
    void onlyTheOwnersRoleOrASuperuserEndsATransaction(String role) throws Exception {
        try (var writer = connectWithTransactions("writer");
                var reader = connectWithTransactions("reader");
                var allowed = connectWithTransactions(role)) {
            var consumer = reader.newConsumer(Schema.STRING).topic(topic).subscriptionName("sub").subscribe();
            var transaction = begin(writer);
            var id = transaction.getTxnID();
            TransactionCase.send(writer.newProducer(Schema.STRING).topic(topic).create(), transaction, "hello");
            assertFails(TransactionCoordinatorClientException.class, coordinator(reader).commitAsync(id));
            assertFails(TransactionCoordinatorClientException.class, coordinator(reader).abortAsync(id));
            expectNothing(consumer);

            await(coordinator(allowed).commitAsync(id));
            assertEquals("hello", receive(consumer).getValue());
        }
    }

    @Test
    void anotherRoleCannotAcknowledgeInATransaction() throws Exception {
        try (var writer = connectWithTransactions("writer");
                var reader = connectWithTransactions("reader")) {
            var consumer = reader.newConsumer(Schema.STRING).topic(topic).subscriptionName("sub").subscribe();
            writer.newProducer(Schema.STRING).topic(topic).create().send("hello");
            MessageId id = receive(consumer).getMessageId();
            assertFails(Exception.class, consumer.acknowledgeAsync(id, begin(writer)));

            var own = begin(reader);
            await(consumer.acknowledgeAsync(id, own));
            await(own.commit());
        }
    }

    @Test
    void expiredTokenIsRejected() throws Exception {
        try (var expired = connect("SECURE_URL", () -> token("root", -60))) {
            assertThrows(PulsarClientException.AuthenticationException.class,
                    () -> expired.newProducer().topic(topic).create());
        }
    }

    @Test
    void expiringTokenIsReplacedWithoutReconnecting() throws Exception {
        var issued = new Semaphore(0);
        Supplier<String> supply = () -> {
            issued.release();
            return token("root", 3);
        };
        try (var renewing = connect("SECURE_URL", supply)) {
            var producer = renewing.newProducer(Schema.STRING).topic(topic).create();
            long disconnected = producer.getLastDisconnectedTimestamp();
            issued.drainPermits();
            assertTrue(issued.tryAcquire(2, DEADLINE_SECONDS, TimeUnit.SECONDS));
            producer.send("after");
            assertEquals(disconnected, producer.getLastDisconnectedTimestamp());
        }
    }
}
