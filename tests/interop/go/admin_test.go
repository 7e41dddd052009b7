package interop

import (
	"context"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsaradmin"
	"github.com/apache/pulsar-client-go/pulsaradmin/pkg/utils"
)

// admin returns the stock admin client, and the fixture's topic in the form that it takes.
func (f *fixture) admin() (pulsaradmin.Client, utils.TopicName) {
	admin, err := pulsaradmin.NewClient(&pulsaradmin.Config{WebServiceURL: httpURL})
	f.NoError(err)
	topic, err := utils.GetTopicName(f.topic)
	f.NoError(err)
	return admin, *topic
}

func TestAdminCreatesListsAndDeletesTopics(t *testing.T) {
	forEach(t, map[string]int{"plain": 0, "partitioned": 2}, func(f *fixture, partitions int) {
		admin, topic := f.admin()
		properties := map[string]string{"team": "shop"}
		f.NoError(admin.Topics().CreateWithProperties(topic, partitions, properties))
		f.Error(admin.Topics().Create(topic, partitions))
		stored, err := admin.Topics().GetProperties(topic)
		f.NoError(err)
		f.Equal(properties, stored)

		namespace, err := utils.GetNamespaceName("public/default")
		f.NoError(err)
		partitioned, plain, err := admin.Topics().List(*namespace)
		f.NoError(err)
		f.Contains(map[int][]string{0: plain, 2: partitioned}[partitions], f.topic)
		lookup, err := admin.Topics().Lookup(topic)
		f.NoError(err)
		f.Equal(serviceURL, lookup.BrokerURL)

		f.NoError(admin.Topics().Unload(topic))
		f.NoError(admin.Topics().Delete(topic, false, partitions == 0))
		_, err = admin.Topics().GetMetadata(topic)
		f.ErrorContains(err, "404")
	})
}

func TestAdminPeeksAtAndMovesASubscription(t *testing.T) {
	forEach(t, batchingModes, func(f *fixture, isBatched bool) {
		admin, topic := f.admin()
		subscriptions := admin.Subscriptions()
		f.NoError(subscriptions.Create(topic, "s", utils.Earliest))
		// This client also looks the topic up over HTTP.
		client, err := pulsar.NewClient(pulsar.ClientOptions{URL: httpURL})
		f.NoError(err)
		defer client.Close()
		producer, err := client.CreateProducer(pulsar.ProducerOptions{Topic: f.topic, DisableBatching: !isBatched})
		f.NoError(err)
		for _, text := range []string{"first", "second"} {
			message := &pulsar.ProducerMessage{Payload: []byte(text), Properties: map[string]string{"text": text}}
			_, err = producer.Send(context.Background(), message)
			f.NoError(err)
		}
		assertNext := func(expected string) {
			messages, err := subscriptions.PeekMessages(topic, "s", 1)
			f.NoError(err)
			f.Equal(expected, string(messages[0].Payload))
			f.Equal(expected, messages[0].Properties["text"])
		}

		assertNext("first")
		f.NoError(subscriptions.SkipMessages(topic, "s", 1))
		assertNext("second")
		f.NoError(subscriptions.ResetCursorToTimestamp(topic, "s", 1))
		assertNext("first")
		f.NoError(subscriptions.ClearBacklog(topic, "s"))
		last, err := admin.Topics().GetLastMessageID(topic)
		f.NoError(err)
		f.NoError(subscriptions.ResetCursorToMessageID(topic, "s", last))
		assertNext("second")

		end, err := admin.Topics().Terminate(topic)
		f.NoError(err)
		f.Equal([]int64{last.LedgerID, 1}, []int64{end.LedgerID, end.EntryID})
		f.NoError(subscriptions.Delete(topic, "s"))
		names, err := subscriptions.List(topic)
		f.NoError(err)
		f.Empty(names)
	})
}
