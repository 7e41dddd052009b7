package interop

import (
	"slices"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// Each test acknowledges some messages, subscribes again, and checks which are redelivered.

var receiptModes = map[string]bool{"with receipt": true, "without receipt": false}

func TestIndividualAcksLeaveGaps(t *testing.T) {
	forEach(t, subscriptionTypes, func(f *fixture, kind pulsar.SubscriptionType) {
		options := consumerOptions{Type: kind, AckWithResponse: true}
		consumer := f.subscribe(options)
		f.send(f.producer(producerOptions{}), numbered(0, 5)...)
		messages := f.expect(consumer, numbered(0, 5)...)
		f.NoError(consumer.Ack(messages[3]))
		f.NoError(consumer.Ack(messages[1]))
		// A repeated ack also gets a receipt.
		f.NoError(consumer.Ack(messages[1]))
		consumer.Close()
		f.expectOnly(f.subscribe(options), "m0", "m2", "m4")
	})
}

func TestListOfAcksIsAppliedBeforeClose(t *testing.T) {
	forEach(t, receiptModes, func(f *fixture, receipt bool) {
		consumer := f.subscribe(consumerOptions{
			AckWithResponse:    receipt,
			AckGroupingOptions: &pulsar.AckGroupingOptions{MaxSize: 1000, MaxTime: time.Hour},
		})
		f.send(f.producer(producerOptions{}), numbered(0, 4)...)
		messages := f.expect(consumer, numbered(0, 4)...)
		f.NoError(consumer.AckIDList([]pulsar.MessageID{messages[0].ID(), messages[2].ID()}))
		consumer.Close()
		f.expectOnly(f.subscribe(consumerOptions{}), "m1", "m3")
	})
}

func TestCumulativeAckCoversEarlierMessages(t *testing.T) {
	forEach(t, receiptModes, func(f *fixture, receipt bool) {
		consumer := f.subscribe(consumerOptions{AckWithResponse: receipt})
		f.send(f.producer(producerOptions{}), numbered(0, 5)...)
		f.NoError(consumer.AckCumulative(f.expect(consumer, numbered(0, 5)...)[2]))
		consumer.Close()
		f.expectOnly(f.subscribe(consumerOptions{}), "m3", "m4")
	})
}

func TestBatchIndexAcksLeaveTheRestOfTheBatch(t *testing.T) {
	forEach(t, subscriptionTypes, func(f *fixture, kind pulsar.SubscriptionType) {
		options := consumerOptions{Type: kind, EnableBatchIndexAcknowledgment: true, AckWithResponse: true}
		consumer := f.subscribe(options)
		// With 70 messages, the ack set spans two 64-bit words.
		f.send(f.batchingProducer(producerOptions{}), numbered(0, 70)...)
		left := []string{"m1", "m63", "m64", "m69"}
		for _, message := range f.expect(consumer, numbered(0, 70)...) {
			if !slices.Contains(left, string(message.Payload())) {
				f.NoError(consumer.Ack(message))
			}
		}
		consumer.Close()
		f.expectOnly(f.subscribe(options), left...)
	})
}

func TestBatchIndexAcksOfSuccessiveConsumersCompleteTheBatch(t *testing.T) {
	f := setup(t)
	options := consumerOptions{EnableBatchIndexAcknowledgment: true, AckWithResponse: true}
	f.subscribe(options).Close()
	f.send(f.batchingProducer(producerOptions{}), numbered(0, 3)...)
	for _, value := range numbered(0, 3) {
		consumer := f.subscribe(options)
		f.NoError(consumer.Ack(f.expect(consumer, value)[0]))
		consumer.Close()
	}
	f.expectOnly(f.subscribe(options))
}

func TestCumulativeAckInsideABatch(t *testing.T) {
	type ackCase struct {
		batchIndexAcks bool
		left           []string
	}
	cases := map[string]ackCase{
		"leaves its tail with batch-index acks": {true, numbered(6, 8)},
		"leaves the whole batch without them":   {false, numbered(4, 8)},
	}
	forEach(t, cases, func(f *fixture, c ackCase) {
		options := consumerOptions{EnableBatchIndexAcknowledgment: c.batchIndexAcks, AckWithResponse: true}
		consumer := f.subscribe(options)
		producer := f.batchingProducer(producerOptions{})
		f.send(producer, numbered(0, 4)...)
		f.send(producer, numbered(4, 8)...)
		f.NoError(consumer.AckCumulative(f.expect(consumer, numbered(0, 8)...)[5]))
		consumer.Close()
		f.expectOnly(f.subscribe(options), c.left...)
	})
}
