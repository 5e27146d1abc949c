//! Forwards packets between the brokers' TUN devices. One thread owns the devices, sleeps until a
//! packet arrives or is due, and exits when its [`Switch`] is dropped.

use super::links::{Direction, Links};
use crate::poison::Unpoisoned;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::{Errno, write};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Instant;
use tracing::{error, warn};
use tun_rs::SyncDevice;

/// Maximum size of an IPv4 packet.
const PACKET_BYTES_MAX: usize = 65_535;
/// Maximum number of packets read from one device before the next device is polled.
const BATCH_PACKETS: usize = 64;

/// Handle of the switch thread.
#[derive(Debug)]
pub(super) struct Switch {
    links: Arc<Mutex<Links>>,
    stop: Arc<OwnedFd>,
    thread: Option<JoinHandle<()>>,
}

impl Switch {
    /// Starts the thread. `devices` are the non-blocking TUN devices, in order of broker id.
    pub(super) fn start(devices: Vec<SyncDevice>, links: Links) -> io::Result<Switch> {
        let links = Arc::new(Mutex::new(links));
        let stop = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let ports = Ports {
            devices: devices.into_iter().map(Some).collect(),
            links: Arc::clone(&links),
            stop: Arc::clone(&stop),
            packet: vec![0; PACKET_BYTES_MAX],
        };
        let thread = thread::Builder::new()
            .name("switch".to_owned())
            .spawn(move || ports.run())?;
        Ok(Switch {
            links,
            stop,
            thread: Some(thread),
        })
    }

    /// Locks the links. No packets are forwarded until the guard is dropped.
    pub(super) fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock().unpoisoned()
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        // The write cannot block, because the counter is 0.
        write(&*self.stop, &1_u64.to_ne_bytes()).ok();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            error!("the switch between brokers panicked");
        }
    }
}

/// State of the switch thread.
struct Ports {
    /// Devices in order of broker ids; `None` after an error.
    devices: Vec<Option<SyncDevice>>,
    links: Arc<Mutex<Links>>,
    stop: Arc<OwnedFd>,
    packet: Vec<u8>,
}

impl Ports {
    fn run(mut self) {
        loop {
            let next_due = self.deliver_due();
            match self.wait(next_due) {
                Ok(Wake::Stop) => return,
                Ok(Wake::Brokers(brokers)) => {
                    for id in brokers {
                        self.receive(id);
                    }
                }
                Err(error) => {
                    error!(%error, "the switch between brokers can't wait for packets");
                    return;
                }
            }
        }
    }

    /// Delivers all packets whose delay is over. Returns when the next one is due.
    fn deliver_due(&self) -> Option<Instant> {
        let mut links = self.links.lock().unpoisoned();
        let now = Instant::now();
        while let Some((direction, packet)) = links.due(now) {
            deliver(&self.devices, &mut links, direction, &packet);
        }
        links.next_due()
    }

    /// Sleeps until a broker has sent packets, until the given time, or until the switch stops.
    fn wait(&self, until: Option<Instant>) -> io::Result<Wake> {
        let timeout = until.map(|until| {
            let left = until.saturating_duration_since(Instant::now());
            Timespec::try_from(left).expect("the delay fits in a Timespec")
        });
        let mut brokers = Vec::with_capacity(self.devices.len());
        let mut polled = vec![PollFd::new(&*self.stop, PollFlags::IN)];
        for (device, id) in self.devices.iter().zip(1..) {
            if let Some(device) = device {
                brokers.push(id);
                polled.push(PollFd::new(device, PollFlags::IN));
            }
        }
        match poll(&mut polled, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let woken: Vec<bool> = polled.iter().map(|one| !one.revents().is_empty()).collect();
        if woken[0] {
            return Ok(Wake::Stop);
        }
        let sent = brokers.into_iter().zip(&woken[1..]);
        let brokers = sent.filter_map(|(id, woken)| woken.then_some(id)).collect();
        Ok(Wake::Brokers(brokers))
    }

    /// Reads packets that a broker sent. Delivers or queues them.
    fn receive(&mut self, id: u32) {
        let index = id as usize - 1;
        let mut links = self.links.lock().unpoisoned();
        for _ in 0..BATCH_PACKETS {
            let Some(device) = &self.devices[index] else {
                return;
            };
            match device.recv(&mut self.packet) {
                Ok(bytes) => {
                    let packet = &self.packet[..bytes];
                    if let Some(direction) = links.take(id, packet, Instant::now()) {
                        deliver(&self.devices, &mut links, direction, packet);
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    // The device's namespace was deleted.
                    warn!(broker = id, %error, "the TUN device of a broker failed");
                    self.devices[index] = None;
                }
            }
        }
    }
}

enum Wake {
    Stop,
    /// Brokers that have sent packets.
    Brokers(Vec<u32>),
}

fn deliver(devices: &[Option<SyncDevice>], links: &mut Links, direction: Direction, packet: &[u8]) {
    let device = devices[direction.to as usize - 1].as_ref();
    // Fails if the device is full or down; packets are never written in part.
    let taken = device.is_some_and(|device| device.send(packet).is_ok());
    links.count(direction, packet.len(), taken);
}
