//! Configures a connection to a cluster.

use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::etcd::Etcd;
use crate::identity::{self, Place};
use crate::kv::Kv;
use crate::log::{LogOptions, check_current};
use crate::losses;
use crate::objects::Objects;
use crate::options::{EtcdOptions, S3Options, Secret, Url};
use crate::s3::{S3, Variables, aws_variables};
use crate::threads::Threads;

/// The upper limit of an object's target size, and of an entry's size.
pub(crate) const MAX_OBJECT_BYTES: usize = 256 << 20;
const MIN_QUOTA_BYTES: u64 = 1 << 20;
const MAX_FLUSH_INTERVAL: Duration = Duration::from_secs(10);
const MIN_COLLECT_INTERVAL: Duration = Duration::from_millis(100);
const MAX_COLLECT_INTERVAL: Duration = Duration::from_hours(24);

type Engines = (Arc<dyn Kv>, Arc<dyn Objects>);

/// Configures and connects a [`Cluster`]. Settings are validated by [`connect`](Self::connect).
///
/// S3 settings that are not given here are taken from the `AWS_*` environment variables.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect` is called"]
pub struct ClusterBuilder {
    pub(crate) s3: S3Options,
    pub(crate) etcd: EtcdOptions,
    pub(crate) log: LogOptions,
    may_create: bool,
    assumes_loss: bool,
}

impl ClusterBuilder {
    pub(crate) fn new(storage: &str, etcd: Vec<String>) -> Self {
        Self {
            s3: S3Options::new(storage),
            etcd: EtcdOptions::new(etcd),
            log: LogOptions::default(),
            may_create: true,
            assumes_loss: true,
        }
    }

    /// Sets whether [`connect`](Self::connect) creates the cluster if it does not exist. The default is `true`.
    pub const fn create(mut self, may_create: bool) -> Self {
        self.may_create = may_create;
        self
    }

    /// Sets the `http://` or `https://` URL of the S3 server.
    ///
    /// The default is `AWS_ENDPOINT_URL`, or Amazon S3 if that is not set.
    pub fn s3_endpoint(mut self, url: &str) -> Self {
        self.s3.endpoint = Some(Url(url.to_owned()));
        self
    }

    /// Sets the bucket's region. The default is `AWS_REGION`, or `us-east-1` if that is not set.
    pub fn s3_region(mut self, region: &str) -> Self {
        self.s3.region = Some(region.to_owned());
        self
    }

    /// Sets the access key. The default is `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
    pub fn s3_credentials(mut self, key_id: &str, secret: &str) -> Self {
        self.s3.credentials = Some((key_id.to_owned(), Secret(secret.to_owned())));
        self
    }

    /// Trusts the CA and pinned certificates in a PEM file for the S3 server, in addition to those of the system.
    ///
    /// The default is `AWS_CA_BUNDLE`. The endpoint must not be an `http://` URL.
    pub fn s3_trusted_certificates(mut self, path: impl Into<PathBuf>) -> Self {
        self.s3.trusted_certificates = Some(path.into());
        self
    }

    /// Sets whether the system's CA certificates are trusted for the S3 server. The default is `true`.
    pub fn s3_system_certificates(mut self, is_trusted: bool) -> Self {
        self.s3.system_certificates = is_trusted;
        self
    }

    /// Sets whether to ask the EC2 instance metadata service for credentials if no others are configured.
    ///
    /// The default is `false`. Web identity and container credentials need only their `AWS_*` variables.
    pub fn s3_instance_credentials(mut self, is_allowed: bool) -> Self {
        self.s3.instance_credentials = is_allowed;
        self
    }

    /// Sets the prefix of the cluster's keys in etcd. The default is `/folio/`.
    ///
    /// Clusters with different prefixes can share etcd, even if one prefix starts with the other. A trailing
    /// slash is optional. The prefix has at most 256 bytes, and no `:` or control characters.
    pub fn etcd_prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.etcd.prefix);
        self
    }

    /// Authenticates to etcd as `user`, who needs read and write permission for the prefix.
    pub fn etcd_credentials(mut self, user: &str, password: &str) -> Self {
        self.etcd.credentials = Some((user.to_owned(), Secret(password.to_owned())));
        self
    }

    /// Reads a newer password for [`etcd_credentials`](Self::etcd_credentials) from a file at each login.
    ///
    /// The password is the file's first line. If there is none, the one from the credentials is used. The file must
    /// be UTF-8, or UTF-16 with a byte order mark. Otherwise, the connection and each login fail.
    pub fn etcd_password_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.etcd.password_file = Some(path.into());
        self
    }

    /// Trusts the CA and pinned certificates in a PEM file for etcd, instead of those of the system.
    ///
    /// All etcd endpoints must then be `https://` URLs.
    pub fn etcd_trusted_certificates(mut self, path: impl Into<PathBuf>) -> Self {
        self.etcd.trusted_certificates = Some(path.into());
        self
    }

    /// Presents a client certificate to etcd. The certificate chain and its private key are PEM files.
    ///
    /// All etcd endpoints must then be `https://` URLs.
    pub fn etcd_client_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.etcd.client_certificate = Some((certificate.into(), key.into()));
        self
    }

    /// Sets the part of etcd's `--quota-backend-bytes` that is for this cluster, at least 1 MiB. The default is 2 GiB.
    ///
    /// The processes have equal shares of a budget for metadata, which is a 2,048th of the quota each second, so that
    /// etcd's history fits. Beyond a share, cursors are stored less often, and then transactions wait or are refused.
    pub fn etcd_quota_bytes(mut self, bytes: u64) -> Self {
        self.log.etcd_quota_bytes = bytes;
        self
    }

    /// Sets how long appends are gathered into one object at most, from 1 ms to 10 s. The default is 100 ms.
    ///
    /// The process averages at most one PUT request per interval, unless its objects are full. It saves up to 1,000
    /// that it has not needed, and spends them on uploading appends at once. A shorter interval thus lowers the
    /// latency of a sustained load, and needs more requests.
    pub fn flush_interval(mut self, interval: Duration) -> Self {
        self.log.flush_interval = interval;
        self
    }

    /// Sets the size at which an object is uploaded early, up to 256 MiB. The default is 8 MiB.
    pub fn object_bytes(mut self, bytes: usize) -> Self {
        self.log.object_bytes = bytes;
        self
    }

    /// Sets the size of the unconfirmed appends beyond which the log store answers `Busy`.
    ///
    /// It must hold at least one object, and one entry of the maximum size. The default is 512 MiB.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.log.buffer_bytes = bytes;
        self
    }

    /// Sets the size of the cache of what was read from the bucket. The default is 128 MiB.
    pub fn cache_bytes(mut self, bytes: usize) -> Self {
        self.log.cache_bytes = bytes;
        self
    }

    /// Sets the maximum size of an entry, up to 256 MiB. The default is 5 MiB plus 64 KiB.
    pub fn max_entry_bytes(mut self, bytes: usize) -> Self {
        self.log.max_entry_bytes = bytes;
        self
    }

    /// Sets the time between garbage collections, from 100 ms to 24 hours. The default is 60 s.
    pub fn collect_interval(mut self, interval: Duration) -> Self {
        self.log.collect_interval = interval;
        self
    }

    /// Sets the time between two copies of etcd's keys in the bucket, or 0 for none. The default is 60 s.
    ///
    /// One process makes them, and less often if etcd is large. A [repair](Self::repair) needs one after etcd is lost.
    pub fn backup_interval(mut self, interval: Duration) -> Self {
        self.log.backup_interval = interval;
        self
    }

    /// Sets whether ledger recovery skips missing objects instead of failing. The default is `false`.
    ///
    /// A restored etcd may refer to objects that have been deleted since. This setting also lets
    /// [`connect`](Self::connect) accept such an etcd, although the entries that it lacks stay hidden. Prefer a
    /// [repair](Self::repair), which handles both.
    pub fn recover_with_missing_objects(mut self, is_allowed: bool) -> Self {
        self.log.recover_with_missing_objects = is_allowed;
        self
    }

    /// Sets whether connecting with [`recover_with_missing_objects`](Self::recover_with_missing_objects) records a
    /// loss even if it finds none. The default is `true`, because some restores cannot be detected.
    ///
    /// A recorded loss stops the replicated subscriptions of running brokers, so a tool that connects beside them
    /// should pass `false`. An outdated etcd and a ledger recovered without its newest objects are always recorded.
    pub const fn assume_loss(mut self, assumes_loss: bool) -> Self {
        self.assumes_loss = assumes_loss;
        self
    }

    /// Connects to etcd and the bucket, and creates the cluster if both are empty.
    ///
    /// Blocks until both have answered, or for about 10 seconds if one does not. It can be called from an async
    /// task, but blocks that task's thread. Certificate files are read here, and again whenever a connection fails.
    ///
    /// # Errors
    /// Fails if a setting is invalid, if etcd or the bucket cannot be read and written, if they do not
    /// belong to the same cluster, or if etcd is older than the bucket and needs a [repair](Self::repair).
    pub fn connect(self) -> Result<Cluster, Error> {
        validate(&self.log)?;
        let threads = Threads::start()?;
        let (kv, objects) = self.open(&threads, &aws_variables())?;
        Ok(Cluster::start(threads, kv, objects, self.log))
    }

    /// Returns the verified engines. The objects are those in the cluster's own folder.
    pub(crate) fn open(&self, threads: &Threads, variables: &Variables) -> Result<Engines, Error> {
        let bucket = S3::new(&self.s3, variables)?;
        let etcd = self.etcd.clone();
        let may_create = self.may_create;
        let may_be_outdated = self.log.recover_with_missing_objects;
        let assumes_loss = may_be_outdated && self.assumes_loss;
        let (sender, receiver) = mpsc::channel();

        let open = async move {
            let kv: Arc<dyn Kv> = Arc::new(Etcd::new(&etcd)?);
            let place = || Place { storage: bucket.url(), etcd_prefix: &etcd.prefix };
            let patient = bucket.clone().patient();
            if !may_create {
                identity::of_bucket(&*kv, &patient, place()).await?;
            }
            let id = identity::establish(&*kv, &patient, place()).await?;

            check_current(&*kv, Arc::new(patient.within(&id)), may_be_outdated).await?;
            if assumes_loss {
                losses::mark(&*kv).await?;
            }

            Ok((kv, Arc::new(bucket.within(&id)) as _))
        };
        // Unlike `block_on`, waiting on a channel is allowed on a thread of another runtime.
        threads.handle.spawn(async move { sender.send(open.await).is_ok() });
        receiver
            .recv()
            .map_err(|_| Error::Stopped("the task that connects the cluster panicked".to_owned()))?
    }
}

pub(crate) fn validate(log: &LogOptions) -> Result<(), Error> {
    let problem = if !(Duration::from_millis(1)..=MAX_FLUSH_INTERVAL).contains(&log.flush_interval) {
        format!("the flush interval must be from 1 ms to 10 s, but is {:?}", log.flush_interval)
    } else if !(MIN_COLLECT_INTERVAL..=MAX_COLLECT_INTERVAL).contains(&log.collect_interval) {
        format!("the collect interval must be from 100 ms to 24 hours, but is {:?}", log.collect_interval)
    } else if !(1..=MAX_OBJECT_BYTES).contains(&log.object_bytes) {
        format!("the object size must be from 1 to {MAX_OBJECT_BYTES} bytes, but is {}", log.object_bytes)
    } else if !(1..=MAX_OBJECT_BYTES).contains(&log.max_entry_bytes) {
        let bytes = log.max_entry_bytes;
        format!("the maximum entry size must be from 1 to {MAX_OBJECT_BYTES} bytes, but is {bytes}")
    } else if log.etcd_quota_bytes < MIN_QUOTA_BYTES {
        format!("etcd's quota must be at least {MIN_QUOTA_BYTES} bytes, but is {}", log.etcd_quota_bytes)
    } else if log.buffer_bytes < log.object_bytes.max(log.max_entry_bytes) {
        format!(
            "the buffer of {} bytes must hold one object of {} bytes, and one entry of {} bytes",
            log.buffer_bytes, log.object_bytes, log.max_entry_bytes
        )
    } else {
        return Ok(());
    };
    Err(Error::Config(problem))
}

#[cfg(test)]
mod tests;
