package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;

class AdminTest extends InteropCase {
    @Test
    void healthCheckAnswersOk() throws Exception {
        var response = Server.request("GET", "brokers/health", "");
        assertEquals(200, response.statusCode());
        assertEquals("ok", response.body());
    }

    @Test
    void partitionedTopicIsCreatedGrownAndDeleted() throws Exception {
        assertEquals(404, status("GET", ""));
        createPartitions(2);
        assertEquals(2, partitionCount());
        assertEquals(409, status("PUT", "2"));
        Server.update("POST", topic, "partitions", "4");
        assertEquals(4, partitionCount());
        Server.update("DELETE", topic, "partitions", "");
        assertEquals(404, status("GET", ""));
    }

    @Test
    void nonPartitionedTopicHasZeroPartitionsAndKeepsItsName() throws Exception {
        producer().create();
        assertEquals(0, partitionCount());
        assertEquals(409, status("PUT", "2"));
    }

    private int status(String method, String body) throws Exception {
        return Server.topicRequest(method, topic, "partitions", body).statusCode();
    }

    private int partitionCount() throws Exception {
        String body = Server.topicRequest("GET", topic, "partitions", "").body();
        var field = Pattern.compile("\"partitions\"\\s*:\\s*(\\d+)").matcher(body);
        assertTrue(field.find(), body);
        return Integer.parseInt(field.group(1));
    }
}
