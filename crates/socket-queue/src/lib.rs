//! Binds the ioctl `SIOCOUTQ`, for which no library has a safe function.

use std::ffi::c_int;
use std::io;
use std::os::fd::BorrowedFd;

use rustix::ioctl::{Getter, Opcode, ioctl};

/// The number on x86-64 and ARM, from `linux/sockios.h`.
const SIOCOUTQ: Opcode = 0x5411;

/// An upper bound on the bytes that were written to a stream socket, and that its peer has not taken
/// yet. For a Unix socket, the kernel counts the memory of the buffers that are not read completely.
pub fn untaken_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    // SAFETY: `SIOCOUTQ` writes one `int` to its argument, and has no other effect.
    let bytes = unsafe { ioctl(socket, Getter::<SIOCOUTQ, c_int>::new()) }?;
    usize::try_from(bytes).map_err(io::Error::other)
}
