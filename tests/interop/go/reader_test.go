package interop

import (
	"reflect"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestEarliestReadsATopicThatHasNoSubscription(t *testing.T) {
	f := setup(t)
	f.send(f.producer(producerOptions{}), numbered(0, 5)...)
	f.Equal(numbered(0, 5), f.drain(f.reader(readerOptions{StartMessageID: pulsar.EarliestMessageID()})))
}

func TestLatestReadsOnlyNewMessages(t *testing.T) {
	f := setup(t)
	producer := f.producer(producerOptions{})
	f.send(producer, "old")
	reader := f.reader(readerOptions{StartMessageID: pulsar.LatestMessageID()})
	f.False(reader.HasNext())
	f.send(producer, "new")
	f.Equal("new", f.read(reader))
}

func TestLatestInclusiveReadsTheLastMessage(t *testing.T) {
	f := setup(t)
	f.send(f.producer(producerOptions{}), numbered(0, 3)...)
	reader := f.reader(readerOptions{StartMessageID: pulsar.LatestMessageID(), StartMessageIDInclusive: true})
	f.Equal([]string{"m2"}, f.drain(reader))
}

func TestStartIDIsSkippedUnlessInclusive(t *testing.T) {
	forEach(t, batchingModes, func(f *fixture, batching bool) {
		producer := f.producerWithBatching(batching, producerOptions{})
		f.send(producer, numbered(0, 3)...)
		start := f.send(producer, numbered(3, 6)...)[1]
		f.send(producer, numbered(6, 9)...)
		f.Equal(numbered(5, 9), f.drain(f.reader(readerOptions{StartMessageID: start})))
		f.Equal(numbered(4, 9), f.drain(f.reader(readerOptions{StartMessageID: start, StartMessageIDInclusive: true})))
	})
}

func TestEmptyTopicHasNoNextMessage(t *testing.T) {
	f := setup(t)
	earliest := f.reader(readerOptions{StartMessageID: pulsar.EarliestMessageID()})
	f.False(earliest.HasNext())
	f.False(f.reader(readerOptions{StartMessageID: pulsar.LatestMessageID(), StartMessageIDInclusive: true}).HasNext())
	f.send(f.producer(producerOptions{}), "first")
	f.Equal([]string{"first"}, f.drain(earliest))
}

func TestPartitionedTopicIsReadToItsEnd(t *testing.T) {
	f := setup(t)
	f.createPartitions(3)
	reader := f.reader(readerOptions{StartMessageID: pulsar.EarliestMessageID()})
	f.False(reader.HasNext())
	// Partition 1 stays empty.
	f.send(f.producer(producerOptions{Topic: f.partition(0)}), numbered(0, 3)...)
	f.send(f.batchingProducer(producerOptions{Topic: f.partition(2)}), numbered(3, 6)...)
	f.ElementsMatch(numbered(0, 6), f.drain(reader))
}

func TestLastMessageIDNamesTheLastMessageOfABatch(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{})
	last := func() pulsar.MessageID {
		ids, err := consumer.GetLastMessageIDs()
		f.NoError(err)
		f.Len(ids, 1)
		return ids[0]
	}
	f.EqualValues(-1, last().EntryID())
	single := f.send(f.producer(producerOptions{}), "single")[0]
	f.Equal(entryOf(single), entryOf(last()))
	batch := f.send(f.batchingProducer(producerOptions{}), numbered(0, 4)...)[0]
	f.Equal(entryOf(batch), entryOf(last()))
	f.EqualValues(3, last().BatchIdx())
}

func TestTableViewHoldsTheLatestValueOfEachKey(t *testing.T) {
	forEach(t, map[string]int{"non-partitioned": 0, "partitioned": 3}, func(f *fixture, partitions int) {
		if partitions > 0 {
			f.createPartitions(partitions)
		}
		// An empty payload deletes its key. The client discards one as corrupt unless it is in a batch.
		schema := pulsar.NewStringSchema(nil)
		producer := f.batchingProducer(producerOptions{Schema: schema})
		put := func(key, value string) {
			f.publish(producer, &pulsar.ProducerMessage{Key: key, Value: value})
		}
		put("a", "1")
		put("b", "2")
		put("a", "3")
		put("c", "4")
		put("b", "")
		view, err := f.client.CreateTableView(pulsar.TableViewOptions{
			Topic:           f.topic,
			Schema:          schema,
			SchemaValueType: reflect.TypeFor[*string](),
		})
		f.NoError(err)
		defer view.Close()
		f.ElementsMatch([]string{"a", "c"}, view.Keys())
		f.Equal("3", *view.Get("a").(*string))
		f.Equal("4", *view.Get("c").(*string))

		put("d", "5")
		put("a", "")
		f.eventually("the view has both updates", func() bool { return view.ContainsKey("d") && !view.ContainsKey("a") })
		f.Equal("5", *view.Get("d").(*string))
	})
}
