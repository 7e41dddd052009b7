package interop

import (
	"net/http"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

func TestFirstConsumerSetsSubscriptionProperties(t *testing.T) {
	f := setup(t)
	for _, team := range []string{"shop", "bank"} {
		properties := map[string]string{"team": team}
		f.subscribe(consumerOptions{Type: pulsar.Shared, SubscriptionProperties: properties})
		status, body := f.topicRequest(http.MethodGet, f.topic, "subscription/sub/properties", "")
		f.Equal(http.StatusOK, status)
		f.JSONEq(`{"team": "shop"}`, body)
	}
}
