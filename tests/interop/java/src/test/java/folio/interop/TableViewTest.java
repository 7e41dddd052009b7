package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class TableViewTest extends InteropCase {
    @ParameterizedTest(name = "partitioned={0}")
    @ValueSource(booleans = {false, true})
    void viewHoldsTheLatestValueOfEachKey(boolean partitioned) throws Exception {
        if (partitioned) {
            createPartitions(3);
        }
        var producer = producer().create();
        put(producer, "a", "1");
        put(producer, "b", "2");
        put(producer, "a", "3");
        put(producer, "c", "4");
        put(producer, "b", null);
        var view = client.newTableViewBuilder(Schema.STRING).topic(topic).create();
        assertEquals(Map.of("a", "3", "c", "4"), contents(view));

        put(producer, "d", "5");
        put(producer, "a", null);
        await(view.refreshAsync());
        assertEquals(Map.of("c", "4", "d", "5"), contents(view));
    }

    @Test
    void viewOfAnEmptyTopicReportsLaterUpdates() throws Exception {
        var view = client.newTableViewBuilder(Schema.STRING).topic(topic).create();
        assertTrue(view.isEmpty());
        var update = new CompletableFuture<String>();
        view.listen((key, value) -> update.complete(key + "=" + value));
        put(producer().create(), "a", "1");
        assertEquals("a=1", await(update));
    }

    private static void put(Producer<String> producer, String key, String value) throws Exception {
        producer.newMessage().key(key).value(value).send();
    }

    private static Map<String, String> contents(TableView<String> view) {
        Map<String, String> contents = new HashMap<>();
        view.forEach(contents::put);
        return contents;
    }
}
