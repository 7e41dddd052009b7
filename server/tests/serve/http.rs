//! A blocking HTTP client that sends one request per connection, without validating or escaping any of it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use folio_test_support::HANG_TIMEOUT;
use serde_json::Value;

#[must_use]
pub(crate) struct Request<'a> {
    method: &'a str,
    path: &'a str,
    is_http_1_0: bool,
    headers: String,
    body: &'a [u8],
}

impl<'a> Request<'a> {
    /// Creates an HTTP/1.1 request. Its host is `localhost` unless a header names another.
    pub(crate) fn new(method: &'a str, path: &'a str) -> Self {
        Self { method, path, is_http_1_0: false, headers: String::new(), body: &[] }
    }

    pub(crate) fn get(path: &'a str) -> Self {
        Self::new("GET", path)
    }

    /// Switches to HTTP/1.0, which has no default `Host` header.
    pub(crate) fn http_1_0(mut self) -> Self {
        self.is_http_1_0 = true;
        self
    }

    pub(crate) fn header(self, name: &str, value: &str) -> Self {
        self.headers(&format!("{name}: {value}\r\n"))
    }

    /// Adds header lines, each of which must end with CRLF.
    pub(crate) fn headers(mut self, lines: &str) -> Self {
        self.headers.push_str(lines);
        self
    }

    pub(crate) fn body(mut self, body: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.body = body.as_ref();
        self
    }

    /// Returns the bytes of the request, for a test that manages the connection itself.
    pub(crate) fn encode(mut self) -> Vec<u8> {
        if !self.is_http_1_0 {
            if find_header(&self.headers, "Host").is_none() {
                self = self.header("Host", "localhost");
            }
            self = self.header("Connection", "close");
        }

        let Self { method, path, is_http_1_0, headers, body } = self;
        let version = if is_http_1_0 { "1.0" } else { "1.1" };
        let head =
            format!("{method} {path} HTTP/{version}\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
        [head.as_bytes(), body].concat()
    }

    /// Sends the request, and reads until the server closes the connection.
    #[track_caller]
    pub(crate) fn send(self, address: SocketAddr) -> Response {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(HANG_TIMEOUT)).unwrap();
        stream.write_all(&self.encode()).unwrap();

        let mut received = Vec::new();
        stream.read_to_end(&mut received).unwrap();
        Response::parse(&received)
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The status line and the headers, each with its CRLF, decoded as Latin-1.
    pub(crate) head: String,
    /// The body as text, with replacement characters for invalid UTF-8.
    pub(crate) body: String,
    /// The exact body.
    pub(crate) bytes: Vec<u8>,
}

impl Response {
    fn parse(received: &[u8]) -> Self {
        let (head, body) = split_after(received, b"\r\n\r\n");
        let head: String = head.iter().copied().map(char::from).collect();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();

        let is_chunked = find_header(&head, "Transfer-Encoding") == Some("chunked");
        let bytes = if is_chunked { join_chunks(body) } else { body.to_vec() };
        let body = String::from_utf8_lossy(&bytes).into_owned();
        Self { status, head, body, bytes }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.head, name)
    }

    /// Returns the body, which must be UTF-8.
    #[track_caller]
    pub(crate) fn text(self) -> String {
        String::from_utf8(self.bytes).unwrap()
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes).expect(&self.body)
    }
}

fn find_header<'a>(lines: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = lines.lines().filter_map(|line| line.split_once(": "));
    headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// Splits `bytes` after the first `delimiter`.
fn split_after<'a>(bytes: &'a [u8], delimiter: &[u8]) -> (&'a [u8], &'a [u8]) {
    let start = bytes.windows(delimiter.len()).position(|window| window == delimiter);
    bytes.split_at(start.expect("the response is incomplete") + delimiter.len())
}

fn join_chunks(mut chunks: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    while !chunks.is_empty() {
        let (line, rest) = split_after(chunks, b"\r\n");
        let size = usize::from_str_radix(str::from_utf8(line).unwrap().trim_end(), 16).unwrap();
        body.extend_from_slice(&rest[..size]);
        chunks = rest[size..].strip_prefix(b"\r\n").unwrap();
    }
    body
}
