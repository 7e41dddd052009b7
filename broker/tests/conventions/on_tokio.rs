//! Brokers that run on a tokio runtime and its clock.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use folio_broker::{Broker, ErrorKind, TopicPolicies, wait};
use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep, timeout};

use crate::{TOPIC, in_time, read_all, send};

const MINUTE: Duration = Duration::from_mins(1);

#[track_caller]
fn assert_elapsed(start: Instant, expected: Duration) {
    assert!(start.elapsed().abs_diff(expected) < Duration::from_millis(10), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn operations_take_no_time() {
    let work = async {
        let broker = Broker::in_memory_on_tokio().unwrap();
        let consumer = broker.consumer(TOPIC, "billing").await.unwrap();
        send(&broker, &["order"; 1_000]).await;
        for _ in 0..1_000 {
            consumer.acknowledge(&consumer.receive().await.unwrap()).unwrap();
        }

        let transaction = broker.transaction().await.unwrap();
        let producer = broker.producer("prices").await.unwrap();
        producer.message("3").key("tea").transaction(&transaction).send().await.unwrap();
        transaction.commit().await.unwrap();
        broker.compact_topic("prices").await.unwrap();
        assert_eq!(
            read_all(&mut broker.reader("prices").compacted().stop_at_end().await.unwrap()).await,
            ["3"]
        );
        broker.close().await.unwrap();
    };
    timeout(Duration::from_millis(100), work).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn delays_and_timeouts_follow_the_clock() {
    let broker = Broker::in_memory_on_tokio().unwrap();
    let consumer = broker.consumer(TOPIC, "billing").shared().await.unwrap();
    let producer = broker.producer(TOPIC).await.unwrap();
    let start = Instant::now();
    producer.message("delayed").deliver_after(60 * MINUTE).send().await.unwrap();

    assert_eq!(consumer.receive_timeout(59 * MINUTE).await.unwrap(), None);
    assert_elapsed(start, 59 * MINUTE);
    let delayed = consumer.receive().await.unwrap();
    assert_elapsed(start, 60 * MINUTE);

    consumer.negative_acknowledge(&delayed);
    assert_eq!(consumer.receive().await.unwrap().redeliveries, 1);
    assert_elapsed(start, 61 * MINUTE);

    producer.message("later").send().await.unwrap();
    let later = consumer.receive().await.unwrap();
    assert_elapsed(start, Duration::from_millis(later.publish_time_ms - delayed.publish_time_ms));
}

#[tokio::test(start_paused = true)]
async fn messages_expire_by_the_clock() {
    let policies = TopicPolicies::new().message_ttl(10 * MINUTE);
    let broker = Broker::builder().default_policies(policies).in_memory_on_tokio().unwrap();
    broker.consumer(TOPIC, "billing").await.unwrap().close().await.unwrap();
    for payload in ["expired", "recent"] {
        send(&broker, &[payload]).await;
        sleep(9 * MINUTE).await;
    }

    let consumer = broker.consumer(TOPIC, "billing").await.unwrap();
    assert_eq!(in_time(consumer.receive()).await.unwrap().payload, "recent");
}

#[tokio::test(start_paused = true)]
async fn transactions_time_out_by_the_clock() {
    let broker = Broker::in_memory_on_tokio().unwrap();
    let consumer = broker.consumer(TOPIC, "billing").await.unwrap();
    let producer = broker.producer(TOPIC).await.unwrap();
    let start = Instant::now();
    let transaction = broker.transaction().await.unwrap();
    producer.message("aborted").transaction(&transaction).send().await.unwrap();
    producer.message("withheld").send().await.unwrap();

    assert_eq!(timeout(2 * MINUTE, consumer.receive()).await.unwrap().unwrap().payload, "withheld");
    assert_elapsed(start, MINUTE);
    assert_eq!(transaction.commit().await.unwrap_err().kind(), ErrorKind::TransactionEnded);
}

#[tokio::test(start_paused = true)]
async fn builder_limits_the_store() {
    let broker = Broker::builder().in_memory_bytes(1_000).in_memory_on_tokio().unwrap();
    let producer = broker.producer(TOPIC).await.unwrap();
    producer.message(vec![0; 2_000]).send().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn dropped_broker_leaves_no_task() {
    let broker = Broker::in_memory_on_tokio().unwrap();
    send(&broker, &["one"]).await;
    drop(broker);
    sleep(2 * MINUTE).await;
    assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_runs_on_the_threads_of_a_runtime() {
    let broker = Broker::in_memory_on_tokio().unwrap();
    let consumer = broker.consumer(TOPIC, "billing").shared().await.unwrap();
    for broker in [broker.clone(), broker.clone()] {
        tokio::spawn(async move { send(&broker, &["order"; 500]).await });
    }

    for _ in 0..1_000 {
        consumer.acknowledge(&in_time(consumer.receive()).await.unwrap()).unwrap();
    }
    in_time(broker.close()).await.unwrap();
}

#[test]
fn operations_fail_after_the_runtime_has_shut_down() {
    for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let runtime = builder.worker_threads(2).enable_time().build().unwrap();
        let (broker, producer, waiting, idle, transaction) = runtime.block_on(async {
            let broker = Broker::in_memory_on_tokio().unwrap();
            let producer = broker.producer(TOPIC).await.unwrap();
            let waiting = broker.consumer("quiet", "waiting").await.unwrap();
            let idle = broker.consumer("quiet", "idle").await.unwrap();
            let transaction = broker.transaction().await.unwrap();
            producer.message("one").transaction(&transaction).send().await.unwrap();
            (broker, producer, waiting, idle, transaction)
        });
        let mut receive = pin!(waiting.receive());
        assert!(receive.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let in_flight = producer.send("two").unwrap();
        drop(runtime);

        wait(receive).unwrap_err();
        wait(idle.receive()).unwrap_err();
        let _either = wait(in_flight);
        wait(producer.message("three").send()).unwrap_err();
        wait(broker.producer("new")).unwrap_err();
        wait(broker.consumer("new", "billing")).unwrap_err();
        let _either = wait(transaction.commit());
        let _either = wait(idle.close());
        let _either = wait(broker.close());
    }
}

#[test]
#[should_panic(expected = "must be called from the context of a Tokio")]
fn starting_outside_a_runtime_panics() {
    drop(Broker::in_memory_on_tokio());
}

#[test]
#[should_panic(expected = "timers are disabled")]
fn starting_without_timers_panics() {
    Builder::new_current_thread().build().unwrap().block_on(async { drop(Broker::in_memory_on_tokio()) });
}
