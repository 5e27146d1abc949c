//! Finds out what the reader of standard output has taken from its pipe. The rest is lost if that
//! reader exits, so a group member must not commit it.

use std::io::{self, ErrorKind};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{Errno, ioctl_fionread};

/// No event reports that a pipe has become empty, so the pipe is checked at growing intervals.
const PAUSE_NS_MIN: i64 = 10_000;
const PAUSE_NS_MAX: i64 = 10_000_000;

pub(super) fn is_stdout() -> bool {
    fstat(io::stdout()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::Fifo)
}

/// Waits until at most `bytes_max` are unread, and returns their number. Fails if the reader closes
/// the pipe first.
pub(super) fn wait_for_reader(bytes_max: usize) -> io::Result<usize> {
    let stdout = io::stdout();
    let mut pause = Timespec {
        tv_sec: 0,
        tv_nsec: PAUSE_NS_MIN,
    };
    let mut is_closed = false;
    loop {
        let unread = ioctl_fionread(&stdout)? as usize;
        if unread <= bytes_max {
            return Ok(unread);
        }
        if is_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        // Without requested events, only the error of a pipe without readers ends the pause.
        is_closed = match poll(
            &mut [PollFd::new(&stdout, PollFlags::empty())],
            Some(&pause),
        ) {
            Err(Errno::INTR) => false,
            ready => ready? > 0,
        };
        pause.tv_nsec = PAUSE_NS_MAX.min(2 * pause.tv_nsec);
    }
}
