package interop

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"strings"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
)

const maxMessageBytes = 5 * 1024 * 1024

var (
	smallChunks   = producerOptions{EnableChunking: true, ChunkMaxMessageSize: 1000}
	chunkedValues = []string{strings.Repeat("a", 5000), strings.Repeat("b", 5000), strings.Repeat("c", 5000)}
)

func TestCompressedBatchIsStoredAsOneEntry(t *testing.T) {
	compressions := map[string]pulsar.CompressionType{
		"none": pulsar.NoCompression, "lz4": pulsar.LZ4, "zlib": pulsar.ZLib, "zstd": pulsar.ZSTD, "snappy": pulsar.SNAPPY,
	}
	forEach(t, compressions, func(f *fixture, compression pulsar.CompressionType) {
		consumer := f.subscribe(consumerOptions{})
		values := numbered(0, 20)
		for i := range values {
			values[i] = strings.Repeat(values[i], 500)
		}
		ids := f.send(f.batchingProducer(producerOptions{CompressionType: compression}), values...)
		for i, message := range f.expect(consumer, values...) {
			f.Equal(entryOf(ids[0]), entryOf(message.ID()))
			f.EqualValues(i, message.ID().BatchIdx())
		}
	})
}

func TestBatchLargerThanTheReceiveQueueIsDelivered(t *testing.T) {
	f := setup(t)
	consumer := f.subscribe(consumerOptions{Type: pulsar.Shared, ReceiverQueueSize: 4})
	producer := f.batchingProducer(producerOptions{})
	f.send(producer, numbered(0, 50)...)
	f.send(producer, numbered(50, 100)...)
	f.expect(consumer, numbered(0, 100)...)
}

func TestMessageAboveTheAnnouncedLimitIsRefused(t *testing.T) {
	f := setup(t)
	message := &pulsar.ProducerMessage{Payload: make([]byte, maxMessageBytes+1)}
	_, err := f.producer(producerOptions{}).Send(f.within(deadline), message)
	f.ErrorIs(err, pulsar.ErrMessageTooLarge)
}

func TestMessageAboveTheLimitIsDeliveredInLargeChunks(t *testing.T) {
	f := setup(t)
	payload := make([]byte, 2*maxMessageBytes+1000)
	rand.Read(payload)
	consumer := f.subscribe(consumerOptions{})
	producer := f.producer(producerOptions{EnableChunking: true})
	f.publish(producer, &pulsar.ProducerMessage{Payload: payload})
	f.True(bytes.Equal(payload, f.receive(consumer, 1)[0].Payload()), "the payload changed")
}

func TestAcknowledgingAChunkedMessageAcknowledgesEveryChunk(t *testing.T) {
	forEach(t, subscriptionTypes, func(f *fixture, kind pulsar.SubscriptionType) {
		options := consumerOptions{Type: kind, AckWithResponse: true}
		consumer := f.subscribe(options)
		f.send(f.producer(smallChunks), chunkedValues...)
		f.NoError(consumer.Ack(f.expect(consumer, chunkedValues...)[1]))
		consumer.Close()
		f.expectOnly(f.subscribe(options), chunkedValues[0], chunkedValues[2])
	})
}

func TestChunksOfAMessageGoToOneSharedConsumer(t *testing.T) {
	f := setup(t)
	options := consumerOptions{Type: pulsar.Shared, MessageChannel: make(chan pulsar.ConsumerMessage, 10)}
	f.subscribe(options)
	// Both consumers deliver to the same channel.
	either := f.subscribe(options)
	f.send(f.producer(smallChunks), chunkedValues...)
	f.ElementsMatch(chunkedValues, payloads(f.receive(either, len(chunkedValues))))
}

func TestEncryptedPayloadIsReadableOnlyWithTheKey(t *testing.T) {
	forEach(t, batchingModes, func(f *fixture, batching bool) {
		keys := newRSAKeys(f)
		withKey := f.subscribe(consumerOptions{Decryption: &pulsar.MessageDecryptionInfo{KeyReader: keys}})
		withoutKey := f.subscribe(consumerOptions{
			SubscriptionName: "no-key",
			Decryption: &pulsar.MessageDecryptionInfo{
				ConsumerCryptoFailureAction: crypto.ConsumerCryptoFailureActionConsume,
			},
		})
		encryption := &pulsar.ProducerEncryptionInfo{KeyReader: keys, Keys: []string{"test-key"}}
		f.send(f.producerWithBatching(batching, producerOptions{Encryption: encryption}), "secret 1", "secret 2")

		f.expect(withKey, "secret 1", "secret 2")
		encrypted := f.receive(withoutKey, 1)[0]
		f.Contains(encrypted.GetEncryptionContext().Keys, "test-key")
		f.NotContains(string(encrypted.Payload()), "secret")
	})
}

// rsaKeys serves one freshly generated key pair, in PEM form, under every key name.
type rsaKeys struct{ public, private []byte }

func newRSAKeys(f *fixture) rsaKeys {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	f.NoError(err)
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	f.NoError(err)
	return rsaKeys{
		public:  pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}),
		private: pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}),
	}
}

func (k rsaKeys) PublicKey(name string, metadata map[string]string) (*crypto.EncryptionKeyInfo, error) {
	return crypto.NewEncryptionKeyInfo(name, k.public, metadata), nil
}

func (k rsaKeys) PrivateKey(name string, metadata map[string]string) (*crypto.EncryptionKeyInfo, error) {
	return crypto.NewEncryptionKeyInfo(name, k.private, metadata), nil
}
