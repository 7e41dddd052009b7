//! Control operations, which start when they are called.

use folio_broker::{Broker, ErrorKind};
use folio_test_support::TempDir;

use crate::{TOPIC, send};

#[tokio::test]
async fn close_waits_for_a_deletion_whose_future_was_dropped() {
    let directory = TempDir::new("deletion");
    for is_open in [true, false] {
        let broker = Broker::open(directory.path()).unwrap();
        send(&broker, &["message"]).await;
        if !is_open {
            broker.unload_topic(TOPIC).await.unwrap();
        }

        drop(broker.force_delete_topic(TOPIC));
        broker.close().await.unwrap();
        assert_eq!(broker.delete_topic(TOPIC).await.unwrap_err().kind(), ErrorKind::Closed);

        let broker = Broker::open(directory.path()).unwrap();
        assert_eq!(broker.topics().await.unwrap(), [""; 0]);
        broker.close().await.unwrap();
    }
}
