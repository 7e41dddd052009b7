//! Lists the bucket of a scripted server on loopback.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use super::*;
use crate::options::{Secret, Url};

/// Lists a bucket that has one page with one object for each of the continuation `tokens`. Further requests fail.
async fn list_pages(tokens: &'static [&str]) -> Result<Vec<String>, ObjectError> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut options = S3Options::new("s3://bucket");
    options.endpoint = Some(Url(format!("http://{}", listener.local_addr().unwrap())));
    options.credentials = Some(("id".to_owned(), Secret("secret".to_owned())));

    folio_sync::thread::spawn(move || {
        for (page, token) in tokens.iter().enumerate() {
            let (mut socket, _) = listener.accept().unwrap();
            BufReader::new(&socket).lines().map(Result::unwrap).find(String::is_empty).unwrap();

            let object =
                format!("<Key>{page}</Key><Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified>");
            let body = format!("<ListBucketResult><Contents>{object}</Contents>{token}</ListBucketResult>");
            write!(socket, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{body}").unwrap();
        }
    });
    S3::new(&options, &Variables::default()).unwrap().list("").await
}

const MORE: &str = "<NextContinuationToken>more</NextContinuationToken>";

#[tokio::test]
async fn listing_ends_at_a_missing_or_empty_token() {
    assert_eq!(list_pages(&[MORE, ""]).await.unwrap(), ["0", "1"]);
    assert_eq!(list_pages(&[MORE, "<NextContinuationToken/>"]).await.unwrap(), ["0", "1"]);
}

#[tokio::test]
async fn listing_fails_if_its_token_repeats() {
    let error = list_pages(&[MORE, MORE]).await.unwrap_err();
    assert!(matches!(&error, ObjectError::Failed(cause) if cause.contains("does not advance")), "{error:?}");
}

#[tokio::test]
async fn client_variables_apply_although_a_certificate_is_pinned() {
    let pinned = rcgen::generate_simple_self_signed(["s3.test".to_owned()]).unwrap();
    let bundle = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&bundle, pinned.cert.pem()).unwrap();

    // Only the proxy answers.
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = |listener: &TcpListener| format!("http://{}", listener.local_addr().unwrap());

    let mut options = S3Options::new("s3://bucket");
    options.endpoint = Some(Url(url(&server)));
    options.credentials = Some(("id".to_owned(), Secret("secret".to_owned())));
    let mut variables = Variables::from([
        ("AWS_CA_BUNDLE".to_owned(), bundle.path().display().to_string()),
        ("AWS_PROXY_URL".to_owned(), url(&proxy)),
        ("AWS_USER_AGENT".to_owned(), "shop".to_owned()),
    ]);

    let request = folio_sync::thread::spawn(move || {
        let (mut socket, _) = proxy.accept().unwrap();
        let lines = BufReader::new(&socket).lines().map(Result::unwrap);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        write!(socket, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n<ListBucketResult/>").unwrap();
        head
    });
    assert!(S3::new(&options, &variables).unwrap().list("").await.unwrap().is_empty());

    let head = request.join().unwrap();
    assert!(head[0].starts_with(&format!("GET {}/bucket", url(&server))), "{head:?}");
    assert!(head.iter().any(|line| line == "user-agent: shop"), "{head:?}");

    variables.insert("AWS_CONNECT_TIMEOUT".to_owned(), "soon".to_owned());
    let error = S3::new(&options, &variables).err().unwrap();
    assert!(error.to_string().contains("AWS_CONNECT_TIMEOUT is invalid"), "{error}");
}
