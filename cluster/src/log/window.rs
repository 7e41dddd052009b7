//! Limits the number of uploads in flight to what the link carries in a few seconds. Small ones are exempt.
//!
//! Objects are committed in order. Uploads that share a slow link all finish late, whereas one after the other
//! they yield the first receipts early and take no longer in total.

use std::time::Duration;

use folio_sync::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::upload::MAX_UPLOADS;
use crate::objects::SMALL_BYTES;

const INITIAL_SIZE: usize = 2;
/// The window grows after an upload that took less than this per 8 MiB, and shrinks after twice as long.
const FAST: Duration = Duration::from_secs(5);

pub(super) struct Window {
    slots: Semaphore,
    size: Mutex<usize>,
}

impl Window {
    pub(super) fn new() -> Self {
        Self { slots: Semaphore::new(INITIAL_SIZE), size: Mutex::new(INITIAL_SIZE) }
    }

    /// Runs the upload of an object of `bytes`, in the order of the calls.
    pub(super) async fn run<E>(
        &self,
        bytes: usize,
        upload: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        if bytes <= SMALL_BYTES {
            return upload.await;
        }
        let (slot, started) = (self.slots.acquire().await, Instant::now());
        let result = upload.await;
        let time = started.elapsed() / u32::try_from(bytes >> 23).unwrap_or(u32::MAX).max(1);
        let mut size = self.size.lock();
        if time < FAST && result.is_ok() && *size < MAX_UPLOADS {
            *size += 1;
            self.slots.add_permits(1);
        } else if let Ok(slot) = slot
            && time > 2 * FAST
            && *size > 1
        {
            *size -= 1;
            slot.forget();
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Uploads 8 MiB objects over a link that they share. Returns the most in flight during the last one.
    async fn upload(window: &Window, objects: usize, kibibytes_per_second: u32) -> u32 {
        let (in_flight, last) = (Cell::new(0), Cell::new(0));
        let send = || async {
            in_flight.set(in_flight.get() + 1);
            last.set(in_flight.get());
            for _ in 0..8 {
                sleep(Duration::from_secs(1_024) * in_flight.get() / kibibytes_per_second).await;
            }
            in_flight.set(in_flight.get() - 1);
            Ok::<_, ()>(())
        };
        join_all((0..objects).map(|_| window.run(8 << 20, send()))).await;
        last.get()
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_the_speed_of_the_link() {
        let window = Window::new();
        assert_eq!(upload(&window, 12, 1_200).await, 1);
        assert!(upload(&window, 60, 100_000).await >= 15);
        assert_eq!(upload(&window, 40, 1_200).await, 1);
    }
}
