package interop

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
)

// secureClient connects to the secured server that ci/interop starts, at the URL in the variable url.
// It signs a token that lasts for lifetime whenever it needs one, and counts them.
func (f *fixture) secureClient(url, role string, lifetime time.Duration) (pulsar.Client, *atomic.Int32) {
	if os.Getenv(url) == "" {
		f.Skip("needs the secured Folio server")
	}
	key, err := os.ReadFile(filepath.Join(os.Getenv("SECURE_DIR"), "secret.key"))
	f.NoError(err)
	issued, encode := &atomic.Int32{}, base64.RawURLEncoding.EncodeToString
	sign := func() (string, error) {
		issued.Add(1)
		claims := fmt.Appendf(nil, `{"sub":%q,"exp":%d}`, role, time.Now().Add(lifetime).Unix())
		text := encode([]byte(`{"alg":"HS256"}`)) + "." + encode(claims)
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(text))
		return text + "." + encode(mac.Sum(nil)), nil
	}
	client, err := pulsar.NewClient(pulsar.ClientOptions{
		URL:                   os.Getenv(url),
		Authentication:        pulsar.NewAuthenticationTokenFromSupplier(sign),
		TLSTrustCertsFilePath: filepath.Join(os.Getenv("SECURE_DIR"), "cert.pem"),
		TLSValidateHostname:   true,
		OperationTimeout:      5 * time.Second,
		Logger:                log.DefaultNopLogger(),
	})
	f.NoError(err)
	f.Cleanup(client.Close)
	return client, issued
}

func TestRolesCanDoOnlyWhatTheyWereGranted(t *testing.T) {
	forEach(t, map[string]string{"binary": "SECURE_URL", "HTTP": "SECURE_HTTP_URL"}, func(f *fixture, url string) {
		writer, _ := f.secureClient(url, "writer", time.Hour)
		reader, _ := f.secureClient(url, "reader", time.Hour)
		consumer, err := reader.Subscribe(pulsar.ConsumerOptions{Topic: f.topic, SubscriptionName: "sub"})
		f.NoError(err)
		producer, err := writer.CreateProducer(pulsar.ProducerOptions{Topic: f.topic})
		f.NoError(err)
		_, err = producer.Send(f.Context(), &pulsar.ProducerMessage{Payload: []byte("hello")})
		f.NoError(err)
		message, err := consumer.Receive(f.Context())
		f.NoError(err)
		f.Equal("hello", string(message.Payload()))
		_, err = writer.Subscribe(pulsar.ConsumerOptions{Topic: f.topic, SubscriptionName: "other"})
		f.ErrorContains(err, "may not consume")
		_, err = reader.CreateProducer(pulsar.ProducerOptions{Topic: f.topic})
		f.ErrorContains(err, "may not produce")
	})
}

func TestExpiringTokenIsReplacedWithoutARedelivery(t *testing.T) {
	f := setup(t)
	client, issued := f.secureClient("SECURE_URL", "root", 3*time.Second)
	consumer, err := client.Subscribe(pulsar.ConsumerOptions{Topic: f.topic, SubscriptionName: "sub"})
	f.NoError(err)
	producer, err := client.CreateProducer(pulsar.ProducerOptions{Topic: f.topic})
	f.NoError(err)
	for _, payload := range []string{"before", "after"} {
		count := issued.Load()
		f.Eventually(func() bool { return issued.Load() >= count+2 }, deadline, 10*time.Millisecond)
		_, err = producer.Send(f.Context(), &pulsar.ProducerMessage{Payload: []byte(payload)})
		f.NoError(err)
		message, err := consumer.Receive(f.Context())
		f.NoError(err)
		f.Equal(payload, string(message.Payload()))
	}
}
