package interop

import (
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestAdminReadsTopicStatistics(t *testing.T) {
	f := setup(t)
	admin, topic := f.admin()
	metadata := map[string]string{"team": "shop"}
	consumer := f.subscribe(consumerOptions{Type: pulsar.Shared, Name: "worker", Properties: metadata})
	f.send(f.producer(producerOptions{Name: "source", Properties: metadata}), "a", "b", "c")
	f.NoError(consumer.Ack(f.receive(consumer, 3)[0]))
	f.eventually("the acknowledgement is counted", func() bool {
		stats, err := admin.Topics().GetStats(topic)
		f.NoError(err)
		subscription := stats.Subscriptions["sub"]
		return subscription.MsgBacklog == 2 && subscription.UnAckedMessages == 2
	})

	stats, err := admin.Topics().GetStats(topic)
	f.NoError(err)
	f.EqualValues(3, stats.MsgCounterIn)
	f.Len(stats.Publishers, 1)
	f.Equal("source", stats.Publishers[0].ProducerName)
	f.Equal(metadata, stats.Publishers[0].Metadata)
	consumers := stats.Subscriptions["sub"].Consumers
	f.Len(consumers, 1)
	f.Equal("worker", consumers[0].ConsumerName)
	f.Equal(metadata, consumers[0].Metadata)

	internal, err := admin.Topics().GetInternalStats(topic)
	f.NoError(err)
	f.EqualValues(3, internal.NumberOfEntries)
	f.Equal(stats.StorageSize, internal.TotalSize)
	f.Contains(internal.Cursors, "sub")
}

func TestAdminReadsPartitionedStatistics(t *testing.T) {
	f := setup(t)
	admin, topic := f.admin()
	f.createPartitions(2)
	f.subscribe(consumerOptions{})
	f.send(f.producer(producerOptions{}), "a", "b", "c")
	stats, err := admin.Topics().GetPartitionedStats(topic, true)
	f.NoError(err)
	f.Equal(2, stats.Metadata.Partitions)
	f.Len(stats.Partitions, 2)
	f.EqualValues(3, stats.Subscriptions["sub"].MsgBacklog)
}
