//! Tests of the runtime as a whole.

use std::future::{pending, poll_fn};
use std::sync::Arc;

use openraft_rt::{MpscReceiver, MpscSender, Watch as _, WatchReceiver, WatchSender};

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
    let tasks = Tasks::default();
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
    tasks.spawn(Box::pin(async move { sender.send(7).await.unwrap() }));
    assert_eq!(receiver.recv().await, Some(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wake_up_is_lost_between_threads() {
    // More tasks than a set has bits, and more senders than the channel has capacity.
    const TASKS: usize = 200;
    let sets = [Tasks::default(), Tasks::default()];
    let (rounds, round) = watch::Watch::channel(0);
    let (sender, mut replies) = mpsc::channel(16);
    for task in 0..TASKS {
        let (mut round, sender) = (round.clone(), sender.clone());
        sets[task % 2].spawn(Box::pin(async move {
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
async fn a_set_runs_a_task_that_is_spawned_while_its_last_task_exits() {
    let spawner = Tasks::default().scope(async {
        for number in 0..2_000 {
            assert_eq!(Runtime::spawn(async move { number }).await.unwrap(), number);
        }
    });
    spawner.await;
}

#[test]
fn a_shutdown_drops_started_and_queued_tasks() {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let (tasks, owned) = (Tasks::default(), Arc::new(()));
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
