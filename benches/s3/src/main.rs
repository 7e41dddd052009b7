//! Uploads objects in parallel and prints the throughput. `ci/cluster benchmark` uses it as the baseline.
#![forbid(unsafe_code)]

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use tokio::time::Instant;

/// Uploads objects in parallel, and prints the bytes per second after the first fifth of the time.
///
/// Requires `AWS_ENDPOINT_URL`, `AWS_REGION`, `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
#[derive(Debug, Parser)]
struct Cli {
    /// The bucket, which must exist.
    bucket: String,
    /// The prefix of the objects. They are not deleted.
    prefix: String,
    /// The duration of the run.
    #[arg(long, default_value_t = 10)]
    seconds: u16,
    /// The size of each object.
    #[arg(long, default_value_t = 8 << 20)]
    object_bytes: usize,
    /// The number of uploads in flight.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
}

fn variable(name: &str) -> Result<String, String> {
    std::env::var(name).map_err(|error| format!("{name}: {error}"))
}

/// Returns the throughput in bytes per second.
async fn measure(cli: &Cli) -> Result<f64, Box<dyn Error>> {
    let store = AmazonS3Builder::new()
        .with_bucket_name(&cli.bucket)
        .with_endpoint(variable("AWS_ENDPOINT_URL")?)
        .with_region(variable("AWS_REGION")?)
        .with_access_key_id(variable("AWS_ACCESS_KEY_ID")?)
        .with_secret_access_key(variable("AWS_SECRET_ACCESS_KEY")?)
        .with_allow_http(true)
        .build()?;
    let random = RandomState::new();
    let bytes = (0_u64..).flat_map(|index| random.hash_one(index).to_le_bytes());
    let payload = PutPayload::from(bytes.take(cli.object_bytes).collect::<Vec<_>>());

    let duration = Duration::from_secs(cli.seconds.into());
    let start = Instant::now();
    let (from, until) = (start + duration / 5, start + duration);
    let paths = (0_u64..).take_while(|_| Instant::now() < until);
    let paths = paths.map(|number| Path::from(format!("{}/{number}", cli.prefix)));
    let mut uploads = stream::iter(paths)
        .map(|path| {
            let (store, payload) = (store.clone(), payload.clone());
            // Signing hashes the payload, so each upload is a task that any thread can run.
            tokio::spawn(async move {
                let began = Instant::now();
                store.put(&path, payload).await.map(|_| (began, Instant::now()))
            })
        })
        .buffer_unordered(cli.in_flight.into());

    // Uploads tend to end in bursts, so each counts by the share of its duration that lies in the window.
    let mut objects = 0.0;
    while let Some(upload) = uploads.try_next().await? {
        let (began, ended) = upload?;
        objects += (ended.min(until) - began.max(from)).div_duration_f64(ended - began);
    }
    Ok(objects * f64::from(u32::try_from(cli.object_bytes)?) / (until - from).as_secs_f64())
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    match runtime.map_err(Box::from).and_then(|runtime| runtime.block_on(measure(&cli))) {
        Ok(throughput) => {
            println!("{throughput:.0}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
