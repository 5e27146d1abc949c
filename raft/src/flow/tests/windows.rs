//! The size of a window, and the order in which it admits writes.

use std::collections::VecDeque;

use futures_util::FutureExt;

use super::*;

fn window(target: Duration) -> Arc<Window> {
    let window = Window::new(Shape {
        bytes_min: MIB / 8,
        bytes_initial: MIB,
        credits_min: 1,
        appends: 4,
        favors_small: true,
    });
    window.configure(Mode::Target(target), 64 * MIB);
    window
}

/// Saturates a FIFO device of `rate` MiB/s through each window. Returns each window's share of the
/// device in the last 5 of 15 s, and the longest queue in that time.
fn saturate(rate: u32, round_trip: Duration, targets: &[Duration]) -> (Vec<f64>, Duration) {
    let windows: Vec<_> = targets.iter().copied().map(window).collect();
    let (mut shares, mut queue_max) = (vec![0.0; targets.len()], Duration::ZERO);
    let (mut now, mut idle_at, takes) = (Duration::ZERO, Duration::ZERO, ms(125) / rate);
    let mut in_flight = VecDeque::new();
    while now < ms(15_000) {
        for (window, share) in windows.iter().zip(&mut shares) {
            while let Some(credit) = window.try_acquire(Some(MIB / 8)) {
                idle_at = now.max(idle_at) + takes;
                in_flight.push_back((credit, now, idle_at + round_trip));
                if now >= ms(10_000) {
                    *share += takes.as_secs_f64() / 5.0;
                    queue_max = queue_max.max(idle_at - now);
                }
            }
        }
        let (credit, began, done) = in_flight.pop_front().unwrap();
        credit.complete(done - began);
        now = done;
    }
    (shares, queue_max)
}

#[test]
fn flow_control_windows_saturate_a_device_and_keep_its_queue_delay_near_the_target() {
    for (rate, round_trip) in [(15, ms(0)), (15, ms(70)), (200, ms(2)), (100, ms(70))] {
        let (shares, queue) = saturate(rate, round_trip, &[round_trip + ms(100); 3]);
        assert!(shares.iter().sum::<f64>() > 0.95, "{rate}: {shares:?}");
        assert!(shares.iter().all(|it| *it > 0.2), "{rate}: {shares:?}");
        assert!(queue < ms(160), "{rate}: {queue:?}");
    }
}

#[test]
fn the_window_with_the_lower_latency_target_shrinks_to_its_minimum() {
    let (shares, _) = saturate(50, ms(2), &[ms(100), ms(10)]);
    assert!(shares[0] > 0.9 && shares[1] > 0.02, "{shares:?}");
}

#[tokio::test]
async fn a_small_write_overtakes_large_writes_and_a_cancelled_write_takes_no_credit() {
    let window = window(ms(100));
    let full = window.try_acquire(Some(MIB));
    let mut waiting = [MIB, MIB, 100].map(|bytes| Box::pin(window.acquire(Some(bytes))));
    assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
    drop(full);
    let [first, mut second, small] = waiting;
    assert!(small.now_or_never().is_some());
    assert!((&mut second).now_or_never().is_none());
    drop(first);
    assert!(second.now_or_never().is_some());
}

#[tokio::test]
async fn a_small_write_overtakes_large_writes_that_have_waited_together() {
    let window = window(ms(100));
    let full = window.try_acquire(Some(MIB));
    let mut waiting = [MIB; 3].map(|bytes| Box::pin(window.acquire(Some(bytes))));
    assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
    drop(full);
    let mut small = Box::pin(window.acquire(Some(100)));
    assert!((&mut small).now_or_never().is_none());
    let [first, _second, _third] = waiting;
    assert!(first.now_or_never().is_some());
    assert!(small.now_or_never().is_some());
}

#[tokio::test]
async fn a_paused_window_holds_back_only_large_writes_of_new_entries_until_it_resumes() {
    let window = window(ms(100));
    let full = window.try_acquire(Some(MIB));
    let mut large = Box::pin(window.acquire(Some(MIB / 2)));
    let mut small = Box::pin(window.acquire(Some(100)));
    assert!((&mut large).now_or_never().is_none());
    assert!((&mut small).now_or_never().is_none());
    window.set_paused(true);
    drop(full);
    assert!(small.now_or_never().is_some());
    assert!(window.try_acquire(Some(100)).is_some());
    assert!(window.try_acquire(None).is_none());
    let backlog = window.acquire_for(None, window::Contents::Backlog);
    assert!(backlog.now_or_never().is_some());
    assert!((&mut large).now_or_never().is_none());
    window.set_paused(false);
    assert!(large.now_or_never().is_some());
}
