//! The settings of a cluster's bucket and etcd servers.

use std::path::PathBuf;
use std::time::Duration;

use folio_cluster::{Cluster, ClusterBuilder};

use crate::security::Secret;
use crate::util::text::decode_text;

/// Each field is the setting that its doc names.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent setting")]
pub struct StorageSettings {
    /// `storageUrl`
    pub(super) url: Option<String>,
    /// `etcdEndpoints`, separated by commas.
    pub(super) etcd: Option<String>,
    /// `etcdPrefix`
    pub(super) etcd_prefix: String,
    /// `etcdUser`
    pub(super) etcd_user: Option<String>,
    /// `etcdPassword`
    pub(super) etcd_password: Option<Secret>,
    /// `etcdTrustCertsFilePath`
    pub(super) etcd_trust: Option<PathBuf>,
    /// `etcdCertificateFilePath`
    pub(super) etcd_certificate: Option<PathBuf>,
    /// `etcdKeyFilePath`
    pub(super) etcd_key: Option<PathBuf>,
    /// `s3Endpoint`
    pub(super) s3_endpoint: Option<String>,
    /// `s3Region`
    pub(super) s3_region: Option<String>,
    /// `s3TrustCertsFilePath`
    pub(super) s3_trust: Option<PathBuf>,
    /// `s3InstanceCredentials`
    pub(super) uses_instance_credentials: bool,
    /// `etcdQuotaBytes`
    pub(super) etcd_quota_bytes: u64,
    /// `storageFlushIntervalMillis`
    pub(super) flush_interval: Duration,
    /// `storageObjectSizeBytes`
    pub(crate) object_bytes: usize,
    /// `storageCollectIntervalSeconds`
    pub(super) collect_interval: Duration,
    /// `storageBackupIntervalSeconds`
    pub(super) backup_interval: Duration,
    /// `storageRecoverWithMissingObjects`
    pub(super) recovers_with_missing_objects: bool,
    /// `clusterRelayEnabled`
    pub relays: bool,
    /// `brokerLeaseSeconds`
    pub(crate) lease: Duration,
    /// `loadBalancerEnabled`
    pub(crate) balances_load: bool,
    /// `loadBalancerSheddingEnabled`
    pub(crate) sheds_load: bool,
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self {
            url: None,
            etcd: None,
            etcd_prefix: "/folio".to_owned(),
            etcd_user: None,
            etcd_password: None,
            etcd_trust: None,
            etcd_certificate: None,
            etcd_key: None,
            s3_endpoint: None,
            s3_region: None,
            s3_trust: None,
            uses_instance_credentials: false,
            etcd_quota_bytes: 2 << 30,
            flush_interval: Duration::from_millis(100),
            object_bytes: 8 << 20,
            collect_interval: Duration::from_secs(60),
            backup_interval: Duration::from_secs(60),
            balances_load: true,
            sheds_load: true,
            recovers_with_missing_objects: false,
            relays: false,
            lease: Duration::from_secs(5),
        }
    }
}

/// Where a cluster stores its messages, which tells its bucket from a copy.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Location {
    pub(crate) url: String,
    endpoint: Option<String>,
}

/// Returns the values of two settings that are given together or not at all.
fn pair<A, B>(values: (Option<A>, Option<B>), [first, second]: [&str; 2]) -> Result<Option<(A, B)>, String> {
    match values {
        (Some(_), None) => Err(format!("{first} also needs {second}")),
        (None, Some(_)) => Err(format!("{second} also needs {first}")),
        (first, second) => Ok(first.zip(second)),
    }
}

/// Returns the password itself, or the first line of the file that it names as `file://PATH`.
fn read_password(Secret(password): &Secret) -> Result<String, String> {
    let Some(path) = password.strip_prefix("file://") else { return Ok(password.clone()) };
    let bytes = std::fs::read(path);
    let bytes = bytes.map_err(|error| format!("cannot read the file that `etcdPassword` names: {error}"))?;
    let text = decode_text(&bytes).map_err(|error| format!("the file that `etcdPassword` names {error}"))?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

impl StorageSettings {
    /// Returns the location of the bucket, or `None` if none is configured.
    pub fn location(&self) -> Option<Location> {
        let normalize = |url: &String| url.trim_end_matches('/').to_owned();
        let mut variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"].into_iter();
        let endpoint =
            self.s3_endpoint.clone().or_else(|| variables.find_map(|name| std::env::var(name).ok()));
        Some(Location { url: normalize(self.url.as_ref()?), endpoint: endpoint.as_ref().map(normalize) })
    }

    /// Returns a builder with these settings, which validates their values when it connects.
    pub fn builder(&self) -> Result<ClusterBuilder, String> {
        let names = ["`storageUrl` (--storage)", "`etcdEndpoints` (--etcd)"];
        let (url, etcd) = pair((self.url.as_ref(), self.etcd.as_ref()), names)?
            .ok_or_else(|| format!("a cluster needs {}", names.join(" and ")))?;
        let mut builder = Cluster::builder(url, etcd.split(',').map(str::trim))
            .etcd_prefix(&self.etcd_prefix)
            .s3_instance_credentials(self.uses_instance_credentials)
            .etcd_quota_bytes(self.etcd_quota_bytes)
            .flush_interval(self.flush_interval)
            .object_bytes(self.object_bytes)
            .collect_interval(self.collect_interval)
            .backup_interval(self.backup_interval)
            .s3_system_certificates(self.s3_trust.is_none())
            .recover_with_missing_objects(self.recovers_with_missing_objects);
        let credentials = (self.etcd_user.as_ref(), self.etcd_password.as_ref());
        if let Some((user, password)) = pair(credentials, ["`etcdUser`", "`etcdPassword`"])? {
            builder = builder.etcd_credentials(user, &read_password(password)?);
            builder = password
                .0
                .strip_prefix("file://")
                .into_iter()
                .fold(builder, ClusterBuilder::etcd_password_file);
        }
        let identity = (self.etcd_certificate.as_ref(), self.etcd_key.as_ref());
        if let Some((certificate, key)) = pair(identity, ["`etcdCertificateFilePath`", "`etcdKeyFilePath`"])?
        {
            builder = builder.etcd_client_certificate(certificate, key);
        }
        builder = self.etcd_trust.iter().fold(builder, ClusterBuilder::etcd_trusted_certificates);
        builder = self.s3_trust.iter().fold(builder, ClusterBuilder::s3_trusted_certificates);
        builder = self.s3_endpoint.as_deref().into_iter().fold(builder, ClusterBuilder::s3_endpoint);
        Ok(self.s3_region.as_deref().into_iter().fold(builder, ClusterBuilder::s3_region))
    }
}
