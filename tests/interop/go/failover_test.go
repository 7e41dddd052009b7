package interop

import (
	"os"
	"strconv"
	"syscall"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

// TestOwnerIsKilled kills the broker that owns a topic with deduplication, while messages are in flight.
func TestOwnerIsKilled(t *testing.T) {
	owner, err := strconv.Atoi(os.Getenv("FAILOVER_OWNER_PID"))
	if err != nil {
		t.Skip("run this with ci/cluster clients")
	}
	const count = 1000
	f, topic := setup(t), os.Getenv("FAILOVER_TOPIC")
	consumer, err := f.client.Subscribe(pulsar.ConsumerOptions{Topic: topic, SubscriptionName: "sub"})
	f.NoError(err)
	producer, err := f.client.CreateProducer(
		pulsar.ProducerOptions{Topic: topic, Name: "main", SendTimeout: -1, DisableBatching: true})
	f.NoError(err)

	receipts := make(chan error, count)
	for number := range count {
		producer.SendAsync(f.Context(), &pulsar.ProducerMessage{Payload: []byte(strconv.Itoa(number))},
			func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) { receipts <- err })
		switch number {
		case count / 4:
			f.NoError(producer.FlushWithCtx(f.within(deadline)))
		case count / 2:
			f.NoError(syscall.Kill(owner, syscall.SIGKILL))
		}
	}
	for range count {
		f.NoError(<-receipts)
	}

	// The consumer may receive a message again, but must not skip one.
	for next := 0; next < count; {
		message, err := consumer.Receive(f.within(testTimeout))
		f.NoError(err)
		number, err := strconv.Atoi(string(message.Payload()))
		f.NoError(err)
		f.LessOrEqual(number, next)
		next = max(next, number+1)
	}
	reader, err := f.client.CreateReader(pulsar.ReaderOptions{Topic: topic, StartMessageID: pulsar.EarliestMessageID()})
	f.NoError(err)
	for number := range count {
		message, err := reader.Next(f.within(deadline))
		f.NoError(err)
		f.Equal(strconv.Itoa(number), string(message.Payload()))
	}
	f.False(reader.HasNext())
}
