//! A connection with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::listed::Pass;

/// A socket with or without TLS.
pub type Socket = Stream<TcpStream>;

/// A stream with or without TLS around it. Without TLS it adds one comparison to each call.
#[derive(Debug)]
pub enum Stream<S> {
    /// Not encrypted.
    Plain(S),
    /// Encrypted. The other side has the key of the certificate that it showed, if it showed one.
    Tls(Box<Secured<S>>),
}

/// A stream with TLS, which fails once the other side's certificate is revoked. After that error, which
/// `withdrawal` explains, the owner may still write a goodbye and shut the stream down.
#[derive(Debug)]
pub struct Secured<S> {
    stream: TlsStream<S>,
    /// None if the other side has shown no certificate, or only gets the reason for its refusal.
    pass: Option<Pass>,
    /// Whether the stream has reported that its pass is withdrawn.
    has_failed: bool,
}

impl<S> Stream<S> {
    pub(super) fn secured(stream: impl Into<TlsStream<S>>, pass: Option<Pass>) -> Self {
        Self::Tls(Box::new(Secured { stream: stream.into(), pass, has_failed: false }))
    }

    /// Leaves it to the caller to close the connection when the other side's certificate is revoked.
    pub fn take_pass(&mut self) -> Option<Pass> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(secured) => secured.pass.take(),
        }
    }
}

impl<S: Unpin> Secured<S> {
    fn checked(&mut self, cx: &Context<'_>) -> io::Result<Pin<&mut TlsStream<S>>> {
        self.pass.as_ref().map_or(Ok(()), |pass| pass.check(cx)).map_err(|error| {
            self.has_failed = true;
            io::Error::new(io::ErrorKind::ConnectionAborted, error)
        })?;
        Ok(Pin::new(&mut self.stream))
    }

    fn writable(&mut self, cx: &Context<'_>) -> io::Result<Pin<&mut TlsStream<S>>> {
        if self.has_failed { Ok(Pin::new(&mut self.stream)) } else { self.checked(cx) }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(secured) => secured.checked(cx)?.poll_read(cx, buf).map_err(|error| match error.kind() {
                // The text of rustls reads like a fault of TLS, but any process that is killed closes like this.
                kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, "the other side closed the connection"),
                _ => error,
            }),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(secured) => secured.writable(cx)?.poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Tls(secured) => secured.writable(cx)?.poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(secured) => secured.stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(secured) => secured.writable(cx)?.poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(secured) => {
                // The owner discards what still arrives, so that no reset overtakes its goodbye.
                secured.pass.take_if(|_| secured.has_failed);
                secured.writable(cx)?.poll_shutdown(cx)
            }
        }
    }
}
