//! The drain of a paused classic group.

use drave_metadata::state::image::Image;

use super::*;

const IDS: [&str; 2] = ["fresh-a", "fresh-b"];
const EMPTY: &[u8] = b"\0\0\0\0\0\0\xff\xff\xff\xff";
/// The subscription of a cooperative member that owns partition 0 of topic `t`.
const OWNING: &[u8] = b"\0\x01\0\0\0\0\xff\xff\xff\xff\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0";

impl TestScenario {
    fn observe(&mut self, index: u64, is_paused: bool) {
        let image = Image {
            applied_index: index,
            ..Image::default()
        };
        self.group.observe(&image, is_paused, self.now);
        self.collect();
    }

    /// Runs a generation of a paused group, which `fresh-b` joins with this subscription.
    fn empty_generation(&mut self, subscription: &'static [u8]) {
        self.join(request(IDS[0]));
        let protocols = vec![("range".into(), Bytes::from_static(subscription))];
        self.join(Join {
            protocols,
            ..request(IDS[1])
        });
        let generation = self.group.generation();
        let tokens = IDS.map(|id| self.sync(id, generation, &[(IDS[0], "one"), (IDS[1], "two")]));
        self.store_all();
        for token in tokens {
            assert_eq!(self.synced(token), Ok(Bytes::from_static(EMPTY)));
        }
    }

    fn may_commit(&self) -> [bool; 2] {
        IDS.map(|id| {
            let identity = member(id);
            let committer = Committer::new(&identity, self.group.generation());
            self.group.check_commit(committer, &[]).is_ok() && !self.group.is_late_commit(committer)
        })
    }
}

#[test]
fn a_member_may_commit_until_it_has_rejoined_without_partitions() {
    let mut sim = TestScenario::of_two();
    sim.observe(5, true);
    sim.empty_generation(OWNING);
    assert_eq!(
        (sim.group.is_drained(), sim.may_commit()),
        (false, [true, true])
    );
    // The member has missed its SyncGroup response.
    sim.empty_generation(OWNING);
    assert_eq!(
        (sim.group.is_drained(), sim.may_commit()),
        (false, [false, true])
    );
    sim.empty_generation(b"");
    assert_eq!(
        (sim.group.is_drained(), sim.may_commit()),
        (true, [false, false])
    );
    sim.join(request(IDS[0]));
    assert!(sim.group.is_drained());
    sim.observe(6, false);
    assert_eq!(
        (sim.group.is_drained(), sim.may_commit()),
        (false, [false, false])
    );
    for id in IDS {
        sim.join(request(id));
    }
    sim.settle(6);
    assert_eq!(
        (sim.group.is_drained(), sim.may_commit()),
        (false, [true, true])
    );
}

#[test]
fn a_new_coordinator_continues_the_pause_despite_stale_metadata() {
    let mut sim = TestScenario::of_two();
    sim.observe(5, true);
    sim.empty_generation(b"");
    sim = TestScenario::from(LIMITS, sim.stored);
    sim.observe(4, false);
    for is_drained in [false, true] {
        sim.empty_generation(b"");
        assert_eq!(sim.group.is_drained(), is_drained);
    }
    let golden = b"\0\0\0\0\0\0\xff\xff\xff\xff\0\0\0\0\0\0\0\x05\x01";
    assert_eq!(sim.stored.members[0].assignment, Bytes::from_static(golden));
    sim = TestScenario::from(LIMITS, sim.stored);
    sim.observe(4, false);
    assert_eq!(
        (sim.group.is_drained(), sim.may_commit()),
        (true, [false, false])
    );
    assert!(sim.group.members().all(|it| it.assignment == EMPTY));
    sim.observe(6, false);
    assert_eq!(sim.events(), [(Reason::Resumed, None, true)]);
}

#[test]
fn streams_applications_and_connect_workers_ignore_a_pause() {
    for (protocol_type, assignor) in [("consumer", "stream"), ("connect", "range")] {
        let mut sim = TestScenario::new();
        sim.observe(5, true);
        sim.join(Join {
            protocol_type: protocol_type.into(),
            protocols: vec![(assignor.into(), Bytes::new())],
            ..request("")
        });
        let token = sim.sync("fresh-", 1, &[("fresh-", "tasks")]);
        sim.store_all();
        assert_eq!(sim.synced(token), Ok("tasks".into()));
        assert!(sim.group.cannot_pause().is_some() && !sim.group.is_drained());
        sim.observe(6, false);
        assert_eq!(sim.group.phase(), Phase::Stable);
    }
}
