//! The HTTP client of the bucket. It reports the progress of uploads, and follows changes of the trusted certificates.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use folio_sync::Mutex;
use futures_util::{TryStreamExt, stream};
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService, ReqwestConnector,
};
use object_store::{Certificate, ClientOptions};

use super::transfer::Progress;
use crate::error::{Error, root_cause};
use crate::objects::LARGE_BYTES;
use crate::options::read_pem;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The amount of a payload that counts as progress.
const STEP_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct Connector {
    /// The file of the trusted certificates.
    pub(super) trust: Option<PathBuf>,
    pub(super) trusts_system: bool,
    /// Whether `AWS_*` variables configure the client, which only that of `object_store` understands.
    pub(super) is_customized: bool,
}

#[derive(Clone, Debug)]
struct Clients {
    /// The contents of the trust file.
    pem: String,
    usual: HttpClient,
    /// The client of `object_store` does not show how much of a payload it has sent.
    uploading: Option<reqwest::Client>,
}

impl Connector {
    fn read_trust(&self) -> Result<String, Error> {
        self.trust.as_ref().map_or(Ok(String::new()), |path| read_pem(path, "CERTIFICATE"))
    }

    /// Returns `options` with the certificates of the trust file, in addition to the system's.
    pub(super) fn add_trust(&self, options: ClientOptions) -> Result<ClientOptions, Error> {
        with_certificates(options, &self.read_trust()?).map_err(|error| {
            let path = self.trust.clone().unwrap_or_default();
            Error::Config(format!("cannot use {}: {}", path.display(), root_cause(&error)))
        })
    }

    fn clients(&self, options: &ClientOptions, pem: String) -> object_store::Result<Clients> {
        let mut options = with_certificates(options.clone(), &pem)?;
        if !self.trusts_system {
            options = options.with_no_system_certificates(true);
        }
        let uploading = || {
            let builder = reqwest::Client::builder().http1_only().connect_timeout(CONNECT_TIMEOUT);
            let roots = reqwest::Certificate::from_pem_bundle(pem.as_bytes())?;
            if self.trusts_system { builder.tls_certs_merge(roots) } else { builder.tls_certs_only(roots) }
                .build()
        };
        let uploading = (!self.is_customized).then(uploading).transpose().map_err(generic)?;
        Ok(Clients { usual: ReqwestConnector::default().connect(&options)?, uploading, pem })
    }
}

fn with_certificates(options: ClientOptions, pem: &str) -> object_store::Result<ClientOptions> {
    Ok(Certificate::from_pem_bundle(pem.as_bytes())?
        .into_iter()
        .fold(options, ClientOptions::with_root_certificate))
}

fn generic(error: impl std::error::Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: Box::new(error) }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let clients = Mutex::new(self.clients(options, self.read_trust().map_err(generic)?)?);
        Ok(HttpClient::new(Service { connector: self.clone(), options: options.clone(), clients }))
    }
}

#[derive(Debug)]
struct Service {
    connector: Connector,
    options: ClientOptions,
    clients: Mutex<Clients>,
}

impl Service {
    /// Replaces the clients if the trust file has changed and is valid.
    fn reload(&self) {
        if let Ok(pem) = self.connector.read_trust()
            && pem != self.clients.lock().pem
            && let Ok(clients) = self.connector.clients(&self.options, pem)
        {
            *self.clients.lock() = clients;
        }
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (usual, uploading) = {
            let clients = self.clients.lock();
            (clients.usual.clone(), clients.uploading.clone())
        };
        let progress = request.extensions().get::<Progress>().cloned();
        let response = match uploading.zip(progress).filter(|_| request.body().content_length() > LARGE_BYTES)
        {
            Some((client, progress)) => upload(&client, request, progress).await,
            None => usual.execute(request).await,
        };
        if response.as_ref().is_err_and(|error| error.kind() == HttpErrorKind::Connect) {
            self.reload();
        }
        response
    }
}

async fn upload(
    client: &reqwest::Client,
    request: HttpRequest,
    progress: Progress,
) -> Result<HttpResponse, HttpError> {
    let convert = |error: reqwest::Error| {
        let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request };
        HttpError::new(kind, error.without_url())
    };
    let (parts, body) = request.into_parts();
    let steps = body.into_data_stream().map_ok(|mut rest| {
        let steps =
            std::iter::from_fn(move || (!rest.is_empty()).then(|| rest.split_to(rest.len().min(STEP_BYTES))));
        stream::iter(steps.map(Ok::<_, HttpError>))
    });
    let body = reqwest::Body::wrap_stream(steps.try_flatten().inspect_ok(move |_| progress.record()));
    let request = client.request(parts.method, parts.uri.to_string()).headers(parts.headers).body(body);
    let response = http::Response::<reqwest::Body>::from(request.send().await.map_err(convert)?);
    Ok(response.map(|body| HttpResponseBody::new(body.map_err(convert))))
}
