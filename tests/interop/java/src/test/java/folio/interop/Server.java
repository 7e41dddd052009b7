package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;

/** The addresses and admin routes of the server under test. */
final class Server {
    private static final HttpClient HTTP =
            HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    private Server() {}

    static String serviceUrl() {
        return requiredEnv("PULSAR_URL");
    }

    static String httpUrl() {
        return requiredEnv("PULSAR_HTTP_URL");
    }

    /** Returns whether the server is known to be Folio, for the tests of its documented differences. */
    static boolean isFolio() {
        return "folio".equals(System.getenv("SERVER_KIND"));
    }

    private static String requiredEnv(String name) {
        String value = System.getenv(name);
        if (value == null || value.isEmpty()) {
            throw new IllegalStateException(name + " is not set: PULSAR_URL and PULSAR_HTTP_URL must hold"
                    + " the pulsar:// and http:// addresses of the server under test");
        }
        return value;
    }

    /** Sends a request to {@code path} under {@code /admin/v2/}. The JSON body may be empty. */
    static HttpResponse<String> request(String method, String path, String body) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(httpUrl() + "/admin/v2/" + path))
                .timeout(Duration.ofSeconds(30))
                .header("Content-Type", "application/json")
                .method(method, BodyPublishers.ofString(body))
                .build();
        return HTTP.send(request, BodyHandlers.ofString());
    }

    /** Sends a request to one of a topic's routes, such as {@code partitions}. */
    static HttpResponse<String> topicRequest(String method, String topic, String route, String body)
            throws Exception {
        return request(method, topic.replace("://", "/") + "/" + route, body);
    }

    /** Like {@link #topicRequest}, but fails unless the status is 204. */
    static void update(String method, String topic, String route, String body) throws Exception {
        var response = topicRequest(method, topic, route, body);
        assertEquals(204, response.statusCode(), response.body());
    }
}
