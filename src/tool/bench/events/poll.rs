//! The calls of `epoll::Events` over `poll`, for systems without epoll. Each wait takes time in proportion to the number
//! of connections, and each connection takes a second file descriptor.

use std::{collections::BTreeMap, io, net::TcpStream, time::Duration};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The connections of one thread, by their numbers.
pub(crate) struct Events(BTreeMap<usize, (TcpStream, PollFlags)>);

impl Events {
    pub(crate) fn new() -> io::Result<Events> {
        Ok(Events(BTreeMap::new()))
    }

    pub(crate) fn add(&mut self, connection: &TcpStream, number: usize) -> io::Result<()> {
        self.0.insert(number, (connection.try_clone()?, PollFlags::IN));
        Ok(())
    }

    pub(crate) fn remove(&mut self, _connection: &TcpStream, number: usize) -> io::Result<()> {
        self.0.remove(&number).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    pub(crate) fn tell_writable(
        &mut self,
        _connection: &TcpStream,
        number: usize,
        tell: bool,
    ) -> io::Result<()> {
        let (_, flags) = self.0.get_mut(&number).ok_or(io::ErrorKind::NotFound)?;
        flags.set(PollFlags::OUT, tell);
        Ok(())
    }

    pub(crate) fn wait(&mut self, now: u64, until: u64, numbers: &mut Vec<usize>) -> io::Result<()> {
        // `poll` counts milliseconds in an `int`. Rounding down makes the caller spin briefly instead of sending late.
        let millis = (until.saturating_sub(now) / 1_000_000).min(i32::MAX as u64);
        let timeout = Timespec::try_from(Duration::from_millis(millis)).map_err(io::Error::other)?;
        let mut polled: Vec<_> = self.0.values().map(|(stream, flags)| PollFd::new(stream, *flags)).collect();
        match poll(&mut polled, Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
        let ready = self.0.keys().zip(&polled).filter(|(_, polled)| !polled.revents().is_empty());
        numbers.extend(ready.map(|(number, _)| number));
        Ok(())
    }
}
