//! Finds out what the reader of standard output has taken from its pipe or socket. The rest is lost
//! if that reader exits, so a group member must not commit it.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{Errno, ioctl_fionread, retry_on_intr};

/// No event reports that a pipe has become empty, so the pipe is checked at growing intervals.
const PAUSE_NS_MIN: i64 = 10_000;
const PAUSE_NS_MAX: i64 = 10_000_000;

/// Waits until at most the given number of bytes are unread, and returns an upper bound on their
/// number. Fails if the reader exits first.
type WaitForReader = fn(usize) -> io::Result<usize>;

/// Returns how to wait for the reader of standard output, unless that is a file or a terminal.
/// Node.js and systemd give a process a socket instead of a pipe.
pub(super) fn wait_for_reader() -> Option<WaitForReader> {
    match FileType::from_raw_mode(fstat(io::stdout()).ok()?.st_mode) {
        FileType::Fifo => Some(|bytes_max| wait(bytes_max, unread_in_pipe)),
        FileType::Socket => Some(|bytes_max| wait(bytes_max, unread_in_socket)),
        _ => None,
    }
}

fn unread_in_pipe() -> io::Result<usize> {
    Ok(ioctl_fionread(io::stdout())? as usize)
}

fn unread_in_socket() -> io::Result<usize> {
    let stdout = io::stdout();
    let unread = drave_socket_queue::untaken_bytes(stdout.as_fd())?;
    // A reader that exits discards its unread bytes, but first leaves an error on this socket.
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    retry_on_intr(|| poll(&mut polled, Some(&Timespec::default())))?;
    if polled[0].revents().contains(PollFlags::ERR) {
        return Err(ErrorKind::BrokenPipe.into());
    }
    Ok(unread)
}

fn wait(bytes_max: usize, unread_bytes: fn() -> io::Result<usize>) -> io::Result<usize> {
    let stdout = io::stdout();
    let mut pause = Timespec {
        tv_sec: 0,
        tv_nsec: PAUSE_NS_MIN,
    };
    let mut is_closed = false;
    loop {
        let unread = unread_bytes()?;
        if unread <= bytes_max {
            return Ok(unread);
        }
        if is_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        // Without requested events, only the exit of the reader ends the pause.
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
