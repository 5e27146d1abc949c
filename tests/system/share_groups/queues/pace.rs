//! The size of deliveries, and the wait of fetches without records.

use std::thread;
use std::time::{Duration, Instant};

use super::fixture::{JOBS, LOCK, NO_RETRY, ORDERED, Queue};
use crate::cluster::kafka::eventually;
use crate::share_groups::{ACCEPT, Caller};

#[test]
fn workers_share_a_burst_of_slow_jobs_and_finish_each_within_its_lock() {
    const JOB: Duration = Duration::from_millis(300);
    for config in [NO_RETRY, ORDERED] {
        let queue = Queue::start(&[config, (LOCK, "3000")]);
        let workers = ["one", "two", "three", "four"].map(|name| queue.worker(name));
        queue.write(&"-".repeat(24));
        let counts = thread::scope(|scope| {
            let threads = workers.map(|mut worker| {
                scope.spawn(move || {
                    let mut count = 0;
                    loop {
                        let ranges = worker.0.acquire(0).into_iter();
                        let offsets = Vec::from_iter(ranges.flat_map(|it| it.0..=it.1));
                        if offsets.is_empty() {
                            return count;
                        }
                        thread::sleep(JOB * offsets.len() as u32);
                        worker.acknowledges(&offsets, ACCEPT);
                        count += offsets.len();
                    }
                })
            });
            threads.map(|it| it.join().expect("a worker has lost its locks"))
        });
        assert_eq!(counts.iter().sum::<usize>(), 24);
        assert!(counts.iter().all(|it| *it <= 12), "{counts:?}");
    }
}

#[test]
fn deliveries_of_fast_jobs_grow_to_the_requested_size() {
    let queue = Queue::start(&[NO_RETRY]);
    queue.write(&"-".repeat(2_000));
    let mut worker = queue.worker("one");
    for size in [1, 2, 5, 11, 22, 44, 88, 176, 352, 500] {
        let offsets = worker.receive();
        assert_eq!(offsets.len(), size);
        worker.acknowledges(&offsets, ACCEPT);
    }
}

/// librdkafka fetches from one broker at a time.
#[test]
fn an_empty_fetch_ends_early_only_while_a_queue_has_records_on_another_leader() {
    const WAIT_MS: i32 = 1_500;
    let queue = Queue::start_with(3, &[ORDERED], &[]);
    queue.run("topic alter jobs --partitions 3");
    queue.kafka.wait_leaders(JOBS, 3);
    let empty = eventually("a partition with another leader", || {
        let leader = |partition| queue.kafka.wait_leader(JOBS, partition);
        (1..3).find(|partition| leader(*partition) != leader(0))
    });
    let waits = |caller: &mut Caller| {
        let began = Instant::now();
        assert_eq!(caller.acquire(WAIT_MS), []);
        began.elapsed().as_millis() >= WAIT_MS as u128
    };
    let mut idle = Caller::at(&queue.kafka, JOBS, "one", JOBS, empty);
    let mut worker = queue.worker("one");
    worker.gets_nothing();
    assert!(waits(&mut idle));

    assert_eq!(
        Caller::new(&queue.kafka, "plain", "one", JOBS).acquire(0),
        []
    );
    queue.write("a");
    eventually("a short wait", || (!waits(&mut idle)).then_some(()));
    assert!(waits(&mut Caller::at(
        &queue.kafka,
        "plain",
        "one",
        JOBS,
        empty
    )));

    worker.completes(&[0]);
    eventually("a full wait", || waits(&mut idle).then_some(()));
}
