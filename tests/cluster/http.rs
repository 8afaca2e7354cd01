//! A raw HTTP/1.1 client: one connection, one request at a time, any bytes.
//!
//! It exists because a test of outcomes must know whether a request was sent at all.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use httparse::Status;

/// How long an answer may take: longer than any request of these tests asks for.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(40);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct TestHttpResponse {
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

#[derive(Debug)]
pub(crate) enum TestHttpError {
    /// Nothing was sent.
    Refused(io::Error),
    /// Something was sent.
    Lost(io::Error),
}

/// A client of one node.
#[derive(Debug)]
pub(crate) struct TestHttpClient {
    address: SocketAddr,
    stream: Option<BufReader<TcpStream>>,
    /// Sent with each request that has no login of its own.
    pub(crate) token: Option<&'static str>,
}

impl TestHttpResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut named = self.headers.iter().filter(|(it, _)| it.eq_ignore_ascii_case(name));
        named.next().map(|(_, value)| value.as_str())
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn problem_code(&self) -> String {
        let problem: Option<serde_json::Value> = serde_json::from_slice(&self.body).ok();
        problem.and_then(|it| Some(it.get("code")?.as_str()?.to_owned())).unwrap_or_default()
    }
}

impl TestHttpClient {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self { address, stream: None, token: None }
    }

    pub(crate) fn send(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<TestHttpResponse, TestHttpError> {
        let mut bytes = format!("{method} {target} HTTP/1.1\r\nHost: {}\r\n", self.address);
        for (name, value) in headers {
            bytes.push_str(&format!("{name}: {value}\r\n"));
        }
        let has_login = headers.iter().any(|(name, _)| *name == "Authorization");
        if let Some(token) = self.token.filter(|_| !has_login) {
            bytes.push_str(&format!("Authorization: Bearer {token}\r\n"));
        }
        if !matches!(method, "GET" | "HEAD") {
            bytes.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        bytes.push_str("\r\n");
        self.send_raw(&[bytes.as_bytes(), body].concat(), method == "HEAD")
    }

    /// Sends several requests at once, and returns their answers in the order in which they come.
    pub(crate) fn send_pipelined(&mut self, requests: &[String]) -> Result<Vec<TestHttpResponse>, TestHttpError> {
        let mut stream = self.connect().map_err(TestHttpError::Refused)?;
        let sent = stream.get_mut().write_all(requests.concat().as_bytes());
        sent.map_err(TestHttpError::Lost)?;
        requests.iter().map(|_| parse_response(&mut stream, false).map_err(TestHttpError::Lost)).collect()
    }

    /// Sends the beginning of a request, or one whose answer is read later.
    pub(crate) fn begin_request(&self, bytes: &[u8]) -> PendingHttpRequest {
        let mut exchange = PendingHttpRequest(self.connect().expect("the node accepts"));
        exchange.send(bytes);
        exchange
    }

    pub(crate) fn send_and_disconnect(&self, bytes: &[u8]) {
        let mut stream = self.connect().expect("the node accepts");
        // The node may have answered, and closed, before it has read everything.
        stream.get_mut().write_all(bytes).ok();
    }

    pub(crate) fn send_raw(&mut self, bytes: &[u8], head: bool) -> Result<TestHttpResponse, TestHttpError> {
        let mut stream = match self.stream.take().filter(is_open) {
            Some(stream) => stream,
            None => self.connect().map_err(TestHttpError::Refused)?,
        };
        // A node may answer, and close, before it has read everything.
        let written = stream.get_mut().write_all(bytes);
        match (parse_response(&mut stream, head), written) {
            (Ok(response), written) => {
                let closes = response.header("connection") == Some("close");
                self.stream = (written.is_ok() && !closes).then_some(stream);
                Ok(response)
            }
            (Err(_), Err(error)) | (Err(error), Ok(())) => Err(TestHttpError::Lost(error)),
        }
    }

    fn connect(&self) -> io::Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect_timeout(&self.address, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        Ok(BufReader::new(stream))
    }
}

/// A request and its answer, at the pace of a test.
#[derive(Debug)]
pub(crate) struct PendingHttpRequest(BufReader<TcpStream>);

impl PendingHttpRequest {
    /// Sends more of the request.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).expect("the node reads");
    }

    /// Waits until the answer has begun, without consuming it.
    pub(crate) fn wait_for_response_start(&self) {
        assert_eq!(self.0.get_ref().peek(&mut [0]).expect("an answer"), 1);
    }

    pub(crate) fn read_response(mut self) -> TestHttpResponse {
        parse_response(&mut self.0, false).expect("a whole answer")
    }
}

/// Returns whether an idle connection is still open, as far as is known.
fn is_open(stream: &BufReader<TcpStream>) -> bool {
    let stream = stream.get_ref();
    let peek = || {
        stream.set_nonblocking(true)?;
        let peeked = stream.peek(&mut [0]);
        stream.set_nonblocking(false)?;
        peeked
    };
    peek().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

fn parse_response(stream: &mut BufReader<TcpStream>, head: bool) -> io::Result<TestHttpResponse> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n") {
        bytes.extend(read_line(stream)?);
    }
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(&bytes).map_err(io::Error::other)?;
    let status = response.code.ok_or(io::ErrorKind::InvalidData)?;
    let headers = response.headers.iter();
    let headers = headers.map(|it| (it.name.into(), String::from_utf8_lossy(it.value).into())).collect();
    let mut answer = TestHttpResponse { status, headers, body: Vec::new() };
    let bodiless = head || matches!(status, 204 | 304);
    if let Some(length) = answer.header("content-length").filter(|_| !bodiless) {
        answer.body = vec![0; length.parse().expect("a length is a number")];
        stream.read_exact(&mut answer.body)?;
    }
    if answer.header("transfer-encoding") == Some("chunked") && !bodiless {
        answer.body = read_chunked_body(stream)?;
    }
    Ok(answer)
}

/// Reads a chunked body. A missing last chunk is an error.
fn read_chunked_body(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let Ok(Status::Complete((_, length))) = httparse::parse_chunk_size(&read_line(stream)?) else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let begin = body.len();
        body.resize(begin + length, 0);
        stream.read_exact(&mut body[begin..])?;
        read_line(stream)?;
        if length == 0 {
            return Ok(body);
        }
    }
}

fn read_line(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    if stream.read_until(b'\n', &mut line)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(line)
}
