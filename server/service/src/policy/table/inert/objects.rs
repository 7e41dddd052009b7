//! The JSON objects of the policies that have no effect. A missing field gets the default that Pulsar gives it.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::policy::Rejection;
use crate::policy::forms::{Form, Parsed, malformed};
use crate::util::lenient;

/// The largest ensemble and quorums that Pulsar allows by default.
const MAX_BOOKIES: i64 = 5;

const S3_DRIVERS: [&str; 2] = ["S3", "aws-s3"];
const GCS_DRIVER: &str = "google-cloud-storage";
const FILE_DRIVER: &str = "filesystem";
const DRIVERS: [&str; 6] = [S3_DRIVERS[0], S3_DRIVERS[1], GCS_DRIVER, FILE_DRIVER, "azureblob", "aliyun-oss"];

/// A field's name, the function that converts a value to its type, and its default as JSON.
type Field = (&'static str, fn(&Value) -> Result<Value, String>, &'static str);

fn convert<T: DeserializeOwned + Serialize>(value: &Value) -> Result<Value, String> {
    lenient::from_value::<T>(value).map(|value| json!(value))
}

/// Declares the form of an object. `$finish` gets the object after its fields have been converted.
macro_rules! object {
    ($finish:expr; $($name:literal: $type:ty $(= $default:literal)?,)+) => {
        Form::new(
            |value| parse(value, &[$(($name, convert::<$type>, concat!($($default)?))),+]).and_then($finish),
            Value::clone,
        )
        .object(&[$($name),+])
    };
}

pub(super) const PERSISTENCE: Form<Value> = object! {
    check_quorums;
    "bookkeeperEnsemble": i32 = "2",
    "bookkeeperWriteQuorum": i32 = "2",
    "bookkeeperAckQuorum": i32 = "2",
    "managedLedgerMaxMarkDeleteRate": f64 = "-1.0",
    "managedLedgerStorageClassName": String,
};

pub(super) const BOOKIE_AFFINITY: Form<Value> = object! {
    |groups| Ok(Some(groups));
    "bookkeeperAffinityGroupPrimary": String,
    "bookkeeperAffinityGroupSecondary": String,
};

pub(super) const OFFLOAD: Form<Value> = object! {
    |offload| Ok(Some(with_driver_flags(offload)));
    "offloadersDirectory": String = r#""./offloaders""#,
    "managedLedgerOffloadDriver": String,
    "managedLedgerOffloadMaxThreads": i32 = "2",
    "managedLedgerOffloadReadThreads": i32 = "2",
    "managedLedgerOffloadPrefetchRounds": i32 = "1",
    "managedLedgerOffloadThresholdInSeconds": i64,
    "managedLedgerOffloadThresholdInBytes": i64,
    "managedLedgerOffloadDeletionLagInMillis": i64,
    "managedLedgerOffloadedReadPriority": String,
    "managedLedgerExtraConfigurations": BTreeMap<String, String> = "{}",
    "managedLedgerOffloadBucket": String,
    "managedLedgerOffloadRegion": String,
    "managedLedgerOffloadServiceEndpoint": String,
    "managedLedgerOffloadMaxBlockSizeInBytes": i32,
    "managedLedgerOffloadReadBufferSizeInBytes": i32,
    "s3ManagedLedgerOffloadRegion": String,
    "s3ManagedLedgerOffloadBucket": String,
    "s3ManagedLedgerOffloadServiceEndpoint": String,
    "s3ManagedLedgerOffloadMaxBlockSizeInBytes": i32 = "67108864",
    "s3ManagedLedgerOffloadReadBufferSizeInBytes": i32 = "1048576",
    "s3ManagedLedgerOffloadCredentialId": String,
    "s3ManagedLedgerOffloadCredentialSecret": String,
    "s3ManagedLedgerOffloadRole": String,
    "s3ManagedLedgerOffloadRoleSessionName": String = r#""pulsar-s3-offload""#,
    "gcsManagedLedgerOffloadRegion": String,
    "gcsManagedLedgerOffloadBucket": String,
    "gcsManagedLedgerOffloadMaxBlockSizeInBytes": i32 = "134217728",
    "gcsManagedLedgerOffloadReadBufferSizeInBytes": i32 = "1048576",
    "gcsManagedLedgerOffloadServiceAccountKeyFile": String,
    "fileSystemProfilePath": String,
    "fileSystemURI": String,
    "s3Driver": bool,
    "gcsDriver": bool,
    "fileSystemDriver": bool,
};

fn parse(value: &Value, fields: &[Field]) -> Result<Value, Rejection> {
    let given = value.as_object().ok_or_else(|| malformed("it must be an object"))?;
    let mut parsed = Map::new();
    for &(name, convert, default) in fields {
        let value = match given.get(name).filter(|value| !value.is_null()) {
            Some(value) => Some(convert(value).map_err(|cause| malformed(format!("{name}: {cause}")))?),
            None => serde_json::from_str(default).ok(),
        };
        parsed.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(parsed.into())
}

fn check_quorums(persistence: Value) -> Parsed<Value> {
    let [ensemble, write, ack] = ["bookkeeperEnsemble", "bookkeeperWriteQuorum", "bookkeeperAckQuorum"]
        .map(|name| persistence[name].as_i64().unwrap_or(0));
    if [1, ack, write, ensemble, MAX_BOOKIES].is_sorted() {
        return Ok(Some(persistence));
    }
    Err(malformed(format!(
        "the ensemble ({ensemble}), write quorum ({write}) and ack quorum ({ack}) must be from 1 to \
         {MAX_BOOKIES}, and none may exceed the one before it"
    )))
}

fn has_driver(offload: &Value, names: &[&str]) -> bool {
    let driver = offload["managedLedgerOffloadDriver"].as_str().unwrap_or_default();
    names.iter().any(|name| name.eq_ignore_ascii_case(driver))
}

fn with_driver_flags(mut offload: Value) -> Value {
    offload["s3Driver"] = has_driver(&offload, &S3_DRIVERS).into();
    offload["gcsDriver"] = has_driver(&offload, &[GCS_DRIVER]).into();
    offload["fileSystemDriver"] = has_driver(&offload, &[FILE_DRIVER]).into();
    offload
}

/// Fails unless `offload` names a driver and its bucket. A stored value may have only thresholds.
pub(super) fn check_offload(offload: &Value) -> Result<(), Rejection> {
    if !has_driver(offload, &DRIVERS) {
        let drivers = DRIVERS.join(", ");
        return Err(Rejection::Invalid(format!("`managedLedgerOffloadDriver` must be one of {drivers}")));
    }
    let has = |name: &str| offload[name].as_str().is_some_and(|bucket| !bucket.is_empty());
    let has_bucket = has("managedLedgerOffloadBucket")
        || has_driver(offload, &S3_DRIVERS) && has("s3ManagedLedgerOffloadBucket")
        || has_driver(offload, &[GCS_DRIVER]) && has("gcsManagedLedgerOffloadBucket");
    if has_bucket || has_driver(offload, &[FILE_DRIVER]) {
        return Ok(());
    }
    Err(Rejection::Invalid("the driver needs a bucket, such as `managedLedgerOffloadBucket`".to_owned()))
}
