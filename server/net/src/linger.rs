//! Closes a socket without losing its last output.

use std::time::Duration;

use folio_service::transport::Stream;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

const LINGER_TIME: Duration = Duration::from_secs(1);

/// Ends the output, and briefly discards input. Closing a socket with unread input can discard the last receipts.
pub(crate) async fn linger(stream: &mut Stream) {
    let discarding = async {
        stream.shutdown().await?;
        tokio::io::copy(stream, &mut tokio::io::sink()).await
    };
    let _closed = timeout(LINGER_TIME, discarding).await;
}
