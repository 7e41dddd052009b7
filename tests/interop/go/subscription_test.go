package interop

import (
	"sync/atomic"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestInitialPositionAppliesOnlyToNewSubscriptions(t *testing.T) {
	f := setup(t)
	f.subscribe(consumerOptions{}).Close()
	producer := f.producer(producerOptions{})
	f.send(producer, "old")
	existing, created := f.subscribeAtLatest(f.topic, "sub"), f.subscribeAtLatest(f.topic, "new")
	f.send(producer, "new")
	f.expect(existing, "old", "new")
	f.expect(created, "new")
}

func TestExclusiveSubscriptionRefusesASecondConsumer(t *testing.T) {
	forEach(t, subscriptionTypes, func(f *fixture, kind pulsar.SubscriptionType) {
		first := f.subscribe(consumerOptions{})
		_, err := f.trySubscribe(consumerOptions{Type: kind})
		f.ErrorContains(err, "ConsumerBusy")
		first.Close()
		f.expectOnly(f.subscribe(consumerOptions{Type: kind}))
	})
}

func TestSharedConsumerTakesOverUnacknowledgedMessages(t *testing.T) {
	f := setup(t)
	options := consumerOptions{Type: pulsar.Shared, AckWithResponse: true}
	first := f.subscribe(options)
	f.send(f.producer(producerOptions{}), numbered(0, 4)...)
	f.NoError(first.Ack(f.expect(first, numbered(0, 4)...)[1]))
	second := f.subscribe(options)
	first.Close()
	f.expect(second, "m0", "m2", "m3")
}

// activeState records the latest state that the server announced to a Failover consumer.
type activeState struct{ atomic.Value }

func (s *activeState) BecameActive(pulsar.Consumer, string, int32)   { s.Store("active") }
func (s *activeState) BecameInactive(pulsar.Consumer, string, int32) { s.Store("inactive") }

func TestFailoverStandbyIsNotifiedAndTakesOver(t *testing.T) {
	f := setup(t)
	activeEvents, standbyEvents := &activeState{}, &activeState{}
	active := f.subscribe(consumerOptions{Type: pulsar.Failover, Name: "a", EventListener: activeEvents})
	standby := f.subscribe(consumerOptions{Type: pulsar.Failover, Name: "b", EventListener: standbyEvents})
	// The hash of the topic name decides which consumer is active.
	f.eventually("the second consumer is notified", func() bool { return standbyEvents.Load() != nil })
	if standbyEvents.Load() == "active" {
		active, standby = standby, active
		activeEvents, standbyEvents = standbyEvents, activeEvents
	}
	f.eventually("exactly one consumer is active", func() bool {
		return activeEvents.Load() == "active" && standbyEvents.Load() == "inactive"
	})

	f.send(f.producer(producerOptions{}), numbered(0, 5)...)
	f.NoError(active.AckCumulative(f.expect(active, numbered(0, 5)...)[1]))
	active.Close()
	f.eventually("the standby is active", func() bool { return standbyEvents.Load() == "active" })
	f.expectOnly(standby, numbered(2, 5)...)
}

func TestNonDurableSubscriptionForgetsItsAcknowledgements(t *testing.T) {
	f := setup(t)
	f.subscribe(consumerOptions{SubscriptionName: "retain"}).Close()
	f.send(f.producer(producerOptions{}), numbered(0, 3)...)
	options := consumerOptions{SubscriptionMode: pulsar.NonDurable, AckWithResponse: true}
	first := f.subscribe(options)
	f.NoError(first.AckCumulative(f.expect(first, numbered(0, 3)...)[1]))
	first.Close()
	f.expectOnly(f.subscribe(options), numbered(0, 3)...)
}

func TestNonDurableSubscriptionCannotReuseADurableName(t *testing.T) {
	f := setup(t)
	f.subscribe(consumerOptions{}).Close()
	_, err := f.trySubscribe(consumerOptions{SubscriptionMode: pulsar.NonDurable})
	f.ErrorContains(err, "NotAllowedError")
}

func TestUnsubscribeDiscardsTheBacklog(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{})
	f.send(f.producer(producerOptions{}), "discarded")
	f.NoError(consumer.Unsubscribe())
	f.expectOnly(f.subscribeAtLatest(f.topic, "sub"))
}

func TestUnsubscribeBesideAnotherConsumerNeedsForce(t *testing.T) {
	f := setup(t)
	f.subscribe(consumerOptions{SubscriptionName: "retain"}).Close()
	options := consumerOptions{Type: pulsar.Shared, AckWithResponse: true}
	other := f.subscribe(options)
	f.send(f.producer(producerOptions{}), "m0")
	f.NoError(other.Ack(f.expect(other, "m0")[0]))

	consumer := f.subscribe(options)
	f.ErrorContains(consumer.Unsubscribe(), "MetadataError")
	f.NoError(consumer.UnsubscribeForce())
	// The other consumer reconnects, which creates the subscription again at the earliest message.
	f.expect(other, "m0")
}
