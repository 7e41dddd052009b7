//! Imports into the in-memory engines, and checks the result as a broker's start and a repair do.
//!
//! The cluster's objects are at the top of the bucket, beside its marker.

use std::sync::Arc;
use std::time::Duration;

use folio_ledger::{RepairReport, wait};

use super::{Link, MemoryEngines};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::identity::{self, Place};
use crate::import::{ImportTarget, Site};
use crate::kv::Kv;
use crate::log::{LogOptions, check_current};
use crate::objects::Objects;
use crate::repair;
use crate::threads::Threads;

fn place() -> Place<'static> {
    Place { storage: "the bucket".to_owned(), etcd_prefix: "/" }
}

fn without_packing() -> LogOptions {
    LogOptions { collect_interval: Duration::from_hours(24), ..LogOptions::default() }
}

#[doc(hidden)]
impl Link {
    /// Returns the engines as the destination of an import that buffers up to `buffer_bytes`.
    pub fn import_target(&self, buffer_bytes: usize) -> Result<ImportTarget, Error> {
        let link = self.clone();
        let site = Site {
            kv: Arc::new(self.clone()),
            bucket: Arc::new(self.clone()),
            folder: Box::new(move |_| Arc::new(link.clone())),
            storage: place().storage,
            etcd_prefix: place().etcd_prefix.to_owned(),
        };
        Ok(ImportTarget::new(Threads::start()?, site, &LogOptions::default(), buffer_bytes))
    }

    /// Makes the checks of a broker's start, which [`connect`](Self::connect) omits. Creates the cluster if necessary.
    pub fn establish(&self) -> Result<(), Error> {
        let threads = Threads::start()?;
        let link = self.clone();

        wait(threads.run(async move {
            identity::establish(&link, &link, place()).await?;
            check_current(&link, Arc::new(link.clone()), false).await
        }))
    }

    /// Like [`connect`](Self::connect), but leaves each upload in an object of its own for a day.
    pub fn connect_without_packing(&self) -> Result<Cluster, Error> {
        Ok(self.connect_with(Threads::start()?, without_packing()))
    }

    /// Like [`connect_without_packing`](Self::connect_without_packing), but recovers ledgers that lack objects.
    pub fn connect_despite_losses(&self) -> Result<Cluster, Error> {
        let options = LogOptions { recover_with_missing_objects: true, ..without_packing() };
        Ok(self.connect_with(Threads::start()?, options))
    }

    /// Repairs the stores, without waiting for a roll call.
    pub fn repair(&self) -> Result<RepairReport, Error> {
        self.repair_with(|_, _| Ok(()))
    }

    /// Like [`repair`](Self::repair), with the `finish` of [`ClusterBuilder::repair_with`](crate::ClusterBuilder).
    pub fn repair_with<E: From<Error>>(
        &self,
        finish: impl FnOnce(&Cluster, &mut RepairReport) -> Result<(), E>,
    ) -> Result<RepairReport, E> {
        let threads = Threads::start()?;
        let link = self.clone();
        let id = wait(threads.run(async move {
            let id = identity::of_bucket(&link, &link, place()).await?;
            repair::begin(&link).await?;
            Ok(id)
        }))?;

        let cluster = self.connect_with(threads, repair::repair_options());
        let running = cluster.clone();
        let repaired = wait(cluster.threads.run(async move { repair::run(&running, &id, &drop).await }));
        let report = repaired.map_err(E::from).and_then(|mut report| {
            finish(&cluster, &mut report)?;
            let kv = Arc::clone(&cluster.kv);
            wait(cluster.threads.run(async move { repair::end(&*kv).await }))?;
            Ok(report)
        });
        wait(cluster.close())?;
        report
    }
}

#[doc(hidden)]
impl MemoryEngines {
    /// Returns the number of objects in the bucket.
    pub fn object_count(&self) -> usize {
        self.objects.contents().len()
    }

    /// Deletes the objects that contain `text`.
    pub fn lose_objects_with(&self, text: &[u8]) -> Result<(), Error> {
        let mut lost = self.objects.contents();
        lost.retain(|_, object| object.windows(text.len()).any(|window| window == text));
        wait(self.objects.delete(lost.into_keys().collect()))
            .map_err(|error| Error::Storage(error.to_string()))
    }

    /// Returns engines with the same bucket, and an empty etcd.
    #[must_use]
    pub fn with_empty_etcd(&self) -> Self {
        Self { objects: Arc::clone(&self.objects), ..Self::default() }
    }

    /// Returns engines with the same bucket, and an etcd that is restored from `saved` by [`save`](Self::save).
    pub fn with_etcd_from(&self, saved: &[u8]) -> Option<Self> {
        Some(Self { objects: Arc::clone(&self.objects), ..Self::load(saved)? })
    }

    /// Ends the leases of all processes, as if they had been paused for long.
    pub fn expire_leases(&self) -> Result<(), Error> {
        for lease in self.kv.contents().into_iter().filter_map(|stored| stored.lease) {
            wait(self.kv.revoke(lease))?;
        }
        Ok(())
    }
}
