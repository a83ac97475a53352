//! Keeps an open file for a later child without giving every child a descriptor of it.
//!
//! A network disk is asked at each close of a descriptor, also at an exit or an exec. If it hangs, no worker that has
//! inherited one can end. So the file waits in the queue of a socket, which the kernel closes without the disk.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};

/// All processes that inherit it share one file.
pub(super) struct Parked(UnixDatagram);

impl Parked {
    pub(super) fn new(file: &File) -> io::Result<Self> {
        let (sender, queue) = UnixDatagram::pair()?;
        let descriptors = [file.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut rights = SendAncillaryBuffer::new(&mut space);
        rights.push(SendAncillaryMessage::ScmRights(&descriptors));
        rustix::net::sendmsg(sender, &[IoSlice::new(&[0])], &mut rights, SendFlags::DONTWAIT)?;
        Ok(Self(queue))
    }

    /// A descriptor of the file; `None`: it is released. The file stays, in case this process is killed.
    pub(super) fn get(&self) -> Option<File> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut rights = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
        rustix::net::recvmsg(&self.0, &mut [IoSliceMut::new(&mut [0])], &mut rights, flags).ok()?;
        let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = rights.drain().next() else { return None };
        descriptors.next().map(File::from)
    }

    /// Closes the file for all processes.
    pub(super) fn release(&self) {
        let _ = rustix::net::recv(&self.0, &mut [0], RecvFlags::DONTWAIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_comes_back_until_it_is_released() {
        let parked = Parked::new(&File::open("/dev/null").unwrap()).unwrap();
        assert!(parked.get().is_some() && parked.get().is_some());
        parked.release();
        assert!(parked.get().is_none());
    }
}
