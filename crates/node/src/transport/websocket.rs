//! MQTT over WebSocket: the HTTP upgrade, then a byte stream in binary frames.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tungstenite::handshake::machine::TryParse as _;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::{HeaderValue, Uri};
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use super::frames::{Event, Frames, append};
use super::{WireProtocol, discard};

/// The subprotocol of the standard [MQTT-6.0.0-4], and the one without which older clients cannot
/// connect. If a client offers both, the first is selected.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];
const SUBPROTOCOL_HEADER: &str = "Sec-WebSocket-Protocol";
/// The accepted paths, each with an optional trailing slash. Other brokers use any of them.
const PATHS: [&str; 3] = ["/mqtt", "/ws", ""];
/// The maximum number of characters of a request that are quoted in the log.
const QUOTED_MAX: usize = 100;
/// The hosts in an `Origin` header that count as local.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];
/// The size limit of the upgrade request, which includes a browser's cookies.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of bytes per read from the socket.
const READ_BYTES_MAX: usize = 16 * 1024;
/// With this many bytes buffered, a write waits for the socket.
const OUT_BYTES_MAX: usize = 32 * 1024;
/// With this many bytes buffered, pings are ignored. Only the latest ping requires a pong.
const PONG_BYTES_MAX: usize = 4 * 1024;

thread_local! {
    /// A shared read buffer, so that an idle connection needs none.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES_MAX]);
}

/// A stream of bytes in binary frames [MQTT-6.0.0-1].
#[derive(Debug)]
pub(crate) struct WebSocket<S> {
    stream: S,
    frames: Frames,
    /// Bytes from the client that have not been parsed yet.
    raw: BytesMut,
    /// Frames that have not been written to the socket yet.
    out: BytesMut,
    /// A close frame was sent; nothing may follow it.
    closed: bool,
}

/// Performs the server side of the WebSocket handshake, and returns the stream with its request.
///
/// # Errors
/// `InvalidData` if the request is not a valid upgrade; the client receives an HTTP error. Any
/// other kind is a connection error.
pub(super) async fn accept<S>(mut stream: S) -> io::Result<(WebSocket<S>, Request)>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut raw = BytesMut::new();
    let request = read_request(&mut stream, &mut raw).await;
    let upgraded = request.and_then(|request| Ok((upgrade_response(&request)?, request)));
    let (response, request) = match upgraded {
        Ok(upgraded) => upgraded,
        Err(HandshakeError::Io(error)) => return Err(error),
        Err(HandshakeError::Rejected(status, reason)) => {
            stream.write_all(&error_response(status)).await?;
            stream.shutdown().await?;
            discard(&mut stream).await;
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
    };
    stream.write_all(&response).await?;
    stream.flush().await?;
    let socket = WebSocket {
        stream,
        frames: Frames::default(),
        // The rest of the input must not keep the buffer of the request alive.
        raw: BytesMut::from(raw.as_ref()),
        out: BytesMut::new(),
        closed: false,
    };
    Ok((socket, request))
}

/// Returns whether the `Origin` header names a web page from another host, which must not get the
/// privileges of a loopback client. Browsers always send it (RFC 6454); other clients may send any value.
pub(super) fn has_foreign_origin(request: &Request) -> bool {
    let Some(origin) = request.headers().get("Origin") else {
        return false;
    };
    let uri = origin
        .to_str()
        .ok()
        .and_then(|origin| origin.parse::<Uri>().ok());
    let host = uri.as_ref().and_then(Uri::host);
    !host.is_some_and(|host| LOCAL_HOSTS.contains(&host))
}

/// Why the handshake failed.
enum HandshakeError {
    /// The HTTP status for the client, and the reason for the log.
    Rejected(&'static str, String),
    /// The connection failed, so no response can be sent.
    Io(io::Error),
}

async fn read_request<S>(stream: &mut S, raw: &mut BytesMut) -> Result<Request, HandshakeError>
where
    S: AsyncRead + Unpin,
{
    let bad = |reason: String| HandshakeError::Rejected("400 Bad Request", reason);
    loop {
        match Request::try_parse(raw) {
            Ok(Some((length, request))) => {
                raw.advance(length);
                return Ok(request);
            }
            Ok(None) if raw.len() < REQUEST_BYTES_MAX => {}
            Ok(None) => return Err(bad("the upgrade request is too large".to_owned())),
            Err(error) => {
                let mismatch = WireProtocol::Http.mismatch(raw);
                return Err(bad(mismatch.unwrap_or_else(|| error.to_string())));
            }
        }
        match stream.read_buf(raw).await {
            Ok(0) => return Err(HandshakeError::Io(io::ErrorKind::UnexpectedEof.into())),
            Ok(_) => {}
            Err(error) => return Err(HandshakeError::Io(error)),
        }
    }
}

/// Builds the response to an upgrade request.
fn upgrade_response(request: &Request) -> Result<Vec<u8>, HandshakeError> {
    let path = request.uri().path();
    if !PATHS.contains(&path.strip_suffix('/').unwrap_or(path)) {
        let reason = format!("unknown path {}: expected /mqtt, /ws or /", quoted(path));
        return Err(HandshakeError::Rejected("404 Not Found", reason));
    }
    let bad = |reason: String| HandshakeError::Rejected("400 Bad Request", reason);
    let mut response = create_response(request).map_err(|error| bad(error.to_string()))?;
    let offered = request.headers().get_all(SUBPROTOCOL_HEADER).iter();
    let offered = offered.filter_map(|value| value.to_str().ok());
    let offered = offered.collect::<Vec<_>>().join(",");
    let is_offered = |wanted: &&str| offered.split(',').any(|offer| offer.trim() == *wanted);
    let Some(chosen) = SUBPROTOCOLS.into_iter().find(is_offered) else {
        let reason = match offered.as_str() {
            "" => "missing subprotocol".to_owned(),
            offered => format!("unsupported subprotocol {}", quoted(offered)),
        };
        return Err(bad(format!("{reason}: expected mqtt [MQTT-6.0.0-3]")));
    };
    response
        .headers_mut()
        .insert(SUBPROTOCOL_HEADER, HeaderValue::from_static(chosen));
    let mut bytes = Vec::new();
    write_response(&mut bytes, &response).map_err(|error| bad(error.to_string()))?;
    Ok(bytes)
}

/// Quotes and truncates a part of a request for the log.
fn quoted(text: &str) -> String {
    let start: String = text.chars().take(QUOTED_MAX).collect();
    let more = if start.len() < text.len() { "..." } else { "" };
    format!("{start:?}{more}")
}

fn error_response(status: &str) -> Vec<u8> {
    let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n");
    let [subprotocol, ..] = SUBPROTOCOLS;
    format!("{head}Sec-WebSocket-Version: 13\r\n{SUBPROTOCOL_HEADER}: {subprotocol}\r\n\r\n").into()
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    /// Returns the stream that carries the frames.
    pub(super) fn get_ref(&self) -> &S {
        &self.stream
    }

    fn close(&mut self, code: CloseCode) {
        if !self.closed {
            self.closed = true;
            let code = u16::from(code).to_be_bytes();
            append(&mut self.out, OpCode::Control(Control::Close), &code);
        }
    }

    /// Writes the buffered frames to the socket.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, &self.out))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(written);
        }
        // Free the buffer: it may be large, and the connection may now be idle for a long time.
        self.out = BytesMut::new();
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Writes as much as possible without waiting. An error surfaces on the next read.
    fn drain_now(&mut self, context: &mut Context<'_>) {
        if let Poll::Ready(Err(error)) = self.poll_drain(context) {
            tracing::debug!(%error, "failed to write to WebSocket client");
        }
    }

    /// Reads up to `max` bytes from the socket. Returns 0 if it is closed.
    fn poll_fill(&mut self, context: &mut Context<'_>, max: usize) -> Poll<io::Result<usize>> {
        SCRATCH.with_borrow_mut(|scratch| {
            let mut scratch = ReadBuf::new(scratch);
            let mut scratch = scratch.take(max);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut scratch))?;
            self.raw.extend_from_slice(scratch.filled());
            Poll::Ready(Ok(scratch.filled().len()))
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.closed {
            // After the close frame, the caller reads only to discard the input.
            this.raw.clear();
            return Pin::new(&mut this.stream).poll_read(context, buffer);
        }
        if !this.out.is_empty() {
            // Retry a pong that did not fit into the socket buffer.
            this.drain_now(context);
        }
        loop {
            let event = this.frames.next(&mut this.raw, buffer);
            if this.raw.is_empty() {
                this.raw = BytesMut::new();
            }
            match event {
                Ok(Event::Payload) => return Poll::Ready(Ok(())),
                Ok(Event::Ping(payload)) => {
                    if !this.closed && this.out.len() < PONG_BYTES_MAX {
                        append(&mut this.out, OpCode::Control(Control::Pong), &payload);
                    }
                    this.drain_now(context);
                }
                // `poll_shutdown` sends our close frame once all output is written (RFC 6455,
                // section 5.5.1).
                Ok(Event::Close) => return Poll::Ready(Ok(())),
                Ok(Event::Incomplete) => {
                    // Nothing counts the bytes that are read beyond what the caller wants.
                    if ready!(this.poll_fill(context, buffer.remaining()))? == 0 {
                        return Poll::Ready(Ok(()));
                    }
                }
                Err(violation) => {
                    this.close(violation.code());
                    this.drain_now(context);
                    return Poll::Ready(Err(violation.into()));
                }
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if this.out.len() >= OUT_BYTES_MAX {
            ready!(this.poll_drain(context))?;
        }
        let taken = bytes.len().min(OUT_BYTES_MAX);
        let frame = bytes.get(..taken).unwrap_or(bytes);
        append(&mut this.out, OpCode::Data(Data::Binary), frame);
        if let Poll::Ready(Err(error)) = this.poll_drain(context) {
            return Poll::Ready(Err(error));
        }
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_drain(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.close(CloseCode::Normal);
        ready!(this.poll_drain(context))?;
        Pin::new(&mut this.stream).poll_shutdown(context)
    }
}
