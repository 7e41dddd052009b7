package interop

// These tests make the calls with which streamnative/terraform-provider-pulsar creates, reads, updates and destroys
// its resources, through the admin library that it uses. A value must read back as it was set. Otherwise the provider
// waits for it until it times out, or shows a change in every plan.

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsaradmin"
	"github.com/apache/pulsar-client-go/pulsaradmin/pkg/utils"
	"github.com/stretchr/testify/assert"
)

// unset is what the admin library returns for a number that is not set.
const unset = -1

var localCluster = []string{"standalone"}

// readsBack waits until get returns the expected value, because Pulsar applies a topic's policies asynchronously.
func readsBack[K, V any](f *fixture, get func(K) (V, error), key K, expected V) {
	f.Helper()
	f.EventuallyWithT(func(attempt *assert.CollectT) {
		actual, err := get(key)
		assert.NoError(attempt, err)
		assert.Equal(attempt, expected, actual)
	}, deadline, 20*time.Millisecond)
}

func roundTrip[K, V any](f *fixture, set func(K, V) error, get func(K) (V, error), key K, value V) {
	f.Helper()
	f.NoError(set(key, value))
	readsBack(f, get, key, value)
}

// roundTripOptional is like roundTrip, for a policy that is read as a pointer.
func roundTripOptional[K, V any](f *fixture, set func(K, V) error, get func(K) (*V, error), key K, value V) {
	f.Helper()
	f.NoError(set(key, value))
	readsBack(f, get, key, &value)
}

// limit is a numeric policy. The provider removes it whenever the configuration omits it.
type limit[K any] struct {
	set    func(K, int) error
	get    func(K) (int, error)
	remove func(K) error
}

// cycle applies a configuration without the limit, one with it, and again one without it.
func (l limit[K]) cycle(f *fixture, key K, value int) {
	f.NoError(l.remove(key))
	readsBack(f, l.get, key, unset)
	roundTrip(f, l.set, l.get, key, value)
	f.NoError(l.remove(key))
	readsBack(f, l.get, key, unset)
}

func withApplied[V any](get func(utils.TopicName, bool) (V, error), applied bool) func(utils.TopicName) (V, error) {
	return func(topic utils.TopicName) (V, error) { return get(topic, applied) }
}

// newNamespace creates a tenant with a namespace, and destroys both after the test.
func (f *fixture) newNamespace(admin pulsaradmin.Client) utils.NameSpaceName {
	tenant := utils.TenantData{Name: "go-" + rand.Text(), AllowedClusters: localCluster}
	f.NoError(admin.Tenants().Create(tenant))
	tenant.AdminRoles = []string{"owner"}
	f.NoError(admin.Tenants().Update(tenant))
	stored, err := admin.Tenants().Get(tenant.Name)
	f.NoError(err)
	f.Equal(tenant.AdminRoles, stored.AdminRoles)

	namespace, err := utils.GetNameSpaceName(tenant.Name, "eu")
	f.NoError(err)
	f.NoError(admin.Namespaces().CreateNamespace(namespace.String()))
	readsBack(f, admin.Namespaces().GetNamespaces, tenant.Name, []string{namespace.String()})

	f.Cleanup(func() {
		f.NoError(admin.Namespaces().DeleteNamespace(namespace.String()))
		f.NoError(admin.Tenants().Delete(tenant.Name))
		_, err := admin.Tenants().Get(tenant.Name)
		f.ErrorContains(err, "404")
	})
	return *namespace
}

func TestTerraformCluster(t *testing.T) {
	f := setup(t)
	admin, _ := f.admin()
	clusters := admin.Clusters()
	cluster := utils.ClusterData{
		Name:             "go-" + rand.Text(),
		ServiceURL:       httpURL,
		BrokerServiceURL: serviceURL,
		PeerClusterNames: []string{"west", "east"},
	}

	for _, apply := range []func(utils.ClusterData) error{clusters.Create, clusters.Update} {
		f.NoError(apply(cluster))
		stored, err := clusters.Get(cluster.Name)
		f.NoError(err)
		stored.Name = cluster.Name
		f.Equal(cluster, stored)
		cluster.PeerClusterNames = nil
	}

	f.NoError(clusters.Delete(cluster.Name))
	_, err := clusters.Get(cluster.Name)
	f.ErrorContains(err, "404")
}

func TestTerraformNamespace(t *testing.T) {
	f := setup(t)
	admin, _ := f.admin()
	api := admin.Namespaces()
	namespace := f.newNamespace(admin)
	name := namespace.String()

	// An import reads these while they are unset.
	readsBack(f, api.GetPersistence, name, nil)
	readsBack(f, api.GetDispatchRate, namespace, utils.DispatchRate{})
	readsBack(f, api.GetBacklogQuotaMap, name, map[utils.BacklogQuotaType]utils.BacklogQuota{})

	// The block `namespace_config`.
	readsBack(f, api.GetNamespaceAntiAffinityGroup, name, "")
	roundTrip(f, api.SetIsAllowAutoUpdateSchema, api.GetIsAllowAutoUpdateSchema, namespace, false)
	roundTrip(f, api.SetSchemaValidationEnforced, api.GetSchemaValidationEnforced, namespace, true)
	roundTrip(f, api.SetOffloadThreshold, api.GetOffloadThreshold, namespace, 0)
	roundTrip(f, api.SetNamespaceReplicationClusters, api.GetNamespaceReplicationClusters, name, localCluster)
	roundTrip(f, api.SetSchemaCompatibilityStrategy, api.GetSchemaCompatibilityStrategy, namespace,
		utils.SchemaCompatibilityStrategyBackward)
	roundTrip(f, api.SetSchemaAutoUpdateCompatibilityStrategy, api.GetSchemaAutoUpdateCompatibilityStrategy,
		namespace, utils.Full)
	for _, policy := range []limit[utils.NameSpaceName]{
		{api.SetMaxConsumersPerTopic, api.GetMaxConsumersPerTopic, api.RemoveMaxConsumersPerTopic},
		{api.SetMaxConsumersPerSubscription, api.GetMaxConsumersPerSubscription, api.RemoveMaxConsumersPerSubscription},
		{api.SetMaxProducersPerTopic, api.GetMaxProducersPerTopic, api.RemoveMaxProducersPerTopic},
		{api.SetSubscriptionExpirationTime, api.GetSubscriptionExpirationTime, api.RemoveSubscriptionExpirationTime},
	} {
		policy.cycle(f, namespace, 50)
	}
	f.NoError(api.SetNamespaceMessageTTL(name, 60))
	f.NoError(api.SetDeduplicationStatus(name, true))

	// The other blocks.
	rate := utils.DispatchRate{DispatchThrottlingRateInMsg: 50, DispatchThrottlingRateInByte: -1, RatePeriodInSecond: 5}
	roundTrip(f, api.SetDispatchRate, api.GetDispatchRate, namespace, rate)
	roundTrip(f, api.SetSubscriptionDispatchRate, api.GetSubscriptionDispatchRate, namespace, rate)
	roundTripOptional(f, api.SetRetention, api.GetRetention, name, utils.NewRetentionPolicies(60, 100))
	roundTripOptional(f, api.SetPersistence, api.GetPersistence, name, utils.NewPersistencePolicies(1, 1, 1, 0))
	roundTripOptional(f, api.SetTopicAutoCreation, api.GetTopicAutoCreation, namespace,
		utils.TopicAutoCreationConfig{Type: utils.NonPartitioned})
	mode := utils.DeleteWhenNoSubscriptions
	roundTrip(f, api.SetInactiveTopicPolicies, api.GetInactiveTopicPolicies, namespace,
		utils.NewInactiveTopicPolicies(&mode, 600, true))

	quota := utils.NewBacklogQuota(1<<20, -1, utils.ProducerException)
	f.NoError(api.SetBacklogQuota(name, quota, utils.DestinationStorage))
	readsBack(f, api.GetBacklogQuotaMap, name,
		map[utils.BacklogQuotaType]utils.BacklogQuota{utils.DestinationStorage: quota})
	actions := []utils.AuthAction{"produce"}
	f.NoError(api.GrantNamespacePermission(namespace, "app", actions))
	readsBack(f, api.GetNamespacePermissions, namespace, map[string][]utils.AuthAction{"app": actions})

	policies, err := api.GetPolicies(name)
	f.NoError(err)
	f.Equal(60, *policies.MessageTTLInSeconds)
	f.Nil(policies.MaxProducersPerTopic)

	// An update that removes the blocks.
	f.NoError(api.RemoveNamespaceMessageTTL(name))
	f.NoError(api.RemoveRetention(name))
	f.NoError(api.RemoveBacklogQuota(name))
	f.NoError(api.RemoveInactiveTopicPolicies(namespace))
	f.NoError(api.RemoveTopicAutoCreation(namespace))
	f.NoError(api.RevokeNamespacePermission(namespace, "app"))
	readsBack(f, api.GetRetention, name, nil)
	readsBack(f, api.GetTopicAutoCreation, namespace, nil)
}

func TestTerraformTopic(t *testing.T) {
	type kind struct {
		domain     string
		partitions int
	}
	kinds := map[string]kind{
		"plain":                      {"persistent", 0},
		"partitioned":                {"persistent", 2},
		"non-persistent":             {"non-persistent", 0},
		"non-persistent partitioned": {"non-persistent", 2},
	}

	forEach(t, kinds, func(f *fixture, kind kind) {
		admin, _ := f.admin()
		api := admin.Topics()
		namespace := f.newNamespace(admin)
		topic, err := utils.GetTopicName(kind.domain + "://" + namespace.String() + "/orders")
		f.NoError(err)

		f.NoError(api.Create(*topic, kind.partitions))
		partitioned, plain, err := api.List(namespace)
		f.NoError(err)
		f.Contains(append(partitioned, plain...), topic.String())
		metadata, err := api.GetMetadata(*topic)
		f.NoError(err)
		f.Equal(kind.partitions, metadata.Partitions)

		f.configureTopic(admin, *topic)
		if topic.IsPersistent() {
			f.configureStorage(admin, *topic)
		}
		if kind.partitions > 0 {
			f.NoError(api.Update(*topic, kind.partitions+1))
		}
		f.NoError(api.Delete(*topic, true, kind.partitions == 0))
	})
}

// configureTopic reads and applies the block `topic_config`, and a grant.
func (f *fixture) configureTopic(admin pulsaradmin.Client, topic utils.TopicName) {
	api := admin.Topics()
	strategy := withApplied(api.GetSchemaCompatibilityStrategyApplied, false)
	readsBack(f, withApplied(api.GetCompactionThreshold, true), topic, 0)
	readsBack(f, api.GetDelayedDelivery, topic, nil)
	readsBack(f, api.GetPublishRate, topic, nil)
	readsBack(f, strategy, topic, utils.SchemaCompatibilityStrategyUndefined)
	inactive, err := api.GetInactiveTopicPolicies(topic, true)
	f.NoError(err)
	f.NotNil(inactive.InactiveTopicDeleteMode)

	// An update writes back what the provider has read, even if the configuration omits it.
	roundTrip(f, api.SetCompactionThreshold, withApplied(api.GetCompactionThreshold, false), topic, 0)
	roundTripOptional(f, api.SetDelayedDelivery, api.GetDelayedDelivery, topic, utils.DelayedDeliveryData{})
	roundTrip(f, api.SetInactiveTopicPolicies, withApplied(api.GetInactiveTopicPolicies, false), topic, inactive)

	for _, policy := range []limit[utils.TopicName]{
		{api.SetMaxConsumers, api.GetMaxConsumers, api.RemoveMaxConsumers},
		{api.SetMaxProducers, api.GetMaxProducers, api.RemoveMaxProducers},
		{api.SetMessageTTL, api.GetMessageTTL, api.RemoveMessageTTL},
		{api.SetMaxUnackMessagesPerConsumer, api.GetMaxUnackMessagesPerConsumer, api.RemoveMaxUnackMessagesPerConsumer},
		{
			api.SetMaxUnackMessagesPerSubscription,
			api.GetMaxUnackMessagesPerSubscription,
			api.RemoveMaxUnackMessagesPerSubscription,
		},
	} {
		policy.cycle(f, topic, 0)
		if topic.IsPersistent() {
			policy.cycle(f, topic, 50)
		}
	}

	rate := utils.PublishRateData{PublishThrottlingRateInMsg: 50, PublishThrottlingRateInByte: -1}
	roundTripOptional(f, api.SetPublishRate, api.GetPublishRate, topic, rate)
	f.NoError(api.RemovePublishRate(topic))
	readsBack(f, api.GetPublishRate, topic, nil)
	roundTrip(f, api.SetSchemaCompatibilityStrategy, strategy, topic, utils.SchemaCompatibilityStrategyBackward)
	f.NoError(api.RemoveSchemaCompatibilityStrategy(topic))
	roundTrip(f, api.SetDeduplicationStatus, api.GetDeduplicationStatus, topic, topic.IsPersistent())

	actions := []utils.AuthAction{"consume"}
	f.NoError(api.GrantPermission(topic, "app", actions))
	readsBack(f, api.GetPermissions, topic, map[string][]utils.AuthAction{"app": actions})
	f.NoError(api.RevokePermission(topic, "app"))
}

// configureStorage applies the blocks and the resources that need a persistent topic, and destroys the resources.
func (f *fixture) configureStorage(admin pulsaradmin.Client, topic utils.TopicName) {
	api := admin.Topics()
	roundTripOptional(f, api.SetRetention, withApplied(api.GetRetention, true), topic, utils.NewRetentionPolicies(5, 9))
	f.NoError(api.RemoveRetention(topic))
	readsBack(f, withApplied(api.GetRetention, false), topic, nil)
	roundTrip(f, api.SetReplicationClusters, api.GetReplicationClusters, topic, localCluster)
	f.NoError(api.RemoveReplicationClusters(topic))
	roundTripOptional(f, api.SetPersistence, api.GetPersistence, topic,
		utils.PersistenceData{BookkeeperEnsemble: 1, BookkeeperWriteQuorum: 1, BookkeeperAckQuorum: 1})
	roundTripOptional(f, api.SetDispatchRate, api.GetDispatchRate, topic,
		utils.DispatchRateData{DispatchThrottlingRateInMsg: 5, DispatchThrottlingRateInByte: -1, RatePeriodInSecond: 1})
	roundTrip(f, api.UpdateProperties, api.GetProperties, topic, map[string]string{"team": "shop"})
	f.NoError(api.RemoveProperty(topic, "team"))

	// The provider takes every type of quota in this response for a part of the resource.
	quota := utils.NewBacklogQuota(1<<20, -1, utils.ProducerException)
	f.NoError(api.SetBacklogQuota(topic, quota, utils.DestinationStorage))
	readsBack(f, withApplied(api.GetBacklogQuotaMap, true), topic,
		map[utils.BacklogQuotaType]utils.BacklogQuota{utils.DestinationStorage: quota})

	f.NoError(admin.Subscriptions().Create(topic, "s", utils.Latest))
	readsBack(f, admin.Subscriptions().List, topic, []string{"s"})
	f.NoError(admin.Subscriptions().Delete(topic, "s"))

	f.NoError(admin.Schemas().CreateSchemaByPayload(topic.String(), utils.PostSchemaPayload{SchemaType: "STRING"}))
	schema, err := admin.Schemas().GetSchemaInfoWithVersion(topic.String())
	f.NoError(err)
	f.Equal("STRING", schema.SchemaInfo.Type)
	f.NoError(admin.Schemas().DeleteSchema(topic.String()))
}
