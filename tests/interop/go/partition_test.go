package interop

import (
	"encoding/json"
	"net/http"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestKeysAreRoutedToTheirPartitionsInOrder(t *testing.T) {
	f := setup(t)
	f.createPartitions(3)
	consumer := f.subscribe(consumerOptions{})
	producer := f.producer(producerOptions{HashingScheme: pulsar.JavaStringHash})
	expected := map[string][]string{}
	for i, value := range numbered(0, 30) {
		// The hash of a one-letter key is the letter's code.
		key := 'a' + rune(i%6)
		f.publish(producer, &pulsar.ProducerMessage{Key: string(key), Payload: []byte(value)})
		partition := f.partition(int(key % 3))
		expected[partition] = append(expected[partition], value)
	}

	received := map[string][]string{}
	for _, message := range f.receive(consumer, 30) {
		f.Equal(f.partition(int(message.ID().PartitionIdx())), message.Topic())
		received[message.Topic()] = append(received[message.Topic()], string(message.Payload()))
	}
	f.Equal(expected, received)
}

func TestConnectedClientsDiscoverNewPartitions(t *testing.T) {
	f := setup(t)
	f.createPartitions(1)
	consumer := f.subscribe(consumerOptions{AutoDiscoveryPeriod: 100 * time.Millisecond})
	producer := f.producer(producerOptions{
		PartitionsAutoDiscoveryInterval: 100 * time.Millisecond,
		MessageRouter: func(_ *pulsar.ProducerMessage, topic pulsar.TopicMetadata) int {
			return int(topic.NumPartitions()) - 1
		},
	})
	f.update(http.MethodPost, f.topic, "partitions", "3")
	f.eventually("a message passes through the last partition", func() bool {
		f.send(producer, "probe")
		return f.expect(consumer, "probe")[0].Topic() == f.partition(2)
	})
}

func TestNewPartitionsInheritSubscriptions(t *testing.T) {
	f := setup(t)
	f.createPartitions(1)
	f.subscribe(consumerOptions{}).Close()
	f.update(http.MethodPost, f.topic, "partitions", "2")
	f.send(f.producer(producerOptions{Topic: f.partition(1)}), "retained")
	f.expect(f.subscribeAtLatest(f.topic, "sub"), "retained")
}

func TestAdminRoutesAgreeWithPartitionMetadata(t *testing.T) {
	f := setup(t)
	f.createPartitions(2)
	names, err := f.client.TopicPartitions(f.topic)
	f.NoError(err)
	f.Equal([]string{f.partition(0), f.partition(1)}, names)

	// The Go admin client sends "null" as the body of requests that have none.
	status, body := f.topicRequest(http.MethodGet, f.topic, "partitions", "null")
	f.Equal(http.StatusOK, status)
	var metadata struct{ Partitions int }
	f.NoError(json.Unmarshal([]byte(body), &metadata))
	f.Equal(2, metadata.Partitions)

	f.update(http.MethodDelete, f.topic, "partitions", "null")
	names, err = f.client.TopicPartitions(f.topic)
	f.NoError(err)
	f.Equal([]string{f.topic}, names)
}

func TestPatternMatchesPlainAndPartitionedTopics(t *testing.T) {
	f := setup(t)
	f.update(http.MethodPut, f.topic+"-in-parts", "partitions", "2")
	f.send(f.producer(producerOptions{Topic: f.topic + "-out"}), "unmatched")
	f.send(f.producer(producerOptions{Topic: f.topic + "-in-plain"}), "m0")
	f.send(f.producer(producerOptions{Topic: f.topic + "-in-parts-partition-0"}), "m1")
	f.send(f.producer(producerOptions{Topic: f.topic + "-in-parts-partition-1"}), "m2")

	consumer := f.subscribe(consumerOptions{TopicsPattern: f.topic + "-in-.*"})
	f.ElementsMatch(numbered(0, 3), payloads(f.receive(consumer, 3)))
}

func TestPatternDiscoversATopicCreatedLater(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{TopicsPattern: f.topic + "-.*", AutoDiscoveryPeriod: 200 * time.Millisecond})
	f.send(f.producer(producerOptions{Topic: f.topic + "-late"}), "late")
	f.Equal(f.topic+"-late", f.expect(consumer, "late")[0].Topic())
}
