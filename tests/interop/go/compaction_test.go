package interop

import (
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

func (f *fixture) compact() {
	f.Helper()
	f.update(http.MethodPut, f.topic, "compaction", "")
	f.eventually("the compaction has succeeded", func() bool {
		_, body := f.topicRequest(http.MethodGet, f.topic, "compaction", "")
		return strings.Contains(body, "SUCCESS")
	})
}

func TestCompactedReaderGetsTheLastValueOfEachKey(t *testing.T) {
	forEach(t, batchingModes, func(f *fixture, batching bool) {
		if batching && !isFolio {
			f.Skip("Pulsar delivers the removed messages of a batch as empty ones")
		}
		producer := f.producerWithBatching(batching, producerOptions{})
		var expected []string
		for batch := range 30 {
			var messages []*pulsar.ProducerMessage
			for index, value := range numbered(5*batch, 5*batch+5) {
				key := "other"
				if index == 2 {
					key, expected = value, append(expected, value)
				}
				messages = append(messages, &pulsar.ProducerMessage{Key: key, Payload: []byte(value)})
			}
			f.publish(producer, messages...)
		}
		f.compact()
		// The small queue makes the reader depend on its permits.
		options := readerOptions{StartMessageID: pulsar.EarliestMessageID(), ReadCompacted: true, ReceiverQueueSize: 4}
		reader := f.reader(options)
		f.Equal(append(expected, "m149"), f.drain(reader))
		f.send(producer, "new")
		f.Equal([]string{"new"}, f.drain(reader))
	})
}

func TestTableViewOfACompactedTopic(t *testing.T) {
	f := setup(t)
	schema := pulsar.NewStringSchema(nil)
	producer := f.batchingProducer(producerOptions{Schema: schema})
	for index, value := range []string{"1", "2", "3", "4", "", "6", ""} {
		f.publish(producer, &pulsar.ProducerMessage{Key: fmt.Sprint("key-", index%4), Value: value})
	}
	f.compact()
	f.update(http.MethodDelete, f.topic, "truncate", "")
	view, err := f.client.CreateTableView(pulsar.TableViewOptions{
		Topic:           f.topic,
		Schema:          schema,
		SchemaValueType: reflect.TypeFor[*string](),
	})
	f.NoError(err)
	defer view.Close()
	f.ElementsMatch([]string{"key-1", "key-3"}, view.Keys())
	f.Equal("6", *view.Get("key-1").(*string))
}

func TestAcknowledgedValuesOfPartlyRemovedBatchesStayAcknowledged(t *testing.T) {
	forEach(t, map[string]bool{"whole batches": false, "index acks": true}, func(f *fixture, indexAcks bool) {
		if !isFolio {
			f.Skip("Pulsar delivers the removed messages of a batch as empty ones")
		}
		producer := f.batchingProducer(producerOptions{})
		for _, batch := range []string{"x a x b", "c x d", "x"} {
			var messages []*pulsar.ProducerMessage
			for _, key := range strings.Fields(batch) {
				messages = append(messages, &pulsar.ProducerMessage{Key: key, Payload: []byte(key)})
			}
			f.publish(producer, messages...)
		}
		f.compact()

		step := 2
		if indexAcks {
			step = 1
		}
		options := consumerOptions{ReadCompacted: true, AckWithResponse: true, EnableBatchIndexAcknowledgment: indexAcks}
		for left := strings.Fields("a b c d x"); len(left) > 0; left = left[step:] {
			step = min(step, len(left))
			consumer := f.subscribe(options)
			for _, message := range f.expect(consumer, left...)[:step] {
				f.NoError(consumer.Ack(message))
			}
			consumer.Close()
		}
	})
}
