package interop

import (
	"fmt"
	"slices"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

type (
	producerOptions = pulsar.ProducerOptions
	consumerOptions = pulsar.ConsumerOptions
	readerOptions   = pulsar.ReaderOptions
)

// producer creates a producer that writes one entry per message, by default to the test's topic.
func (f *fixture) producer(options producerOptions) pulsar.Producer {
	f.Helper()
	return f.producerWithBatching(false, options)
}

// batchingProducer creates a producer that holds its batch until it is flushed.
func (f *fixture) batchingProducer(options producerOptions) pulsar.Producer {
	f.Helper()
	return f.producerWithBatching(true, options)
}

func (f *fixture) producerWithBatching(batching bool, options producerOptions) pulsar.Producer {
	f.Helper()
	if options.Topic == "" {
		options.Topic = f.topic
	}
	options.DisableBatching = !batching
	options.BatchingMaxPublishDelay = time.Hour
	producer, err := f.client.CreateProducer(options)
	f.NoError(err)
	return producer
}

// trySubscribe subscribes at the earliest message, by default to "sub" on the test's topic with ungrouped acks.
func (f *fixture) trySubscribe(options consumerOptions) (pulsar.Consumer, error) {
	if options.Topic == "" && options.TopicsPattern == "" {
		options.Topic = f.topic
	}
	if options.SubscriptionName == "" {
		options.SubscriptionName = "sub"
	}
	if options.AckGroupingOptions == nil {
		options.AckGroupingOptions = &pulsar.AckGroupingOptions{MaxSize: 1}
	}
	options.SubscriptionInitialPosition = pulsar.SubscriptionPositionEarliest
	return f.client.Subscribe(options)
}

func (f *fixture) subscribe(options consumerOptions) pulsar.Consumer {
	f.Helper()
	consumer, err := f.trySubscribe(options)
	f.NoError(err)
	return consumer
}

// subscribeAtLatest subscribes with the client's defaults, so a new subscription has no backlog.
func (f *fixture) subscribeAtLatest(topic, subscription string) pulsar.Consumer {
	f.Helper()
	consumer, err := f.client.Subscribe(consumerOptions{Topic: topic, SubscriptionName: subscription})
	f.NoError(err)
	return consumer
}

func (f *fixture) reader(options readerOptions) pulsar.Reader {
	f.Helper()
	if options.Topic == "" {
		options.Topic = f.topic
	}
	reader, err := f.client.CreateReader(options)
	f.NoError(err)
	f.Cleanup(reader.Close)
	return reader
}

// publish sends the messages, flushes, and returns their ids. A batching producer writes them as one batch.
func (f *fixture) publish(producer pulsar.Producer, messages ...*pulsar.ProducerMessage) []pulsar.MessageID {
	f.Helper()
	ctx := f.within(deadline)
	ids := make([]pulsar.MessageID, len(messages))
	results := make(chan error, len(messages))
	for i, message := range messages {
		producer.SendAsync(ctx, message, func(id pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
			ids[i] = id
			results <- err
		})
	}
	f.NoError(producer.FlushWithCtx(ctx))
	for range messages {
		f.NoError(<-results)
	}
	return ids
}

// send is like publish, for messages that have only a payload.
func (f *fixture) send(producer pulsar.Producer, values ...string) []pulsar.MessageID {
	f.Helper()
	var messages []*pulsar.ProducerMessage
	for _, value := range values {
		messages = append(messages, &pulsar.ProducerMessage{Payload: []byte(value)})
	}
	return f.publish(producer, messages...)
}

func (f *fixture) receive(consumer pulsar.Consumer, count int) []pulsar.Message {
	f.Helper()
	ctx := f.within(deadline)
	var messages []pulsar.Message
	for len(messages) < count {
		message, err := consumer.Receive(ctx)
		if err != nil {
			f.Fatalf("expected %d messages, received %q: %v", count, payloads(messages), err)
		}
		messages = append(messages, message)
	}
	return messages
}

// expect asserts that the consumer's next messages have these payloads, and returns the messages.
func (f *fixture) expect(consumer pulsar.Consumer, values ...string) []pulsar.Message {
	f.Helper()
	messages := f.receive(consumer, len(values))
	f.Equal(values, payloads(messages))
	return messages
}

// expectOnly asserts that exactly these payloads are left, by publishing a marker that must follow them.
func (f *fixture) expectOnly(consumer pulsar.Consumer, values ...string) {
	f.Helper()
	producer := f.producer(producerOptions{})
	defer producer.Close()
	f.send(producer, "end")
	f.expect(consumer, append(slices.Clone(values), "end")...)
}

func (f *fixture) read(reader pulsar.Reader) string {
	f.Helper()
	message, err := reader.Next(f.within(deadline))
	f.NoError(err)
	return string(message.Payload())
}

// drain reads while HasNext is true, and returns the payloads.
func (f *fixture) drain(reader pulsar.Reader) []string {
	f.Helper()
	var values []string
	for reader.HasNext() {
		values = append(values, f.read(reader))
	}
	return values
}

// numbered returns the values m<from> up to, but excluding, m<to>.
func numbered(from, to int) []string {
	var values []string
	for i := from; i < to; i++ {
		values = append(values, fmt.Sprintf("m%d", i))
	}
	return values
}

func payloads(messages []pulsar.Message) []string {
	var values []string
	for _, message := range messages {
		values = append(values, string(message.Payload()))
	}
	return values
}

// entryOf returns "ledger:entry".
func entryOf(id pulsar.MessageID) string {
	return fmt.Sprintf("%d:%d", id.LedgerID(), id.EntryID())
}
