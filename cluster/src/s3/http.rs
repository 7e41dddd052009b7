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
use rustls::pki_types::UnixTime;

use super::pinning;
use super::transfer::Progress;
use crate::error::Error;
use crate::objects::LARGE_BYTES;
use crate::options::TrustFile;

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
    usual: HttpClient,
    /// The client of `object_store` does not show how much of a payload it has sent.
    uploading: Option<reqwest::Client>,
}

impl Connector {
    pub(super) fn read_trust(&self) -> Result<Option<TrustFile>, Error> {
        self.trust.as_deref().map(TrustFile::read).transpose()
    }

    /// Returns a connector for the service that issues credentials.
    ///
    /// That service may have a public certificate, even if the bucket does not.
    pub(super) fn for_credentials(&self) -> Self {
        Self { trust: self.trust.clone(), trusts_system: true, is_customized: true }
    }

    fn clients(&self, options: &ClientOptions, file: Option<&TrustFile>) -> object_store::Result<Clients> {
        let mut options = options.clone();
        if !self.trusts_system {
            options = options.with_no_system_certificates(true);
        }

        let trusted = file.map(TrustFile::parse).transpose().map_err(generic)?.unwrap_or_default();
        let anchors = match trusted.as_root_certificates(UnixTime::now()) {
            Some(anchors) => anchors,
            None if pinning::verifies_certificates(&options) => {
                let client = pinning::client(&options, trusted).map_err(generic)?;
                return Ok(Clients { usual: HttpClient::new(client.clone()), uploading: Some(client) });
            }
            None => Vec::new(),
        };
        for anchor in &anchors {
            options = options.with_root_certificate(Certificate::from_der(anchor)?);
        }

        let uploading = || {
            let builder = reqwest::Client::builder().http1_only().connect_timeout(CONNECT_TIMEOUT);
            let roots = anchors.iter().map(|anchor| reqwest::Certificate::from_der(anchor));
            let roots = roots.collect::<Result<Vec<_>, _>>()?;
            if self.trusts_system { builder.tls_certs_merge(roots) } else { builder.tls_certs_only(roots) }
                .build()
        };
        let uploading = (!self.is_customized).then(uploading).transpose().map_err(generic)?;
        Ok(Clients { usual: ReqwestConnector::default().connect(&options)?, uploading })
    }
}

fn generic(error: impl std::error::Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: Box::new(error) }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let file = self.read_trust().map_err(generic)?;
        let state = Mutex::new(State { clients: self.clients(options, file.as_ref())?, file });
        Ok(HttpClient::new(Service { connector: self.clone(), options: options.clone(), state }))
    }
}

#[derive(Debug)]
struct Service {
    connector: Connector,
    options: ClientOptions,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The trust file when it was last read.
    file: Option<TrustFile>,
    clients: Clients,
}

impl Service {
    /// Replaces the clients if the trust file has changed and is valid.
    fn reload(&self) {
        if let Ok(file) = self.connector.read_trust()
            && file != self.state.lock().file
        {
            let clients = self.connector.clients(&self.options, file.as_ref());
            let mut state = self.state.lock();
            state.file = file;
            match clients {
                Ok(clients) => state.clients = clients,
                Err(error) => {
                    tracing::warn!(%error, "cannot reload the trust file for S3; using the previous one");
                }
            }
        }
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Clients { usual, uploading } = self.state.lock().clients.clone();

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
