//! An embedded broker that keeps its topics in S3 and etcd.
//!
//! Each run receives the message of the previous run and leaves a new one, with no local files.
//!
//! Usage: `embedded s3://BUCKET/PREFIX ETCD_URL[,ETCD_URL]`, with the usual `AWS_*` variables.

use folio_broker::Broker;
use folio_cluster::Cluster;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [storage, etcd] = &arguments[..] else {
        return Err("usage: embedded s3://BUCKET/PREFIX ETCD_URL[,ETCD_URL]".into());
    };
    let cluster = Cluster::builder(storage, etcd.split(',')).etcd_prefix("/folio-example/").connect()?;
    let broker = Broker::builder().with_stores(cluster.log(), cluster.metadata())?;

    let mut consumer = broker.consumer("runs", "next-run").await?;
    let producer = broker.producer("runs").await?;
    let own = format!("hello from process {}", std::process::id());
    producer.message(own.clone()).send().await?;

    // Acknowledge the messages of earlier runs, and leave this run's for the next.
    while let Some(message) = consumer.next().await.transpose()? {
        if message.payload == own.as_bytes() {
            break;
        }
        println!("{}", String::from_utf8_lossy(&message.payload));
        consumer.acknowledge(&message)?;
    }

    consumer.close().await?;
    broker.close().await?;
    Ok(cluster.close().await?)
}
