package interop

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/spaolacci/murmur3"
)

func TestEachKeyGoesToOneConsumerInOrder(t *testing.T) {
	forEach(t, batchingModes, func(f *fixture, batching bool) {
		deliveries := make(chan pulsar.ConsumerMessage, 300)
		for _, name := range []string{"a", "b", "c"} {
			f.subscribe(consumerOptions{Type: pulsar.KeyShared, Name: name, MessageChannel: deliveries})
		}
		keys := numbered(0, 60)
		var messages []*pulsar.ProducerMessage
		for _, value := range numbered(0, 5) {
			for _, key := range keys {
				messages = append(messages, &pulsar.ProducerMessage{Key: key, Payload: []byte(value)})
			}
		}
		options := producerOptions{BatcherBuilderType: pulsar.KeyBasedBatchBuilder}
		f.publish(f.producerWithBatching(batching, options), messages...)

		values, owners := map[string][]string{}, map[string]string{}
		timeout := time.After(deadline)
		for range messages {
			select {
			case delivery := <-deliveries:
				key := delivery.Key()
				if owner, seen := owners[key]; seen {
					f.Equal(owner, delivery.Name(), key)
				}
				owners[key] = delivery.Name()
				values[key] = append(values[key], string(delivery.Payload()))
			case <-timeout:
				f.Fatalf("messages are missing: received %v", values)
			}
		}
		for _, key := range keys {
			f.Equal(numbered(0, 5), values[key], key)
		}
		f.Equal([]string{"a", "b", "c"}, slices.Compact(slices.Sorted(maps.Values(owners))))
	})
}

func TestStickyRangesSelectByMurmur3Hash(t *testing.T) {
	f := setup(t)
	lower, upper := f.subscribe(sticky(f, 0, 32767)), f.subscribe(sticky(f, 32768, 65535))
	producer := f.producer(producerOptions{})
	var lowerKeys, upperKeys []string
	for _, key := range numbered(0, 40) {
		f.publish(producer, &pulsar.ProducerMessage{Key: key, Payload: []byte(key)})
		hash := murmur3.New32()
		hash.Write([]byte(key))
		if hash.Sum32()%65536 < 32768 {
			lowerKeys = append(lowerKeys, key)
		} else {
			upperKeys = append(upperKeys, key)
		}
	}
	f.expect(lower, lowerKeys...)
	f.expect(upper, upperKeys...)
}

func TestOverlappingStickyRangeIsRefusedUntilItsOwnerLeaves(t *testing.T) {
	f := setup(t)
	owner := f.subscribe(sticky(f, 0, 1000))
	_, err := f.trySubscribe(sticky(f, 1000, 2000))
	f.ErrorContains(err, "ConsumerAssignError")
	owner.Close()
	f.expectOnly(f.subscribe(sticky(f, 0, 65535)))
}

func sticky(f *fixture, start, end int) consumerOptions {
	policy, err := pulsar.NewKeySharedPolicySticky([]int{start, end})
	f.NoError(err)
	return consumerOptions{Type: pulsar.KeyShared, KeySharedPolicy: policy}
}
