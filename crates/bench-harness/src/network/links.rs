//! The state of all links: decides which packets are dropped, and queues delayed packets. It uses
//! no clock and no sockets, so it can be tested without a network.
//!
//! Each direction between two brokers has its own [`Link`], random numbers, queue and counters,
//! and delivers packets in order.

use super::connections::Connections;
use super::{Link, Traffic};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum number of packets in flight in one direction; further packets are dropped. Enough for 80
/// MB/s in packets of 1500 bytes with a delay of 70 ms.
const IN_FLIGHT_MAX: usize = 4096;
/// Maximum queueing delay of a packet on a bandwidth-limited link.
const QUEUE_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Direction {
    pub(super) from: u32,
    pub(super) to: u32,
}

/// All directions between brokers. Broker ids begin at 1.
#[derive(Debug)]
pub(super) struct Links {
    brokers: u32,
    directions: Vec<DirectionState>,
    pub(super) connections: Connections,
}

#[derive(Debug)]
struct DirectionState {
    direction: Direction,
    link: Link,
    rng: StdRng,
    in_flight: VecDeque<InFlight>,
    /// When a link of limited bandwidth will have sent all queued packets.
    busy_until: Option<Instant>,
    traffic: Traffic,
}

#[derive(Debug)]
struct InFlight {
    due: Instant,
    packet: Vec<u8>,
}

impl Links {
    /// Delivers all packets immediately, until a link is changed.
    pub(super) fn new(brokers: u32, seed: u64) -> Links {
        let pairs =
            (1..=brokers).flat_map(|from| (1..=brokers).map(move |to| Direction { from, to }));
        let directions = pairs.zip(0..).map(|(direction, number)| DirectionState {
            direction,
            link: Link::default(),
            // Each direction has its own generator, so that other traffic does not change which
            // packets are dropped.
            rng: StdRng::seed_from_u64(seed.wrapping_add(number)),
            in_flight: VecDeque::new(),
            busy_until: None,
            traffic: Traffic::default(),
        });
        Links {
            brokers,
            directions: directions.collect(),
            connections: Connections::default(),
        }
    }

    /// Changes a link for packets that are sent from now on.
    pub(super) fn set(&mut self, direction: Direction, link: Link) {
        self.state(direction)
            .expect("both brokers belong to this network")
            .link = link;
    }

    /// All directions between different brokers.
    pub(super) fn all_directions(&self) -> Vec<Direction> {
        let all_directions = self.directions.iter().map(|state| state.direction);
        all_directions
            .filter(|direction| direction.from != direction.to)
            .collect()
    }

    /// Packets sent in one direction so far.
    pub(super) fn traffic(&self, direction: Direction) -> Traffic {
        let state = self
            .directions
            .iter()
            .find(|found| found.direction == direction);
        state.expect("both brokers belong to this network").traffic
    }

    /// Accepts a packet from a broker. Returns the packet's direction if it must be delivered
    /// immediately.
    pub(super) fn take(&mut self, from: u32, packet: &[u8], now: Instant) -> Option<Direction> {
        let direction = Direction {
            from,
            to: receiver(packet)?,
        };
        let is_admitted = self.connections.admit(from, direction.to, packet);
        let state = self.state(direction)?;
        if !is_admitted {
            state.traffic.lost += 1;
            return None;
        }
        state.take(packet, now).then_some(direction)
    }

    /// Removes and returns the next packet whose delay is over.
    pub(super) fn due(&mut self, now: Instant) -> Option<(Direction, Vec<u8>)> {
        let waiting = |state: &&mut DirectionState| state.due().is_some_and(|due| due <= now);
        let mut directions = self.directions.iter_mut();
        let state = directions.find(waiting)?;
        let next = state.in_flight.pop_front()?;
        Some((state.direction, next.packet))
    }

    /// Returns the time at which [`Links::due`] will return the next packet.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.directions.iter().filter_map(DirectionState::due).min()
    }

    /// Counts a packet that was passed to the receiver's device; `taken` is `false` if the
    /// device refused it.
    pub(super) fn count(&mut self, direction: Direction, bytes: usize, taken: bool) {
        let state = self
            .state(direction)
            .expect("both brokers belong to this network");
        if taken {
            state.traffic.passed += 1;
            state.traffic.passed_bytes += bytes as u64;
        } else {
            state.traffic.dropped += 1;
        }
    }

    fn state(&mut self, direction: Direction) -> Option<&mut DirectionState> {
        let known = |id: u32| (1..=self.brokers).contains(&id);
        if !known(direction.from) || !known(direction.to) {
            return None;
        }
        let index = (direction.from - 1) * self.brokers + (direction.to - 1);
        self.directions.get_mut(index as usize)
    }
}

impl DirectionState {
    /// Returns whether the packet has to be delivered immediately.
    fn take(&mut self, packet: &[u8], now: Instant) -> bool {
        if self.link.lost > 0.0 && self.rng.random::<f64>() < self.link.lost {
            self.traffic.lost += 1;
            return false;
        }
        let Some(sent) = self.sent_at(packet.len(), now) else {
            self.traffic.dropped += 1;
            return false;
        };
        let due = sent + self.delay();
        // Packets never overtake each other.
        let last = self.in_flight.back().map(|last| last.due);
        let due = last.map_or(due, |last| last.max(due));
        if due <= now && self.in_flight.is_empty() {
            return true;
        }
        if self.in_flight.len() == IN_FLIGHT_MAX {
            self.traffic.dropped += 1;
            return false;
        }
        let packet = packet.to_vec();
        self.in_flight.push_back(InFlight { due, packet });
        false
    }

    /// Returns when the packet is completely sent, or `None` if its queueing delay is too long.
    fn sent_at(&mut self, bytes: usize, now: Instant) -> Option<Instant> {
        let Some(rate) = self.link.bytes_per_second else {
            return Some(now);
        };
        let begins = self.busy_until.map_or(now, |until| until.max(now));
        if begins > now + QUEUE_MAX {
            return None;
        }
        self.busy_until = Some(begins + Duration::from_secs(bytes as u64).checked_div(rate)?);
        self.busy_until
    }

    fn delay(&mut self) -> Duration {
        let Link { delay, jitter, .. } = self.link;
        if jitter.is_zero() {
            return delay;
        }
        let (least, most) = (delay.saturating_sub(jitter), delay + jitter);
        least + (most - least).mul_f64(self.rng.random())
    }

    fn due(&self) -> Option<Instant> {
        self.in_flight.front().map(|next| next.due)
    }
}

/// Returns the broker in the destination address: its last octet. Only IPv4 is supported.
fn receiver(packet: &[u8]) -> Option<u32> {
    let version = packet.first()? >> 4;
    let octet = packet.get(19)?;
    (version == 4).then(|| u32::from(*octet))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECTION: Direction = Direction { from: 1, to: 2 };

    /// A packet from any broker to broker 2; the number makes it unique.
    fn packet(number: u32) -> Vec<u8> {
        let mut packet = vec![0; 24];
        packet[0] = 0x45;
        packet[16..20].copy_from_slice(&[10, 127, 0, 2]);
        packet[20..].copy_from_slice(&number.to_be_bytes());
        packet
    }

    fn links(seed: u64, link: Link) -> Links {
        let mut links = Links::new(3, seed);
        links.set(DIRECTION, link);
        links
    }

    fn delayed_links(delay: Duration) -> Links {
        let link = Link {
            delay,
            ..Link::default()
        };
        links(0, link)
    }

    fn milliseconds(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_default_link_delivers_packets_immediately() {
        let mut links = Links::new(3, 0);
        let now = Instant::now();
        assert_eq!(links.take(1, &packet(0), now), Some(DIRECTION));
        assert_eq!(links.next_due(), None);
        links.count(DIRECTION, 24, true);
        links.count(DIRECTION, 24, false);
        let traffic = links.traffic(DIRECTION);
        assert_eq!((traffic.passed, traffic.lost, traffic.dropped), (1, 0, 1));
    }

    #[test]
    fn a_cut_link_drops_all_packets_in_its_direction_only() {
        let mut links = links(0, Link::CUT);
        let now = Instant::now();
        for number in 0..1_000 {
            assert_eq!(links.take(1, &packet(number), now), None);
            assert!(links.take(3, &packet(number), now).is_some());
        }
        assert_eq!(links.traffic(DIRECTION).lost, 1_000);
        assert_eq!(links.due(now + milliseconds(1)), None);
    }

    #[test]
    fn the_seed_determines_which_packets_are_lost() {
        let fates = |seed| -> Vec<bool> {
            let lost = 0.1;
            let mut links = links(
                seed,
                Link {
                    lost,
                    ..Link::default()
                },
            );
            let now = Instant::now();
            let taken = (0..10_000).map(|number| links.take(1, &packet(number), now).is_some());
            taken.collect()
        };
        assert_eq!(fates(7), fates(7));
        assert_ne!(fates(7), fates(8));
        let lost = fates(7).iter().filter(|passed| !**passed).count();
        assert!((900..1_100).contains(&lost), "{lost} of 10000");
    }

    #[test]
    fn packets_arrive_in_order_and_within_the_jitter() {
        let link = Link {
            delay: milliseconds(50),
            jitter: milliseconds(20),
            ..Link::default()
        };
        let mut links = links(3, link);
        let began = Instant::now();
        let sent = |number: u32| began + milliseconds(u64::from(number));
        for number in 0..200 {
            assert_eq!(links.take(1, &packet(number), sent(number)), None);
        }
        let mut delays = Vec::new();
        for number in 0..200 {
            let due = links.next_due().expect("one more");
            assert_eq!(links.due(due - Duration::from_nanos(1)), None);
            assert_eq!(links.due(due), Some((DIRECTION, packet(number))));
            delays.push(due - sent(number));
        }
        assert_eq!(links.due(began + milliseconds(1_000)), None);
        assert!(delays.iter().all(|delay| *delay >= milliseconds(30)));
        assert!(delays.iter().all(|delay| *delay <= milliseconds(70)));
        assert_ne!(delays.iter().min(), delays.iter().max());
    }

    #[test]
    fn a_packet_does_not_overtake_earlier_delayed_packets() {
        let delay = milliseconds(50);
        let mut links = delayed_links(delay);
        let now = Instant::now();
        assert_eq!(links.take(1, &packet(0), now), None);
        links.set(DIRECTION, Link::default());
        assert_eq!(links.take(1, &packet(1), now), None);
        assert_eq!(links.due(now), None);
        assert_eq!(links.due(now + delay), Some((DIRECTION, packet(0))));
        assert_eq!(links.due(now + delay), Some((DIRECTION, packet(1))));
        assert_eq!(links.take(1, &packet(2), now + delay), Some(DIRECTION));
    }

    #[test]
    fn the_number_of_packets_in_flight_is_bounded() {
        let delay = milliseconds(50);
        let mut links = delayed_links(delay);
        let now = Instant::now();
        for number in 0..IN_FLIGHT_MAX as u32 + 5 {
            assert_eq!(links.take(1, &packet(number), now), None);
        }
        assert_eq!(links.traffic(DIRECTION).dropped, 5);
        let arrived = std::iter::from_fn(|| links.due(now + delay)).count();
        assert_eq!(arrived, IN_FLIGHT_MAX);
    }

    #[test]
    fn a_bandwidth_limit_serializes_packets_and_bounds_the_queue() {
        // A packet takes 10 ms.
        let link = Link {
            bytes_per_second: Some(2_400),
            ..Link::default()
        };
        let mut links = links(0, link);
        let now = Instant::now();
        for number in 0..30 {
            assert_eq!(links.take(1, &packet(number), now), None);
        }
        assert_eq!(links.traffic(DIRECTION).dropped, 9);
        let arrived = std::iter::from_fn(|| links.due(now + milliseconds(55))).count();
        assert_eq!(arrived, 5);
    }

    #[test]
    fn packets_without_a_valid_destination_are_dropped() {
        let mut links = Links::new(3, 0);
        let now = Instant::now();
        let mut stranger = packet(0);
        stranger[19] = 4;
        let mut ipv6 = packet(0);
        ipv6[0] = 0x60;
        for unknown in [&stranger[..], &ipv6, &packet(0)[..10], &[]] {
            assert_eq!(links.take(1, unknown, now), None);
        }
        assert_eq!(links.next_due(), None);
    }
}
