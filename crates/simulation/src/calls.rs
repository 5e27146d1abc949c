//! Delays and duplicates individual inter-broker RPCs without blocking their connection.

use std::cell::OnceCell;
use std::time::Duration;

use tokio::time::sleep;

use crate::tasks::spawn;

/// A fault of one request.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The request is handled after this time, even if its caller has given up.
    Delay(Duration),
    /// The request is handled at once, and again after this time.
    Duplicate(Duration),
    /// The request is handled at once, and its response is sent after this time.
    DelayResponse(Duration),
}

type Choose = Box<dyn Fn(u8) -> Option<Fault>>;

thread_local! {
    static CHOOSE: OnceCell<&'static Choose> = const { OnceCell::new() };
}

/// Installs `choose`, which maps a request's service id to a fault, for this thread's simulation.
pub fn inject(choose: impl Fn(u8) -> Option<Fault> + 'static) {
    // Leaked, because it may own brokers, which cannot be dropped while the thread exits.
    let choose: &'static Choose = Box::leak(Box::new(Box::new(choose) as Choose));
    assert!(
        CHOOSE.with(|it| it.set(choose).is_ok()),
        "one simulation per thread"
    );
}

/// Handles a request, subject to the injected faults.
pub async fn deliver<F>(service: u8, handle: impl Fn() -> F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let later = |after, handled: F| {
        spawn(async move {
            sleep(after).await;
            handled.await
        })
    };
    match CHOOSE.with(|choose| choose.get().and_then(|choose| choose(service))) {
        None => handle().await,
        Some(Fault::Delay(after)) => match later(after, handle()).await {
            Ok(response) => response,
            // The process has crashed.
            Err(_) => std::future::pending().await,
        },
        Some(Fault::Duplicate(after)) => {
            later(after, handle());
            handle().await
        }
        Some(Fault::DelayResponse(after)) => {
            let response = handle().await;
            sleep(after).await;
            response
        }
    }
}
