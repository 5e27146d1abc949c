//! Inter-broker links with a finite rate, packet loss, stalled connections and one-way faults.
//!
//! turmoil models only latency, and cuts only all connections between two hosts. [`Links`] wraps
//! each connection through the transport's [`Security`] hook. A task in the role of the kernel
//! sends the socket buffer's bytes in segments, at the rate of the link. All connections from one
//! broker to another share that rate.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use drave_raft::{PeerIdentity, Secured, Security};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::time::sleep;
use tracing::info;
use turmoil::net::TcpStream;

use super::nodes::Nodes;
use super::trace::now_ms;

/// The rate of a link without a fault.
const BYTES_PER_SECOND: u64 = 16_000_000;
/// Linux's largest default socket buffer, scaled like the limits of the transport.
const SOCKET_BUFFER_BYTES: usize = 64 << 10;
const SEGMENT_BYTES: usize = 2 << 10;
/// A lost segment blocks its connection for Linux's minimum retransmission timeout.
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// A link with [`LinkFault::NoLargePackets`] loses the segments above this size.
const MTU_BYTES: usize = 1_400;

/// A fault in one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkFault {
    /// A firewall discards all packets of the connections that the sender dials.
    NoDials,
    /// The sender's large segments are lost, on the connections of both ends.
    NoLargePackets,
}

/// The links between all brokers.
pub(crate) struct Links {
    nodes: Arc<Nodes>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The links by sender and receiver.
    links: BTreeMap<(usize, usize), Link>,
    /// The senders whose links all share one network interface.
    interfaces: BTreeMap<usize, Link>,
    /// All connections opened so far, indexed by connection id.
    connections: Vec<Connection>,
    loss_percent: u64,
}

#[derive(Default)]
struct Link {
    bytes_per_second: Option<u64>,
    busy_until_us: u64,
    fault: Option<LinkFault>,
}

struct Connection {
    /// The dialing and the accepting node.
    ends: (usize, usize),
    is_stalled: bool,
}

impl Links {
    pub(crate) fn new(nodes: Arc<Nodes>) -> Arc<Links> {
        let state = Mutex::default();
        Arc::new(Links { nodes, state })
    }

    pub(crate) fn endpoint(self: &Arc<Links>, node: usize) -> Arc<dyn Security> {
        let links = self.clone();
        Arc::new(Endpoint { links, node })
    }

    /// Limits every link from and to a node.
    pub(crate) fn limit(&self, node: usize, bytes_per_second: u64) {
        let links = &mut self.state().links;
        for ends in (0..self.nodes.shape.nodes).flat_map(|it| [(node, it), (it, node)]) {
            links.entry(ends).or_default().bytes_per_second = Some(bytes_per_second);
        }
    }

    /// Limits what a node sends to all other nodes together.
    pub(crate) fn limit_interface(&self, node: usize, bytes_per_second: u64) {
        let interfaces = &mut self.state().interfaces;
        interfaces.entry(node).or_default().bytes_per_second = Some(bytes_per_second);
    }

    pub(crate) fn set_loss_percent(&self, percent: u64) {
        self.state().loss_percent = percent;
    }

    /// Permanently discards all packets of the connections that `from` has dialed to `to` so far.
    pub(crate) fn stall(&self, from: usize, to: usize) {
        for connection in &mut self.state().connections {
            connection.is_stalled |= connection.ends == (from, to);
        }
    }

    pub(crate) fn set_fault(&self, from: usize, to: usize, fault: LinkFault) {
        info!(target: "simulation", from, to, ?fault, "link fault");
        self.state().links.entry((from, to)).or_default().fault = Some(fault);
        if fault == LinkFault::NoDials {
            self.stall(from, to);
        }
    }

    /// Discards all packets between two nodes.
    pub(crate) fn cut(&self, a: usize, b: usize) {
        self.set_fault(a, b, LinkFault::NoDials);
        self.set_fault(b, a, LinkFault::NoDials);
    }

    pub(crate) fn clear_faults(&self) {
        (self.state().links.values_mut()).for_each(|link| link.fault = None);
    }

    fn has_fault(&self, ends: (usize, usize), fault: LinkFault) -> bool {
        (self.state().links.get(&ends)).is_some_and(|link| link.fault == Some(fault))
    }

    pub(crate) fn dialed_count(&self) -> usize {
        self.state().connections.len()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Reserves the link for a segment. Returns the time until the segment has left.
    fn reserve(&self, ends: (usize, usize), bytes: usize) -> Duration {
        let mut state = self.state();
        let is_lost = state.loss_percent > 0 && self.nodes.random(0..100) < state.loss_percent;
        let state = &mut *state;
        let link = match state.interfaces.get_mut(&ends.0) {
            Some(interface) => interface,
            None => state.links.entry(ends).or_default(),
        };
        let rate = link.bytes_per_second.unwrap_or(BYTES_PER_SECOND);
        let start_us = link.busy_until_us.max(now_ms() * 1_000);
        link.busy_until_us = start_us + bytes as u64 * 1_000_000 / rate;
        let wait = Duration::from_millis(link.busy_until_us / 1_000 - now_ms());
        wait + RETRANSMISSION * u32::from(is_lost)
    }

    /// Never returns if the connection is stalled.
    async fn pass(&self, id: usize) {
        if self.state().connections[id].is_stalled {
            std::future::pending().await
        }
    }

    async fn send(
        &self,
        id: usize,
        ends: (usize, usize),
        buffer: &mut (impl AsyncRead + Unpin),
        wire: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let mut segment = vec![0; SEGMENT_BYTES];
        while let length @ 1.. = buffer.read(&mut segment).await? {
            let wait = self.reserve(ends, length);
            if !wait.is_zero() {
                sleep(wait).await;
            }
            while length > MTU_BYTES && self.has_fault(ends, LinkFault::NoLargePackets) {
                sleep(RETRANSMISSION).await;
            }
            self.pass(id).await;
            wire.write_all(&segment[..length]).await?;
        }
        Ok(())
    }

    /// Runs one end of a connection until either side closes it.
    async fn relay(
        self: Arc<Links>,
        id: usize,
        ends: (usize, usize),
        socket: DuplexStream,
        wire: TcpStream,
    ) {
        let (mut outgoing, mut incoming) = tokio::io::split(socket);
        let (mut from_wire, mut to_wire) = wire.into_split();
        tokio::select! {
            biased;
            _ = self.send(id, ends, &mut outgoing, &mut to_wire) => {}
            _ = tokio::io::copy(&mut from_wire, &mut incoming) => {}
        }
        // A stalled connection does not deliver its close either.
        self.pass(id).await;
    }
}

/// One node's access to the links.
struct Endpoint {
    links: Arc<Links>,
    node: usize,
}

impl Endpoint {
    fn wrap(&self, id: usize, peer: usize, wire: TcpStream) -> Secured {
        let (stream, socket) = tokio::io::duplex(SOCKET_BUFFER_BYTES);
        tokio::spawn(
            self.links
                .clone()
                .relay(id, (self.node, peer), socket, wire),
        );
        Secured {
            stream: Box::new(stream),
            identities: vec![PeerIdentity {
                broker: peer as u32 + 1,
                cluster_id: None,
            }],
        }
    }
}

impl Security for Endpoint {
    fn connect(&self, mut wire: TcpStream) -> BoxFuture<'_, io::Result<Secured>> {
        Box::pin(async move {
            let address = wire.peer_addr()?.ip();
            let addresses = self.links.nodes.addresses.get().unwrap();
            let peer = addresses.iter().position(|it| *it == address).unwrap();
            if (self.links).has_fault((self.node, peer), LinkFault::NoDials) {
                std::future::pending::<()>().await;
            }
            let id = self.links.dialed_count();
            self.links.state().connections.push(Connection {
                ends: (self.node, peer),
                is_stalled: false,
            });
            wire.write_u32(id as u32).await?;
            Ok(self.wrap(id, peer, wire))
        })
    }

    fn accept(&self, mut wire: TcpStream) -> BoxFuture<'_, io::Result<Secured>> {
        Box::pin(async move {
            let id = wire.read_u32().await? as usize;
            let (peer, _) = self.links.state().connections[id].ends;
            Ok(self.wrap(id, peer, wire))
        })
    }

    fn is_optional(&self) -> bool {
        false
    }
}
