use folio_broker::wait;
use folio_cluster::test_util::MemoryEngines;
use folio_test_support::wait_until;

use super::exclusion::Scope;
use super::steps::Step;
use super::*;

#[test]
fn a_non_persistent_topic_frees_the_messages_that_no_subscription_needs() {
    let settings = Settings::default();
    let security = Security::new(&settings.security, false).unwrap();
    let service = Service::start(settings, security, None, BrokerBuilder::in_memory).unwrap();
    let names = ["slow", "unused", "consumed", "left"].map(|local| format!("non-persistent://a/b/{local}"));
    let topics =
        names.each_ref().map(|name| wait(service.open(&TopicName::parse(name).unwrap(), true)).unwrap());
    let broker = service.topics.non_persistent_broker().unwrap();
    let (slow, _clients) = wait(async {
        let mut consumers = Vec::new();
        for name in [&names[0], &names[2], &names[3]] {
            consumers.push(broker.consumer(name, "s").await.unwrap());
        }
        let mut producers = Vec::new();
        for name in &names {
            let producer = broker.producer(name).await.unwrap();
            producer.message(vec![7; 200_000]).send().await.unwrap();
            producers.push(producer);
        }
        consumers[1].acknowledge(&consumers[1].receive().await.unwrap()).unwrap();
        broker.force_unsubscribe(&names[3], "s").await.unwrap();
        (consumers.remove(0), (consumers, producers))
    });
    for topic in &topics[1..] {
        wait_until(topic.name(), || topic.ledger().statistics().bytes == 0);
    }
    assert_eq!(topics[0].ledger().statistics().entries, 1);
    assert_eq!(wait(slow.receive()).unwrap().payload.len(), 200_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_deletes_a_topic_only_while_its_deletion_keeps_clients_out() {
    let cluster = MemoryEngines::new().link().connect().unwrap();
    let log = cluster.log();
    let metadata = cluster.metadata();
    let settings = Settings::default();
    let security = Security::new(&settings.security, false).unwrap();
    let open = |broker: BrokerBuilder| broker.with_stores(log, metadata);
    let service = Service::start(settings, security, Some(cluster), open).unwrap();
    let _membership = service.topics.join(Box::new(Default::default)).unwrap();
    service.peers.enable(&service);

    let name = TopicName::parse("orders").unwrap();
    drop(service.open(&name, true).await.unwrap());

    // A broker that was paused performs its step after the marker has been removed.
    let refusal = service.perform(&name, &Step::Delete).await.unwrap_err();
    assert_eq!(refusal.message, "the deletion was interrupted; repeat it");
    assert!(service.is_stored(&name).await.unwrap());

    service.while_blocked(Scope::topic(&name), service.perform(&name, &Step::Delete)).await.unwrap();
    assert!(!service.is_stored(&name).await.unwrap());
}
