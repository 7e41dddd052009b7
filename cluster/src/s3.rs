//! [`Objects`] in an S3 bucket.

mod config;
mod credentials;
mod http;
mod pinning;
#[cfg(test)]
mod tests;
mod transfer;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutOptions};
use tokio::time::{Instant, sleep, timeout};

use self::config::Location;
pub(crate) use self::config::{Variables, aws_variables};
use self::transfer::{Progress, SILENCE, Transfers};
use crate::error::{Error, root_cause};
use crate::objects::{ObjectError, ObjectFuture, Objects};
use crate::options::S3Options;

/// The pause before a request is first repeated. Each further one is five times as long, up to the maximum.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(50);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// These cover a closed connection or a sporadic 503. The callers wait out an outage.
const BRIEF_RETRIES: Retries = Retries { count: 2, time: Duration::from_secs(2) };
const PATIENT_RETRIES: Retries = Retries { count: usize::MAX, time: Duration::from_secs(7) };
/// The maximum number of objects that S3 deletes in one request.
const DELETE_BATCH: usize = 1_000;
/// The time limit of such a request. A server deletes the objects one by one.
const DELETE_TIME: Duration = Duration::from_secs(75);
/// An offset beyond any object. Servers reject or ignore a range whose end overflows their integers.
const MAX_OFFSET: u64 = 1 << 50;

/// How often a request is repeated, and within which time it must have failed.
#[derive(Clone, Copy)]
struct Retries {
    count: usize,
    time: Duration,
}

#[derive(Clone)]
pub(crate) struct S3 {
    store: AmazonS3,
    location: Location,
    /// The server's name in errors.
    server: String,
    transfers: Arc<Transfers>,
    retries: Retries,
}

impl S3 {
    /// Validates the settings, without connecting. `variables` supplies the defaults.
    pub(crate) fn new(options: &S3Options, variables: &Variables) -> Result<Self, Error> {
        let location = Location::parse(&options.storage)?;
        let (store, server) = config::open(&location, options, variables)?;
        Ok(Self { store, location, server, transfers: Arc::default(), retries: BRIEF_RETRIES })
    }

    /// Repeats requests for several seconds, for a caller that gives up at its first error.
    pub(crate) fn patient(self) -> Self {
        Self { retries: PATIENT_RETRIES, ..self }
    }

    pub(crate) fn url(&self) -> String {
        format!("s3://{}/{}", self.location.bucket, self.location.prefix.trim_end_matches('/'))
    }

    /// Returns the objects in `folder`.
    pub(crate) fn within(mut self, folder: &str) -> Self {
        self.location.prefix = format!("{}{folder}/", self.location.prefix);
        self
    }

    fn path(&self, name: &str) -> Result<Path, ObjectError> {
        // `Path::from` would store characters such as `%` and `~` in escaped form.
        Path::parse(format!("{}{name}", self.location.prefix))
            .map_err(|error| ObjectError::Failed(error.to_string()))
    }

    /// Sends a request with a payload of `bytes`. It is hedged while it is silent.
    async fn send<T, F>(&self, bytes: usize, request: impl Fn(Progress) -> F) -> Result<T, ObjectError>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        self.repeat(|| self.transfers.run(bytes as u64, &request, |result| !is_transient(result))).await
    }

    /// Sends a request, and repeats it after a quick failure. `request` fails with its time limit.
    async fn repeat<T, F>(&self, request: impl Fn() -> F) -> Result<T, ObjectError>
    where
        F: Future<Output = Result<object_store::Result<T>, Duration>>,
    {
        let start = Instant::now();
        let pauses =
            std::iter::successors(Some(MIN_RETRY_PAUSE), |pause| Some(MAX_RETRY_PAUSE.min(*pause * 5)));
        let mut pauses = pauses.take(self.retries.count);

        loop {
            let result = request().await.map_err(|limit| self.silent(limit))?;
            match pauses.next().filter(|_| is_transient(&result) && start.elapsed() < self.retries.time) {
                Some(pause) => sleep(pause).await,
                None => return result.map_err(|error| self.convert(&error)),
            }
        }
    }

    fn silent(&self, limit: Duration) -> ObjectError {
        ObjectError::Failed(format!("{}: no response within {}s", self.server, limit.as_secs()))
    }

    fn convert(&self, error: &object_store::Error) -> ObjectError {
        let cause = root_cause(error);
        let cause = match (xml_field(&cause, "Code"), xml_field(&cause, "Message")) {
            // A missing bucket, or a proxy without a route, also has status 404.
            (Some("NoSuchKey"), _) => return ObjectError::NotFound,
            (Some("NoSuchBucket"), _) => format!("the bucket {} does not exist", self.location.bucket),
            // The other fields of a response can repeat the request's session token.
            (Some(code), message) => format!("{code}: {}", message.unwrap_or("no details")),
            (None, _) => {
                cause.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(300).collect()
            }
        };
        ObjectError::Failed(format!("{}: {cause}", self.server))
    }

    async fn delete_batch(&self, paths: &[Path]) -> object_store::Result<()> {
        let mut results = self.store.delete_stream(stream::iter(paths.to_owned()).map(Ok).boxed());
        while let Some(result) = results.next().await {
            match result {
                // Amazon S3 reports success for a missing object, but not every server does.
                Err(error) if !is_already_deleted(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns `true` if an object of a bulk deletion did not exist.
///
/// `object_store` keeps S3's error code in a private type, and exposes it only in the message.
fn is_already_deleted(error: &object_store::Error) -> bool {
    root_cause(error).contains("NoSuchKey")
}

fn is_transient<T>(result: &object_store::Result<T>) -> bool {
    matches!(result, Err(object_store::Error::Generic { .. }))
}

/// Returns the text of the first element called `name` in an error response.
fn xml_field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    Some(text.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

impl Objects for S3 {
    fn put(&self, name: &str, contents: Bytes) -> ObjectFuture<'_, ()> {
        let path = self.path(name);
        Box::pin(async move {
            let path = path?;
            let put = |progress| {
                let mut options = PutOptions::default();
                options.extensions.insert(progress);
                self.store.put_opts(&path, contents.clone().into(), options)
            };
            self.send(contents.len(), put).await.map(drop)
        })
    }

    fn get(&self, name: &str, range: Range<u64>) -> ObjectFuture<'_, Bytes> {
        let path = self.path(name);
        let options = GetOptions::new().with_range(Some(range.start..range.end.min(MAX_OFFSET)));
        Box::pin(async move {
            let path = path?;
            let response = self.send(0, |_| self.store.get_opts(&path, options.clone())).await?;
            let bytes = usize::try_from(response.range.end - response.range.start).unwrap_or(0);
            let (mut contents, mut parts) = (BytesMut::with_capacity(bytes), response.into_stream());
            while let Some(part) = timeout(SILENCE, parts.next()).await.map_err(|_| self.silent(SILENCE))? {
                contents.extend_from_slice(&part.map_err(|error| self.convert(&error))?);
            }
            Ok(contents.freeze())
        })
    }

    fn exists(&self, name: &str) -> ObjectFuture<'_, bool> {
        let path = self.path(name);
        Box::pin(async move {
            let path = path?;
            let head = |_| async {
                match self.store.head(&path).await {
                    Err(object_store::Error::NotFound { .. }) => Ok(false),
                    found => found.map(|_| true),
                }
            };
            self.send(0, head).await
        })
    }

    fn delete(&self, names: Vec<String>) -> ObjectFuture<'_, ()> {
        Box::pin(async move {
            let paths: Vec<_> = names.iter().map(|name| self.path(name)).collect::<Result<_, _>>()?;
            for batch in paths.chunks(DELETE_BATCH) {
                let delete =
                    || async { timeout(DELETE_TIME, self.delete_batch(batch)).await.or(Err(DELETE_TIME)) };
                self.repeat(delete).await?;
            }
            Ok(())
        })
    }

    fn list(&self, folder: &str) -> ObjectFuture<'_, Vec<String>> {
        let slash = if folder.is_empty() { "" } else { "/" };
        let prefix = format!("{}{folder}{slash}", self.location.prefix);
        Box::pin(async move {
            let mut options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
            let (mut names, filter) = (Vec::new(), Some(prefix.as_str()).filter(|prefix| !prefix.is_empty()));
            loop {
                let page = self.send(0, |_| self.store.list_paginated(filter, options.clone())).await?;
                let objects = page.result.objects.iter().map(|object| &object.location);
                // This also skips the empty object that some tools create for the folder itself.
                let paths = objects.chain(&page.result.common_prefixes);
                names.extend(paths.filter_map(|path| path.as_ref().strip_prefix(&prefix)).map(str::to_owned));

                // Some servers end with an empty token, with which the listing would start again.
                let token = page.page_token.filter(|token| !token.is_empty());
                if token.is_some() && token == options.page_token {
                    let cause =
                        "the listing does not advance, because the server repeats its continuation token";
                    return Err(ObjectError::Failed(format!("{}: {cause}", self.server)));
                }

                options.page_token = token;
                if options.page_token.is_none() {
                    // An object and a folder can have the same name.
                    names.sort_unstable();
                    names.dedup();
                    return Ok(names);
                }
            }
        })
    }
}
