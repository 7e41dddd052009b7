package interop

import (
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestSeekToAnIDRedeliversAcknowledgedMessages(t *testing.T) {
	forEach(t, subscriptionTypes, func(f *fixture, kind pulsar.SubscriptionType) {
		consumer := f.subscribe(consumerOptions{Type: kind, StartMessageIDInclusive: true, AckWithResponse: true})
		ids := f.send(f.producer(producerOptions{}), numbered(0, 5)...)
		for _, message := range f.expect(consumer, numbered(0, 5)...) {
			f.NoError(consumer.Ack(message))
		}
		f.NoError(consumer.Seek(ids[2]))
		f.expectOnly(consumer, numbered(2, 5)...)
	})
}

func TestSeekIntoABatch(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{StartMessageIDInclusive: true})
	producer := f.batchingProducer(producerOptions{})
	f.send(producer, numbered(0, 3)...)
	f.send(producer, numbered(3, 6)...)
	f.NoError(consumer.Seek(f.expect(consumer, numbered(0, 6)...)[4].ID()))
	f.expect(consumer, numbered(4, 6)...)
	consumer.Close()
	// The client sends no ack set with SEEK, so the subscription is at the start of the batch.
	f.expectOnly(f.subscribe(consumerOptions{}), numbered(3, 6)...)
}

func TestSeekToAChunkedMessageStartsAtItsFirstChunk(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{StartMessageIDInclusive: true})
	f.send(f.producer(smallChunks), chunkedValues...)
	f.NoError(consumer.Seek(f.expect(consumer, chunkedValues...)[1].ID()))
	f.expect(consumer, chunkedValues[1:]...)
}

func TestSeekByTimeFindsTheFirstLaterMessage(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{})
	middle := sendAroundATime(f)
	f.expect(consumer, numbered(0, 6)...)

	f.NoError(consumer.SeekByTime(middle))
	f.expect(consumer, numbered(3, 6)...)
	f.NoError(consumer.SeekByTime(time.UnixMilli(1)))
	f.expect(consumer, numbered(0, 6)...)
	f.NoError(consumer.SeekByTime(time.Now().Add(time.Hour)))
	f.expectOnly(consumer)
}

func TestReaderSeeksByID(t *testing.T) {
	f := setup(t)
	ids := f.send(f.producer(producerOptions{}), numbered(0, 5)...)
	reader := f.reader(readerOptions{StartMessageID: pulsar.EarliestMessageID()})
	f.Equal(numbered(0, 5), f.drain(reader))
	f.NoError(reader.Seek(ids[1]))
	f.Equal(numbered(2, 5), f.drain(reader))
}

func TestReaderSeeksByTime(t *testing.T) {
	f := setup(t)
	middle := sendAroundATime(f)
	reader := f.reader(readerOptions{StartMessageID: pulsar.LatestMessageID()})
	// After a seek by time, HasNext compares the mark-delete position with the last id.
	f.NoError(reader.SeekByTime(middle))
	f.Equal(numbered(3, 6), f.drain(reader))
	f.NoError(reader.SeekByTime(time.Now().Add(time.Hour)))
	f.False(reader.HasNext())
}

// sendAroundATime publishes m0 to m5, and returns a time between m2 and m3.
func sendAroundATime(f *fixture) time.Time {
	producer := f.producer(producerOptions{})
	f.send(producer, numbered(0, 3)...)
	middle := f.timeBetweenPublishes()
	f.send(producer, numbered(3, 6)...)
	return middle
}
