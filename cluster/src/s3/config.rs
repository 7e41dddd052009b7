//! Combines the S3 settings with the `AWS_*` environment variables, and validates them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};

use super::credentials::LastCredential;
use super::http::Connector;
use crate::error::{Error, root_cause};
use crate::options::{S3Options, Url};

/// Leaves room for the names of objects within S3's limit of 1,024 bytes.
const MAX_PREFIX_BYTES: usize = 768;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";

pub(crate) type Variables = BTreeMap<String, String>;

/// Returns the `AWS_*` environment variables that are not empty.
pub(crate) fn aws_variables() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
        .collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) bucket: String,
    /// Empty, or ends with a slash.
    pub(super) prefix: String,
}

impl Location {
    /// Parses `s3://bucket/prefix`. As in the AWS command line, the prefix is not percent-decoded.
    pub(super) fn parse(url: &Url) -> Result<Self, Error> {
        let invalid = |problem: &str| Error::Config(format!("the storage URL {url:?} {problem}"));
        let rest = url.0.strip_prefix("s3://").ok_or_else(|| invalid("must start with s3://"))?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !is_name(bucket) {
            return Err(invalid("must name a bucket, with only letters, digits, `.`, `-` and `_`"));
        }
        let prefix = prefix.trim_end_matches('/');
        if prefix.starts_with('/') || Path::parse(prefix).is_err() {
            return Err(invalid("must not contain `//`, a `.` or `..` segment, or control characters"));
        }
        if prefix.contains('?') {
            return Err(invalid("must not have a query"));
        }
        if prefix.len() > MAX_PREFIX_BYTES {
            return Err(Error::Config(format!(
                "the storage prefix must have at most {MAX_PREFIX_BYTES} bytes"
            )));
        }
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Self { bucket: bucket.to_owned(), prefix })
    }
}

/// Returns `true` if `name` can be part of a host name or a path without escaping.
fn is_name(name: &str) -> bool {
    name.len() <= 255
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}

/// Returns the client, and the name of its server for errors.
pub(super) fn open(
    location: &Location,
    options: &S3Options,
    variables: &Variables,
) -> Result<(AmazonS3, String), Error> {
    let build = |builder: AmazonS3Builder| {
        let invalid = |error| Error::Config(format!("the S3 settings are invalid: {}", root_cause(&error)));
        builder.build().map_err(invalid)
    };
    let Configured { mut builder, client, connector, server } = configure(location, options, variables)?;
    // The client would report an unreadable trust file only as an invalid setting.
    connector.read_trust()?;

    if builder.get_config_value(&Key::AccessKeyId).is_none() {
        let source = builder.clone().with_client_options(client.clone());
        let source = build(source.with_http_connector(connector.for_credentials()))?;
        builder = builder.with_credentials(Arc::new(LastCredential::new(Arc::clone(source.credentials()))));
    }
    Ok((build(builder.with_client_options(client).with_http_connector(connector))?, server))
}

struct Configured {
    builder: AmazonS3Builder,
    client: ClientOptions,
    connector: Connector,
    server: String,
}

fn configure(location: &Location, options: &S3Options, variables: &Variables) -> Result<Configured, Error> {
    let mut variables = variables.clone();
    if let Some((key_id, secret)) = &options.credentials {
        // The environment's token belongs to the environment's key.
        variables.retain(|name, _| name != TOKEN && name != "AWS_TOKEN");
        variables.extend([(KEY_ID.to_owned(), key_id.clone()), (SECRET.to_owned(), secret.0.clone())]);
    }
    check_credentials(&variables, options.instance_credentials)?;
    let (mut builder, mut client, mut is_customized) = (AmazonS3Builder::new(), ClientOptions::new(), false);
    for (name, value) in &variables {
        match name.to_ascii_lowercase().parse() {
            Ok(Key::Client(key)) => {
                is_customized |= key != ClientConfigKey::AllowHttp;
                client = client.with_config(key, value);
            }
            Ok(key) => builder = builder.with_config(key, value),
            Err(_) => {}
        }
    }

    let region = options.region.clone().or_else(|| builder.get_config_value(&Key::Region));
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    if !is_name(&region) {
        return Err(Error::Config(format!("the S3 region {region:?} is not a valid name")));
    }
    let mut server = format!("Amazon S3 in {region}");
    let configured = |key| builder.get_config_value(&key).map(Url);
    let endpoint = options
        .endpoint
        .clone()
        .or_else(|| configured(Key::S3Endpoint))
        .or_else(|| configured(Key::Endpoint));
    if let Some(endpoint) = endpoint {
        endpoint.parse_http("S3 endpoint")?.as_str().trim_end_matches('/').clone_into(&mut server);
        builder = builder.with_config(Key::S3Endpoint, &server);
    }

    let is_plain = server.starts_with("http://");
    if is_plain && options.trusted_certificates.is_some() {
        let problem = "must start with https://, because TLS certificates are set for S3";
        return Err(Error::Config(format!("the S3 endpoint {server:?} {problem}")));
    }
    let bundle = || variables.get("AWS_CA_BUNDLE").map(PathBuf::from);
    // Without TLS, the client also starts on a system that has no CA certificates.
    let trusts_system = !is_plain && options.system_certificates;
    let trust = options.trusted_certificates.clone().or_else(bundle);

    // `S3` sets deadlines and repeats requests. The client would log every retry.
    let builder = builder
        .with_bucket_name(&location.bucket)
        .with_region(region)
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
    let client = client.with_allow_http(is_plain).with_timeout_disabled();
    Ok(Configured { builder, client, connector: Connector { trust, trusts_system, is_customized }, server })
}

/// Checks that the client has a source of credentials. Without one, it would ask the instance metadata service.
fn check_credentials(variables: &Variables, allows_instance: bool) -> Result<(), Error> {
    let has = |name: &str| variables.get(name).is_some_and(|value| !value.is_empty());
    // The client panics if it cannot put one of these into a header.
    let is_malformed = |name: &str| {
        variables.get(name).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic()))
    };
    let problem = if [KEY_ID, TOKEN, "AWS_TOKEN"].into_iter().any(is_malformed) {
        "the S3 access key ID and session token must be printable ASCII, without spaces or line breaks"
    } else if has(KEY_ID) && has(SECRET) {
        return Ok(());
    } else if variables.contains_key(KEY_ID) || variables.contains_key(SECRET) {
        "S3 needs both an access key ID (AWS_ACCESS_KEY_ID) and its secret (AWS_SECRET_ACCESS_KEY)"
    } else if allows_instance
        || has("AWS_WEB_IDENTITY_TOKEN_FILE") && has("AWS_ROLE_ARN")
        || has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        || has("AWS_CONTAINER_CREDENTIALS_FULL_URI") && has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
    {
        return Ok(());
    } else {
        "no S3 credentials are set; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or enable instance \
         credentials (s3InstanceCredentials) to use the role of an EC2 instance"
    };
    Err(Error::Config(problem.to_owned()))
}

#[cfg(test)]
mod tests;
