use folio_broker::wait;
use folio_test_support::wait_until;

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
