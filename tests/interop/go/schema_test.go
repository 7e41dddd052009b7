package interop

import (
	"encoding/binary"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

type order struct {
	Item  string `avro:"item"`
	Count int    `avro:"count"`
}

func orderSchema(moreFields string) pulsar.Schema {
	return pulsar.NewAvroSchema(`{"type": "record", "name": "Order", "namespace": "shop", "fields": [
		{"name": "item", "type": "string"}`+moreFields+`]}`, nil)
}

func TestEachMessageIsDecodedWithItsOwnSchemaVersion(t *testing.T) {
	forEach(t, map[string]int{"plain": 0, "partitioned": 3}, func(f *fixture, partitions int) {
		if partitions > 0 {
			f.createPartitions(partitions)
		}
		older, newer := orderSchema(""), orderSchema(`, {"name": "count", "type": "int", "default": 0}`)
		consumer := f.subscribe(consumerOptions{Schema: older})
		// The client sends the version only in batches.
		producer := f.batchingProducer(producerOptions{Schema: older})
		for version, schema := range []pulsar.Schema{older, newer} {
			f.publish(producer, &pulsar.ProducerMessage{Value: order{"tea", 2}, Schema: schema})
			message := f.receive(consumer, 1)[0]
			var received order
			f.NoError(message.GetSchemaValue(&received))
			f.Equal(order{"tea", 2 * version}, received)
			f.EqualValues(version, binary.BigEndian.Uint64(message.SchemaVersion()))
		}
	})
}

func TestIncompatibleSchemasAreRefused(t *testing.T) {
	f := setup(t)
	f.producer(producerOptions{Schema: orderSchema("")})
	for _, schema := range []pulsar.Schema{orderSchema(`, {"name": "count", "type": "int"}`), pulsar.NewInt64Schema(nil)} {
		_, err := f.client.CreateProducer(producerOptions{Topic: f.topic, Schema: schema})
		f.ErrorContains(err, "IncompatibleSchema")
		_, err = f.trySubscribe(consumerOptions{Schema: schema})
		f.ErrorContains(err, "IncompatibleSchema")
	}
}

func TestProtobufNativeSchemasKeepTheirRootMessage(t *testing.T) {
	f := setup(t)
	schema := pulsar.NewProtoNativeSchemaWithMessage(&timestamppb.Timestamp{}, nil)
	consumer := f.subscribe(consumerOptions{Schema: schema})
	f.publish(f.producer(producerOptions{Schema: schema}),
		&pulsar.ProducerMessage{Value: &timestamppb.Timestamp{Seconds: 7}})
	var received timestamppb.Timestamp
	f.NoError(f.receive(consumer, 1)[0].GetSchemaValue(&received))
	f.EqualValues(7, received.Seconds)

	other := pulsar.NewProtoNativeSchemaWithMessage(&durationpb.Duration{}, nil)
	_, err := f.client.CreateProducer(producerOptions{Topic: f.topic, Schema: other})
	f.ErrorContains(err, "IncompatibleSchema")
}

func TestBytesSchemaIsAccepted(t *testing.T) {
	f := setup(t)
	schema := pulsar.NewBytesSchema(nil)
	consumer := f.subscribe(consumerOptions{Schema: schema})
	f.send(f.producer(producerOptions{Schema: schema}), "raw")
	f.expect(consumer, "raw")
}
