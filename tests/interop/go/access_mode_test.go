package interop

import (
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// The Go client does not offer ExclusiveWithFencing.

func TestProducerNameIsUniqueWhileConnected(t *testing.T) {
	f := setup(t)
	options := producerOptions{Topic: f.topic, Name: "writer"}
	first := f.producer(options)
	_, err := f.client.CreateProducer(options)
	f.ErrorContains(err, "ProducerBusy")
	first.Close()
	f.Equal("writer", f.producer(options).Name())
}

func TestExclusiveProducerRefusesOthers(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{})
	exclusive := producerOptions{Topic: f.topic, ProducerAccessMode: pulsar.ProducerAccessModeExclusive}
	owner := f.producer(exclusive)
	other := f.newClient()
	_, err := other.CreateProducer(exclusive)
	f.ErrorContains(err, "ProducerFenced")
	_, err = other.CreateProducer(producerOptions{Topic: f.topic})
	f.ErrorContains(err, "ProducerBusy")

	f.send(owner, "first")
	owner.Close()
	f.send(f.producer(exclusive), "second")
	f.expect(consumer, "first", "second")
}

func TestWaitingProducerTakesOverWhenTheOwnerCloses(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{})
	owner := f.producer(producerOptions{ProducerAccessMode: pulsar.ProducerAccessModeExclusive})
	other := f.newClient()
	var successor pulsar.Producer
	created := make(chan error, 1)
	go func() {
		var err error
		successor, err = other.CreateProducer(
			producerOptions{Topic: f.topic, ProducerAccessMode: pulsar.ProducerAccessModeWaitForExclusive})
		created <- err
	}()
	select {
	case err := <-created:
		f.Fatalf("the second producer did not wait: error %v", err)
	case <-time.After(500 * time.Millisecond):
	}

	f.send(owner, "owner")
	owner.Close()
	f.NoError(<-created)
	f.send(successor, "successor")
	f.expect(consumer, "owner", "successor")
}
