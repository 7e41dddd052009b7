package interop

import (
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

const nackDelay = 10 * time.Millisecond

func TestNegativeAckIncrementsTheRedeliveryCount(t *testing.T) {
	forEach(t, sharedTypes, func(f *fixture, kind pulsar.SubscriptionType) {
		consumer := f.subscribe(consumerOptions{Type: kind, NackRedeliveryDelay: nackDelay})
		f.send(f.producer(producerOptions{}), "m0", "m1")
		message := f.expect(consumer, "m0", "m1")[0]
		for count := 1; count <= 3; count++ {
			consumer.Nack(message)
			message = f.expect(consumer, "m0")[0]
			f.EqualValues(count, message.RedeliveryCount())
		}
	})
}

func TestNegativeAckRewindsASingleActiveConsumerWithoutCounting(t *testing.T) {
	types := map[string]pulsar.SubscriptionType{"Exclusive": pulsar.Exclusive, "Failover": pulsar.Failover}
	forEach(t, types, func(f *fixture, kind pulsar.SubscriptionType) {
		consumer := f.subscribe(consumerOptions{Type: kind, NackRedeliveryDelay: nackDelay, AckWithResponse: true})
		f.send(f.producer(producerOptions{}), numbered(0, 3)...)
		messages := f.expect(consumer, numbered(0, 3)...)
		f.NoError(consumer.Ack(messages[1]))
		consumer.Nack(messages[2])
		for _, message := range f.expect(consumer, "m0", "m2") {
			f.Zero(message.RedeliveryCount())
		}
	})
}

func TestExhaustedMessageMovesToTheDeadLetterTopic(t *testing.T) {
	f := setup(t)
	deadLetterTopic := f.topic + "-dead"
	consumer := f.subscribe(consumerOptions{
		Type:                pulsar.Shared,
		NackRedeliveryDelay: nackDelay,
		DLQ:                 &pulsar.DLQPolicy{MaxDeliveries: 2, DeadLetterTopic: deadLetterTopic, InitialSubscriptionName: "audit"},
	})
	f.publish(f.producer(producerOptions{}),
		&pulsar.ProducerMessage{Payload: []byte("poison"), Key: "k", Properties: map[string]string{"p": "v"}})
	for count := range 2 {
		message := f.expect(consumer, "poison")[0]
		f.EqualValues(count, message.RedeliveryCount())
		consumer.Nack(message)
	}
	f.read(f.reader(readerOptions{Topic: deadLetterTopic, StartMessageID: pulsar.EarliestMessageID()}))

	// This subscription has the message only if the dead-letter producer created it.
	dead := f.expect(f.subscribeAtLatest(deadLetterTopic, "audit"), "poison")[0]
	f.Equal("k", dead.Key())
	f.Equal("v", dead.Properties()["p"])
	f.Equal(f.topic, dead.Properties()[pulsar.SysPropertyRealTopic])
}

func TestReconsumeLaterUsesTheRetryTopicAndThenTheDeadLetterTopic(t *testing.T) {
	f := setup(t)
	deadLetters := f.subscribe(consumerOptions{Topic: f.topic + "-sub-DLQ"})
	consumer := f.subscribe(consumerOptions{Type: pulsar.Shared, RetryEnable: true, DLQ: &pulsar.DLQPolicy{MaxDeliveries: 2}})
	f.send(f.producer(producerOptions{}), "retried")
	message := f.expect(consumer, "retried")[0]
	for _, attempt := range []string{"1", "2"} {
		consumer.ReconsumeLater(message, 100*time.Millisecond)
		message = f.expect(consumer, "retried")[0]
		f.Equal(f.topic+"-sub-RETRY", message.Topic())
		f.Equal(attempt, message.Properties()[pulsar.SysPropertyReconsumeTimes])
	}
	consumer.ReconsumeLater(message, 100*time.Millisecond)
	f.Equal("3", f.expect(deadLetters, "retried")[0].Properties()[pulsar.SysPropertyReconsumeTimes])
}

func TestDelayedMessageIsOvertakenAndArrivesWhenDue(t *testing.T) {
	forEach(t, sharedTypes, func(f *fixture, kind pulsar.SubscriptionType) {
		consumer := f.subscribe(consumerOptions{Type: kind})
		producer := f.batchingProducer(producerOptions{})
		due := time.Now().Add(4 * time.Second)
		f.publish(producer,
			&pulsar.ProducerMessage{Payload: []byte("delayed"), DeliverAt: due},
			&pulsar.ProducerMessage{Payload: []byte("immediate")})
		f.expect(consumer, "immediate", "delayed")
		// The bound allows for the 1 s tick of Pulsar's delivery timer, and for rounding.
		f.LessOrEqual(time.Until(due), 1500*time.Millisecond)
	})
}

func TestExclusiveSubscriptionIgnoresTheDelay(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{})
	f.publish(f.producer(producerOptions{}), &pulsar.ProducerMessage{Payload: []byte("delayed"), DeliverAfter: time.Hour})
	f.expectOnly(consumer, "delayed")
}
