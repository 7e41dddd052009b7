package interop

import (
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestMetadataReachesTheConsumer(t *testing.T) {
	forEach(t, batchingModes, func(f *fixture, batching bool) {
		consumer := f.subscribe(consumerOptions{})
		sent := &pulsar.ProducerMessage{
			Payload:     []byte("full"),
			Key:         "clé",
			OrderingKey: "order",
			Properties:  map[string]string{"colour": "grün", "empty": ""},
			EventTime:   time.UnixMilli(1234567),
		}
		before := time.Now().Truncate(time.Millisecond)
		producer := f.producerWithBatching(batching, producerOptions{Name: "writer"})
		ids := f.publish(producer, sent, &pulsar.ProducerMessage{Payload: []byte("bare")})

		messages := f.expect(consumer, "full", "bare")
		f.Empty(messages[1].Key())
		f.Empty(messages[1].Properties())
		message := messages[0]
		f.Equal(sent.Key, message.Key())
		f.Equal(sent.OrderingKey, message.OrderingKey())
		f.Equal(sent.Properties, message.Properties())
		f.Equal(sent.EventTime.UnixMilli(), message.EventTime().UnixMilli())
		f.Equal("writer", message.ProducerName())
		f.Equal(f.topic, message.Topic())
		f.Equal(entryOf(ids[0]), entryOf(message.ID()))
		f.Zero(message.RedeliveryCount())
		f.WithinRange(message.PublishTime(), before, time.Now())
	})
}

func TestPipelinedSendsKeepTheirOrderThroughASmallReceiveQueue(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{ReceiverQueueSize: 10})
	ids := f.send(f.producer(producerOptions{}), numbered(0, 1000)...)
	for i, message := range f.expect(consumer, numbered(0, 1000)...) {
		f.Equal(entryOf(ids[i]), entryOf(message.ID()))
	}
}

func TestZeroQueueConsumerIsSentOneMessagePerReceive(t *testing.T) {
	f := setup(t)
	options := consumerOptions{Type: pulsar.Shared, EnableZeroQueueConsumer: true}
	first, second := f.subscribe(options), f.subscribe(options)
	f.send(f.producer(producerOptions{}), numbered(0, 3)...)
	f.expect(first, "m0", "m1")
	f.expect(second, "m2")
}

func TestNonPersistentTopicDeliversOnlyToConnectedConsumers(t *testing.T) {
	f := setup(t)
	f.topic = "non-" + f.topic
	producer := f.producer(producerOptions{})
	f.send(producer, "dropped")
	consumer := f.subscribe(consumerOptions{})
	// The server drops messages until the consumer's permits arrive.
	f.eventually("a probe is delivered", func() bool {
		f.send(producer, "probe")
		message, err := consumer.Receive(f.within(100 * time.Millisecond))
		if err == nil {
			f.Equal("probe", string(message.Payload()))
		}
		return err == nil
	})

	for _, value := range numbered(0, 10) {
		f.send(producer, value)
	}
	var received []string
	for len(received) < 10 {
		message := f.receive(consumer, 1)[0]
		f.NoError(consumer.Ack(message))
		if value := string(message.Payload()); value != "probe" {
			received = append(received, value)
		}
	}
	f.Equal(numbered(0, 10), received)
}

func TestStringSchemaMessagesAreExchanged(t *testing.T) {
	f := setup(t)
	schema := pulsar.NewStringSchema(nil)
	consumer := f.subscribe(consumerOptions{Schema: schema})
	f.publish(f.producer(producerOptions{Schema: schema}), &pulsar.ProducerMessage{Value: "typed"})
	var value *string
	f.NoError(f.receive(consumer, 1)[0].GetSchemaValue(&value))
	f.Equal("typed", *value)
}

func TestJSONSchemaMessagesAreExchanged(t *testing.T) {
	type point struct {
		X     int    `json:"x"`
		Label string `json:"label"`
	}
	forEach(t, batchingModes, func(f *fixture, batching bool) {
		schema := pulsar.NewJSONSchema(`{"type": "record", "name": "Point", "fields": [
			{"name": "x", "type": "int"}, {"name": "label", "type": "string"}]}`, nil)
		consumer := f.subscribe(consumerOptions{Schema: schema})
		sent := point{X: 7, Label: "seven"}
		producer := f.producerWithBatching(batching, producerOptions{Schema: schema})
		f.publish(producer, &pulsar.ProducerMessage{Value: sent})
		var received point
		f.NoError(f.receive(consumer, 1)[0].GetSchemaValue(&received))
		f.Equal(sent, received)
	})
}
