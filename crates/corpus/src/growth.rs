//! Asserts how the cost of an operation grows with the size of its input.
//!
//! The cost is the CPU time of the calling thread, so other processes barely affect it. The larger
//! input is 16 times the smaller one, and each limit is about halfway to the next order of growth
//! on a logarithmic scale.

const FACTOR: usize = 16;
/// The kernel updates a thread's CPU time only every few milliseconds.
const MEASURED_NS_MIN: u64 = 30_000_000;
/// Noise can only add CPU time, so one measurement within the limit is sufficient.
const MEASUREMENTS_MAX: usize = 3;

/// Asserts that the cost of an operation is about independent of the size of its input. `prepare`
/// builds an input of the given size, and returns the operation.
#[track_caller]
pub fn assert_constant<F: FnMut()>(size: usize, prepare: impl Fn(usize) -> F) {
    assert_ratio_at_most(5.0, size, prepare);
}

/// Like [`assert_constant`], for a cost that is about proportional to the size.
#[track_caller]
pub fn assert_linear<F: FnMut()>(size: usize, prepare: impl Fn(usize) -> F) {
    assert_ratio_at_most(70.0, size, prepare);
}

#[track_caller]
fn assert_ratio_at_most<F: FnMut()>(limit: f64, size: usize, prepare: impl Fn(usize) -> F) {
    let (mut small, mut large) = (prepare(size), prepare(size * FACTOR));
    let mut ratios = Vec::new();
    for _ in 0..MEASUREMENTS_MAX {
        let ratio = cost_ns(&mut large) / cost_ns(&mut small);
        if ratio <= limit {
            return;
        }
        ratios.push(ratio);
    }
    panic!("{FACTOR} times the size takes {ratios:.1?} times the CPU time, more than {limit}");
}

fn cost_ns(operation: &mut impl FnMut()) -> f64 {
    let (began, mut runs) = (thread_cpu_ns(), 0_u32);
    loop {
        for _ in 0..=runs {
            operation();
        }
        runs = 2 * runs + 1;
        let spent = thread_cpu_ns() - began;
        if spent >= MEASURED_NS_MIN {
            return spent as f64 / f64::from(runs);
        }
    }
}

/// CPU time of the calling thread, which barely depends on the machine's load.
pub fn thread_cpu_ns() -> u64 {
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat").expect("a Linux kernel");
    let first = figures.split(' ').next().and_then(|it| it.parse().ok());
    first.expect("the CPU time in nanoseconds")
}
