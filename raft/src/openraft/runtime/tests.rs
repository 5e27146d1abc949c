//! Tests of the runtime as a whole.

use std::future::{pending, poll_fn};
use std::sync::Arc;

use openraft_rt::{MpscReceiver, MpscSender, Watch as _, WatchReceiver, WatchSender};

use super::scheduler::{Kind, Scheduler};
use super::*;

/// The rest of the suite tests tokio's timers against the wall clock.
#[tokio::test]
async fn tasks_and_channels_pass_the_conformance_suite_of_openraft() {
    type Suite = openraft_rt::testing::Suite<Runtime>;
    Suite::test_spawn_join_handle().await;
    Suite::test_mpsc_recv_empty().await;
    Suite::test_mpsc_recv_channel_closed().await;
    Suite::test_mpsc_weak_sender_wont_prevent_channel_close().await;
    Suite::test_mpsc_weak_sender_upgrade().await;
    Suite::test_mpsc_send().await;
    Suite::test_mpsc_send_to_closed_channel().await;
    Suite::test_mpsc_backpressure().await;
    Suite::test_watch_init_value().await;
    Suite::test_watch_overwrite_init_value().await;
    Suite::test_watch_send_error_no_receiver().await;
    Suite::test_watch_send_if_modified().await;
    Suite::test_watch_wait_until_ge().await;
    Suite::test_watch_wait_until().await;
    Suite::test_watch_changed_marks_as_seen().await;
    Suite::test_watch_borrow_and_update_marks_seen().await;
    Suite::test_watch_changed_returns_immediately_when_unseen().await;
    Suite::test_watch_multiple_borrow_then_changed().await;
    Suite::test_watch_wait_loop_pattern().await;
    Suite::test_watch_multiple_receivers().await;
    Suite::test_watch_subscribe().await;
    Suite::test_watch_send_if_different().await;
    Suite::test_watch_send_if_greater().await;
}

#[tokio::test]
async fn a_task_and_its_children_share_one_tokio_task() {
    let parent = Runtime::spawn(async {
        let child = Runtime::spawn(async { tokio::task::id() });
        (tokio::task::id(), child.await.unwrap())
    });
    let (parent, child) = parent.await.unwrap();
    assert_eq!(parent, child);
}

#[tokio::test]
async fn a_panic_is_reported_to_its_own_join_handle_only() {
    let parent = Runtime::spawn(async { Runtime::spawn(async { panic!("planted") }).await });
    assert!(Runtime::is_panic(&parent.await.unwrap().unwrap_err()));
}

#[tokio::test]
async fn a_task_that_is_always_ready_starves_no_other_task() {
    let scheduler = Scheduler::new();
    for tasks in [Tasks::default(), Tasks::on(&scheduler)] {
        run_beside_busy_tasks(&tasks, &tasks).await;
        run_beside_busy_tasks(&tasks, &Tasks::on(&scheduler)).await;
    }
}

async fn run_beside_busy_tasks(tasks: &Tasks, other: &Tasks) {
    tasks.spawn(Box::pin(poll_fn(|context| {
        context.waker().wake_by_ref();
        Poll::Pending
    })));
    tasks.spawn(Box::pin(async {
        let (sender, mut receiver) = mpsc::channel(1);
        while sender.send(()).await.is_ok() {
            receiver.recv().await;
        }
    }));
    let (sender, mut receiver) = mpsc::channel(1);
    other.spawn(Box::pin(async move { sender.send(7).await.unwrap() }));
    assert_eq!(receiver.recv().await, Some(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wake_up_is_lost_between_threads() {
    // More tasks than a set has bits, and more senders than the channel has capacity.
    const TASKS: usize = 200;
    let scheduler = Scheduler::new();
    let sets = [
        Tasks::default(),
        Tasks::on(&scheduler),
        Tasks::on(&scheduler),
    ];
    let (rounds, round) = watch::Watch::channel(0);
    let (sender, mut replies) = mpsc::channel(16);
    for task in 0..TASKS {
        let (mut round, sender) = (round.clone(), sender.clone());
        sets[task % sets.len()].spawn(Box::pin(async move {
            while round.changed().await.is_ok() {
                let number = *round.borrow_watched();
                sender.send(number).await.unwrap();
            }
        }));
    }
    for number in 1..=100 {
        rounds.send(number).unwrap();
        for _ in 0..TASKS {
            assert_eq!(replies.recv().await, Some(number));
        }
    }
    drop((rounds, sender));
    assert_eq!(replies.recv().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_spawned_while_the_last_task_exits_still_runs() {
    for tasks in [Tasks::default(), Tasks::on(&Scheduler::new())] {
        let spawner = tasks.scope(async {
            for number in 0..2_000 {
                assert_eq!(Runtime::spawn(async move { number }).await.unwrap(), number);
            }
        });
        spawner.await;
    }
}

#[test]
fn a_shutdown_drops_started_and_queued_tasks() {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let (tasks, owned) = (Tasks::on(&Scheduler::new()), Arc::new(()));
    runtime.unwrap().block_on(async {
        for _ in 0..2 {
            tokio::task::yield_now().await;
            let held = (tasks.clone(), owned.clone());
            tasks.spawn(Box::pin(async move {
                pending::<()>().await;
                drop(held);
            }));
        }
    });
    assert_eq!(Arc::strong_count(&owned), 1);
}

#[tokio::test]
async fn a_burst_of_jobs_wakes_one_tokio_task() {
    let scheduler = Scheduler::with_slice(Duration::from_secs(60));
    let (rounds, round) = watch::Watch::channel(());
    let (sender, mut drivers) = mpsc::channel(100);
    for _ in 0..100 {
        let (mut round, sender) = (round.clone(), sender.clone());
        Tasks::on(&scheduler).spawn(Box::pin(async move {
            sender.send(None).await.unwrap();
            round.changed().await.unwrap();
            sender.send(Some(tokio::task::id())).await.unwrap();
        }));
    }
    for _ in 0..100 {
        assert_eq!(drivers.recv().await, Some(None));
    }
    rounds.send(()).unwrap();
    let first = drivers.recv().await;
    for _ in 1..100 {
        assert_eq!(drivers.recv().await, first);
    }
}

#[tokio::test]
async fn a_cancelled_driver_is_replaced_and_a_panic_reaches_only_the_jobs_owner() {
    let scheduler = Scheduler::with_slice(Duration::from_secs(60));
    let mut driver = Box::pin(scheduler.run(Kind::Replica, pending::<()>()));
    let mut other = Box::pin(scheduler.run(Kind::Replica, async { 7 }));
    let mut panics = Box::pin(scheduler.run(Kind::Replica, async { panic!("planted") }));
    assert!((&mut driver).now_or_never().is_none());
    assert!((&mut other).now_or_never().is_none());
    assert!((&mut panics).now_or_never().is_none());
    drop(driver);
    assert_eq!(other.await, 7);
    assert!(tokio::spawn(panics).await.unwrap_err().is_panic());
}

#[tokio::test]
async fn a_stalled_run_queue_gets_another_driver() {
    let scheduler = Scheduler::new();
    let mut stuck = Box::pin(scheduler.run(Kind::Replica, pending::<()>()));
    assert!((&mut stuck).now_or_never().is_none());
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(scheduler.run(Kind::Writer, async { 7 }).await, 7);
}

#[tokio::test]
async fn a_single_woken_job_runs_without_a_yield() {
    let scheduler = Scheduler::with_slice(Duration::from_secs(60));
    let (sender, mut receiver) = mpsc::channel(1);
    let job = async move { while receiver.recv().await.is_some() {} };
    let mut owner = Box::pin(scheduler.run(Kind::Replica, job));
    assert!((&mut owner).now_or_never().is_none());
    for _ in 0..3 {
        assert_eq!(sender.try_send(()), Ok(()), "the job has not run");
        assert!((&mut owner).now_or_never().is_none());
    }
}
