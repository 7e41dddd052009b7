//! Opening and closing a broker that owns its threads, with and without an async runtime.

use std::path::Path;
use std::time::Duration;

use folio_broker::client::{Consumer, ConsumerSettings, Producer, ReceiveError};
use folio_broker::{
    AckError, Broker, BrokerOptions, BrokerParts, CacheOptions, Error, ErrorKind, Position, SubscriptionType,
    TopicError, TopicPolicies, wait,
};
use folio_executor::OrderedExecutor;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
use folio_test_support::{HANG_TIMEOUT, TempDir, wait_until};
use futures_util::StreamExt;

#[tokio::test]
async fn messages_flow_and_survive_a_reopen_while_old_handles_exist() -> Result<(), Error> {
    let directory = TempDir::new("embedded");
    let path = directory.path().join("nested/data");
    let broker = Broker::open(&path)?;
    let mut consumer = broker.consumer("orders", "billing").key_shared().await?;
    let producer = broker.producer("orders").await?;
    producer.message("hello").key("k").property("trace", "6").property("trace", "7").send().await?;
    producer.message("later").send().await?;
    let message = consumer.next().await.unwrap()?;
    assert_eq!((message.property("trace"), message.property("other")), (Some("7"), None));
    assert_eq!(message.properties().collect::<Vec<_>>(), [("trace", "7")]);
    consumer.acknowledge(&message)?;
    assert_eq!(broker.topics().await?, ["orders"]);
    assert_eq!(Broker::open(&path).unwrap_err().kind(), ErrorKind::InUse);
    let topic = broker.existing_topic("orders").await?;
    broker.close().await?;

    let reopened = Broker::open(&path)?;
    assert!(consumer.next().await.is_none());
    assert_eq!(producer.message("late").send().await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(broker.topics().await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(broker.producer("orders").await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(broker.consumer("orders", "billing").await.unwrap_err().kind(), ErrorKind::Closed);
    broker.close().await?;
    assert_eq!(topic.name(), "orders");
    assert_eq!(reopened.consumer("orders", "billing").await?.next().await.unwrap()?.payload, "later");
    reopened.close().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clones_send_from_many_tasks_and_the_consumer_is_a_stream() -> Result<(), Error> {
    let broker = Broker::in_memory()?;
    let consumer = broker.consumer("orders", "billing").queue_size(7).await?;
    let producer = broker.producer("orders").max_pending(3).await?;
    let received = tokio::spawn(consumer.take(2_000).map(|message| message.unwrap()).collect::<Vec<_>>());
    for task in 0..20_u8 {
        let producer = producer.clone();
        tokio::spawn(async move {
            for number in 0..100 {
                producer.message(vec![task, number]).enqueue().await.unwrap();
            }
        });
    }
    let mut next = [0; 20];
    for message in tokio::time::timeout(HANG_TIMEOUT, received).await.unwrap().unwrap() {
        let task = usize::from(message.payload[0]);
        assert_eq!(message.payload[1], next[task]);
        next[task] += 1;
    }
    assert_eq!(next, [100; 20]);
    broker.close().await
}

#[test]
fn clients_keep_the_broker_running_without_a_runtime() -> Result<(), Error> {
    fn connect() -> Result<(Producer, Consumer), Error> {
        let broker = Broker::in_memory()?;
        Ok((wait(broker.producer("orders"))?, wait(broker.consumer("orders", "billing"))?))
    }
    let (producer, consumer) = connect()?;
    assert_eq!(wait(consumer.receive_timeout(Duration::from_millis(5)))?, None);
    wait(producer.message("hello").send())?;
    assert_eq!(wait(consumer.receive_timeout(HANG_TIMEOUT))?.unwrap().payload, "hello");
    Ok(())
}

#[test]
fn close_stores_queued_messages_and_wakes_a_waiting_consumer() -> Result<(), Error> {
    let directory = TempDir::new("embedded");
    let broker = Broker::open(directory.path())?;
    wait(wait(broker.consumer("orders", "billing"))?.close())?;
    let mut idle = wait(broker.consumer("other", "billing"))?;
    let waiting = std::thread::spawn(move || wait(idle.next()).is_none());
    let producer = wait(broker.producer("orders"))?;
    for _ in 0..5_000 {
        wait(producer.message("queued").enqueue())?;
    }
    wait(broker.close())?;
    assert!(waiting.join().unwrap());

    let broker = Broker::open(directory.path())?;
    assert_eq!(wait(wait(broker.consumer("orders", "billing"))?.backlog())?, 5_000);
    wait(broker.close())
}

#[test]
fn a_dropped_broker_releases_its_directory() -> Result<(), Error> {
    let directory = TempDir::new("embedded");
    let policies = TopicPolicies::new().deduplication(true).message_ttl(Duration::from_secs(3_600));
    let broker = Broker::builder().default_policies(policies).open(directory.path())?;
    let consumer =
        wait(broker.consumer("orders", "billing").shared().ack_timeout(Duration::from_secs(3_600)))?;
    let (reader, producer) = (wait(broker.reader("orders"))?, wait(broker.producer("orders"))?);
    wait(producer.message("hello").send())?;
    wait(consumer.receive())?;
    drop((broker, consumer, reader, producer));
    wait_until("the directory is released", || Broker::open(directory.path()).is_ok());
    Ok(())
}

#[test]
fn bad_paths_and_settings_name_their_cause() {
    let directory = TempDir::new("embedded");
    let file = directory.path().join("notes.txt");
    std::fs::write(&file, "text").unwrap();
    let missing = directory.path().join("missing");
    let cases = [
        (Broker::open(directory.path()), "notes.txt"),
        (Broker::open(&file), "not a directory"),
        (Broker::open(Path::new("")), "must not be empty"),
        (Broker::builder().threads(0).open(&missing), "`threads` must be greater than 0"),
    ];
    for (result, cause) in cases {
        let message = result.unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
    assert!(!missing.exists());
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "text");
}

#[test]
fn consumers_get_an_error_when_the_applications_pool_is_dropped() {
    let pool = OrderedExecutor::builder().threads(1).build().unwrap();
    let parts =
        BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default());
    let broker = Broker::new(BrokerOptions::default(), parts.unwrap()).unwrap();
    let join =
        |topic| Consumer::join(&broker, topic, "billing", ConsumerSettings::new(SubscriptionType::Shared));
    let before = join("orders");
    wait(before.joined()).unwrap();
    pool.join().unwrap();
    for consumer in [before, join("other")] {
        let error = wait(consumer.receive_timeout(HANG_TIMEOUT)).unwrap_err();
        let cause = error.downcast_ref::<ReceiveError>();
        assert_eq!(cause, Some(&ReceiveError::Topic(TopicError::Unanswered)));
    }
}

#[test]
fn positions_are_parsed_from_their_text() {
    for position in [Position::EARLIEST, Position { ledger: 1_000, entry: 7 }, Position::LATEST] {
        assert_eq!(format!("{position}\r\n").parse(), Ok(position));
    }
    for text in ["", "7", "1:", ":1", "1:2:3", "a:b", "1:-2", "1.0:2", "99999999999999999999:0"] {
        let error = text.parse::<Position>().unwrap_err().to_string();
        assert!(error.starts_with(&format!("invalid position {text:?}: expected `ledger:entry`")), "{error}");
    }
}

#[test]
fn a_message_can_be_acknowledged_after_a_restart_but_not_on_another_store() -> Result<(), Error> {
    let directories = [TempDir::new("embedded"), TempDir::new("embedded")];
    let receive = |broker: &Broker| {
        let consumer = wait(broker.consumer("orders", "billing"))?;
        wait(wait(broker.producer("orders"))?.message("hello").send())?;
        Ok::<_, Error>((wait(consumer.receive())?, consumer))
    };
    let brokers = [
        Broker::open(directories[0].path())?,
        Broker::open(directories[1].path())?,
        Broker::in_memory()?,
        Broker::in_memory()?,
    ];
    let received = brokers.iter().map(receive).collect::<Result<Vec<_>, _>>()?;
    for pair in received.windows(2) {
        assert_eq!(pair[0].1.acknowledge(&pair[1].0), Err(AckError::OtherSubscription));
    }
    brokers.iter().try_for_each(|broker| wait(broker.close()))?;

    let broker = Broker::open(directories[0].path())?;
    let consumer = wait(broker.consumer("orders", "billing"))?;
    consumer.acknowledge(&received[0].0)?;
    assert_eq!(wait(consumer.backlog())?, 0);
    wait(broker.close())
}

#[test]
fn an_in_memory_broker_frees_acknowledged_messages_promptly() -> Result<(), Error> {
    let broker = Broker::in_memory()?;
    let (consumer, producer) =
        (wait(broker.consumer("orders", "billing"))?, wait(broker.producer("orders"))?);
    for _ in 0..20 {
        wait(producer.message(vec![7; 1 << 20]).send())?;
        consumer.acknowledge(&wait(consumer.receive())?)?;
    }
    let topic = wait(broker.existing_topic("orders"))?;
    wait_until("the messages are freed", || topic.ledger().statistics().bytes < 16 << 20);
    Ok(())
}
