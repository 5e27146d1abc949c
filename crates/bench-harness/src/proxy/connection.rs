//! One client connection through a [`super::Proxy`]. It forwards frames in both directions, in
//! order.

use std::collections::HashSet;
use std::io;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::sleep;

use super::{RequestFault, Shared};
use crate::poison::Unpoisoned;

/// A larger frame closes the connection, as on Kafka's brokers by default.
const FRAME_LENGTH_MAX: usize = 100 << 20;
/// Length prefix, API key, API version and correlation id.
const REQUEST_START: usize = 4 + 2 + 2 + 4;

/// Correlation ids of the requests whose responses are to be dropped.
type Lost = Mutex<HashSet<i32>>;

/// Forwards frames until both directions are closed. Requests that a client sent before it closed
/// the connection are still delivered, as on a real network.
pub(super) async fn serve(client: TcpStream, shared: Arc<Shared>) -> io::Result<()> {
    let broker = connect(&shared).await?;
    client.set_nodelay(true)?;
    let (client_reads, client_writes) = client.into_split();
    let (broker_reads, broker_writes) = broker.into_split();
    let lost = Lost::default();
    let (requested, answered) = tokio::join!(
        requests(client_reads, broker_writes, &shared, &lost),
        responses(broker_reads, client_writes, &lost),
    );
    requested.and(answered)
}

async fn connect(shared: &Shared) -> io::Result<TcpStream> {
    let broker = TcpStream::connect(&shared.broker).await?;
    broker.set_nodelay(true)?;
    Ok(broker)
}

async fn requests(
    client: OwnedReadHalf,
    mut broker: OwnedWriteHalf,
    shared: &Shared,
    lost: &Lost,
) -> io::Result<()> {
    let mut client = BufReader::new(client);
    loop {
        let frame = read_frame(&mut client).await?;
        if let Some(start) = frame.first_chunk::<REQUEST_START>() {
            let [_, _, _, _, key @ .., _, _, _, _, _, _] = *start;
            let [.., a, b, c, d] = *start;
            match shared.choose_fault(i16::from_be_bytes(key)) {
                RequestFault::Passes => {}
                RequestFault::Delayed(delay) => sleep(delay).await,
                RequestFault::ResponseLost => {
                    lost.lock()
                        .unpoisoned()
                        .insert(i32::from_be_bytes([a, b, c, d]));
                }
                // Fails if the broker has exited, which closes this connection too.
                RequestFault::Twice => drop(deliver_copy(shared, &frame).await),
            }
        }
        broker.write_all(&frame).await?;
    }
}

/// Sends a request on a new connection and waits for the response.
async fn deliver_copy(shared: &Shared, frame: &[u8]) -> io::Result<()> {
    let mut broker = connect(shared).await?;
    broker.write_all(frame).await?;
    read_frame(&mut broker).await.map(drop)
}

/// Forwards responses until the client disconnects or a response is dropped, which closes the
/// client's connection. Later responses are still read, so that the broker continues to process the
/// requests.
async fn responses(broker: OwnedReadHalf, client: OwnedWriteHalf, lost: &Lost) -> io::Result<()> {
    let mut broker = BufReader::new(broker);
    let mut client = Some(client);
    loop {
        let frame = read_frame(&mut broker).await?;
        let is_lost = frame.first_chunk::<8>().is_some_and(|start| {
            let [_, _, _, _, id @ ..] = *start;
            lost.lock().unpoisoned().remove(&i32::from_be_bytes(id))
        });
        if is_lost {
            client = None;
        }
        if let Some(writes) = &mut client
            && writes.write_all(&frame).await.is_err()
        {
            client = None;
        }
    }
}

/// Reads a frame with its length prefix.
async fn read_frame(from: &mut (impl AsyncReadExt + Unpin)) -> io::Result<Vec<u8>> {
    let length = from.read_u32().await?;
    let bytes = length as usize;
    if bytes > FRAME_LENGTH_MAX {
        return Err(io::Error::other("the frame is too large"));
    }
    let mut frame = vec![0; 4 + bytes];
    frame[..4].copy_from_slice(&length.to_be_bytes());
    from.read_exact(&mut frame[4..]).await?;
    Ok(frame)
}
