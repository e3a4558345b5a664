//! A raw HTTP client for the peer port, which gives tests control over every byte of a request.

use std::net::SocketAddr;
use std::time::Duration;

use etcd_syncer_harness::PATIENCE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A complete HTTP response.
#[derive(Debug)]
pub struct RawResponse {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl RawResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.head, name)
    }
}

/// Finds a header in the head of a request or response.
pub fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().skip(1).find_map(|line| {
        let (found, value) = line.split_once(':')?;
        found.eq_ignore_ascii_case(name).then(|| value.trim())
    })
}

/// Serializes a request.
pub fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let mut head = format!("{method} {path} HTTP/1.1\r\nHost: us\r\n");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    if !body.is_empty() || method == "POST" {
        head.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    head.push_str("\r\n");
    [head.as_bytes(), body].concat()
}

/// Sends bytes, and reads until the connection closes.
pub async fn exchange(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut tcp = TcpStream::connect(address).await.unwrap();
    let _ = tcp.write_all(bytes).await;
    let mut reply = Vec::new();
    let read = async { while let Ok(1..) = tcp.read_buf(&mut reply).await {} };
    timeout(PATIENCE, read).await.expect("the connection ends");
    reply
}

/// Sends a request and reads the response; `None` if the connection closes without one.
pub async fn call(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Option<RawResponse> {
    parse(&exchange(address, &request(method, path, headers, body)).await)
}

/// Sends a GET, which must get a response.
pub async fn get(address: SocketAddr, path: &str, headers: &[(&str, &str)]) -> RawResponse {
    call(address, "GET", path, headers, b"").await.expect(path)
}

pub fn parse(bytes: &[u8]) -> Option<RawResponse> {
    let text = String::from_utf8_lossy(bytes);
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(RawResponse { status, head: head.into(), body: body.into() })
}

/// A stream that the test dialled as a member.
pub struct Dialled {
    pub head: String,
    tcp: TcpStream,
    raw: Vec<u8>,
    payload: Vec<u8>,
}

impl Dialled {
    /// Dials and reads the response head, which must have status 200.
    pub async fn open(address: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Self {
        let mut tcp = TcpStream::connect(address).await.unwrap();
        let bytes = request("GET", path, headers, b"");
        tcp.write_all(&bytes).await.unwrap();
        let mut raw = Vec::new();
        let end = loop {
            if let Some(end) = raw.windows(4).position(|w| w == b"\r\n\r\n") {
                break end + 4;
            }
            let n = timeout(PATIENCE, tcp.read_buf(&mut raw)).await.unwrap().unwrap();
            assert!(n > 0, "no response: {:?}", String::from_utf8_lossy(&raw));
        };
        let head = String::from_utf8(raw.drain(..end).collect()).unwrap();
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
        Self { head, tcp, raw, payload: Vec::new() }
    }

    /// Reads the payload of the next HTTP chunk; `None` at the end of the stream.
    pub async fn read(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(chunk) = self.take_chunk() {
                return (!chunk.is_empty()).then_some(chunk);
            }
            match self.tcp.read_buf(&mut self.raw).await {
                Ok(0) | Err(_) => return None,
                Ok(_) => {}
            }
        }
    }

    /// Reads exactly `length` bytes.
    pub async fn take(&mut self, length: usize) -> Vec<u8> {
        while self.payload.len() < length {
            let chunk = timeout(PATIENCE, self.read()).await.expect("a chunk arrives");
            self.payload.extend(chunk.expect("the stream stays open"));
        }
        self.payload.drain(..length).collect()
    }

    /// Reads the next encoded message from a message stream, skipping link heartbeats.
    pub async fn take_message(&mut self) -> Vec<u8> {
        loop {
            let length = self.take(8).await;
            let length = u64::from_be_bytes(length.try_into().unwrap());
            let bytes = self.take(length as usize).await;
            if bytes != [8, 8] {
                return bytes;
            }
        }
    }

    fn take_chunk(&mut self) -> Option<Vec<u8>> {
        let line = self.raw.windows(2).position(|w| w == b"\r\n")?;
        let length = std::str::from_utf8(&self.raw[..line]).unwrap();
        let length = usize::from_str_radix(length, 16).unwrap();
        let end = line + 2 + length + 2;
        if self.raw.len() < end {
            return None;
        }
        let chunk = self.raw[line + 2..end - 2].to_vec();
        self.raw.drain(..end);
        Some(chunk)
    }
}

/// A POST whose body is written chunk by chunk.
pub struct Upload(TcpStream);

impl Upload {
    /// Writes the request head, announcing a chunked body.
    pub async fn begin(address: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Self {
        let mut tcp = TcpStream::connect(address).await.unwrap();
        let mut head = format!("POST {path} HTTP/1.1\r\nHost: us\r\n");
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str("Transfer-Encoding: chunked\r\n\r\n");
        tcp.write_all(head.as_bytes()).await.unwrap();
        Self(tcp)
    }

    /// Writes one chunk; false if the connection has closed.
    pub async fn chunk(&mut self, bytes: &[u8]) -> bool {
        let length = format!("{:x}\r\n", bytes.len());
        let chunk = [length.as_bytes(), bytes, b"\r\n"].concat();
        self.0.write_all(&chunk).await.is_ok()
    }

    /// Writes the final chunk, which completes the body.
    pub async fn end(&mut self) {
        self.0.write_all(b"0\r\n\r\n").await.unwrap();
    }

    /// Waits for the connection to close, and returns the response if there was one.
    pub async fn response(mut self) -> Option<RawResponse> {
        let mut bytes = Vec::new();
        let read = async { while let Ok(1..) = self.0.read_buf(&mut bytes).await {} };
        timeout(PATIENCE, read).await.expect("the connection ends");
        parse(&bytes)
    }

    /// Whether the connection stays open without a response for this long.
    pub async fn is_held(&mut self, within: Duration) -> bool {
        let mut byte = [0];
        timeout(within, self.0.peek(&mut byte)).await.is_err()
    }
}
