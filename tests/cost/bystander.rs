//! An unrelated client, which publishes to a persistent session and measures how long it waits.
//!
//! A wait is the CPU time that the node spends between a request and the last check at which the
//! response had not arrived. A busy machine delays those checks, which can only shorten the result.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use codec::{Packet, ProtocolVersion};
use testkit::{ConnectOptions, wire};

use crate::connection::take_frame;
use crate::packets;
use crate::usage::Usage;

const TOPIC: &str = "bystander";
const PUBLISH_INTERVAL: Duration = Duration::from_millis(40);
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The observations of the client, whose thread ends when this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct Bystander {
    wait_ms: AtomicU64,
    is_closed: AtomicBool,
}

impl Bystander {
    /// Returns once the client is connected.
    pub(crate) fn start(address: SocketAddr, usage: Usage) -> Arc<Self> {
        let bystander = Arc::new(Self::default());
        let open = |id| Probe::open(address, id, usage, Arc::downgrade(&bystander));
        let mut recipient = open("bystander-recipient").expect("a fresh node accepts a client");
        let subscribe = packets::subscribe(TOPIC);
        recipient.request(&subscribe).expect("a SUBACK");
        drop(recipient);
        let mut probe = open("bystander").expect("a fresh node accepts a client");
        bystander.take_wait();
        std::thread::spawn(move || {
            let publish = packets::short_publish(TOPIC);
            while probe.request(&publish).is_ok() {
                std::thread::park_timeout(PUBLISH_INTERVAL);
            }
            if let Some(bystander) = probe.bystander.upgrade() {
                bystander.is_closed.store(true, Ordering::Relaxed);
            }
        });
        bystander
    }

    /// The longest wait since the previous call, including one that is in progress.
    pub(crate) fn take_wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms.swap(0, Ordering::Relaxed))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }
}

struct Probe {
    stream: TcpStream,
    usage: Usage,
    bystander: Weak<Bystander>,
}

impl Probe {
    fn open(
        address: SocketAddr,
        client_id: &str,
        usage: Usage,
        bystander: Weak<Bystander>,
    ) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(CHECK_INTERVAL))?;
        let mut probe = Self {
            stream,
            usage,
            bystander,
        };
        let connect = ConnectOptions::persistent(client_id, ProtocolVersion::V5).packet();
        let connect = Packet::Connect(Box::new(connect));
        probe.request(&wire::encode(&connect, ProtocolVersion::V5))?;
        Ok(probe)
    }

    /// Sends a packet and waits for one in return.
    fn request(&mut self, packet: &[u8]) -> io::Result<()> {
        self.stream.write_all(packet)?;
        let mut sent_at = None;
        let (mut input, mut chunk) = (bytes::BytesMut::new(), [0; 256]);
        while take_frame(&mut input).is_none() {
            let bystander = self.bystander.upgrade().ok_or(ErrorKind::Other)?;
            let now = self.usage.cpu().ok_or(ErrorKind::NotFound)?;
            let waited = now - *sent_at.get_or_insert(now);
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(length) => input.extend_from_slice(&chunk[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let waited_ms = u64::try_from(waited.as_millis()).unwrap();
                    bystander.wait_ms.fetch_max(waited_ms, Ordering::Relaxed);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
